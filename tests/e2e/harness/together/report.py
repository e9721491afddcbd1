"""The log of a run, and what its checks have found."""

import time
import traceback
from collections.abc import Hashable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from enum import Enum
from typing import TypeVar

Item = TypeVar("Item", bound=Hashable)


class Level(Enum):
    VIOLATION = "a guarantee is broken"
    OPERATOR = "the cluster needs a person"
    MISSED = "a command ended before the step at which the fault was due"
    NOTE = "a documented limit, or an annoyance"


@dataclass(frozen=True)
class Entry:
    round: int
    level: Level
    text: str

    @property
    def is_failure(self) -> bool:
        return self.level in (Level.VIOLATION, Level.OPERATOR)

    def __str__(self) -> str:
        return f"round {self.round}: {self.level.name}: {self.text}"


class Report:
    def __init__(self) -> None:
        self.round = 0
        self.entries: list[Entry] = []
        self._seen: set[tuple[str, Hashable]] = set()

    def add(self, level: Level, text: str) -> None:
        self.entries.append(Entry(self.round, level, text))
        log(f"  {level.name}: {text}")

    def violation(self, text: str) -> None:
        self.add(Level.VIOLATION, text)

    def unseen(self, topic: str, items: Iterable[Item]) -> list[Item]:
        """Filters what an earlier round has reported, so that one loss fails only one round."""
        new = sorted({item for item in items if (topic, item) not in self._seen}, key=str)
        self._seen.update((topic, item) for item in new)
        return new

    def of_this_round(self) -> list[Entry]:
        return [entry for entry in self.entries if entry.round == self.round]

    @contextmanager
    def catching(self) -> Iterator[None]:
        """An exception fails the round, and lets the other checks run."""
        try:
            yield
        except Exception:
            self.violation(f"the test itself has failed: {traceback.format_exc()[-1500:]}")


def log(text: str) -> None:
    print(f"{clock(time.time())} {text}\n", end="", flush=True)


def clock(moment: float) -> str:
    """In UTC, like the hosts' journals."""
    return time.strftime("%T", time.gmtime(moment))


def timestamp(moment: float) -> str:
    """Sorts like the agent's timestamps."""
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(moment))


def one_line(text: str, length: int = 400) -> str:
    """The end of a text."""
    return " ".join(text.split())[-length:]
