"""From RELEASED_AGENT to this agent and back. `scripts/soak database-upgrade` runs this."""

import os
from pathlib import Path

from history import SCHEMA, History
from nodes import AGENT, ITEMS
from support import wait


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
