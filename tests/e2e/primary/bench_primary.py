"""Measures the primary topology. Not collected by default: run `scripts/bench primary`.

Select parts with `-k`: throughput, idle, resume, handover, copy, rejoin, patroni. All hosts are
network namespaces, so servers, agents and clients share this machine's cores and disk.

BENCH_SECONDS   length of each throughput run and idle round (5)
BENCH_CLIENTS   connections of each throughput run (8)
BENCH_ROUNDS    throughput runs, idle rounds, kills and handovers (3)
BENCH_COPY_GB   size of the copied database (5); it needs three times as much free space
"""

import json
import os
import re
import statistics
import time
import urllib.request
from contextlib import closing, suppress
from itertools import pairwise
from pathlib import Path

import psycopg
import pytest

from harness.cluster import hosts_of
from harness.engines import program
from harness.faults.primary import kill_host
from harness.sql_client import SqlClient
from harness.steps.history import ACKNOWLEDGED, SCHEMA, History
from harness.steps.measuring import COPY_GB, ROUNDS, SECONDS, Load, Usage, summary
from harness.stores import ManagedServer
from harness.support import TIMEOUT, Process, repeating, run, wait

pytestmark = pytest.mark.engines("mariadb", "postgres")

TRUST = [f"host {database} postgres 10.0.0.0/24 trust" for database in ("all", "replication")]
# The durability that the agent configures.
SEMI_SYNC = """--log-bin=binlog --binlog-format=ROW --log-slave-updates --sync-binlog=1
    --relay-log=relay --slave-parallel-threads=4
    --rpl-semi-sync-slave-enabled --skip-name-resolve
    --rpl-semi-sync-master-wait-point=AFTER_SYNC --rpl-semi-sync-master-timeout=3600000""".split()
BALANCED = 15000
TARGETS = {
    (0, "the writer's host", "writes"): 0.9,
    (0, "the writer's host", "reads"): 0.95,
    (1, "another host", "writes"): 0.8,
    (1, "another host", "reads"): 0.8,
}
HAPROXY = """
listen database
    mode tcp
    timeout connect 5s
    timeout client 1m
    timeout server 1m
    bind 127.0.0.1:{port}
    server writer {writer}
"""


def replicate_postgres(writer, standbys):
    rules = writer.store.data_dir.with_name("replication.hba")
    rules.write_text("\n".join([*TRUST, "host all postgres 127.0.0.1/32 trust"]))
    options = [f"--listen-addresses=127.0.0.1,{writer.address}", f"--hba-file={rules}"]
    writer.db.start(*options, "--synchronous-standby-names=ANY 1 (*)")
    for host in standbys:
        source = ["-h", writer.address, "-p", writer.db.port, "-U", "postgres"]
        host.run("pg_basebackup", *source, "-D", host.store.data_dir, "-R", "--checkpoint=fast")
        run("chown", "-R", "postgres:", host.store.data_dir)
        host.db.start()
    synchronous = "SELECT COUNT(*) FROM pg_stat_replication WHERE sync_state = 'quorum'"
    wait(lambda: writer.db.column(synchronous) == [2])


def replicate_mariadb(writer, standbys):
    for host in standbys:
        run("cp", "-a", writer.store.data_dir, host.store.data_dir)
    options = [f"--bind-address=127.0.0.1,{writer.address}", "--rpl-semi-sync-master-enabled"]
    writer.db.start(*SEMI_SYNC, "--server-id=1", *options)
    source = f"MASTER_HOST = '{writer.address}', MASTER_PORT = {writer.db.port}"
    for number, host in enumerate(standbys, 2):
        host.db.start(*SEMI_SYNC, f"--server-id={number}")
        host.db.sql(
            f"CHANGE MASTER TO {source}, MASTER_USER = 'root', MASTER_USE_GTID = slave_pos",
            "START SLAVE",
        )
    wait(lambda: writer.db.sql("SHOW STATUS LIKE 'Rpl_semi_sync_master_clients'")[0][1] == "2")


