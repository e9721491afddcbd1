"""Measures the continuous backup. Not collected by default: run `scripts/bench recovery`.

Select parts with `-k`: throughput, restore. The backups are encrypted, in a directory on the same
disk. The variables are those of bench_primary.py; the restore needs four times BENCH_COPY_GB free.
"""

import os
import re
import shutil
import statistics
import time
from contextlib import suppress
from pathlib import Path

import pytest

from harness.steps.backups import restorable_moment
from harness.steps.measuring import COPY_GB, ROUNDS, SECONDS, Load
from harness.support import repeating, run, wait

# pgbench's tables and indexes, for each unit of its scale.
SCALE_BYTES = 15.7e6


def configure(hosts, directory):
    key = directory / "backup.key"
    key.touch(0o600)
    key.write_text("k" * 32)
    hosts.configure("backup", dir=str(directory / "backups"), key_file=str(key), continuous=True)
    return key


def cpu_seconds(pid):
    user, system = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


@pytest.mark.engines("postgres", "mariadb")
def test_throughput(managed, engine, directory):
    first, rates, cores = managed[0], {False: [], True: []}, {False: [], True: []}
    first.store.create()
    with first.store.by_hand():
        Load(first, first.db.port).prepare()
    configure(managed, directory)
    managed.start()
    # The order alternates, because the tables bloat.
    for run_number in range(2 * ROUNDS):
        continuous = run_number % 4 in (1, 2)
        for host in managed:
            host.stop()
        managed.configure("backup", continuous=continuous)
        for host in managed:
            host.start()
        managed.wait_redundant()
        writer = managed.roles()[0]
        if continuous:
            restorable_moment(writer)
        load = Load(writer, writer.db.port)
        load.rate(seconds=2)
        before = cpu_seconds(writer.agent.child.pid)
        rates[continuous].append(round(load.rate()))
        cores[continuous].append(round((cpu_seconds(writer.agent.child.pid) - before) / SECONDS, 3))
    without, with_it = (statistics.median(each) for each in rates.values())
    print(f"\n{engine}: transactions/s without and with the continuous backup: {rates}")
    print(f"{engine}: cores that the writer's agent used: {cores}")
    print(f"{engine}: it costs {1 - with_it / without:.1%} by the medians; target: 5%")


def agents_memory(network):
    """The resident MiB of all of a host's basic-agent processes."""
    total = 0
    for pid in network.pids():
        with suppress(OSError, TypeError):
            status = Path(f"/proc/{pid}/status").read_text()
            if status.startswith("Name:\tbasic-agent"):
                total += int(re.search(r"VmRSS:\s+(\d+)", status)[1]) / 1024
    return total


def pgbackrest(host, directory, *words):
    """Compresses and encrypts as the agent does, with both cores."""
    options = f"""--stanza=app --pg1-path={host.store.data_dir} --repo1-path={directory}/repository
        --lock-path={directory}/locks --log-level-file=off --repo1-cipher-type=aes-256-cbc
        --process-max=2""".split()
    command = ["runuser", "-u", "postgres", "--", "pgbackrest", "--no-config", *options, *words]
    if words[0] == "stanza-create":
        command.remove("--process-max=2")
    host.run(*command, env={"PGBACKREST_REPO1_CIPHER_PASS": "k" * 32})


@pytest.mark.engines("postgres")
def test_restore(managed, directory):
    host, scale = managed[0], round(COPY_GB * 1e9 / SCALE_BYTES)
    home, count = host.db.directory, "SELECT max(aid) FROM pgbench_accounts"
    host.store.create()
    with host.store.by_hand(
        "--wal-level=minimal", "--max-wal-senders=0", "--max-wal-size=128MB"
    ) as db:
        host.run("pgbench", db.url, "-i", "-IdtGp", f"-s{scale}")
    pgbackrest(host, home, "stanza-create", "--no-online")
    pgbackrest(host, home, "backup", "--no-online", "--compress-type=zst", "--compress-level=1")
    key = configure(managed, directory)
    managed.start(nodes=1)
    wait(lambda: host.get("/v1/backups").json()["files"][0])
    restorable_moment(host)
    host.kill()

    def lose():
        shutil.rmtree(host.store.data_dir)
        shutil.rmtree(host.data, ignore_errors=True)
        host.config.unlink(missing_ok=True)
        run("sync")
        return time.monotonic()

    # Otherwise the command first watches the storage for a cluster that still runs.
    time.sleep(60)
    own = f"--peer-listen {host.address}:{host.peer} --data-dir {host.data} --key-file {key} --yes"
    ours, theirs, memory = [], [], []
    for _ in range(ROUNDS):
        began = lose()
        pgbackrest(host, home, "restore", "--type=none")
        host.db.start()
        assert host.db.column(count) == [scale * 100_000]
        theirs.append(time.monotonic() - began)
        host.store.stop_by_hand()

        lose()
        with repeating(lambda: memory.append(agents_memory(host.network)) or time.sleep(0.2)):
            began = time.monotonic()
            host.cli(f"init {own} --recover", directory / "backups")
            ours.append(time.monotonic() - began)
        with host.store.by_hand() as db:
            assert db.column(count) == [scale * 100_000]
    ratio = statistics.median(ours) / statistics.median(theirs)
    seconds = [", ".join(f"{each:.1f}" for each in times) for times in (ours, theirs)]
    print(f"\n{COPY_GB:g} GB return in {seconds[0]} s, and with pgBackRest in {seconds[1]} s")
    print(f"that is {ratio:.2f}x; target: 1.5x. Peak memory: {max(memory):.0f} MiB; target: 150")
