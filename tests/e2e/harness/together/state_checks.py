"""Compares a cluster that reports no problem with its hosts' processes and disks."""

import time
from collections.abc import Callable

from apps.order_shop import LEDGER_ENGINES, TIMER_PERIOD
from harness.together.actions import Action
from harness.together.hosts import secret_in
from harness.together.plans import DEPLOYMENTS
from harness.together.polling import RECOVERY_TIMEOUT, until
from harness.together.report import Report, timestamp
from harness.together.stack import Stack
from harness.together.steps import decisions

# How far the continuous backup may be behind, in seconds.
BACKUP_LAG = 10


class StateChecks:
    def __init__(self, stack: Stack, actions: list[Action], report: Report) -> None:
        self.stack = stack
        self.actions = actions
        self.report = report
        self.began = time.time()

    def all(self) -> list[Callable[[], None]]:
        return [self.processes, self.rotation, self.release, self.secret, self.setting, self.backup]

    def processes(self) -> None:
        """One worker, on the writer. The app where it belongs, and the servers everywhere."""
        if not until(lambda: not self._misplaced(), interval=1):
            self._violation(str(self._misplaced()))

    def rotation(self) -> None:
        """No command has left a node drained, or with a weight."""

        def leftovers() -> list[dict[str, object]]:
            found = [each for host in self.stack.hosts for each in decisions(host)]
            return [each for each in found if each["drain"] or each["weight"] is not None]

        if not until(lambda: not leftovers(), interval=1):
            self._violation(f"a node is still out of rotation: {leftovers()[:1]}")

    def release(self) -> None:
        """Agents, disks and processes agree on the release, which is the last that succeeded."""
        current = self._agreed("releases", self._releases)
        deployments = [each for each in self.actions if each.kind in DEPLOYMENTS]
        deployed = [each for each in deployments if each.code == 0 and each.command]
        deployed.sort(key=lambda each: each.command.last_output if each.command else 0)
        # A rollback has no value, and a deployment goes on when its command has lost its agent.
        expected = deployed[-1].value if deployed else ""
        if current and (current.startswith("broken") or expected not in ("", current)):
            self._violation(f"the release is {current}, after `deploy` of {expected or 'none'}")

    def secret(self) -> None:
        """Agents, disks and processes agree on the secret."""
        current = self._agreed("secrets", self._secrets)
        if current and self._changes("secret"):
            stored = set(map(secret_in, self._shared_file("agent/app.env --reveal")))
            # Until a change has succeeded, no version is stored and the hosts keep their first key.
            self._check_change("secret", {value or "first" for value in stored} | {current})

    def setting(self) -> None:
        if self._changes("setting"):
            self._check_change("setting", self._shared_file("agent/settings.toml"))

    def backup(self) -> None:
        def newest() -> str:
            return self.stack.roles()[0].api("/v1/safety").get("restorable_until") or ""

        wanted = timestamp(self.began - BACKUP_LAG)
        if self.stack.bucket and not until(lambda: newest() >= wanted, RECOVERY_TIMEOUT, 1):
            self._violation(f"the continuous backup stands at {newest()!r}")

    def _misplaced(self) -> list[str]:
        hosts = self.stack.hosts
        writer = [self.stack.roles()[0].name]
        everyone = [host.name for host in hosts]
        found = []
        app = writer if self.stack.run_on == "writer" else everyone
        for kind, expected in ("worker", writer), ("app", app):
            names = [host.name for host in hosts for _ in host.processes(kind)]
            if names != expected:
                found.append(f"the {kind} runs on {names}, and the writer is {writer}")
        engine = self.stack.engine
        servers = ["redis"] if engine == "sqlite" else ["redis", "database"]
        if self.stack.has_ledger:
            servers = ["redis", engine, LEDGER_ENGINES[engine]]
        for kind in servers:
            found += [f"{host.name} runs no {kind}" for host in hosts if not host.processes(kind)]
        timers = self.stack.heartbeats.runs("timer")
        if not any(run.started > self.began - TIMER_PERIOD for run in timers):
            found.append("the timer does not fire")
        return found

    def _releases(self) -> dict[str, str]:
        found = {}
        for host in self.stack.hosts:
            deployments = host.api("/v1/deployments")
            # Before the first deployment, the hosts have the release that they were installed with.
            named = deployments.get("current") or "v0"
            found[f"{host.name} names"] = named if deployments else "nothing"
            found[f"{host.name} has"] = "+".join(sorted(set(host.release())))
        for run in self.stack.heartbeats.alive("web", "work"):
            found[str(run)] = "+".join(sorted(set(run.release)))
        return found

    def _secrets(self) -> dict[str, str]:
        found = {f"{host.name} has": host.secret() for host in self.stack.hosts}
        return found | {str(run): run.secret for run in self.stack.heartbeats.alive("web", "work")}

    def _agreed(self, subject: str, read: Callable[[], dict[str, str]]) -> str | None:
        values: set[str] = set()

        def agree() -> bool:
            values.clear()
            values.update(read().values())
            return len(values) == 1

        if until(agree, interval=1):
            return values.pop()
        self._violation(f"the {subject} differ: {read()}")
        return None

    def _changes(self, kind: str) -> list[Action]:
        return [action for action in self.actions if action.kind == kind]

    def _shared_file(self, words: str) -> set[str]:
        command = f"basic-agent config get {words} 2>/dev/null"
        return {host.start(command).wait().text for host in self.stack.hosts}

    def _check_change(self, kind: str, values: set[str]) -> None:
        """There is one value. After a single change that has succeeded, it is the new one."""
        first, *others = changes = self._changes(kind)
        if len(values) != 1 or not others and first.code == 0 and values != {first.value}:
            results = [(each.value, each.code) for each in changes]
            self._violation(f"the {kind} is {values} after the changes {results}")

    def _violation(self, fact: str) -> None:
        self.report.violation(f"{fact}; status says {self.stack.problems() or 'that all is well'}")
