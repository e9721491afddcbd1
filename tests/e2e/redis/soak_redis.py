"""Redis under faults, beside each topology, and with Django and RQ, for `scripts/soak redis`."""

import itertools
import os
import random
import shutil
import signal
import socket
import sys
import time
from collections import Counter
from contextlib import closing, contextmanager, suppress
from functools import partial

import pytest

from harness import faults
from harness.caches import Refused, add_redis, roles
from harness.faults.primary import freeze_agent, kill_host, lose_power
from harness.steps.backups import restore
from harness.steps.history import SCHEMA
from harness.steps.stack import TOPOLOGIES, stack_of
from harness.support import parallel, repeating, request, wait, wait_no_findings

SEEDS = os.environ.get("DATABASE_SEEDS", "1").split(",")


@pytest.fixture
def bare(bare):
    add_redis(bare, password="secret")
    return bare


class Ledger:
    """What clients were told: each adds two members and a count, and then removes one member."""

    def __init__(self):
        self.numbers, self.connections = itertools.count(), {}
        self.kept, self.removed, self.counts = set(), set(), []
        self.acknowledged = Counter()

    def write(self, host):
        number = next(self.numbers)
        try:
            if host.name not in self.connections:
                self.connections[host.name] = host.redis.connect(timeout=25)
            client = self.connections[host.name]
            client("SADD", "members", f"kept-{number}", f"removed-{number}")
            self.kept.add(f"kept-{number}")
            self.counts.append(client("INCR", "count"))
            client("SREM", "members", f"removed-{number}")
            self.removed.add(f"removed-{number}")
            self.acknowledged[host.name] += 1
        except (OSError, Refused):
            with suppress(KeyError):
                self.connections.pop(host.name).close()
            return False

    @contextmanager
    def clients(self, hosts):
        with repeating(*(partial(self.write, host) for host in hosts)) as progress:
            yield progress
        while self.connections:
            self.connections.popitem()[1].close()

    def wait_acknowledged(self, hosts):
        before = self.acknowledged.copy()
        wait(lambda: all(self.acknowledged[it.name] > before[it.name] + 1 for it in hosts))

    def check(self, hosts):
        members = set(hosts[0].redis("SMEMBERS", "members"))
        assert self.kept and not self.kept - members and not self.removed & members
        assert len(set(self.counts)) == len(self.counts), "two clients were told the same count"
        assert int(hosts[0].redis("GET", "count")) >= max(self.counts)
        wait(lambda: all(set(it.redis.direct("SMEMBERS", "members")) == members for it in hosts))
        faults.log(f"{len(self.kept) + len(self.counts) + len(self.removed)} writes were checked")


@contextmanager
def kill_redis(hosts, victim, rng):
    faults.send([victim.redis.pid()], signal.SIGKILL)
    yield


@contextmanager
def empty_redis(hosts, victim, rng):
    """It restarts at once, without its data, but with the agent's record of it."""
    pids = faults.freeze([victim.redis.pid()])
    shutil.rmtree(victim.redis.directory / "appendonlydir")
    (victim.redis.directory / "dump.rdb").unlink(missing_ok=True)
    faults.send(pids, signal.SIGKILL)
    yield


@contextmanager
def freeze_redis(hosts, victim, rng):
    pids = faults.freeze([victim.redis.pid()])
    yield
    faults.send(pids, signal.SIGCONT)


@contextmanager
def wipe_host(hosts, victim, rng):
    with kill_host(hosts, victim, rng):
        shutil.rmtree(victim.data)
        shutil.rmtree(victim.redis.directory)
        yield


@contextmanager
def restart(hosts, victim, rng):
    victim.stop()
    yield
    victim.start()


@contextmanager
def kill_all(hosts, victim, rng):
    """What the servers wrote without syncing it survives, unlike in a power cut."""
    lose_power(hosts)
    yield
    parallel(lambda host: host.start(), hosts)


OF_REDIS = [kill_redis, empty_redis, freeze_redis]
OF_ONE_HOST = [faults.cut, freeze_agent, kill_host, wipe_host, restart, *OF_REDIS]
FAULTS = [*OF_ONE_HOST, *faults.OF_NETWORK[1:], kill_all]


