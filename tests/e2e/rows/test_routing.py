"""The preferred writer, held responses and rotation."""

import os
import signal
from pathlib import Path
from uuid import uuid4

import pytest

from harness.support import parallel, repeating, wait

pytestmark = pytest.mark.soak


@pytest.mark.one_engine
def test_drain_hands_the_writer_over_under_load(cluster):
    cluster.start()
    old, other, _ = cluster.roles()
    names = []

    def race():
        # If two writers overlapped, a name could be registered twice.
        name = uuid4().hex
        assert sorted(parallel(lambda node: node.register(name).status, cluster)) == [200, 409, 409]
        other.login(name).expect(200)
        names.append((name,))

    with repeating(race, race) as progress:
        other.cli("drain", old.name)
        wait(lambda: cluster.roles()[0] is not old)
        new = cluster.roles()[0]
        progress()
        other.cli("undrain", old.name)
        cluster.wait_ready()
        progress()
        assert cluster.roles()[0] is new
        other.cli("database writer", old.name)
        wait(lambda: cluster.roles()[0] is old)
    cluster.wait_rows("SELECT username FROM users", names)
    assert old.conflicts() == []


@pytest.mark.ci_engine("sqlite")
def test_failover_is_sticky(cluster):
    cluster.start()
    old, other, _ = cluster.roles()
    assert other.register("before").expect(200).node == old.name
    old.kill()
    new = cluster.roles()[0]
    assert wait(lambda: other.register("during").expect(200)).node == new.name
    other.register("before").expect(409)
    old.start()
    cluster.wait_ready()
    assert old.register("after").expect(200).node == new.name
    assert new.name in old.cli("database writer")
    cluster.wait_rows("SELECT username FROM users", [("before",), ("during",), ("after",)])


@pytest.mark.engines("sqlite")
def test_minority_refuses_writes_until_overridden(cluster):
    cluster.start()
    alone, *others = cluster.roles()
    alone.register("before").expect(200)
    for node in others:
        node.kill()
    wait(lambda: all(alone.replica(node)["state"] == "unreachable" for node in others))
    wait(lambda: alone.register("before").expect(503))
    alone.register("refused").expect(503)
    alone.login("before").expect(200)
    alone.cli("database writer --lose-writes", alone.name)
    wait(lambda: alone.register("after").expect(200))
    for node in others:
        node.start()
    cluster.wait_rows("SELECT username FROM users", [("before",), ("after",)])


@pytest.mark.one_engine
def test_lagging_node_leaves_rotation_and_returns(cluster):
    cluster.start(apply_wait="1s")
    writer, healthy, lagging = cluster.roles()
    with lagging.db.session() as execute:
        for statement in lagging.db.block_users:
            execute(statement)
        assert healthy.register("ann").expect(200).headers["Basic-Replication"] == "pending"
        wait(lambda: all(node.rotation() == {writer.name, healthy.name} for node in cluster))
        for node in cluster * 3:
            node.login("ann").expect(200)
        wait(lambda: "Basic-Replication" not in writer.register(uuid4().hex).expect(200).headers)
    cluster.wait_ready()
    wait(lambda: writer.login("ann").expect(200).node == lagging.name)
    cluster.wait_identical()


@pytest.mark.one_engine
def test_app_without_its_agent_leaves_rotation(cluster):
    cluster.start()
    writer, healthy, orphaned = cluster.roles()
    orphaned.agent.kill()
    healthy.register("ann").expect(200)
    for node in [writer, healthy] * 3:
        node.login("ann").expect(200)


@pytest.mark.engines("mariadb", "mysql")
def test_a_writer_that_leaves_loses_no_request(cluster):
    cluster.start()
    old, other, _ = cluster.roles()

    def visit():
        name = uuid4().hex
        other.register(name).expect(200)
        other.login(name).expect(200)

    with repeating(visit, visit) as progress:
        old.cli("leave")
        progress()
    assert other.status()["writer"] != old.name


@pytest.mark.engines("mariadb", "mysql")
def test_a_frozen_database_fails_over(cluster):
    cluster.start()
    old, other, _ = cluster.roles()
    pid = int(Path(old.db.column("SELECT @@pid_file")[0]).read_text())
    os.kill(pid, signal.SIGSTOP)
    try:
        wait(lambda: other.replica(old)["state"] == "unavailable")
        assert wait(lambda: other.register("ann").expect(200)).node != old.name
    finally:
        os.kill(pid, signal.SIGCONT)
    cluster.wait_ready()
    cluster.wait_identical()


@pytest.mark.engines("mariadb", "mysql")
def test_without_the_stride_a_new_writer_skips_ids(cluster):
    cluster.start(id_stride=False)
    old, other, _ = cluster.roles()
    for name in ("ann", "bob"):
        other.register(name).expect(200)
    old.kill()
    cluster.roles()
    wait(lambda: other.register("cy").expect(200))
    first, second, third = other.db.column("SELECT id FROM users ORDER BY id")
    assert second == first + 1 and third > second + 1000
