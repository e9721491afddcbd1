"""Measures Redis. Not collected by default: run `scripts/bench redis`.

Select parts with `-k`: throughput, reads, failover. All hosts are network namespaces, so servers,
agents and clients share this machine's cores and disk.

BENCH_SECONDS   length of each throughput run (2)
BENCH_CLIENTS   connections of each throughput run (50)
BENCH_ROUNDS    throughput runs and kills (3)
"""

import csv
import os
import selectors
import socket
import statistics
import time
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial

import pytest

from harness.caches import SERVER, Client, Refused, add_redis, roles
from harness.faults.delay import apart
from harness.faults.primary import kill_host
from harness.steps.measuring import summary
from harness.support import TIMEOUT, Process, repeating, run, wait

SECONDS = int(os.environ.get("BENCH_SECONDS", 2))
CLIENTS = int(os.environ.get("BENCH_CLIENTS", 50))
ROUNDS = int(os.environ.get("BENCH_ROUNDS", 3))
PLAIN, BALANCED, SENTINEL = 6379, 6380, 26379
SET, GET = ("SET", "key:__rand_int__", "value"), ("GET", "key:__rand_int__")
CONFIRMED = "SET that a standby has (there with WAIT 1)"
TARGETS = {"GET": "0.85x", CONFIRMED: "0.9x"}
HAPROXY = f"""
listen redis
    mode tcp
    timeout connect 5s
    timeout client 1m
    timeout server 1m
    bind 127.0.0.1:{BALANCED}
    server writer {{writer}}:{PLAIN}
"""


def start(host, *command):
    """Closing the host ends the process."""
    with host.network:
        Process(host.config.with_name("plain.log")).start(*command)


def call(host, address, *words, timeout=TIMEOUT):
    with host.network, closing(Client(address, timeout=timeout)) as client:
        return client(*words)


def replicate(hosts):
    """Starts servers without agents, with the durability that the agent configures."""
    writer = hosts[0]
    for host in hosts:
        options = f"--bind 127.0.0.1 {host.address} --port {PLAIN} --protected-mode no"
        options += " --appendonly yes --repl-diskless-sync-delay 0"
        options += f" --replicaof {writer.address} {PLAIN}" * (host is not writer)
        start(host, SERVER, *options.split(), "--dir", host.config.parent)
    wait(lambda: call(writer, ("127.0.0.1", PLAIN), "INFO").count("state=online") == 2)


def benchmark(host, port, command, count):
    with host.network:
        options = ["-p", port, "-c", CLIENTS, "-n", count, "-r", 10_000, "--csv"]
        report = run("redis-benchmark", *options, *command)
    return float(next(csv.DictReader(report.splitlines()))["rps"])


def exchange(host, port, commands, count):
    """Like `benchmark`, for several commands at once, which redis-benchmark cannot send."""
    request = "".join(f"{command}\r\n" for command in commands).encode()
    with ExitStack() as stack, host.network, selectors.DefaultSelector() as selector:
        began = time.monotonic()
        for _ in range(CLIENTS):
            client = stack.enter_context(socket.create_connection(("127.0.0.1", port)))
            selector.register(client, selectors.EVENT_READ, bytearray())
            client.sendall(request)
        done = 0
        while done < count:
            events = selector.select(TIMEOUT)
            assert events
            for key, _ in events:
                key.data.extend(key.fileobj.recv(100))
                if key.data.count(b"\n") == len(commands):
                    assert key.data in (b"+OK\r\n", b"+OK\r\n:1\r\n", b"+OK\r\n:2\r\n"), key.data
                    key.data.clear()
                    key.fileobj.sendall(request)
                    done += 1
        return done / (time.monotonic() - began)


def rates(host, port, *confirmation):
    def rate(measure):
        count = max(1000, round(measure(3000) * SECONDS))
        return statistics.median(measure(count) for _ in range(ROUNDS))

    return {
        "SET": rate(partial(benchmark, host, port, SET)),
        "GET": rate(partial(benchmark, host, port, GET)),
        CONFIRMED: rate(partial(exchange, host, port, ["SET key value", *confirmation])),
    }


