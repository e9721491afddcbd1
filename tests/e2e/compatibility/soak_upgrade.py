"""From RELEASED_AGENT to this agent and back. `scripts/soak database-upgrade` runs this."""

import os
from pathlib import Path

import pytest

from harness.nodes import AGENT, ITEMS
from harness.steps.history import SCHEMA, History
from harness.steps.stack import TOPOLOGIES, stack_of
from harness.support import wait


def roll(hosts, history, binary):
    """Replaces one agent after the other, while the clients use the remaining ones."""
    for host in hosts.roles():
        with history.clients(hosts.without(host)) as progress:
            host.stop()
            progress()
            host.binary = binary
            host.start()
            hosts.wait_ready()
    with history.clients(hosts):
        hosts.wait_redundant()
    history.check_no_failure()
    history.check(hosts)


def test_rolling_upgrade_and_back(hosts):
    history, released = History(), Path(os.environ["RELEASED_AGENT"])
    for host in hosts:
        host.binary = released
    hosts.start(*SCHEMA, *ITEMS, "CREATE VIEW names AS SELECT name FROM items")
    roll(hosts, history, AGENT)
    hosts.wait_rows("SELECT name FROM names", [("apple",), ("pear",)])
    hosts[1].db.sql("ALTER TABLE items RENAME COLUMN amount TO stock")
    hosts.wait_rows("SELECT name, stock FROM items", [("apple", 1), ("pear", 2)])
    wait(lambda: all(host.status()["failover"]["fenced"] for host in hosts))
    roll(hosts, history, released)


@pytest.mark.parametrize("topology", TOPOLOGIES)
def test_a_mixed_cluster_fails_over(directory, engine, topology):
    """From LAST_RELEASED_AGENT, with a directory and a job."""
    with stack_of(directory, engine, topology) as stack:
        hosts = stack.hosts
        for host in hosts:
            host.binary = Path(os.environ["LAST_RELEASED_AGENT"])
        stack.start()
        for host in reversed(hosts.roles()):
            with stack.history.clients(hosts.without(host)):
                host.stop()
                host.binary = AGENT
                host.start()
                hosts.wait_redundant()
            # Each version is the writer that fails, and takes over from the other.
            for victim in {host, *[each for each in hosts if each.binary != AGENT][:1]}:
                victim.cli("database writer", victim.name)
                hosts.wait_redundant()
                with stack.history.clients(hosts.without(victim)):
                    victim.kill()
                    stack.work(hosts.without(victim))
                    victim.start()
                    hosts.wait_redundant()
        stack.check(hosts)
        if (engine, topology) == ("postgres", "primary"):
            users = "SELECT usename FROM pg_stat_replication"
            wait(lambda: hosts[0].db.column(users) == ["basic_agent_standby"] * 2)