def start_haproxy(host, writer):
    """Runs HAProxy in place of the host's agent, as the relay to the writer's server."""
    address = "127.0.0.1" if host is writer else writer.address
    file = host.config.with_name("haproxy.cfg")
    file.write_text(HAPROXY.format(port=BALANCED, writer=f"{address}:{writer.db.port}"))
    with host.network:
        host.agent.start(program(host.db.engine, "haproxy"), "-db", "-f", file)
    wait(lambda: host.run("ss", "-Hltn", f"sport = {BALANCED}"))


@pytest.fixture
def plain(engine, directory):
    """Three more hosts, which get no agents."""
    with hosts_of(directory / "plain", engine, ManagedServer) as hosts:
        yield hosts


def test_throughput(managed, plain, engine):
    """Against the engine's synchronous replication, with HAProxy on the client's host.

    Both start from the same files, and take turns, so that the machine's other work hits both.
    """
    writer = managed[0]
    remote = ["CREATE USER root@'10.0.0.%'", "GRANT ALL ON *.* TO root@'10.0.0.%'"]
    writer.store.create(*remote if engine == "mariadb" else [])
    with writer.store.by_hand():
        Load(writer, writer.db.port).prepare()
    run("cp", "-a", writer.store.data_dir, plain[0].store.data_dir)
    (replicate_postgres if engine == "postgres" else replicate_mariadb)(plain[0], plain[1:])
    for host in plain[:2]:
        start_haproxy(host, plain[0])
    managed.start()
    term = writer.status()["failover"]["term"]
    agents, proxies = [host.agent for host in managed], [host.agent for host in plain[:2]]
    Load(writer, writer.db.port).rate(seconds=2)
    Load(plain[0], BALANCED).rate(seconds=2)
    for (number, place, kind), target in TARGETS.items():
        relayed = Load(managed[number], managed[number].db.port, kind)
        balanced = Load(plain[number], BALANCED, kind)
        rounds = [(relayed.measure(agents), balanced.measure(proxies)) for _ in range(ROUNDS)]
        ratios = [ours / theirs for (ours, _), (theirs, _) in rounds]
        spread = f"{statistics.median(ratios):.2f}x ({min(ratios):.2f} to {max(ratios):.2f})"
        print(f"\n{engine}, {kind} from {place}: {spread}; target: {target}x")
        for name, runs in zip(["agents", "HAProxy"], zip(*rounds, strict=True), strict=True):
            rates, usages = zip(*runs, strict=True)
            rate, usage = statistics.median(rates), Usage.median(usages)
            cost = f"{usage.cpu:.0f} µs of CPU time and {usage.wakeups:.1f} wake-ups"
            print(f"  {name}: {rate:.0f} transactions/s, each with {cost}")
    failover = writer.status()["failover"]
    assert (failover["term"], len(failover["standbys"])) == (term, 2), failover


def test_idle(managed, engine):
    managed.start(*SCHEMA)
    rounds = {host.name: [] for host in managed}
    for _ in range(ROUNDS):
        before = [Usage.of([host.agent]) for host in managed]
        time.sleep(SECONDS)
        for host, earlier in zip(managed, before, strict=True):
            rounds[host.name].append(Usage.of([host.agent]).since(earlier, per=SECONDS))
    print()
    for host, role in zip(managed.roles(), ["writer", "standby", "standby"], strict=True):
        usage = Usage.median(rounds[host.name])
        cost = f"{usage.cpu / 1e6:.2%} of a core, in {usage.wakeups:.0f} wake-ups a second"
        print(f"{engine}: the agent of an idle {role} uses {cost}; target: 1%, in 70")


def test_resume_after_a_kill(managed, engine):
    managed.start(*SCHEMA)
    history, seconds = History(), []
    for _ in range(ROUNDS):
        managed.wait_redundant()
        writer, other, _ = managed.roles()
        with closing(SqlClient(other)) as client:
            assert history.increment(client)
            with kill_host(managed, writer, None):
                began = time.monotonic()
                while not history.increment(client):
                    assert time.monotonic() < began + TIMEOUT
                    time.sleep(0.02)
                seconds.append(time.monotonic() - began)
    managed.wait_redundant()
    managed.check(history)
    print(f"\n{engine}: after a kill, writes resume in {summary(seconds)}; target: 4 s")


