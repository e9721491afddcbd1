"""Compares what a release has recorded with what this agent reads."""

import time

from harness.support import FAKETIME

APPLE = 2**53 + 1


def clock_at(seconds):
    """The environment of a program whose wall clock goes on from this Unix time."""
    return {
        "LD_PRELOAD": FAKETIME,
        "FAKETIME": f"{seconds - int(time.time()):+}",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
    }


def assert_subset(recorded, current):
    """Compares lists of objects, to which fields may have been added."""
    for old, new in zip(recorded, current, strict=True):
        assert old.items() <= new.items()


def assert_values(database):
    """Checks the row that has a value of each type."""
    (row,) = database.sql("SELECT id, price, picked, photo FROM items WHERE name = 'apple'")
    assert [*map(str, row[:3]), bytes(row[3])] == ["1", "1.25", "2024-02-29", b"\0\xff"]
