"""Measures replicated directories on one host: `scripts/bench files`.

FILES sets the number of small files, and LARGE_MIB the size of the large one.
"""

import os
import shutil
import socket
import statistics
import time
from pathlib import Path

import file_app
from support import run, wait

FILES = int(os.environ.get("FILES", 100_000))
LARGE_MIB = int(os.environ.get("LARGE_MIB", 1024))


def report(what, figure):
    print(f"\n{what}: {figure}", end="")


def timed(action):
    began = time.perf_counter()
    action()
    return time.perf_counter() - began


def own_status(node):
    nodes = node.get("/v1/directories").json()["nodes"]
    return next(each for each in nodes if each["node"] == node.name)["directories"][0]


def usage(node):
    """The agent's CPU seconds and resident MiB."""
    fields = Path(f"/proc/{node.agent.child.pid}/stat").read_text().rsplit(")")[-1].split()
    ticks, pages = int(fields[11]) + int(fields[12]), int(fields[21])
    return ticks / os.sysconf("SC_CLK_TCK"), pages * os.sysconf("SC_PAGE_SIZE") >> 20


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
    file_app.start(agents)
    agents.start()
    head = b"PUT /%d/upload HTTP/1.1\r\nHost: bench\r\nContent-Length: 100000\r\n\r\n"
    took = median_ms(agents[0].proxy, lambda number: head % number + os.urandom(100_000), 300)
    report("a 100 KB upload on three nodes, p50", f"{took:.1f} ms")


def test_request_without_files(agents):
    file_app.start(agents)
    for label in ("with", "without"):
        agents.start()
        message = b"GET /health HTTP/1.1\r\nHost: bench\r\n\r\n"
        took = median_ms(agents[0].proxy, lambda _, message=message: message, 5000)
        report(f"a GET {label} directories, p50", f"{took:.3f} ms")
        for node in agents:
            node.agent.kill()
            node.settings["app"].pop("directories", None)


def test_first_copy(agents, directory):
    first, second, _ = agents
    file_app.start(agents[:2])
    for number in range(FILES):
        folder = first.files / str(number // 200)
        folder.mkdir(exist_ok=True)
        (folder / str(number)).write_bytes(os.urandom(2000))
    os.sync()
    took = timed(lambda: run("rsync", "-a", f"{first.files}/", directory / "rsync"))
    report(f"rsync copies {FILES} files", f"{took:.1f} s")
    os.sync()
    for node, what in ((first, "the first node scans them"), (second, "the second copies them")):
        node.start()
        took = timed(lambda node=node: wait(lambda: node.get("/readyz").expect(200)))
        report(f"{what}, with its start", f"{took:.1f} s")
    assert own_status(second)["files"] == FILES
    time.sleep(10)
    before, _ = usage(second)
    time.sleep(10)
    after, memory = usage(second)
    report("the whole agent when idle", f"{10 * (after - before):.1f} % CPU, {memory} MiB")
    shutil.rmtree(directory / "rsync")


def test_edit_of_a_large_file(agents):
    first, second, _ = agents
    file_app.start(agents[:2])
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
