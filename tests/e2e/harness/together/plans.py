"""The plan of a round: what the operator does, and what goes wrong meanwhile.

A plan is a line of events, each `KIND@START:ROLE[/DURATION]`:

    deploy@0:standby1 power-cut@4.5:writer/long
    deploy@0:standby1 split@updating#2:writer+standby2/long
    handover@noticed:standby1 isolate@0:standby1/long

- START is in seconds. A second fault counts them from the end of the first.
- A fault may start at a step of the first action instead; see `steps`. `#2` is its second time.
- An action may start once the first fault has `begun`, or once the cluster has `noticed` it.
- ROLE is `writer`, `standby1` or `standby2`, as at the round's start. For a fault that starts after
  some seconds, it is the role at that time. `same` is the host of the previous fault.
- DURATION is in seconds, or `long`: until the other hosts serve, which they must, and the commands
  have ended or stalled. The name of a step means `long`, and at least until that step or the
  command's end.
"""

import random
import re
from dataclasses import dataclass

ROLES = ("writer", "standby1", "standby2")
KILLS = ("kill-agent", "kill-database", "kill-redis", "kill-app", "kill-worker")
OUTAGES = ("power-cut", "freeze", "isolate", "deaf", "mute", "closed-port", "split")
PLANNED_STOPS = ("reboot", "restart-agent")
MEMBERSHIP = ("replace", "rejoin")
# The weights are those in random plans.
FAULTS = dict.fromkeys(KILLS + OUTAGES + PLANNED_STOPS, 2) | dict.fromkeys(MEMBERSHIP, 1)
FAULTS |= {"kill-agent": 4, "power-cut": 6, "isolate": 4, "freeze": 3, "kill-worker": 1}
FAULTS |= {"kill-command": 0}
ACTIONS = {
    "deploy": 4,
    "deploy-patch": 1,
    "deploy-broken": 2,
    "rollback": 2,
    "handover": 3,
    "rolling-restart": 3,
    "drain": 2,
    "secret": 3,
    "setting": 1,
    "backup": 1,
    "drill": 1,
}
DEPLOYMENTS = ("deploy", "deploy-patch", "deploy-broken", "rollback")
# In the systematic rounds the operator works on standby1, which a deployment updates first.
CUTS = (
    "isolate@{}:standby1/long",
    "isolate@{}:writer/long",
    "split@{}:writer+standby1/long",
    "split@{}:writer+standby2/long",
    "split@{}:standby1+standby2/long",
)
# If the deployment goes on without its peers, it tries to make its own host the writer.
ISOLATED_DEPLOYMENT = "deploy-patch@0:standby1 isolate@script:standby1/handing-over"
KILLED_RESTART = "rolling-restart@0:standby1 kill-command@{}:standby1"
KILLED_DEPLOYMENT = "deploy@0:standby1 kill-command@{}:standby1"


@dataclass(frozen=True)
class Event:
    kind: str
    start: float | str
    role: str
    duration: float | str = 0

    def __str__(self) -> str:
        duration = f"/{show(self.duration)}" if self.duration else ""
        return f"{self.kind}@{show(self.start)}:{self.role}{duration}"


@dataclass(frozen=True)
class Plan:
    actions: list[Event]
    faults: list[Event]

    def __str__(self) -> str:
        return " ".join(map(str, self.actions + self.faults))

    @classmethod
    def parse(cls, text: str) -> "Plan":
        plan = cls([], [])
        for word in text.split():
            found = re.fullmatch(r"([\w-]+)@([\w.#-]+):([\w+]+)(?:/([\w.#-]+))?", word)
            if not found or found[1] not in ACTIONS | FAULTS:
                raise ValueError(f"not an event: {word}")
            event = Event(found[1], number_or_name(found[2]), found[3], number_or_name(found[4]))
            (plan.actions if event.kind in ACTIONS else plan.faults).append(event)
        return plan

    @property
    def is_faultless(self) -> bool:
        is_broken = any(action.kind == "deploy-broken" for action in self.actions)
        return not is_broken and all(fault.kind in PLANNED_STOPS for fault in self.faults)


def random_plan(rng: random.Random, engine: str) -> Plan:
    """One or two actions, and one or two faults of a single host."""

    def pick(weights: dict[str, int], *excluded: str) -> str:
        excluded += ("kill-database",) if engine == "sqlite" else ()
        kinds = [kind for kind in weights if kind not in excluded]
        return rng.choices(kinds, [weights[kind] for kind in kinds])[0]

    def seconds(latest: float) -> float:
        return round(rng.uniform(0, latest), 1)

    def fault(kind: str, latest: float, role: str) -> Event:
        durations: list[float | str] = ["long", "long", 1, 3, 6, 25]
        return Event(kind, seconds(latest), role, rng.choice(durations) if kind in OUTAGES else 0)

    count = rng.choice([1, 1, 2])
    actions = [Event(pick(ACTIONS), seconds(3), rng.choice(ROLES)) for _ in range(count)]
    kind = pick(FAULTS)
    role = "writer" if kind in ("kill-app", "kill-worker") else rng.choice(["writer", *ROLES])
    is_slow = any(action.kind in DEPLOYMENTS for action in actions)
    faults = [fault(kind, 12 if is_slow else 4, role)]
    if rng.random() < 0.3:
        faults.append(fault(pick(FAULTS, *MEMBERSHIP), 6, "same"))
    return Plan(actions, faults)


def systematic_plans(run_on: str) -> list[Plan]:
    """Each link is cut before each command, and at each of its steps. Commands are also killed."""
    moves_writer = run_on == "writer"
    first = ["updating", "script", "starting", *(["handing-over"] if moves_writer else [])]
    later = ["watching", "updating#2", "starting#2", "updating#3", "script#3", "starting#3"]
    restarts = ["restarting", "restarted"]
    # An app that runs only on the writer is restarted in place, and keeps its weight.
    restarts += [] if moves_writer else ["withdrawn", "restarting#2", "restarting#3"]
    steps = {
        "deploy@{}:standby1": [*first, "migrating", *later],
        "deploy-broken@{}:standby1": ["updating", "script", "migrating", "starting", "returning"],
        "rollback@{}:standby1": [*first, *later],
        "handover@{}:standby1": ["started", "moving"],
        "rolling-restart@{}:standby1": restarts,
        "secret@{}:standby1": ["started", "written", "written#2", "written#3", "restarted"],
        "drain@{}:standby1": ["started", "drained"],
        "drain@{}:writer": ["started", "drained"],
        "backup@{}:standby1": ["started"],
        "drill@{}:standby1": ["started", "restoring"],
    }
    plans = [KILLED_RESTART.format(step) for step in restarts]
    plans += [KILLED_DEPLOYMENT.format(step) for step in ("script", "watching", "updating#3")]
    plans += [ISOLATED_DEPLOYMENT] if moves_writer else []
    for action, names in steps.items():
        for cut in CUTS:
            plans += [f"{action.format(start)} {cut.format(0)}" for start in ("begun", "noticed")]
            plans += [f"{action.format(0)} {cut.format(step)}" for step in names]
    return list(map(Plan.parse, plans))


def number_or_name(text: str | None) -> float | str:
    return text if text and text[0].isalpha() else float(text or 0)


def show(value: float | str) -> str:
    return value if isinstance(value, str) else f"{value:g}"