def inflict(hosts, ledger, rng, plan):
    with ledger.clients(hosts) as progress:
        for fault, role in plan:
            victim = roles(hosts)[role]
            faults.log(f"{fault.__name__} of {victim.name}, whose role is {role}")
            with fault(hosts, victim, rng):
                began = time.monotonic()
                if fault in OF_ONE_HOST:
                    ledger.wait_acknowledged(hosts.without(victim))
                    faults.log(f"writes went on after {time.monotonic() - began:.1f} s")
                time.sleep(rng.uniform(0, 4))
            progress()
    roles(hosts)
    ledger.check(hosts)


@pytest.mark.parametrize("seed", SEEDS)
def test_acknowledged_writes_survive_faults(bare, seed):
    rng = random.Random(seed)
    plan = [(fault, 0) for fault in FAULTS] + [
        (it, rng.choice([1, 2])) for it in rng.sample(FAULTS, 4)
    ]
    bare.start()
    inflict(bare, Ledger(), rng, rng.sample(plan, len(plan)))
    for host in bare:
        wait(host.network(wait_no_findings), host.api)


@pytest.mark.parametrize("topology", TOPOLOGIES)
def test_beside_a_database_files_and_a_job(directory, engine, topology):
    with stack_of(directory, engine, topology) as stack:
        add_redis(stack.hosts)
        stack.start()
        inflict(stack.hosts, Ledger(), random.Random(1), [(kill_host, 0), (faults.cut, 0)])
        stack.hosts.wait_redundant()
        stack.work(stack.hosts)
        stack.check(stack.hosts)


@pytest.mark.parametrize(
    "settings", [{"writes": "anywhere"}, {"topology": "shared"}], ids=["anywhere", "shared"]
)
def test_beside_a_database_without_a_fenced_writer(hosts, settings):
    add_redis(hosts)
    hosts.configure("database", **settings)
    hosts[0].db.sql(*SCHEMA)
    for host in hosts:
        host.start()
        wait(lambda host=host: host.get("/readyz").expect(200))
    inflict(hosts, Ledger(), random.Random(1), [(faults.cut, 0)])


def test_the_successor_fetches_what_only_the_other_standby_has(bare):
    bare.start()
    ledger, (writer, *standbys) = Ledger(), roles(bare)
    # Of equal nodes, the first becomes the cluster's writer.
    successor, other = standbys
    with bare.dropping((writer, successor)):
        for _ in range(5):
            assert ledger.write(other) is None
        assert successor.redis.direct("GET", "count") is None
        writer.kill()
    wait(ledger.write, successor)
    assert roles(standbys)[0] is successor
    ledger.check(standbys)


def test_no_node_takes_over_from_a_writer_that_wrote_alone(bare):
    bare.start()
    ledger, (writer, *standbys) = Ledger(), roles(bare)
    pids = faults.freeze([host.redis.pid() for host in standbys])
    wait(ledger.write, writer)
    writer.redis.wait_finding("writes alone")
    assert writer.get("/v1/safety").json()["hosts_may_fail"] == 0
    writer.kill()
    faults.send(pids, signal.SIGCONT)
    standbys[0].redis.wait_finding("only on unavailable nodes", writer.name)
    writer.start()
    roles(bare)
    ledger.check(bare)


def test_writes_that_only_the_restarted_servers_had_are_saved_and_reported(bare):
    bare.start()
    writer, behind, other = roles(bare)
    with bare.dropping((writer, behind)):
        writer.redis("SET", "confirmed", "by-one-standby")
        wait(lambda: "aof_buffer_length:0" in other.redis.direct("INFO", "persistence"))
        lose_power([writer, other])
    parallel(lambda host: host.start(), [writer, other])
    roles(bare)
    behind.redis.wait_finding("is saved in", "basic-agent-saved-")
    saved = [path for host in bare for path in host.redis.directory.glob("basic-agent-saved-*")]
    assert any(b"by-one-standby" in path.read_bytes() for path in saved)


def test_repeated_failovers_are_explained(bare):
    bare.start()
    ledger = Ledger()
    for _ in range(3):
        # Redis returns to the app's writer in a planned handover, which is no failover.
        writer, other, _ = roles(bare)
        pids = faults.freeze([writer.redis.pid()])
        wait(lambda it=other, old=writer: it.redis.status()["writer"] != old.name)
        faults.send(pids, signal.SIGCONT)
        wait(ledger.write, other)
    bare[0].redis.wait_finding("keeps changing", "had no server that responded")
    assert "had no server that responded" in bare[0].agent.log.read_text()
    roles(bare)
    ledger.check(bare)