def test_handover(managed, engine):
    """The pause is the longest time between two commits of a client that reconnects at once."""
    managed.start(*SCHEMA)
    history, seconds = History(), []
    for _ in range(ROUNDS):
        managed.wait_redundant()
        _, successor, other = managed.roles()
        client, commits = SqlClient(other), []

        def write(client=client, commits=commits):
            return history.increment(client) and commits.append(time.monotonic())

        with closing(client), repeating(write):
            managed.hand_over(successor)
        seconds.append(max(later - earlier for earlier, later in pairwise(commits)))
    managed.wait_redundant()
    managed.check(history)
    failed = len(history.operations) - len(history.having(ACKNOWLEDGED))
    print(f"\n{engine}: a handover pauses writes for {summary(seconds)}; target: 1 s")
    print(f"{engine}: {failed} transactions failed in {ROUNDS} handovers")


def peak_mebibytes(host):
    status = Path(f"/proc/{host.agent.child.pid}/status").read_text()
    return int(re.search(r"VmHWM:\s+(\d+) kB", status)[1]) / 1024


def copy_ballast(managed):
    """Fills the first host's database, and copies it to the second.

    Returns the seconds of the copy, and the bytes by which the app's database has grown.
    """
    writer, joiner, _ = managed
    postgres, rows = writer.db.engine == "postgres", max(1, round(COPY_GB * 100))
    size = "SELECT pg_database_size('app')"
    if not postgres:
        tables = "information_schema.tables WHERE table_schema = 'app'"
        size = f"SELECT SUM(data_length + index_length) FROM {tables}"
    writer.store.create(f"CREATE TABLE ballast (content {'BYTEA' if postgres else 'LONGBLOB'})")
    # Without a log, PostgreSQL writes the rows only once.
    unlogged = ["--wal-level=minimal", "--max-wal-senders=0"] if postgres else []
    with writer.store.by_hand(*unlogged) as db, closing(db.connect()) as connection:
        cursor, content = connection.cursor(), os.urandom(10**7)
        cursor.execute("INSERT INTO ballast VALUES (%s)", [content])
        cursor.execute("BEGIN")
        cursor.execute("CREATE TABLE copies AS SELECT * FROM ballast")
        for _ in range(rows - 2):
            cursor.execute("INSERT INTO copies SELECT * FROM ballast")
        cursor.execute("COMMIT")
        cursor.execute("ANALYZE" if postgres else "ANALYZE TABLE ballast, copies")
        [before] = db.column(size)
    managed.start(nodes=1)
    began = time.monotonic()
    joiner.start()
    while wait(joiner.get, "/readyz").status != 200:
        assert time.monotonic() < began + TIMEOUT * (1 + COPY_GB), joiner.status()
        time.sleep(0.2)
    seconds = time.monotonic() - began
    assert joiner.own().db.column("SELECT COUNT(*) FROM copies") == [max(1, rows - 1)]
    return seconds, writer.db.column(size)[0] - before


@pytest.mark.one_engine
def test_memory_during_a_copy(managed, engine):
    writer, joiner, _ = managed
    seconds, growth = copy_ballast(managed)
    peaks = f"{peak_mebibytes(writer):.0f} MiB (sender), {peak_mebibytes(joiner):.0f} MiB (joiner)"
    print(f"\n{engine}: {COPY_GB:g} GB copied in {seconds:.0f} s")
    print(f"{engine}: the agents' peak memory is {peaks}; target: 100 MiB")
    print(f"{engine}: the app's database grew by {growth} bytes")


@pytest.mark.engines("postgres")
def test_rejoin_after_a_crash(managed):
    writer, standby, witness = managed
    copy, _ = copy_ballast(managed)
    witness.start_witness()
    managed.wait_redundant(managed[:2], [witness])
    writer.db.sql("CREATE TABLE recent AS SELECT generate_series(1, 1000000) AS n")

    def disk():
        return int(run("du", "-sb", writer.db.directory).split()[0])

    # A commit that no standby receives makes the logs diverge.
    with writer.db.session() as execute, managed.isolating(writer):
        execute("SET synchronous_commit = local")
        execute("DELETE FROM recent WHERE n = 1")
        writer.kill()
    wait(standby.db.sql, "UPDATE recent SET n = -n WHERE n % 10 = 0")
    before, began = disk(), time.monotonic()
    writer.start()
    wait(lambda: standby.status()["failover"]["standbys"] == [writer.name])
    seconds, growth = time.monotonic() - began, disk() / before - 1
    assert writer.store.data_dir.with_suffix(".diverged-log").exists()
    print(f"\na crashed writer of {COPY_GB:g} GB is a standby after {seconds:.0f} s; target: 30 s")
    print(f"a whole copy took {copy:.0f} s; its disk use grew by {growth:.1%}; target: 10%")


