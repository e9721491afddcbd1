"""`init --recover` on a new host, without systemd. See also soak_recovery.py."""

import pytest

from harness.steps.recovering import lose_and_recover


@pytest.mark.engines("sqlite", "mariadb")
def test_a_node_returns_from_a_scheduled_backup(primary, engine, directory):
    lose_and_recover(primary, engine, directory, continuous=False)


@pytest.mark.engines("postgres")
def test_a_node_returns_from_the_continuous_backup(primary, engine, directory):
    lose_and_recover(primary, engine, directory, continuous=True)
