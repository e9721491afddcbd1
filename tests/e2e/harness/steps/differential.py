"""Runs the same operations on a plain directory and behind three agents, and compares them."""

import json
import random
import sys
from contextlib import contextmanager

from apps import storage_app
from harness.cluster import hosts_of
from harness.faults.primary import kill_host
from harness.steps import directories
from harness.stores import Pages
from harness.support import parallel, wait

TABLE = "CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, body TEXT)"
SHARED = "shared.db"


class Pair:
    """A cluster whose app runs on the writer or on all nodes, and a plain directory."""

    def __init__(self, hosts, run_on):
        self.hosts = hosts
        self.run_on = run_on
        self.plain = hosts.directory / "plain"
        self.plain.mkdir()
        for host in hosts:
            if host.db:
                host.store.drop_database()
            directories.replicate(host)
            app = [sys.executable, storage_app.__file__, host.app_port, host.files]
            host.settings["app"].update(command=list(map(str, app)), run_on=run_on)

    def send(self, host, *operation, path="/"):
        return host.request(host.proxy, path, json.dumps(operation))

    def run(self, host, *operation, path="/"):
        """Runs an operation on both sides. Returns whether its response was `pending`."""
        response = self.send(host, *operation, path=path)
        assert response.json() == storage_app.apply(self.plain, *operation), operation
        return "Basic-Replication" in response.headers

    def wait_copied(self, name="."):
        """Waits until every node's directory has the same files, and no database lags."""
        if self.run_on == "writer":
            wait(self.hosts[0].cli, "directories verify")
            wait(lambda: not self.run(self.hosts[0], "write", f"{name}/mark", "wb", 0, 1))
            return
        expected = storage_app.apply(self.plain, "state", name)
        for host in self.hosts:
            wait(lambda h=host: storage_app.apply(h.files, "state", name) == expected)

    def kill_and_compare(self, victim):
        """What another node serves after the loss of a host is all that was acknowledged."""
        expected = storage_app.apply(self.plain, "state", ".")
        with kill_host(self.hosts, victim, None):
            survivor = self.hosts.without(victim)[0]
            assert wait(lambda: self.send(survivor, "state", ".").json()) == expected

    def wait_whole(self):
        self.hosts.wait_redundant() if self.run_on == "writer" else self.hosts.wait_ready()


@contextmanager
def pair_of(directory, run_on):
    parts = {"engine": "sqlite", "store": Pages} if run_on == "writer" else {}
    with hosts_of(directory, **parts) as hosts:
        try:
            yield Pair(hosts, run_on)
        except BaseException:
            for host in hosts:
                print(host.agent.tail(30))
            raise


def file_operation(rng, home):
    def folder():
        return f"{home}/{rng.choice('ab')}"

    def file():
        return f"{folder()}/{rng.randrange(3)}"

    seed = rng.getrandbits(32)
    size = rng.choice([0, 10, 5000, 300_000])
    return rng.choice(
        [
            ("write", file(), "wb", seed, size),
            ("write", file(), "ab", seed, size),
            ("write", file(), "r+b", seed, size, rng.randrange(9000)),
            ("replace", file(), seed, size),
            ("truncate", file(), rng.randrange(9000)),
            ("chmod", file(), rng.choice([0o600, 0o644, 0o755])),
            ("rename", file(), file()),
            ("copy", file(), file()),
            ("delete", file()),
            rng.choice([("rename", folder(), folder()), ("delete", folder())]),
            ("state", home),
        ]
    )


def database_operation(rng, home, plain):
    name, other = rng.sample([f"{home}/{number}.db" for number in range(3)], 2)
    key = rng.randrange(50)
    body = f"printf('%.{rng.choice([9, 3000, 90_000])}c', '{home[-1]}')"
    insert = f"REPLACE INTO t VALUES ({key}, {body})"
    spill = ["PRAGMA cache_size = 1", "BEGIN IMMEDIATE", "UPDATE t SET body = body || body"]
    if not (plain / name).exists():
        return "sql", name, f"PRAGMA journal_mode = {rng.choice(['WAL', 'DELETE'])}", TABLE, insert
    # The manual rules out replacing a database with another one.
    moves = [("delete", other)]
    if not (plain / other).exists():
        moves = [("rename", name, other), ("copy", name, other)]
    return rng.choice(
        [
            ("sql", name, insert),
            ("sql", name, insert),
            ("sql", name, f"DELETE FROM t WHERE id > {key}"),
            ("sql", name, *spill, "ROLLBACK"),
            ("sql", name, rng.choice(["VACUUM", "PRAGMA wal_checkpoint(TRUNCATE)"])),
            ("sql", name, "SELECT count(*), total(length(body)) FROM t"),
            ("sql", SHARED, f"INSERT INTO t VALUES ({rng.getrandbits(60)}, {body})"),
            rng.choice(moves),
        ]
    )


def run_seed(pair, seed, rounds, steps):
    """Three clients work at once, each on its own paths, and all on one database."""
    hosts = pair.hosts
    has_databases = pair.run_on == "writer"
    pair.hosts.start()
    # The `keep` files stop a deletion from emptying the directory, which other tests cover.
    pair.run(hosts[0], "shell", "mkdir client0 client1 client2; echo | tee keep0 keep1 keep2")
    if has_databases:
        pair.run(hosts[0], "sql", SHARED, "PRAGMA journal_mode = WAL", TABLE)
    pair.wait_copied()

    def client(number, name):
        rng = random.Random(name)
        home = f"client{number}"
        pending = 0
        for _ in range(steps):
            if has_databases and rng.random() < 0.5:
                operation = database_operation(rng, home, pair.plain)
            else:
                operation = file_operation(rng, home)
            # The end of a streamed response cannot report `pending`.
            is_streamed = operation[1] == SHARED and rng.random() < 0.5
            print(home, str(operation)[:200])
            if pair.run(rng.choice(hosts), *operation, path="/late" if is_streamed else "/"):
                pending += 1
                pair.wait_copied(home)
        return pending

    for turn in range(rounds):
        pair.wait_whole()
        victim = hosts.roles()[0] if has_databases else hosts[turn % 3]
        pending = parallel(lambda n, t=turn: client(n, f"{seed} {t} {n}"), range(3))
        pair.kill_and_compare(victim)
        print(f"seed {seed}, round {turn}: {sum(pending)} of {3 * steps} responses were pending")
        assert sum(pending) <= steps / 4