@pytest.fixture
def etcd(managed):
    """The address of one etcd beside the hosts. No fault hits it, which favours Patroni."""
    address, process = "10.0.0.254", Process(managed.directory / "etcd.log")
    managed.network.ip(f"address add {address}/24 dev switch")
    url = f"http://{address}:2379"
    options = ["--listen-client-urls", url, "--advertise-client-urls", url]
    with managed.network:
        process.start("etcd", "--data-dir", managed.directory / "etcd", *options)
        wait(lambda: get(f"{url}/version")["etcdcluster"] != "not_decided")
    yield f"{address}:2379"
    process.kill()


def get(url):
    with urllib.request.urlopen(url, timeout=TIMEOUT) as response:
        return json.load(response)


def start_patroni(host, etcd, timeouts):
    """Runs Patroni in place of the host's agent."""
    directory, address = host.db.directory, host.address
    settings = {
        "scope": "bench",
        "name": host.name,
        "restapi": dict.fromkeys(["listen", "connect_address"], f"{address}:8008"),
        "etcd3": {"host": etcd},
        "watchdog": {"mode": "off"},
        "bootstrap": {"dcs": {"synchronous_mode": True, **timeouts}},
        "postgresql": {
            **dict.fromkeys(["listen", "connect_address"], f"{address}:5432"),
            "data_dir": str(host.store.data_dir),
            "bin_dir": str(Path(program("postgres", "postgres")).resolve().parent),
            "pgpass": str(directory / "pgpass"),
            "pg_hba": TRUST,
            "parameters": {"unix_socket_directories": str(directory)},
            "basebackup": {"checkpoint": "fast"},
            "authentication": dict.fromkeys(["superuser", "replication"], {"username": "postgres"}),
        },
    }
    file = directory / "patroni.yml"
    file.write_text(json.dumps(settings))
    as_postgres = ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"]
    patroni = [*as_postgres, "env", "--chdir=/", "--unset=PYTHONPATH", "patroni", file]
    with host.network:
        host.agent.start(*patroni)


# Patroni needs loop_wait + 2 * retry_timeout <= ttl. With retry_timeout = 1, version 3.0 never
# takes the leader's lock.
SHORTEST = {"ttl": 5, "loop_wait": 1, "retry_timeout": 2}


@pytest.mark.engines("postgres")
@pytest.mark.parametrize("timeouts", [{}, SHORTEST], ids=["defaults", "shortest"])
def test_patroni(managed, etcd, timeouts):
    for host in managed:
        start_patroni(host, etcd, timeouts)
    addresses = ",".join(host.address for host in managed)

    def write(host, statement):
        options = {"target_session_attrs": "read-write", "connect_timeout": 2, "autocommit": True}
        with host.network, psycopg.connect(host=addresses, user="postgres", **options) as link:
            link.execute(statement)
            return link.info.host

    def leader():
        with managed[0].network:
            members = get(f"http://{managed[0].address}:8008/cluster")["members"]
        roles = {member["role"]: member["name"] for member in members}
        assert set(roles) == {"leader", "sync_standby", "replica"}, members
        return next(host for host in managed if host.name == roles["leader"])

    victim = wait(leader)
    client = managed.without(victim)[0]
    assert write(client, "CREATE TABLE visits (n INT)") == victim.address
    victim.kill()
    began, successor = time.monotonic(), None
    while not successor:
        assert time.monotonic() < began + 2 * TIMEOUT
        time.sleep(0.02)
        with suppress(psycopg.OperationalError):
            successor = write(client, "INSERT INTO visits VALUES (1)")
    seconds = time.monotonic() - began
    name = f"{run('patroni', '--version').strip()} with {timeouts or 'its default timeouts'}"
    print(f"\n{name}: after a kill, writes resume in {seconds:.2f} s")
