"""Plays one plan: the actions side by side, and the faults one after the other."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, nullcontext
from dataclasses import dataclass

from harness.support import TIMEOUT
from harness.together import faults
from harness.together.actions import Action, operate
from harness.together.commands import COMMAND_TIMEOUT
from harness.together.hosts import Host
from harness.together.plans import KILLS, MEMBERSHIP, PLANNED_STOPS, ROLES, Event, Plan
from harness.together.polling import RECOVERY_TIMEOUT, until
from harness.together.report import Level, Report, log, one_line
from harness.together.stack import Stack, token
from harness.together.steps import Progress
from harness.together.traffic import Traffic

# The agents detect a failure within this time, so only a later write shows that they cope with it.
DETECTION_TIME = 4
# A command that has printed nothing for this long waits for the fault to end.
STALL_TIME = 8


@dataclass(frozen=True)
class Freeze:
    host: str
    began: float
    ended: float


class Round:
    def __init__(self, plan: Plan, stack: Stack, traffic: Traffic, report: Report) -> None:
        self.plan = plan
        self.stack = stack
        self.traffic = traffic
        self.report = report
        if any(event.kind == "rollback" for event in plan.actions):
            stack.ensure_earlier_release(f"b{report.round}")
        self.began = time.time()
        self.freezes: list[Freeze] = []
        self._roles = self._current_roles()
        self.actions = [
            Action.of(event.kind, self._roles[event.role], 10 * report.round + index)
            for index, event in enumerate(plan.actions)
        ]
        self._progress = Progress(stack, self.actions[0]) if self.actions else None
        self._fault = {name: threading.Event() for name in ("begun", "noticed", "over")}
        # Closing it lets a paused update script go on.
        self._gate = ExitStack()

    def play(self) -> None:
        """Returns when all commands have ended, and all faults are healed."""
        with self._gate, ThreadPoolExecutor(len(self.actions) + 1) as pool:
            if self._progress and self.plan.faults:
                self._gate.enter_context(self._progress.holding(str(self.plan.faults[0].start)))
            pool.submit(self._disturb)
            for event, action in zip(self.plan.actions, self.actions, strict=True):
                pool.submit(self._act, event, action)

    def _current_roles(self) -> dict[str, Host]:
        return dict(zip(ROLES, self.stack.roles(), strict=False))

    def _act(self, event: Event, action: Action) -> None:
        with self.report.catching():
            if isinstance(event.start, str):
                self._fault[event.start].wait()
            else:
                time.sleep(event.start)
            action.run(self.report)
            if action.kind == "drain":
                self._undrain(action.host)

    def _undrain(self, host: Host) -> None:
        self._fault["over"].wait()
        words = f"undrain {host.name}"
        if not until(lambda: operate(host, words, self.report), RECOVERY_TIMEOUT, 3):
            self.report.add(Level.OPERATOR, f"{host.name} cannot be undrained")

    def _disturb(self) -> None:
        with self.report.catching():
            host = None
            for event in self.plan.faults:
                roles = self._await_start(event)
                first, _, second = event.role.partition("+")
                host = host if host and first == "same" else roles[first]
                others = self.stack.others(host)
                if event.kind == "split":
                    others = [roles[second]] if second else others[:1]
                self._inject(event, host, others)
        self._gate.close()
        for flag in self._fault.values():
            flag.set()

    def _await_start(self, event: Event) -> dict[str, Host]:
        """Returns the roles to which the event refers."""
        if not isinstance(event.start, str):
            time.sleep(event.start)
            return self._current_roles()
        if not self._await_step(event.start):
            self.report.add(Level.MISSED, f"the command has not reached the step {event.start}")
        return self._roles

    def _await_step(self, step: str) -> bool:
        assert self._progress, "a step needs an action"
        return self._progress.wait(step)

    def _inject(self, event: Event, host: Host, others: list[Host]) -> None:
        """`others` are the hosts to which a fault of the network cuts the links."""
        name = f"{event.kind} {host.name}" + (f"+{others[0].name}" if event.kind == "split" else "")
        log(f"  {name}")
        with self._lasting(event.kind, host, others):
            began = time.time()
            self._strike(event.kind, host)
            self._fault["begun"].set()
            if isinstance(event.duration, str):
                self._await_service(event.kind, host)
                self._fault["noticed"].set()
                self._gate.close()
                self._await_commands(event.duration)
            else:
                self._gate.close()
                time.sleep(event.duration)
        if event.kind == "freeze":
            self.freezes.append(Freeze(host.name, began, time.time()))
        log(f"  {name} is over")

    def _lasting(self, kind: str, host: Host, others: list[Host]) -> AbstractContextManager[None]:
        match kind:
            case "isolate" | "split":
                return faults.cut(host, others)
            case "deaf":
                return faults.deaf(host, others)
            case "mute":
                return faults.mute(host, others)
            case "closed-port":
                return faults.closed_port(host)
            case "freeze":
                return faults.frozen(host)
            case "power-cut":
                return faults.power_cut(host)
        return nullcontext()

    def _strike(self, kind: str, host: Host) -> None:
        """The faults that have no duration."""
        if kind == "kill-command":
            command = self.actions[0].command
            if not (command and command.kill()):
                self.report.add(Level.MISSED, "the command ended before it was killed")
        elif kind in KILLS and not faults.kill(host, kind.removeprefix("kill-")):
            log("  there was no such process")
        elif kind in PLANNED_STOPS:
            self._stop_and_start(host, kind)
        elif kind in MEMBERSHIP:
            self._remove_and_join(host, is_new=kind == "replace")

    def _stop_and_start(self, host: Host, kind: str) -> None:
        began = time.time()
        if kind == "reboot":
            host.shut_down()
        else:
            host.start("systemctl stop basic-agent").expect()
        if (seconds := time.time() - began) > TIMEOUT:
            self.report.violation(f"{kind}: {host.name} took {seconds:.0f} s to stop")
        if kind == "reboot":
            host.boot()
        else:
            host.start("systemctl start --no-block basic-agent").expect()

    def _remove_and_join(self, host: Host, is_new: bool) -> None:
        """Follows the manual's page on replacing a host, or rejoins with the old disk."""
        member = self.stack.others(host)[0]
        if is_new:
            host.destroy()
            self._await_service("a lost disk", host)
        words = f"remove {host.name} --yes"
        if not until(lambda: operate(member, words, self.report), RECOVERY_TIMEOUT, 3):
            self.report.add(Level.OPERATOR, f"{host.name} cannot be removed")
        if is_new:
            self.stack.heartbeats.members.discard(host.name)
            host.reinstall()
            joined = self.stack.join(host, member)
        else:
            until(
                lambda: host.start("systemctl is-active basic-agent").wait().code, RECOVERY_TIMEOUT
            )
            joined = host.agent("join - --service", token(member))
        if joined.code != 0:
            self.report.add(Level.OPERATOR, f"{host.name} cannot join: {one_line(joined.text)}")

    def _await_service(self, kind: str, host: Host) -> None:
        """The other hosts must serve. When only one link is cut, either end may be left out."""
        detected = time.time() + DETECTION_TIME
        others = self.stack.others(host)
        names = {other.name for other in others}

        def is_serving() -> bool:
            serving = self.traffic.serving(detected)
            return bool(serving) if kind == "split" else serving >= names

        if not until(is_serving, RECOVERY_TIMEOUT):
            facts = [finding["fact"] for finding in others[0].findings()]
            self.report.violation(
                f"during {kind} of {host.name}, only {sorted(self.traffic.serving(detected))} "
                f"serve: {self.traffic.last_error(names)}; status says {facts}"
            )

    def _await_commands(self, step: str) -> None:
        if step != "long":
            # A command that gives up earlier, because of the fault, is right too.
            self._await_step(step)
        since = time.time()

        def is_idle(action: Action) -> bool:
            if not action.command:
                return False
            silence = time.time() - max(since, action.command.last_output)
            return action.code is not None or silence > STALL_TIME

        until(lambda: all(map(is_idle, self.actions)), COMMAND_TIMEOUT)
        if any(action.command and action.command.last_output > since for action in self.actions):
            # If a command has just made a second writer, the clients need time to write to both.
            time.sleep(DETECTION_TIME)
