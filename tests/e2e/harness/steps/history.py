"""Clients that record what they were told, and the check of that against the databases."""

import http.client
import json
import random
import time
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from uuid import uuid4

from harness.support import TIMEOUT, repeating, wait

ACCOUNTS = ("a", "b", "c", "d", "e")
BALANCE = 1000
# No key is an integer: on SQLite those could be generated, which implies a majority.
TABLES = {
    "counters": "total INT NOT NULL",
    "increments": "client VARCHAR(32) NOT NULL",
    "registrations": "name VARCHAR(32) NOT NULL UNIQUE",
    "accounts": "balance INT NOT NULL",
    "transfers": "debit VARCHAR(32) NOT NULL, credit VARCHAR(32) NOT NULL, amount INT NOT NULL",
}
MIGRATION = [
    f"CREATE TABLE {table} (id VARCHAR(32) NOT NULL PRIMARY KEY, {columns})"
    for table, columns in TABLES.items()
]
SCHEMA = [
    *MIGRATION,
    "INSERT INTO counters VALUES ('visits', 0)",
    *(f"INSERT INTO accounts VALUES ('{account}', {BALANCE})" for account in ACCOUNTS),
]
ACKNOWLEDGED = "acknowledged"
REJECTED = "rejected"
NOT_SENT = "not-sent"
UNKNOWN = "unknown"


@dataclass
class Operation:
    """A transaction that inserts `row`, whose first value is unique, into `table`."""

    host: str
    table: str
    row: tuple
    began: float
    outcome: str = UNKNOWN
    detail: str = ""


def outcome(response):
    if 200 <= response.status < 300:
        return ACKNOWLEDGED
    if response.status == 409:
        return REJECTED
    with suppress(ValueError):
        if response.status == 503 and json.loads(response.text).get("code") == "not-sent":
            return NOT_SENT
    return UNKNOWN


def contents(host):
    """The rows of each table by their id, read from the host's own database."""
    with host.db.session() as execute:
        return {name: {row[0]: row for row in execute(f"SELECT * FROM {name}")} for name in TABLES}


def wait_equal(hosts):
    """Waits until the hosts have the same contents, and returns them."""

    def equal():
        first, *others = map(contents, hosts)
        for host, other in zip(hosts[1:], others, strict=True):
            for table in TABLES:
                differing = set(first[table].values()) ^ set(other[table].values())
                assert not differing, f"{table} differs between {hosts[0].name} and {host.name}"
        return first

    return wait(equal)


class History:
    def __init__(self, seed=0, timeout=TIMEOUT):
        self.seed = seed
        self.timeout = timeout
        self.operations = []

    def clients(self, hosts):
        """Runs a client on each host. Yields a function that waits until all write successfully."""

        def step(host, rng):
            return rng.choice([self.increment, self.register, self.transfer])(host, rng)

        return repeating(
            *(partial(step, host, random.Random(f"{self.seed} {host.name}")) for host in hosts)
        )

    def increment(self, host, rng=None):
        return self.submit(host, "increments", [host.name], "UPDATE counters SET total = total + 1")

    def register(self, host, rng):
        # The pool changes every second, so that there are free names to compete for in any fault.
        name = f"{int(time.monotonic())}-{rng.randrange(3)}"
        return self.submit(host, "registrations", [name])

    def transfer(self, host, rng):
        # Locking the accounts in order avoids deadlocks.
        debit, credit = sorted(rng.sample(ACCOUNTS, 2))
        amount = rng.randint(-50, 50)
        return self.submit(
            host,
            "transfers",
            [debit, credit, amount],
            f"UPDATE accounts SET balance = balance - ({amount}) WHERE id = '{debit}'",
            f"UPDATE accounts SET balance = balance + ({amount}) WHERE id = '{credit}'",
        )

    def submit(self, host, table, values, *updates):
        """Records one operation, and returns whether it was acknowledged."""
        operation = Operation(host.name, table, (uuid4().hex, *values), time.monotonic())
        insert = f"INSERT INTO {table} VALUES {operation.row}"
        try:
            response = host.post(*updates, insert, timeout=self.timeout)
            operation.outcome = outcome(response)
            operation.detail = f"{response.status} from {response.node}: {response.text}"
        except (OSError, http.client.HTTPException) as error:
            operation.detail = repr(error)
        self.operations.append(operation)
        return operation.outcome == ACKNOWLEDGED

    def having(self, *outcomes):
        return [each for each in self.operations if each.outcome in outcomes]

    def wait_acknowledged(self, hosts):
        """Waits until the client of each host has completed a write that it began after now."""
        now = time.monotonic()
        names = {host.name for host in hosts}

        def resumed():
            served = {each.host for each in self.having(ACKNOWLEDGED) if each.began > now}
            assert names <= served, f"writes do not resume: {self.operations[-3:]}"

        wait(resumed)

    def check_no_failure(self):
        """Every request succeeded, unless it asked for a name that was taken."""
        refused = [each for each in self.having(REJECTED) if each.table != "registrations"]
        failures = refused + self.having(NOT_SENT, UNKNOWN)
        assert not failures, "\n".join(["requests failed:", *map(str, failures[:10])])

    def violations(self, tables):
        """Yields each way in which a database's contents contradict the history."""
        for each in self.operations:
            stored = tables[each.table].get(each.row[0])
            allowed = {ACKNOWLEDGED: [each.row], UNKNOWN: [each.row, None]}
            if stored not in allowed.get(each.outcome, [None]):
                yield f"the database has {stored} for {each}"
        _, total = tables["counters"]["visits"]
        increments = len(tables["increments"])
        if total != increments:
            yield f"the counter is {total} after {increments} increments"
        expected = dict.fromkeys(ACCOUNTS, BALANCE)
        for _, debit, credit, amount in tables["transfers"].values():
            expected[debit] -= amount
            expected[credit] += amount
        if (balances := dict(tables["accounts"].values())) != expected:
            yield f"the balances are {balances}, but the transfers make them {expected}"
        names = [each.row[1] for each in self.having(ACKNOWLEDGED) if each.table == "registrations"]
        for name, count in Counter(names).items():
            if count > 1:
                yield f"the name {name} was acknowledged {count} times"

    def check(self, hosts):
        print("operations:", dict(Counter(each.outcome for each in self.operations)))
        violations = list(self.violations(wait_equal(hosts)))
        assert not violations, "\n".join(["the history is violated:", *violations])
