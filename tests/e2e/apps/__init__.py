"""The apps that run behind the agents."""
