"""Measures replicated directories and SQLite on one host: `scripts/bench files`.

FILES sets the number of small files, MANY_FILES that of the empty ones, and LARGE_MIB the size of
the large one. Syncthing runs in a network namespace that has only a loopback interface.
"""

import os
import re
import resource
import shutil
import socket
import statistics
import time
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from apps import storage_app
from harness.cluster import hosts_of
from harness.engines import Sqlite
from harness.launching import sqlite_app
from harness.networks import Namespace
from harness.steps import directories
from harness.steps.differential import TABLE, pair_of
from harness.stores import Pages
from harness.support import Process, request, run, wait

FILES = int(os.environ.get("FILES", 100_000))
MANY_FILES = int(os.environ.get("MANY_FILES", 1_000_000))
LARGE_MIB = int(os.environ.get("LARGE_MIB", 1024))
SYNCTHING = """<configuration version="36">
<folder id="files" path="{files}" fsWatcherEnabled="true" fsWatcherDelayS="1">{shared}</folder>
{devices}
<gui enabled="true"><address>127.0.0.1:{api}</address><apikey>bench</apikey></gui>
<options>
  <listenAddress>tcp://127.0.0.1:{port}</listenAddress>
  <globalAnnounceEnabled>false</globalAnnounceEnabled>
  <localAnnounceEnabled>false</localAnnounceEnabled>
  <relaysEnabled>false</relaysEnabled><natEnabled>false</natEnabled>
  <urAccepted>-1</urAccepted><crashReportingEnabled>false</crashReportingEnabled>
  <autoUpgradeIntervalH>0</autoUpgradeIntervalH><startBrowser>false</startBrowser>
  <setLowPriority>false</setLowPriority>
</options>
</configuration>"""


def report(what, figure):
    print(f"\n{what}: {figure}", end="")


def timed(action):
    began = time.perf_counter()
    action()
    return time.perf_counter() - began


def own_status(node):
    nodes = node.get("/v1/directories").json()["nodes"]
    return next(each for each in nodes if each["node"] == node.name)["directories"][0]


def cpu(*processes, children=True):
    """The CPU seconds of the processes, and of the children that they still have."""
    pids, ticks = [process.child.pid for process in processes], 0
    for pid in pids:
        ticks += sum(map(int, Path(f"/proc/{pid}/stat").read_text().rsplit(")")[-1].split()[11:13]))
        pids += run("pgrep", "-P", pid, code=None).split() if children else []
    return ticks / os.sysconf("SC_CLK_TCK")


def memory(node):
    status = Path(f"/proc/{node.agent.child.pid}/status").read_text()
    resident, heap = (
        int(re.search(rf"{n}:\s*(\d+)", status)[1]) >> 10 for n in ("VmRSS", "RssAnon")
    )
    return f"{resident} MiB resident, of which {heap} MiB are heap and stacks"