@pytest.mark.parametrize("place", [0, 1], ids=["on_the_writer", "on_another_host"])
def test_throughput(bare, directory, place):
    replicate(bare)
    server = bare[0].address if place else "127.0.0.1"
    (directory / "haproxy.cfg").write_text(HAPROXY.format(writer=server))
    start(bare[place], "haproxy", "-db", "-f", directory / "haproxy.cfg")
    wait(call, bare[place], ("127.0.0.1", BALANCED), "PING")
    balanced = rates(bare[place], BALANCED, "WAIT 1 0")
    for host in bare:
        host.kill()
    add_redis(bare)
    bare.start()
    writer, client = roles(bare)[0], roles(bare)[place]
    before = writer.redis.status()["failover"]
    relayed = rates(client, client.redis.port)
    after = writer.redis.status()["failover"]
    assert (after["term"], len(after["standbys"])) == (before["term"], 2), after
    print()
    for name, base in balanced.items():
        figures = f"{relayed[name]:.0f}/s with agents, {base:.0f}/s behind HAProxy"
        print(
            f"{name}: {figures}: {relayed[name] / base:.2f}x; target: {TARGETS.get(name, 'none')}"
        )


def test_reads_while_others_write(bare):
    add_redis(bare)
    with apart(bare, 15), ExitStack() as stack:
        bare.start()
        writer = roles(bare)[0]
        reader, *others = [stack.enter_context(closing(writer.redis.connect())) for _ in range(5)]

        def milliseconds():
            def once():
                began = time.monotonic()
                for _ in range(50):
                    reader("GET", "page")
                    time.sleep(0.001)
                return (time.monotonic() - began) * 1000

            return statistics.median(once() for _ in range(7 * ROUNDS))

        quiet = milliseconds()
        with repeating(*(partial(client, "INCR", f"count-{id(client)}") for client in others)):
            busy = milliseconds()
    figures = f"{busy:.0f} ms while others write, {quiet:.0f} ms otherwise: {busy / quiet:.2f}x"
    print(f"\n50 GETs, 1 ms apart, at a round trip of 15 ms: {figures}; target: 1.5x")


def seconds_until(write):
    began = time.monotonic()
    while True:
        with suppress(OSError, Refused):
            write()
            return time.monotonic() - began
        assert time.monotonic() < began + TIMEOUT
        time.sleep(0.02)


@contextmanager
def lose_host(hosts, victim, rng):
    """Unlike a killed process, it resets no connection."""
    with hosts.isolating(victim):
        yield


@pytest.mark.parametrize("fault", [kill_host, lose_host])
def test_failover(bare, fault):
    add_redis(bare)
    bare.start()
    seconds = []
    for _ in range(ROUNDS):
        writer, _, other = roles(bare)
        with fault(bare, writer, None):
            seconds.append(seconds_until(partial(other.redis, "INCR", "count")))
    print(f"\n{fault.__name__}: writes resume in {summary(seconds)}; target: 3 s")


@pytest.mark.parametrize("down_after", [1000, 5000])
def test_failover_of_sentinel(bare, down_after):
    """Its default is 30,000 ms, and its manual's example 5,000."""
    replicate(bare)
    writer, _, other = bare
    for host in bare:
        file = host.config.with_name("sentinel.conf")
        file.write_text(
            f"bind {host.address}\nport {SENTINEL}\nprotected-mode no\ndir {file.parent}\n"
            f"sentinel monitor app {writer.address} {PLAIN} 2\n"
            f"sentinel down-after-milliseconds app {down_after}\n"
            # After a split vote, it waits twice as long as this.
            "sentinel failover-timeout app 5000\n"
        )
        start(host, SERVER, file, "--sentinel")
    for host in bare:
        wait(lambda it=host: "slaves=2,sentinels=3" in call(it, (it.address, SENTINEL), "INFO"))

    def write():
        question = ("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "app")
        address, _ = call(other, (other.address, SENTINEL), *question)
        call(other, (address, PLAIN), "INCR", "count", timeout=0.2)

    write()
    writer.kill()
    print(f"\nSentinel with {down_after} ms: writes resume in {seconds_until(write):.2f} s")