def test_a_witness_lets_a_pair_fail_over(bare):
    *pair, witness = bare
    del witness.settings["redis"], witness.settings["app"]
    witness.settings["node"]["witness"] = True
    bare.start(nodes=2)
    witness.start()
    wait(lambda: all(len(host.redis.status()["failover"]["voters"]) == 3 for host in pair))
    wait(lambda: all(len(it.get("/v1/writer").json()["failover"]["voters"]) == 3 for it in pair))
    ledger, (writer, standby) = Ledger(), roles(pair)
    assert ledger.write(writer) is None
    writer.kill()
    wait(ledger.write, standby)
    ledger.check([standby])


def test_an_override_and_a_removal_apply_to_redis(bare):
    bare.start()
    ledger, (writer, second, third) = Ledger(), roles(bare)
    assert ledger.write(writer) is None
    wait(lambda: third.redis.direct("GET", "count") == "1")
    lose_power([writer, second])
    third.redis.wait_finding("majority", "remove NODE")
    third.cli("database writer", third.name, "--lose-writes")
    wait(ledger.write, third)
    second.start()
    roles([third, second])
    ledger.check([third, second])
    third.cli("remove", writer.name)
    lose_power([third])
    second.redis.wait_finding("waiting for", third.name)
    wait(second.cli, "remove --lose-writes", third.name)
    wait(ledger.write, second)
    ledger.check([second])


def test_after_an_outage_redis_resumes_without_the_writer_and_saves_its_data(bare):
    bare.start()
    ledger, (writer, *standbys) = Ledger(), roles(bare)
    assert ledger.write(writer) is None
    wait(lambda: all(host.redis.direct("SCARD", "members") == 1 for host in standbys))
    lose_power(bare)
    parallel(lambda host: host.start(), standbys)
    wait(ledger.write, standbys[1])
    ledger.check(standbys)
    writer.start()
    writer.redis.wait_finding("basic-agent-saved-")


def test_redis_is_added_node_by_node_and_restored_from_a_snapshot(bare, directory):
    settings = [host.settings.pop("redis") for host in bare]
    bare.start()
    for host, redis in zip(bare, settings, strict=True):
        host.stop()
        host.settings["redis"] = redis
        host.start()
        wait(lambda host=host: host.get("/readyz").expect(200))
        host.redis("RPUSH", "list", host.name)
    writer = roles(bare)[0]
    writer.redis("SAVE")
    snapshot = (writer.redis.directory / "dump.rdb").read_bytes()
    writer.redis("FLUSHALL")
    parallel(lambda host: host.stop(), bare)
    for host in bare:
        shutil.rmtree(host.redis.directory)
    bare[1].redis.directory.mkdir()
    (bare[1].redis.directory / "dump.rdb").write_bytes(snapshot)
    parallel(lambda host: host.start(), bare)
    roles(bare)
    assert bare[0].redis("LRANGE", "list", 0, -1) == ["n1", "n2", "n3"]


def test_what_a_client_changes_is_reported_or_undone(bare):
    bare.start()
    ledger, (writer, standby, _) = Ledger(), roles(bare)
    assert ledger.write(writer) is None
    standby.redis("ACL", "SETUSER", "default", ">word")
    standby.redis.wait_finding("ACL users")
    standby.redis("ACL", "SETUSER", "default", "<word")
    standby.redis("CONFIG", "SET", "appendonly", "no")
    wait(lambda: writer.redis.direct("CONFIG", "GET", "appendonly")[1] == "yes")
    # Nothing listens on that port of the host's own namespace.
    pytest.raises(OSError, standby.redis, "REPLICAOF", "127.0.0.1", 1)
    wait(ledger.write, standby)
    roles(bare)
    ledger.check(bare)


def test_a_writer_that_restarts_empty_waits_while_failover_is_paused(bare):
    bare.start()
    ledger, (writer, standby, _) = Ledger(), roles(bare)
    assert ledger.write(writer) is None
    writer.cli("database pause")
    for host in bare:
        wait(lambda host=host: "paused" in host.cli("status", code=None))
    with empty_redis(bare, writer, None):
        standby.redis.wait_finding("no node's Redis is ready")
        writer.cli("database resume")
        wait(ledger.write, standby)
    roles(bare)
    ledger.check(bare)


