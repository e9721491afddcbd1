"""Loads for benchmarks, and what they cost. bench_primary.py describes the variables."""

import os
import re
import statistics
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

SECONDS = int(os.environ.get("BENCH_SECONDS", 5))
CLIENTS = int(os.environ.get("BENCH_CLIENTS", 8))
ROUNDS = int(os.environ.get("BENCH_ROUNDS", 3))
COPY_GB = float(os.environ.get("BENCH_COPY_GB", 5))


def summary(seconds):
    return f"{statistics.median(seconds):.2f} s (median), {max(seconds):.2f} s (worst)"


class Usage(NamedTuple):
    """Microseconds of CPU time, and how often a thread has slept."""

    cpu: float
    wakeups: float

    @classmethod
    def of(cls, processes):
        """The usage of these processes since their start."""
        cpu = wakeups = 0
        for process in processes:
            for thread in Path(f"/proc/{process.child.pid}/task").iterdir():
                with suppress(FileNotFoundError, ProcessLookupError):
                    cpu += int((thread / "schedstat").read_text().split()[0]) / 1000
                    status = (thread / "status").read_text()
                    wakeups += int(re.search(r"\nvoluntary_ctxt_switches:\s+(\d+)", status)[1])
        return cls(cpu, wakeups)

    def since(self, before, per):
        return Usage((self.cpu - before.cpu) / per, (self.wakeups - before.wakeups) / per)

    @classmethod
    def median(cls, rounds):
        return cls(*map(statistics.median, zip(*rounds, strict=True)))


class Load:
    """pgbench's TPC-B or SELECT on PostgreSQL; sysbench's oltp_read_write or _only on MariaDB."""

    def __init__(self, host, port, kind="writes"):
        self.host = host
        self.postgres = host.db.engine == "postgres"
        if self.postgres:
            self.command = ["pgbench", f"postgres://postgres@127.0.0.1:{port}/app"]
            self.command += ["--select-only"] if kind == "reads" else []
        else:
            script = "oltp_read_only" if kind == "reads" else "oltp_read_write"
            self.command = ["sysbench", script, "--tables=2", "--table-size=20000"]
            self.command += ["--mysql-host=127.0.0.1", f"--mysql-port={port}"]
            self.command += ["--mysql-user=root", "--mysql-db=app"]

    def prepare(self):
        self.host.run(*self.command, *(["-i", f"-s{CLIENTS}"] if self.postgres else ["prepare"]))

    def rate(self, seconds=SECONDS):
        if self.postgres:
            report = self.host.run(*self.command, f"-c{CLIENTS}", f"-T{seconds}")
            return float(re.search(r"tps = ([\d.]+)", report)[1])
        report = self.host.run(*self.command, f"--threads={CLIENTS}", f"--time={seconds}", "run")
        return float(re.search(r"transactions: +\d+ +\(([\d.]+)", report)[1])

    def measure(self, processes):
        """Transactions per second, and what each costs these processes."""
        before = Usage.of(processes)
        rate = self.rate()
        return rate, Usage.of(processes).since(before, per=rate * SECONDS)
