"""After a random history, the listed moments restore exactly.

DATABASE_SEEDS selects the histories, and HISTORY_MOMENTS limits the seconds that are restored.
"""

import json
import os
import random
import re
import sqlite3
import tempfile
import time
from contextlib import closing, contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

import pytest

from harness.steps.backups import restorable_moment, write
from harness.steps.sites import back_up_continuously, keep_uploads, kinds, uploads
from harness.support import parallel, wait

SEEDS = os.environ.get("DATABASE_SEEDS", "1").split(",")
MOMENTS = int(os.environ.get("HISTORY_MOMENTS", 200))
TABLE = "CREATE TABLE items (name VARCHAR(40) PRIMARY KEY)"


@dataclass
class Version:
    """A value cannot be seen before `began`, and its predecessor cannot after `ended`."""

    value: object
    began: float
    ended: float


class Timeline(list):
    @property
    def value(self):
        return self[-1].value

    @contextmanager
    def changing(self, value):
        began = time.time()
        yield
        self.append(Version(value, began, time.time()))

    def possible(self, reached, asked):
        first = max(index for index, version in enumerate(self) if version.ended < reached)
        return [version.value for version in self[first:] if version.began <= asked]


@dataclass
class Restored:
    moment: float
    rows: frozenset
    note: str
    # The files may be from an earlier moment.
    files_moment: float


def seconds(text):
    return datetime.fromisoformat(text).timestamp()


def rows_in(path):
    if path.suffix == ".sql":
        return frozenset(re.findall(r"row\d+", path.read_text()))
    with closing(sqlite3.connect(path)) as database:
        return frozenset(name for (name,) in database.execute("SELECT name FROM items"))


def restore(host, second):
    with tempfile.TemporaryDirectory(dir=host.directory) as target:
        at = datetime.fromtimestamp(second, UTC).isoformat()
        report = json.loads(host.cli("restore --json --at", at, "--to", target))
        moment = seconds(report["moment"])
        behind = re.search(r"files after (\S+),", " ".join(report["not_in_backup"]))
        return Restored(
            moment,
            rows_in(next(Path(target).glob("database.*"))),
            (Path(target) / "directories/uploads/note").read_text(),
            seconds(behind[1]) - 1 if behind else moment,
        )


class History:
    def __init__(self, hosts, key, seed):
        self.hosts = hosts
        self.key = key
        self.random = random.Random(seed)
        self.rows = Timeline([Version(frozenset(), 0, 0)])
        self.notes = Timeline([Version("0", 0, 0)])
        self.first = restorable_moment(self.writer)

    @property
    def writer(self):
        return self.hosts.roles()[0]

    def write(self):
        writer = self.writer
        for _ in range(self.random.randint(3, 8)):
            rows = self.rows.value
            if rows and self.random.random() < 0.3:
                name = self.random.choice(sorted(rows))
                statement = f"DELETE FROM items WHERE name = '{name}'"
            else:
                name = f"row{len(self.rows)}"
                statement = f"INSERT INTO items VALUES ('{name}')"
            with self.rows.changing(rows ^ {name}):
                write(writer, statement)
            with self.notes.changing(note := str(len(self.notes))):
                (writer.directory / "next").write_text(note)
                (writer.directory / "next").rename(uploads(writer) / "note")
                # No response acknowledges this file, so its arrival on the other hosts does.
                self.wait_for_note(note)
            # The writes fall into several seconds.
            time.sleep(self.random.random() / 2)

    def wait_for_note(self, note):
        for host in self.hosts:
            wait(lambda at: (uploads(at) / "note").read_text() == note, host)

    def fail_over(self):
        old = self.writer
        old.kill()
        self.hosts.roles()
        old.start()
        self.hosts.wait_redundant()

    def roll_back(self):
        writer = self.writer
        restorable_moment(writer)
        second = self.random.choice(self.listed())
        then = restore(writer, second)
        at = datetime.fromtimestamp(second, UTC).isoformat()
        with self.rows.changing(then.rows), self.notes.changing(then.note):
            writer.cli("restore --yes --at", at)
            self.wait_for_note(then.note)
        assert {name for (name,) in writer.db.sql("SELECT name FROM items")} == then.rows
        self.hosts.wait_redundant()

    def change_keys(self):
        self.writer.cli("keys rotate")
        self.key.write_text(self.random.randbytes(16).hex())
        wait(lambda: "backup-key-changed" in kinds(self.writer))

    def change_settings(self):
        self.hosts.configure("backup", keep=self.random.randint(8, 99))
        for host in self.hosts:
            host.write_config()
            host.cli("reload")

    def listed(self):
        """The seconds that the cluster lists as restorable, since the history began."""
        spans = self.writer.get("/v1/backups").json()["restorable"]
        bounds = [(max(span["from"], self.first), span["until"]) for span in spans]
        return [
            second
            for start, end in bounds
            for second in range(int(seconds(start)), int(seconds(end)) + 1)
        ]

    def check(self, second):
        found = restore(self.hosts[0], second)
        assert second - 8 <= found.moment <= second
        assert found.rows in self.rows.possible(found.moment, second), second
        assert found.note in self.notes.possible(found.files_moment, second), second


@pytest.mark.soak
@pytest.mark.one_engine
@pytest.mark.parametrize("seed", SEEDS)
def test_every_listed_moment_restores_exactly(primary, engine, directory, seed):
    print(f"repeat with DATABASE_SEEDS={seed} DATABASE_ENGINES={engine}")
    keep_uploads(primary)
    _, key = back_up_continuously(primary, directory)
    (uploads(primary[0]) / "note").write_text("0")
    primary.start(TABLE)
    history = History(primary, key, seed)
    steps = [history.fail_over, history.roll_back, history.change_keys, history.change_settings]
    history.random.shuffle(steps)
    history.write()
    for step in steps:
        print(f"{time.time():.1f} {step.__name__}")
        step()
        history.write()
    restorable_moment(history.writer)

    listed = history.listed()
    assert listed[-1] > history.rows[-1].ended
    parallel(history.check, history.random.sample(listed, min(len(listed), MOMENTS)))
