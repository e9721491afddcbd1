"""No read sees part of a transaction, whichever process is killed."""

import random
from functools import partial

import pytest

from harness.engines import INTERRUPTIONS
from harness.support import repeating, wait

ACCOUNTS = 20


@pytest.mark.soak
@pytest.mark.ci_engine("sqlite")
def test_bank_total_survives_kills(cluster):
    cluster.start(
        "CREATE TABLE accounts (id INT PRIMARY KEY, balance INT NOT NULL)",
        "CREATE TABLE transfers (id INT PRIMARY KEY)",
        "INSERT INTO accounts VALUES " + ", ".join(f"({n}, 100)" for n in range(ACCOUNTS)),
    )
    source, second, third = cluster.roles()
    committed = []

    def transfer(rng):
        number, amount = rng.getrandbits(31), rng.randint(-50, 50)
        debit, credit = sorted(rng.sample(range(ACCOUNTS), 2))
        try:
            source.db.sql(
                source.db.begin,
                f"UPDATE accounts SET balance = balance - ({amount}) WHERE id = {debit}",
                f"INSERT INTO transfers VALUES ({number})",
                f"UPDATE accounts SET balance = balance + ({amount}) WHERE id = {credit}",
                "COMMIT",
            )
        except INTERRUPTIONS:
            return False
        committed.append(number)

    def audit(node):
        try:
            totals = node.db.sql("SELECT COUNT(*), SUM(balance) FROM accounts")
        except INTERRUPTIONS:
            return False
        assert totals == [(ACCOUNTS, ACCOUNTS * 100)], node.name

    def replicated(numbers):
        for node in cluster:
            assert not numbers - set(node.db.column("SELECT id FROM transfers")), node.name

    tellers = [partial(transfer, random.Random(seed)) for seed in range(2)]
    with repeating(*tellers, *(partial(audit, node) for node in cluster)) as progress:
        for node in (second, source):
            node.agent.kill()
            progress()
            node.start()
            wait(replicated, set(committed))
        for node in (third, source) if source.db.process else ():
            node.db.kill()
            node.db.start()
            progress()
            wait(replicated, set(committed))
    wait(replicated, set(committed))
    cluster.wait_identical()
    assert source.conflicts() == []
