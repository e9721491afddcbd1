"""Concurrent random SQL converges. A node is partitioned by stopping its agent."""

import os
import random
import re
from contextlib import suppress
from functools import cache, partial

import pytest

from harness.engines import VIOLATIONS, is_deadlock
from harness.support import parallel, wait

SCHEMA = (
    """CREATE TABLE authors (id AUTO_ID, tag VARCHAR(20) NOT NULL, name VARCHAR(20) UNIQUE,
       score INT, seen TIMESTAMP NULL)""",
    """CREATE TABLE books (id AUTO_ID, tag VARCHAR(20) NOT NULL, author BIGINT NOT NULL, score INT,
       FOREIGN KEY (author) REFERENCES authors (id) ON DELETE CASCADE)""",
    "CREATE TABLE finished (node VARCHAR(20) PRIMARY KEY)",
)
TAGS = "SELECT tag FROM authors UNION ALL SELECT tag FROM books"


class Client:
    """Writes to one database. Each inserted row has a tag that never changes."""

    def __init__(self, node, engine, seed):
        self.node, self.engine, self.rng = node, engine, random.Random(f"{seed} {node.name}")
        self.inserted, self.deleted = set(), set()

    def run(self, steps):
        with self.node.db.session() as execute:
            for _ in range(steps):
                try:
                    with suppress(*VIOLATIONS):
                        self.step(execute)
                except Exception as error:
                    if not is_deadlock(error):
                        raise

    def step(self, execute):
        rng = self.rng

        def pick(table):
            return rng.choice(execute(f"SELECT id, tag FROM {table} ORDER BY tag") or [(0, "")])

        def write(statement):
            with (self.node.config.parent / "statements.sql").open("a") as log:
                print(f"{statement};", file=log)
            return execute(statement)

        (author, author_tag), (book, book_tag) = pick("authors"), pick("books")
        number = rng.getrandbits(40)
        tag, name, score = f"tag{number}", f"name{rng.randrange(100)}", rng.randrange(1000)
        # SQLite's generated ids would nearly all collide; test_conflicts covers that.
        key = number if self.engine == "sqlite" else "DEFAULT"
        match rng.randrange(12):
            case 0 | 1 | 2:
                write(f"INSERT INTO authors VALUES ({key}, '{tag}', '{name}', 0, NULL)")
                self.inserted.add(tag)
            case 3 | 4 | 5:
                write(f"INSERT INTO books VALUES ({key}, '{tag}', {author}, NULL)")
                self.inserted.add(tag)
            case 6:
                write(f"UPDATE authors SET name = '{name}' WHERE id = {author}")
            case 7:
                write(f"UPDATE authors SET score = {score} WHERE score % 3 = {number % 3}")
            case 8:
                write(f"UPDATE authors SET seen = CURRENT_TIMESTAMP WHERE id = {author}")
            case 9:
                write(f"UPDATE books SET author = {author}, score = {score} WHERE id = {book}")
            case 10 if not self.node.agent.running:
                # Only without an applier is it certain which rows the cascade deletes.
                children = execute(f"SELECT tag FROM books WHERE author = {author}")
                write(f"DELETE FROM authors WHERE id = {author}")
                self.deleted.update([author_tag], *children)
            case _:
                if write(f"DELETE FROM books WHERE id = {book}"):
                    self.deleted.add(book_tag)


@pytest.mark.soak
@pytest.mark.parametrize("seed", os.environ.get("DATABASE_SEEDS", "1").split(","))
@pytest.mark.ci_engine("sqlite")
def test_random_sql_converges(cluster, engine, seed):
    cluster.start(*SCHEMA, writes="anywhere")
    rng = random.Random(seed)
    clients = [Client(node, engine, seed) for node in cluster]
    for count in (0, 1, 3, 2):
        isolated = rng.sample(cluster, count)
        for node in isolated:
            node.agent.kill()
        parallel(partial(Client.run, steps=30), clients)
        for node in isolated:
            node.start()
        parallel(partial(Client.run, steps=10), clients)
        cluster.wait_ready()
    for node in cluster:
        node.db.sql(f"INSERT INTO finished VALUES ('{node.name}')")
    cluster.wait_rows("SELECT COUNT(*) FROM finished", [(3,)])
    cluster.wait_identical()

    inserted = set().union(*(client.inserted for client in clients))
    deleted = set().union(*(client.deleted for client in clients))

    @cache
    def tag_of(conflict):
        return re.search(r"tag\d+", cluster[0].cli("database conflicts show --json", conflict))[0]

    def invariants(node):
        present = set(node.db.column(TAGS))
        withheld = {tag_of(conflict["id"]) for conflict in node.conflicts()}
        assert not node.db.sql("SELECT * FROM books WHERE author NOT IN (SELECT id FROM authors)")
        assert inserted == present | deleted | withheld
        assert not present & deleted
        assert not present & withheld
        assert present and deleted and withheld

    for node in cluster:
        wait(invariants, node)
    cluster[0].cli("database verify")
