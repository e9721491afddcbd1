"""Processes, ports, HTTP requests and waiting."""

import http.client
import itertools
import json
import os
import shutil
import signal
import socket
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[3]
SCRIPTS = REPOSITORY / "scripts"
APPS = REPOSITORY / "tests/e2e/apps"
# The library of Debian's package faketime. Its wrapper program fails if a killed process with the
# same id has left its semaphore behind, and the library alone does not.
FAKETIME = "/usr/$LIB/faketime/libfaketimeMT.so.1"
BINARIES = Path(os.environ["BASIC_CLUSTER_BINARIES"])
TIMEOUT = float(os.environ.get("DATABASE_TIMEOUT", 60))

# The ports lie below those of the Rust suites and below the kernel's ephemeral range, and above
# 10080, the highest port that browsers refuse to connect to. Each worker has its share.
_SHARE = 1900 // int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", 1))
_FIRST = 10_100 + _SHARE * int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
PORTS = range(_FIRST, _FIRST + _SHARE)
_cursor = itertools.count(os.getpid() * 97)
MIB = 1 << 20
NGINX = shutil.which("nginx") or "/usr/sbin/nginx"
# These findings describe the machine that runs the test.
MACHINE_FINDINGS = ("stalled", "disk-nearly-full", "file-limit", "file-limit-low")


def free_ports(count=1):
    """Returns the first of `count` consecutive free ports."""
    found = 0
    for _ in PORTS:
        port = PORTS[next(_cursor) % len(PORTS)]
        try:
            socket.create_server(("127.0.0.1", port)).close()
            found = 1 if port == PORTS.start else found + 1
        except OSError:
            found = 0
        if found == count:
            return port - count + 1
    raise OSError(f"no free ports in {PORTS}")


def wait(condition, *arguments):
    """Retries while the condition raises or returns False, and returns its result."""
    start = time.monotonic()
    while True:
        try:
            result = condition(*arguments)
            assert result is not False, f"still false after {TIMEOUT} s"
            return result
        except Exception:
            if time.monotonic() - start > TIMEOUT:
                raise
        time.sleep(0.05 + (time.monotonic() - start) / 20)


def holds(condition, seconds):
    """Asserts for some time that the condition neither raises nor returns False."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        assert condition() is not False
        time.sleep(0.1)


def run(*command, code=0, env=None, input=""):
    """Returns a command's output. With code=None any exit code is accepted."""
    result = subprocess.run(
        list(map(str, command)),
        env=os.environ | (env or {}),
        stdin=None if input else subprocess.DEVNULL,
        input=input or None,
        capture_output=True,
        text=True,
        timeout=3 * TIMEOUT,
    )
    output = result.stdout + result.stderr
    assert code in (None, result.returncode), f"{result.args}\n{output}"
    return result.stdout if code == 0 else output


def parallel(function, items):
    with ThreadPoolExecutor(3) as pool:
        return list(pool.map(function, items))


@contextmanager
def repeating(*actions):
    """Repeats each action in its own thread. Yields a function that waits for their progress.

    An action that returns False made no progress. One that raises fails the test.
    """
    stop = threading.Event()
    counts = [0] * len(actions)

    def loop(index):
        while not stop.wait(0.02):
            # Read the count after the action, or a slow one would undo a reset.
            has_progressed = actions[index]() is not False
            counts[index] += has_progressed

    def progress():
        counts[:] = [0] * len(actions)
        wait(lambda: min(counts) >= 10 or any(future.done() for future in futures))
        for future in futures:
            if future.done():
                future.result()

    with ThreadPoolExecutor(len(actions)) as pool:
        futures = [pool.submit(loop, index) for index in range(len(actions))]
        try:
            progress()
            yield progress
            progress()
        finally:
            stop.set()
    for future in futures:
        future.result()


class Process:
    """A restartable child in its own process group, with a log file."""

    def __init__(self, log):
        self.log = log
        self.child = None

    def start(self, *command, env=None):
        assert not self.running
        with self.log.open("a") as log:
            self.child = subprocess.Popen(
                list(map(str, command)),
                env=os.environ | (env or {}),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    @property
    def running(self):
        return self.child is not None and self.child.poll() is None

    def kill(self, how=signal.SIGKILL, timeout=TIMEOUT):
        if self.running:
            with suppress(ProcessLookupError):
                os.killpg(self.child.pid, how)
            self.child.wait(timeout)

    def tail(self, lines):
        text = self.log.read_text(errors="replace") if self.child else ""
        return "\n".join([f"==> {self.log}", *text.splitlines()[-lines:]])


@dataclass
class Response:
    status: int
    text: str
    headers: http.client.HTTPMessage

    def expect(self, status):
        assert self.status == status, f"{self.headers}{self.text[:2000]}"
        return self

    def json(self):
        return json.loads(self.expect(200).text)

    @property
    def node(self):
        return self.headers["Basic-Node"]


def request(port, path, body=None, headers=None, method=None, timeout=TIMEOUT, address="127.0.0.1"):
    """Sends by default a GET, or a POST if there is a body. A dict is sent as JSON."""
    if isinstance(body, dict):
        body = json.dumps(body)
        headers = {"Content-Type": "application/json"} | (headers or {})
    with closing(http.client.HTTPConnection(address, port, timeout=timeout)) as connection:
        connection.request(method or ("GET" if body is None else "POST"), path, body, headers or {})
        response = connection.getresponse()
        return Response(response.status, response.read().decode(), response.headers)


def cluster_findings(port):
    """An agent's findings, without `MACHINE_FINDINGS`."""
    findings = request(port, "/v1/status").json()["findings"]
    return [each for each in findings if each["code"] not in MACHINE_FINDINGS]


def wait_no_findings(port):
    def has_none():
        findings = cluster_findings(port)
        assert not findings, findings

    wait(has_none)


def processes_in(directory):
    """The processes that work in a directory."""
    found = set()
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if (process / "cwd").readlink() == directory:
                found.add(int(process.name))
    return found


@contextmanager
def background(log, *command):
    process = Process(log)
    process.start(*command)
    try:
        yield process
    finally:
        process.kill()
        print(process.tail(40))
