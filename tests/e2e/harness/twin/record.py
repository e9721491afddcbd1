"""What a round has observed. All times are in seconds."""

import math
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum

WRITES = ("order", "cart", "upload")
KINDS = ("read", *WRITES, "static")
# Each address gets one request of each kind in this time.
INTERVAL = 1
# A visitor who waits longer is without service, and a failure that takes longer is a timeout.
PROMPT = 3
# How long an agent may take to notice a change.
DETECTION = 10
# The time without service that the cluster may have beyond the twin's.
ALLOWANCE = 10


@dataclass(frozen=True)
class Reply:
    # 0 without a response. The body is then the error.
    status: int
    seconds: float
    body: str = ""
    # The names are in lower case.
    headers: Mapping[str, str] = field(default_factory=dict)

    @property
    def is_success(self) -> bool:
        return self.status == 200

    @property
    def is_prompt(self) -> bool:
        return self.seconds <= PROMPT

    def __str__(self) -> str:
        error = "" if self.is_success else " ".join(self.body.split())[:200]
        return f"{self.status} after {self.seconds:.1f} s {error}".strip()


@dataclass(frozen=True)
class Visit:
    """One request, sent to a host of the cluster and to the twin at the same time."""

    began: float
    host: str
    kind: str
    cluster: Reply
    twin: Reply


@dataclass(frozen=True)
class Sample:
    """What one agent has reported."""

    time: float
    host: str
    writer: str | None
    outage: str | None


class Reason(Enum):
    OFF = "is off"
    LOSSY = "loses packets to its peers"
    NO_AGENT = "has no agent"
    NO_MAJORITY = "reaches no majority"


@dataclass(frozen=True)
class Exemption:
    """A period in which a host's address need not serve what the twin serves."""

    host: str
    reason: Reason
    began: float
    ended: float
    # After this long, its failures must be prompt.
    detection: float = DETECTION


@dataclass(frozen=True)
class Limits:
    writer_changes: int
    # The longest wait for service. It is for faults that stop the twin, but only one host of the
    # cluster: there, the comparison alone would accept a cluster that does nothing.
    wait: float = math.inf
    allowance: float = ALLOWANCE
    # During an operator's command, requests may wait, but none may fail.
    is_planned: bool = False
    # Both sites may be too slow for any visitor, so the round judges the service by its crowd.
    is_overloaded: bool = False


@dataclass
class Record:
    visits: list[Visit] = field(default_factory=list)
    samples: list[Sample] = field(default_factory=list)
    exemptions: list[Exemption] = field(default_factory=list)
    # The kind and the number of each acknowledged write that is missing afterwards.
    lost: list[tuple[str, int]] = field(default_factory=list)
