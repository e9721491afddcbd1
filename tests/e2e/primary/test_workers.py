"""A worker on the writer finishes its task when the writer changes by plan."""

import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import caches
from harness.cluster import hosts_of
from harness.stores import primary_store
from harness.support import APPS, wait


@pytest.fixture
def hosts(engine, directory):
    with hosts_of(directory, engine, primary_store(engine)) as hosts:
        caches.add_redis(hosts)
        for host in hosts:
            worker = [
                sys.executable,
                APPS / "worker_app.py",
                host.db.url,
                host.redis.port,
                host.name,
            ]
            host.settings["services.worker"] = {
                "command": list(map(str, worker)),
                "working_dir": str(host.directory),
                "stop_timeout": "30s",
            }
        yield hosts


@pytest.mark.ci_engine("postgres")
def test_a_stopping_worker_can_still_use_the_database_and_redis(hosts):
    hosts.start("CREATE TABLE tasks (name VARCHAR(20), step INT)")
    first, second, third = caches.roles(hosts)

    def interrupt(writer, change):
        wait((writer.directory / "taken").exists)
        with ThreadPoolExecutor() as pool:
            changing = pool.submit(change)
            wait((writer.directory / "stopping").exists)
            # An app on every node does not wait for the worker.
            if not third.app_runs_on_writer:
                third.post("INSERT INTO tasks VALUES ('app', 0)").expect(200)
                assert third.status()["writer"] == writer.name
            (writer.directory / "finish").touch()
            changing.result()

    interrupt(first, lambda: hosts.hand_over(second))
    hosts.wait_redundant()
    caches.roles(hosts)
    interrupt(second, second.stop)

    writer, _ = hosts.roles()
    done = wait(writer.db.sql, "SELECT name, step FROM tasks WHERE step > 0")
    assert sorted(done) == sorted((host.name, step) for host in (first, second) for step in (1, 2))
    assert writer.redis("LRANGE", "done", 0, -1) == [first.name, second.name]


@pytest.mark.soak
@pytest.mark.engines("postgres")
def test_a_request_outlasts_a_worker_that_uses_up_the_handover(hosts):
    for host in hosts:
        host.settings["app"] |= {"command": list(map(str, host.app_command)), "run_on": "writer"}
        # The database stays open for 20 s.
        host.settings["services.worker"]["stop_timeout"] = "23s"
    hosts.start("CREATE TABLE tasks (name VARCHAR(20), step INT)")
    first, second, third = caches.roles(hosts)
    wait((first.directory / "taken").exists)
    with ThreadPoolExecutor() as pool:
        changing = pool.submit(hosts.hand_over, second)
        wait((first.directory / "stopping").exists)
        third.post("INSERT INTO tasks VALUES ('app', 0)").expect(200)
        changing.result()
    (second.directory / "finish").touch()
    assert "did not stop in time" in first.agent.log.read_text()
