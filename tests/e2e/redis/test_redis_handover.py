"""What a handover, a slow command and a restart do to Redis's clients, settings and data."""

import signal
from contextlib import ExitStack, closing

import pytest

from harness import faults
from harness.caches import Refused, add_redis, hand_over, roles
from harness.support import holds, parallel, repeating, wait, wait_no_findings

SLOW = """local function now() local t = redis.call('TIME') return t[1] + t[2] / 1e6 end
local stop = now() + ARGV[1] while now() < stop do end return 1"""


def test_clients_do_not_notice_a_planned_handover(agents):
    add_redis(agents, password="secret")
    agents.start()
    writer, second, third = roles(agents)
    writer.redis("ACL", "SETUSER", "app", "on", ">word", "~*", "&*", "+@all")
    for node in (second, third):
        wait(lambda node=node: "app" in node.redis.direct("ACL", "USERS"))
    wait_no_findings(writer.api)
    with ExitStack() as stack:

        def connect(node, login=None):
            return stack.enter_context(closing(node.redis.connect(login)))

        idle, queued, watching = connect(writer, ("app", "word")), connect(second), connect(third)
        worker, listener, caching = connect(writer), connect(third), connect(second)
        idle("SELECT", 3)
        idle("CLIENT", "SETNAME", "web")
        script = idle("SCRIPT", "LOAD", "return redis.call('INCR', 'scripted')")
        assert (queued("MULTI"), queued("INCR", "queued")) == ("OK", "QUEUED")
        watching("WATCH", "watched")
        worker.send("BLPOP", "jobs", 0)
        listener("SUBSCRIBE", "counts")
        caching("CLIENT", "TRACKING", "ON")

        keys = {f"key{number}" for number in range(300)}
        idle("MSET", *[word for key in keys for word in (key, 1)])
        cursor, scanned = idle("SCAN", 0, "COUNT", 150)

        counts = {node.name: 0 for node in agents}

        def counter(node):
            client = connect(node)

            def count():
                counts[node.name] += 1
                assert client("INCR", node.name) == counts[node.name]
                assert client("PUBLISH", "counts", node.name) == 1

            return count

        with repeating(*map(counter, agents)) as progress:
            for successor in (second, third):
                hand_over(agents, successor)
                progress()

        for _ in range(sum(counts.values())):
            counts[listener.read()[2]] -= 1
        assert set(counts.values()) == {0}
        assert {"db=3", "name=web", "user=app"} <= set(idle("CLIENT", "INFO").split())
        while cursor != "0":
            cursor, page = idle("SCAN", cursor, "COUNT", 150)
            scanned += page
        assert set(scanned) == keys
        assert idle("EVALSHA", script, 0) == 1
        assert queued("EXEC") == [1]
        assert [watching("MULTI"), watching("SET", "watched", 1)] == ["OK", "QUEUED"]
        assert (watching("EXEC"), watching("GET", "watched")) == (None, None)
        second.redis("RPUSH", "jobs", "job")
        assert worker.read() == ["jobs", "job"]
        pytest.raises(OSError, caching, "PING")
    assert "a planned handover" in writer.agent.log.read_text()


def test_a_slow_command_changes_no_writer_and_a_read_waits_only_for_its_key(agents):
    add_redis(agents, "--busy-reply-threshold", 4000)
    agents.start()
    writer, *standbys = roles(agents)
    term = writer.redis.status()["failover"]["term"]
    with closing(standbys[0].redis.connect()) as client:
        assert client("EVAL", SLOW, 0, 3.5) == 1
        client.send("EVAL", "while true do end", 0)
        writer.redis.wait_finding("busy", "SCRIPT KILL")
        assert writer.redis("SCRIPT", "KILL") == "OK"
        pytest.raises(Refused, client.read).match("killed")
    assert writer.redis.status()["failover"]["term"] == term

    writer.redis("SET", "other", 1)
    with closing(writer.redis.connect()) as client, closing(writer.redis.connect()) as reader:
        pids = faults.freeze([node.redis.pid() for node in standbys])
        try:
            client.send("SET", "unconfirmed", 1)
            wait(lambda: writer.redis.direct("GET", "unconfirmed") == "1")
            assert reader("GET", "other") == "1"
            client.socket.settimeout(0.1)
            pytest.raises(TimeoutError, client.read)
        finally:
            faults.send(pids, signal.SIGCONT)