def test_a_stale_server_does_not_replace_the_last_writer(bare):
    bare.start()
    ledger, (first, *others) = Ledger(), roles(bare)
    first.kill()
    wait(ledger.write, others[0])
    last, standby = roles(others)
    standby.stop()
    assert ledger.write(last) is None
    last.kill()
    first.start()
    standby.start()
    wait(first.get, "/healthz")
    first.redis.wait_finding("waiting for", last.name)
    last.start()
    roles(bare)
    ledger.check(bare)


def test_a_standby_that_failed_to_load_a_copy_does_not_become_the_source(bare):
    """Debian's Redis follows Valkey's stream, but drops its data for a snapshot it cannot read."""
    *older, newer = bare
    servers = ["redis-server", "redis-server", os.environ["VALKEY_SERVER"]]
    for host, server in zip(bare, servers, strict=True):
        host.settings["redis"]["command"] = [server, "--repl-backlog-size", "16384"]
    bare.start()
    roles(bare)[0].redis("SET", "kept", 1)
    newer.cli("database writer", newer.name)
    assert roles(bare)[0] is newer
    with closing(newer.redis.connect()) as client:
        ballast = [("SET", "ballast", "x" * 50_000)] * 8
        for command in [("MULTI",), ("CLIENT", "KILL", "TYPE", "replica"), *ballast, ("EXEC",)]:
            client.send(*command)
        wait(lambda: all("failed to load a copy" in host.agent.tail(200) for host in older))
    newer.kill()
    older[0].redis.wait_finding("only on unavailable nodes", newer.name)
    newer.start()
    assert wait(older[0].redis, "GET", "kept") == "1"


def test_a_corrupt_log_is_replaced_and_a_renamed_command_is_reported(bare):
    bare.start()
    ledger, (writer, second, third) = Ledger(), roles(bare)
    assert ledger.write(writer) is None
    second.stop()
    for log in second.redis.directory.glob("appendonlydir/*.incr.aof"):
        log.write_text("corrupt\n")
    second.start()
    roles(bare)
    assert (second.redis.directory / "basic-agent-set-aside/appendonlydir").exists()
    third.stop()
    third.settings["redis"]["command"] += ["--rename-command", "CONFIG", "HIDDEN"]
    third.start()
    writer.redis.wait_finding("CONFIG", "rename-command")
    assert ledger.write(writer) is None
    ledger.check([writer, second])


@pytest.mark.parametrize(
    "command",
    [
        ("CLIENT", "KILL", "TYPE", "normal"),
        ("CLIENT", "KILL", "TYPE", "replica"),
        ("CLIENT", "PAUSE", 5000),
        ("SHUTDOWN", "NOSAVE"),
        ("EVAL", "redis.call('SET', 'partial', 1) while true do end", 0),
    ],
    ids=lambda command: "-".join(map(str, command[:4]))[:24],
)
def test_a_disruptive_command_loses_nothing(bare, command):
    bare.start()
    ledger, writer = Ledger(), roles(bare)[0]
    pid = writer.redis.pid()
    with ledger.clients(bare):
        ledger.wait_acknowledged(bare)
        # The client waits for the endless script about as long as a writer may be busy.
        with suppress(OSError):
            writer.redis(*command)
        ledger.wait_acknowledged(bare)
    if command[0] == "EVAL":
        # The agent would give it another minute to stop.
        faults.send([pid], signal.SIGKILL)
    roles(bare)
    ledger.check(bare)
    assert writer.redis("GET", "partial") is None


SITE = """
import os, django, redis, rq
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path

URL = os.environ["REDIS_URL"]
settings.configure(
    SECRET_KEY="test", ALLOWED_HOSTS=["*"], ROOT_URLCONF=__name__,
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
    SESSION_ENGINE="django.contrib.sessions.backends.cache",
    CACHES={"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": URL}},
)
queue = rq.Queue(connection=redis.from_url(URL))

def login(request, name):
    request.session["name"] = name
    queue.enqueue("os.makedirs", os.environ["DONE"] + "/" + name, exist_ok=True)
    return HttpResponse()

def logout(request):
    request.session.flush()
    return HttpResponse()

urlpatterns = [
    path("", lambda request: HttpResponse(request.session.get("name", "nobody"))),
    path("login/<name>", login),
    path("logout", logout),
]
application = get_wsgi_application()
"""


