"""Redis without a database: the app's view, failover and bad input. soak_redis.py has the rest."""

import json
import shutil
import signal
from contextlib import closing

import pytest

from harness import faults
from harness.caches import SERVER, Client, Refused, add_redis, roles
from harness.steps.backups import restore
from harness.support import Process, free_ports, request, run, wait, wait_no_findings


def seed(cache, *command):
    """Leaves a snapshot in the directory, as a server without the agent does."""
    cache.directory.mkdir()
    server = Process(cache.directory.parent / "plain.log")
    server.start(SERVER, "--bind", "127.0.0.1", "--port", cache.port, "--dir", cache.directory)
    try:
        with closing(wait(Client, ("127.0.0.1", cache.port))) as client:
            client(*command)
            client("SAVE")
    finally:
        server.kill()


def test_every_node_reaches_one_redis_that_survives_the_writer(agents, directory):
    add_redis(agents, "--user", "reader", "on", ">word", "~*", "+@read", password="secret")
    seed(agents[0].redis, "SET", "old", "first")
    seed(agents[2].redis, "SET", "old", "third")
    agents.start()
    writer, second, third = roles(agents)
    assert [node.redis("GET", "old") for node in agents] == ["first"] * 3
    agents[0].redis.wait_finding("is saved in", "basic-agent-saved-")
    (saved,) = agents[2].redis.directory.glob("basic-agent-saved-*")
    assert b"third" in saved.read_bytes()
    saved.unlink()

    with closing(second.redis.connect()) as worker, closing(third.redis.connect()) as listener:
        worker.send("BLPOP", "queue", 0)
        assert listener("SUBSCRIBE", "news") == ["subscribe", "news", 1]
        script = "redis.call('RPUSH', KEYS[1], 'job') return redis.call('PUBLISH', 'news', 'hello')"
        assert writer.redis("EVAL", script, 1, "queue") == 1
        assert (worker.read(), listener.read()) == (["queue", "job"], ["message", "news", "hello"])
    with closing(second.redis.connect(("reader", "word"))) as reader:
        assert reader("GET", "old") == "first"
        pytest.raises(Refused, reader, "DEL", "old").match("NOPERM")
    pytest.raises(Refused, third.redis.connect, ("wrong",)).match("WRONGPASS")
    second.redis("SET", "brief", 1, "PX", 50)
    second.redis("SET", "lasting", 1, "EX", 3600)
    wait(lambda: third.redis("GET", "brief") is None)

    wait_no_findings(second.api)
    wait(lambda: f"redis: writer {writer.name}; in-sync standbys: n" in second.cli("status"))
    assert "secret" not in second.cli("config show").split("[redis]")[1].split("\n[")[0]
    snapshot = directory / "snapshot.rdb"
    run("redis-cli", "-p", third.redis.port, "--rdb", snapshot, env={"REDISCLI_AUTH": "secret"})
    assert b"lasting" in snapshot.read_bytes()

    with closing(third.redis.connect()) as client:
        commands = ["CLIENT REPLY SKIP", "SET quiet 1", "MULTI", "INCR quiet", "EXEC", "WAIT 1 0"]
        for command in commands:
            client.send(*command.split())
        assert [client.read() for _ in range(3)] == ["OK", "QUEUED", [2]] and client.read() >= 1
        client.send("HELLO", 3)
        assert client.replies.readline().startswith(b"%")

    # No reply reveals a write while no standby can store it.
    with closing(writer.redis.connect()) as client, closing(writer.redis.connect()) as reader:
        client.socket.settimeout(0.3)
        reader.socket.settimeout(0.3)
        standbys = faults.freeze([node.redis.pid() for node in (second, third)])
        try:
            pytest.raises(TimeoutError, client, "SET", "unconfirmed", 1)
            wait(lambda: writer.redis.direct("GET", "unconfirmed") == "1")
            pytest.raises(TimeoutError, reader, "GET", "unconfirmed")
        finally:
            faults.send(standbys, signal.SIGCONT)

    writer, second, third = roles(agents)
    third.redis("DEL", "old")
    with faults.kill_agent(agents, writer, None):
        wait(second.redis, "SET", "after", 1)
        shutil.rmtree(writer.redis.directory)
    roles(agents)
    second.cli("database writer", writer.name)
    assert roles(agents)[0] is writer
    assert third.redis("MGET", "old", "after") == [None, "1"]
    assert 0 < third.redis("TTL", "lasting") <= 3600


