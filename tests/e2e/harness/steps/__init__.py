"""Steps and checks that the tests of several modules share."""
