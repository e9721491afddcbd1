"""What a job has reported as done survives a failover, although SQLite's COMMIT does not wait."""

import sys

import pytest

from harness.caches import add_redis, roles
from harness.cluster import hosts_of
from harness.nodes import ITEMS
from harness.steps.journal import Journal
from harness.stores import Pages
from harness.support import holds, wait

pytestmark = [pytest.mark.engines("sqlite"), pytest.mark.usefixtures("engine")]

# The job waits for a file with a name, commits that name, and reports it.
JOB = """
import pathlib, sqlite3, sys, time
order = pathlib.Path(sys.argv[2])
while not order.exists():
    time.sleep(0.01)
name = order.read_text()
order.unlink()
with sqlite3.connect(sys.argv[1]) as db:
    db.execute("INSERT INTO items (name) VALUES (?)", [name])
print("stored", name)
"""


@pytest.fixture
def hosts(directory):
    with hosts_of(directory, "sqlite", Pages) as hosts:
        yield hosts


def test_a_job_reports_only_commits_that_a_standby_has(hosts, directory):
    order = Journal(directory).path / "order"
    for host in hosts:
        host.settings["app"]["dismiss"] = [str(order.parent)]
        host.settings["jobs.store"] = {
            "command": [sys.executable, "-c", JOB, str(host.db.path), str(order)],
            "schedule": "0 0 29 2 *",
            "user": "root",
        }
    hosts.start(*ITEMS)
    writer, standby, _ = hosts.roles()

    def outcomes():
        return [run["outcome"] for run in writer.runs("store")]

    def store(name):
        order.with_name("draft").write_text(name)
        order.with_name("draft").rename(order)

    wait(writer.cli, "jobs run store")
    store("plum")
    wait(lambda: outcomes() == ["succeeded"])
    wait(lambda: "stored plum" in writer.cli("logs --source job:store"))

    wait(writer.cli, "jobs run store")
    wait(lambda: outcomes() == ["running", "succeeded"])
    with hosts.isolating(writer):
        store("fig")
        wait(lambda: outcomes() == ["interrupted", "succeeded"])
        wait(lambda: "output is withheld" in writer.cli("logs --source job:store"))
        wait(lambda: standby.status()["writer"] != writer.name)
        names = wait(standby.each, "SELECT name FROM items")
    assert "plum" in names and "fig" not in names
    assert "stored fig" not in writer.agent.log.read_text()


def test_a_command_to_redis_waits_for_the_commits_before_it(hosts):
    """A worker removes its task from the queue once it has committed the result."""
    add_redis(hosts)
    hosts.start(*ITEMS)
    writer, *_ = roles(hosts)
    writer.redis("SET", "task", 1)
    client = writer.redis.connect()
    assert client("GET", "task") == "1"
    with writer.db.session() as execute, hosts.isolating(writer):
        execute("INSERT INTO items (name) VALUES ('plum')")
        client.send("DEL", "task")
        holds(lambda: writer.redis.direct("GET", "task") == "1", 0.5)
    client.close()