def test_django_sessions_and_rq_jobs_survive_the_writers_host(bare, directory):
    (directory / "website.py").write_text(SITE)
    done, gate = directory / "done", directory / "gate"
    paths = os.pathsep.join(
        [os.environ["PYTHONPATH"], os.environ["QUEUE_PACKAGES"], str(directory)]
    )
    for host in bare:
        url = host.settings["redis"]["url"]
        python = ["env", f"PYTHONPATH={paths}", f"REDIS_URL={url}", f"DONE={done}", sys.executable]
        options = f"--bind 127.0.0.1:{host.app_port} --threads 4 --no-control-socket".split()
        host.settings["app"]["command"] = [*python, "-m", "gunicorn", *options, "website"]
        # The first writer's worker waits, so that the jobs are queued when its host is lost.
        gated = ["sh", "-c", f'until [ -e {gate} ]; do sleep 0.1; done; exec "$@"', "sh"]
        worker = [*gated, *python, "-m", "rq.cli", "worker", "--url", url]
        host.settings["jobs.worker"] = {"command": worker}
    bare.start()
    writer, *others = roles(bare)

    def visit(host, path, cookie="", method="POST"):
        with host.network:
            return request(host.proxy, path, headers={"Cookie": cookie}, method=method).expect(200)

    names = [f"user{number}" for number in range(36)]
    cookies = {
        name: visit(host, f"/login/{name}").headers["Set-Cookie"].split(";")[0]
        for name, host in zip(names, itertools.cycle(bare))
    }
    for name in names[::2]:
        visit(writer, "/logout", cookies[name])
    writer.kill()
    shutil.rmtree(writer.redis.directory)
    gate.touch()
    for (index, name), host in zip(enumerate(names), itertools.cycle(others)):
        assert wait(visit, host, "/", cookies[name], "GET").text == (
            name if index % 2 else "nobody"
        )
    wait(lambda: sorted(path.name for path in done.iterdir()) == sorted(names))


@pytest.mark.parametrize("diskless", ["yes", "no"])
def test_a_lost_node_returns_with_its_redis(agents, directory, diskless):
    node, store, key = agents[0], directory / "backups", directory / "backup.key"
    key.touch(0o600)
    key.write_text("k" * 32)
    add_redis([node], "--repl-diskless-sync", diskless, password="secret")
    node.settings["backup"] = {"dir": str(store), "key_file": str(key), "interval": "2s"}
    agents.start(nodes=1)
    node.redis("EVAL", "for n = 1, 50000 do redis.call('SET', n, redis.sha1hex(n)) end", 0)
    known = set(store.glob("*.backup"))
    wait(lambda: len(set(store.glob("*.backup")) - known) >= 2)
    assert "Redis: " in wait(node.cli, "backup drill")
    backup = shutil.copy(max(store.glob("*.backup")), directory / "copy")
    node.redis("FLUSHALL")
    began = time.monotonic()
    assert "Redis: 50000 keys restored" in restore(node, "--all", "--key-file", key, backup)
    print(f"restored in {time.monotonic() - began:.1f} s")

    node.agent.kill(signal.SIGTERM)
    node.app.kill()
    node.config.unlink()
    for lost in (node.data, node.redis.directory):
        shutil.rmtree(lost)
    own = f"--id n9 --peer-listen 127.0.0.1:{node.peer} --data-dir {node.data}"
    node.cli(f"init {own} --yes --key-file {key} --recover", backup)
    node.start_app()
    node.agent.start(node.binary, "run", "--config", node.config)
    assert wait(node.redis, "DBSIZE") == 50000


def test_doctor_names_what_keeps_redis_from_starting(agents, directory):
    node = agents[0]
    add_redis([node])
    settings = dict(node.settings["redis"])
    (directory / "file").touch()
    for changed, cause in [
        ({"command": ["/nowhere/redis-server"]}, "/nowhere/redis-server was not found"),
        ({"data_dir": str(directory / "file")}, "cannot write in"),
        ({}, f"127.0.0.1:{node.redis.port} is held by"),
    ]:
        node.settings["redis"] = settings | changed
        node.write_config()
        with socket.create_server(("127.0.0.1", node.redis.port)):
            assert cause in node.cli("doctor", code=1)


def test_the_dashboard_shows_the_writer_and_the_standbys(agents, ui):
    add_redis(agents)
    agents.start()
    writer, *others = roles(agents)
    names = ", ".join(writer.redis.status()["failover"]["standbys"])
    ui.open(others[0])
    ui.sees(f"Redis writer{writer.name}In-sync standbys: {names}")
    ui.inspect("redis")
    ui.button("中文").click()
    ui.sees(f"Redis 写入节点{writer.name}同步备节点：{names}")
    ui.inspect("redis-zh")