def fill(directory, count, size):
    for number in range(count):
        folder = directory / str(number // 200)
        if number % 200 == 0:
            folder.mkdir(parents=True)
        (folder / str(number)).write_bytes(os.urandom(size))
    os.sync()


def start_timed(node, what, others=()):
    before = cpu(*others)
    node.start()
    took = timed(lambda: wait(lambda: node.get("/readyz").expect(200)))
    spent = cpu(node.agent, *others) - before
    report(f"{what}, with its start", f"{took:.1f} s, {spent:.1f} s of CPU")


def median_ms(port, message, count):
    """Sends a request repeatedly on one connection. Its responses must have no body."""
    with socket.create_connection(("127.0.0.1", port)) as connection:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

        def exchange(number):
            connection.sendall(message(number))
            head = connection.recv(4096)
            assert head.startswith(b"HTTP/1.1 200") and b"pending" not in head, head

        return 1000 * statistics.median(timed(lambda n=n: exchange(n)) for n in range(count))


def test_upload(agents):
    directories.start(agents)
    agents.start()
    head = b"PUT /%d/upload HTTP/1.1\r\nHost: bench\r\nContent-Length: 100000\r\n\r\n"
    took = median_ms(agents[0].proxy, lambda number: head % number + os.urandom(100_000), 300)
    report("a 100 KB upload on three nodes, p50", f"{took:.1f} ms")


def test_request_without_files(agents):
    directories.start(agents)
    message, count, settings = b"GET /health HTTP/1.1\r\nHost: bench\r\n\r\n", 9000, {}
    for label in ("with", "without") * 2:
        agents.start()
        # Until its slow start has ended, a node gets fewer requests.
        time.sleep(10)
        processes = [node.agent for node in agents]
        before = cpu(*processes)
        took = median_ms(agents[0].proxy, lambda _: message, count)
        spent = 1e6 * (cpu(*processes) - before) / count
        report(f"a GET {label} directories", f"{took:.3f} ms at p50, {spent:.0f} µs of agent CPU")
        for node in agents:
            node.agent.kill()
            app = node.settings["app"]
            settings[node], app["directories"] = app["directories"], settings.get(node, [])
        agents[0].settings["peer"]["seeds"] = []
        for node in agents:
            shutil.rmtree(node.data)


def test_first_copy(agents, directory):
    first, second, _ = agents
    directories.start(agents[:2])
    fill(first.files, FILES, 2000)
    before = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    took = timed(lambda: run("rsync", "-a", f"{first.files}/", directory / "rsync"))
    spent = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before
    report(f"rsync copies {FILES} files", f"{took:.1f} s, {spent:.1f} s of CPU")
    os.sync()
    start_timed(first, "the first node scans them")
    start_timed(second, "the second copies them", [first.agent])
    assert own_status(second)["files"] == FILES


def test_syncthing(directory):
    homes = [directory / name for name in "ab"]
    servers = [Process(home.with_suffix(".log")) for home in homes]
    fill(homes[0] / "files", FILES, 2000)

    def has_all(number):
        path, key = "/rest/db/status?folder=files", {"X-API-Key": "bench"}
        status = request(8384 + number, path, headers=key).json()
        return status["localFiles"] == FILES and status["state"] == "idle"

    with closing(Namespace()) as network, network, ExitStack() as stack:
        shared = devices = ""
        for number, home in enumerate(homes):
            run("syncthing", "generate", "--home", home, "--no-default-folder")
            device = run("syncthing", "serve", "--home", home, "--device-id").strip()
            address = f"<address>tcp://127.0.0.1:{22000 + number}</address>"
            shared += f'<device id="{device}"/>'
            devices += f'<device id="{device}">{address}</device>'
        for number, what in enumerate(("scans them", "copies them")):
            home, ports = homes[number], {"api": 8384 + number, "port": 22000 + number}
            settings = SYNCTHING.format(
                files=home / "files", shared=shared, devices=devices, **ports
            )
            (home / "config.xml").write_text(settings)
            before = cpu(*servers[:number])
            servers[number].start("syncthing", "serve", "--home", home, "--no-upgrade")
            stack.callback(servers[number].kill)
            took = timed(lambda number=number: wait(has_all, number))
            spent = cpu(*servers[: number + 1]) - before
            report(f"Syncthing {what}, with its start", f"{took:.1f} s, {spent:.1f} s of CPU")

        def upload(number):
            (homes[0] / f"files/upload{number}").write_bytes(os.urandom(100_000))
            wait((homes[1] / f"files/upload{number}").exists)

        took = statistics.median(timed(lambda n=n: upload(n)) for n in range(5))
        report("Syncthing copies a 100 KB upload, p50", f"{1000 * took:.0f} ms")


def test_many_files(agents):
    node = agents[0]
    directories.start([node])
    fill(node.files, MANY_FILES, 0)
    start_timed(node, f"a node scans {MANY_FILES} files")
    assert own_status(node)["files"] == MANY_FILES
    time.sleep(10)
    before = cpu(node.agent)
    time.sleep(20)
    report(
        "the whole agent when idle", f"{5 * (cpu(node.agent) - before):.1f} % CPU, {memory(node)}"
    )
    node.agent.kill()
    node.settings["app"]["directories"] = []
    start_timed(node, "a node without directories")
    before = cpu(node.agent)
    time.sleep(20)
    report("that agent when idle", f"{5 * (cpu(node.agent) - before):.1f} % CPU, {memory(node)}")


def test_sparse_file(agents):
    first, second, _ = agents
    directories.start(agents[:2])
    agents.start(nodes=2)
    with (first.files / "sparse").open("wb") as file:
        file.seek(10**10 - 1_000_000)
        file.write(os.urandom(1_000_000))
    took = timed(lambda: wait((second.files / "sparse").exists))
    stored, sent = (second.files / "sparse").stat().st_blocks * 512, own_status(first)["sent_bytes"]
    figures = f"{took:.1f} s, {sent / 1e6:.1f} MB sent, {stored / 1e6:.1f} MB stored"
    report("a sparse file of 10 GB", f"{figures}, {memory(second)}")


def load(hosts, host, port, *options):
    """Returns the requests per second of 8 clients, and the agents' CPU time for each in µs."""
    agents = [each.agent for each in hosts]
    before = cpu(*agents, children=False)
    with host.network:
        output = run("wrk", "-t1", "-c8", "-d3s", *options, f"http://127.0.0.1:{port}/health")
    assert "Non-2xx" not in output, output
    count = int(re.search(r"(\d+) requests in", output)[1])
    rate = float(re.search(r"Requests/sec:\s*(\S+)", output)[1])
    return rate, 1e6 * (cpu(*agents, children=False) - before) / count


def compare_loads(what, hosts, alone, *options):
    """Three rounds on the app alone, and through the proxies of the writer and of a standby."""
    targets = [(hosts[0], alone), *((host, host.proxy) for host in hosts[:2])]
    rounds = [[load(hosts, *target, *options) for target in targets] for _ in range(3)]
    for index, name in ((1, "the writer"), (2, "a standby")):
        ratios = sorted(f"{each[index][0] / each[0][0]:.2f}x" for each in rounds)
        rate, spent = map(statistics.median, zip(*(each[index] for each in rounds), strict=True))
        figures = f"{rate:.0f}/s, {', '.join(ratios)} of the app alone, {spent:.0f} µs of agent CPU"
        report(f"{what} through {name}", figures)


def test_sqlite_requests(directory):
    script = directory / "insert.lua"
    script.write_text('wrk.method = "POST"; wrk.body = "INSERT INTO t VALUES (randomblob(100))"')
    with hosts_of(directory, "sqlite", Pages) as hosts:
        writer, table = hosts[0], "CREATE TABLE t (body BLOB)"
        for host in hosts:
            host.settings["app"]["command"].append("FULL")
        hosts.start(table)
        # The same app on a file and a port that the agent knows nothing of.
        alone = Sqlite(directory / "alone")
        alone.sql("PRAGMA journal_mode = WAL", table)
        with writer.network:
            writer.app.start(*sqlite_app(alone.path, 8000), "FULL")
            wait(request, 8000, "/")
        compare_loads("a GET with SQLite", hosts, 8000)
        compare_loads("an insert", hosts, 8000, "-s", script)


@pytest.mark.parametrize("has_directories", [True, False])
def test_unchanged_response_from_the_writer(directory, has_directories):
    with pair_of(directory, "writer") as pair:
        for host in pair.hosts if not has_directories else []:
            host.settings["app"].update(directories=[], dismiss=[str(host.files)])
        pair.hosts.start()
        what = f"a GET {'with' if has_directories else 'without'} directories"
        compare_loads(what, pair.hosts, pair.hosts[0].app_port)


def test_idle_databases(directory):
    with pair_of(directory, "writer") as pair:
        pair.hosts.start()
        hosts, names = pair.hosts, [f"{number}.db" for number in range(400)]
        for count in (0, len(names)):
            for name in names[:count]:
                storage_app.apply(hosts[0].files, "sql", name, "PRAGMA journal_mode = WAL", TABLE)
            wait(lambda c=count: all(len(list(h.files.glob("*.db"))) == c for h in hosts))
            time.sleep(15)
            before = [cpu(host.agent, children=False) for host in hosts]
            time.sleep(10)
            after = [cpu(host.agent, children=False) for host in hosts]
            shares = [f"{10 * (b - a):.1f} %" for a, b in zip(before, after, strict=True)]
            report(f"idle CPU of the writer and the standbys with {count} databases", shares)


def test_edit_of_a_large_file(agents):
    first, second, _ = agents
    directories.start(agents[:2])
    with (first.files / "large").open("wb") as file:
        file.writelines(os.urandom(1 << 20) for _ in range(LARGE_MIB))
    agents.start(nodes=2)
    before = own_status(first)["sent_bytes"]
    with (first.files / "large").open("r+b") as file:
        file.seek(LARGE_MIB << 19)
        file.write(os.urandom(1_000_000))
    modified = (first.files / "large").stat().st_mtime_ns
    took = timed(lambda: wait(lambda: (second.files / "large").stat().st_mtime_ns == modified))
    sent = own_status(first)["sent_bytes"] - before
    report(f"a 1 MB edit in {LARGE_MIB} MiB", f"{sent / 1e6:.2f} MB of content, {took:.1f} s")