def test_standbys_follow_the_writers_settings_and_skip_no_command(agents):
    first, second, third = agents
    add_redis([first], "--databases", 32, "--maxmemory-policy", "allkeys-lru")
    add_redis([second])
    add_redis([third], "--rename-command", "SETRANGE", "OTHER")
    agents.start()
    hand_over(agents, first)
    first.redis("SET", "owner", "shop")
    first.redis("COPY", "owner", "copied", "DB", 20)
    first.redis("CONFIG", "SET", "notify-keyspace-events", "Ex")
    hand_over(agents, second)
    assert "db20:keys=1" in second.redis("INFO", "keyspace")
    assert second.redis("CONFIG", "GET", "maxmemory-policy")[1] == "allkeys-lru"
    assert second.redis("CONFIG", "GET", "notify-keyspace-events")[1] == "xE"

    second.redis("SETRANGE", "owner", 0, "S")
    second.redis.wait_finding("rejected the writer's command", "rename-command")
    wait(lambda: third.redis.direct("GET", "owner") == "Shop")

    first.stop()
    first.settings["redis"]["command"][-1] = "volatile-lru"
    first.start()
    second.redis.wait_finding("was edited", "maxmemory-policy")
    hand_over(agents, first)
    wait(lambda: third.redis.direct("CONFIG", "GET", "maxmemory-policy")[1] == "volatile-lru")


@pytest.mark.soak
@pytest.mark.parametrize("is_cache", [False, True], ids=["persistent", "cache"])
def test_after_an_outage_redis_resumes_without_one_standby(agents, is_cache):
    add_redis(agents, *["--save", ""] * is_cache)
    agents.start()
    writer, standby, late = roles(agents)
    writer.redis("SET", "kept", 1)
    wait(lambda: all(node.redis.direct("GET", "kept") == "1" for node in agents))
    if not is_cache:
        wait(lambda: "aof_buffer_length:0" in writer.redis.direct("INFO", "persistence"))
    faults.send(faults.freeze([node.agent.child.pid for node in agents]), signal.SIGKILL)
    parallel(lambda node: node.agent.kill(), agents)
    logs = [
        sorted(node.redis.directory.glob("appendonlydir/*.incr.aof")) for node in (writer, late)
    ]
    assert bool(logs[0]) != is_cache
    for log, damage in zip(logs, [bytes(300), b"corrupt\n"], strict=True):
        for path in log[-1:]:
            path.write_bytes(path.read_bytes() + damage)

    parallel(lambda node: node.start(), [writer, standby])
    assert wait(standby.redis, "GET", "kept") == (None if is_cache else "1")
    late.start()
    roles(agents)
    wait_no_findings(writer.api)


def test_a_failover_pops_nothing_for_a_worker_that_has_left(agents):
    add_redis(agents)
    agents.start()
    writer, second, third = roles(agents)
    second.redis("RPUSH", "jobs", "first")
    writer.agent.kill()
    # The relay holds the connection, because the others have yet to replace the writer.
    with closing(second.redis.connect()) as worker:
        worker.send("BRPOP", "jobs", 0)
    for node in second, third:
        wait(node.redis, "SET", "after", 1)
    holds(lambda: third.redis("LLEN", "jobs") == 1, 1)


@pytest.mark.soak
def test_a_deleted_user_does_not_return_with_a_saved_acl_file(agents):
    first, second, _ = agents
    for node in agents:
        users = node.config.with_name("users.acl")
        users.write_text("")
        add_redis([node], "--aclfile", users)
    agents.start()
    hand_over(agents, first)
    first.redis("ACL", "SETUSER", "temporary", "on", "nopass")
    first.redis("ACL", "SAVE")
    wait(lambda: "temporary" in second.redis.direct("ACL", "USERS"))
    hand_over(agents, second)
    second.redis("ACL", "DELUSER", "temporary")
    wait(lambda: first.redis.direct("ACL", "USERS") == ["default"])
    first.stop()
    first.start()
    hand_over(agents, first)
    assert first.redis("ACL", "USERS") == ["default"]