def test_a_backup_brings_redis_back(agents, directory):
    add_redis(agents, password="secret")
    agents.start(nodes=2)
    writer, standby = roles(agents[:2])
    backup = directory / "backup"
    library = "#!lua name=shop\nredis.register_function('f', function() return 7 end)"
    writer.redis("EVAL", "for n = 1, 1000 do redis.call('SET', n, '\\255\\r\\n' .. n) end", 0)
    writer.redis("SET", "session", "alice", "EX", 3600)
    writer.redis("RPUSH", "queue", "a", "b")
    writer.redis("COPY", "queue", "other", "DB", 3)
    writer.redis("FUNCTION", "LOAD", library)
    standby.cli("backup --output", backup)
    said = standby.cli("backup verify", backup)
    assert ", Redis of" in said and "not in the backup" not in said
    assert "is installed, and" in standby.cli("doctor", code=None)

    writer.redis("FLUSHALL")
    writer.redis("FUNCTION", "FLUSH")
    writer.redis("MSET", "session", "mallory", "newer", 1)
    assert "Redis already has data" in standby.cli("restore --all", backup, code=1)
    assert "would skip the data in Redis" in standby.cli("restore", backup, code=1)
    assert "not restored: the data in Redis" in restore(standby, "--merge", backup)
    kind = {"Content-Type": "application/vnd.basic-agent.backup"}
    truncated = request(standby.api, "/v1/redis/restore?delete_newer=true", "REDIS0010", kind)
    assert "cannot load the snapshot" in truncated.text
    assert writer.redis("GET", "session") == "mallory"
    assert "Redis: 1003 keys restored" in restore(standby, "--as-new", backup)
    (saved,) = standby.redis.directory.glob("basic-agent-*.rdb")
    assert saved.name.startswith("basic-agent-saved-") and b"mallory" in saved.read_bytes()
    assert writer.redis("MGET", "session", "newer") == ["alice", "1"]

    restore(writer, "--as-new", "--delete-newer", backup)
    standby.cli("database writer", standby.name)
    assert roles(agents[:2])[0] is standby
    with closing(writer.redis.connect()) as client:
        assert (client("DBSIZE"), client("FCALL", "f", 0), client("TTL", "queue")) == (1002, 7, -1)
        assert 0 < client("TTL", "session") <= 3600
        assert client("EVAL", "return redis.call('GET', 9) == '\\255\\r\\n9'", 0) == 1
        client("SELECT", 3)
        assert client("LRANGE", "other", 0, -1) == ["a", "b"]


def test_an_emptied_writer_does_not_become_the_source(agents):
    add_redis(agents)
    agents.start(nodes=2)
    writer, standby = roles(agents[:2])
    writer.redis("SET", "kept", 1)
    standby.agent.kill(signal.SIGTERM)
    writer.agent.kill(signal.SIGTERM)
    shutil.rmtree(writer.redis.directory)
    writer.start()
    wait(writer.get, "/healthz")
    writer.redis.wait_finding("does not have the cluster's data", standby.name)
    standby.start()
    wait(lambda: standby.redis.status()["failover"]["waiting_for"] == [writer.name])
    wait(lambda: standby.redis.status()["state"] == "waiting")
    standby.cli("database writer --lose-writes", standby.name)
    roles(agents[:2])
    assert writer.redis("GET", "kept") == "1"


def test_bad_input_is_reported_with_its_cause(agents):
    first, second, third = agents
    add_redis([first], "--maxmemory", "4mb", password="right")
    add_redis([second], "--requirepass", "right", password="wrong")
    add_redis([third], "--sentinel")
    third.write_config()
    assert "Sentinel" in third.cli("run", code=None)
    add_redis([third], "--cluster-enabled", "yes", "--cluster-port", free_ports())
    agents.start()
    first.redis.wait_finding("WRONGPASS", "[redis] url")
    first.redis.wait_finding("cluster mode", "cluster-enabled")
    second.cli("backup --output", backup := second.config.parent / "backup", code=1)
    (omitted,) = json.loads(second.cli("backup verify --json", backup))["omitted"]
    assert omitted.startswith("the data in Redis: ") and "WRONGPASS" in omitted
    assert first.get("/v1/safety").json()["hosts_may_fail"] == 0
    with closing(second.redis.connect(("right",))) as client:
        with pytest.raises(Refused, match="OOM"):
            for number in range(1000):
                client("SET", number, "x" * 10_000)
        first.redis.wait_finding("maxmemory")
        assert len(client("GET", 0)) == 10_000


def test_other_hosts_connect_unless_the_server_is_protected(bare):
    host, other, _ = bare
    add_redis([host])
    host.settings["redis"]["listen"] = [f"0.0.0.0:{host.redis.port}"]
    host.start()
    wait(host.redis, "SET", "key", "value")

    def read():
        with other.network, closing(Client((host.address, host.redis.port))) as client:
            return client("GET", "key")

    with pytest.raises(Refused, match="protected-mode"):
        read()
    host.redis("CONFIG", "SET", "protected-mode", "no")
    assert wait(read) == "value"
