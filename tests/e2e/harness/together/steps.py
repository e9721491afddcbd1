"""How far a command has come, by its output and by its effects on the hosts."""

from collections.abc import Iterator
from contextlib import contextmanager

from apps.order_shop import UPDATE_GATE
from harness.together.actions import Action
from harness.together.commands import COMMAND_TIMEOUT
from harness.together.hosts import Host
from harness.together.polling import until
from harness.together.stack import Stack

POLL_INTERVAL = 0.02
# The steps that a command prints, and how their lines begin.
LINES = {
    "updating": "updating ",
    "migrating": "migrating on ",
    "starting": "starting ",
    "handing-over": "handing over to ",
    "watching": "watching ",
    "returning": "returning to ",
    "restarting": "restarting ",
}
DRILL_DIRECTORIES = ("*.drill", "postgresql/*/*.drill", "basic-agent/drill")


class Progress:
    """Make it before the action starts."""

    def __init__(self, stack: Stack, action: Action) -> None:
        self.stack = stack
        self.action = action
        self._writer = stack.roles()[0]
        self._term = self._writer_term()
        self._updated: set[str] = set()

    def wait(self, step: str) -> bool:
        """Returns False if the command ends without reaching the step."""
        name, _, times = step.partition("#")

        def is_reached() -> bool:
            return self.action.command is not None and self._count(name) >= int(times or 1)

        until(lambda: self.action.code is not None or is_reached(), COMMAND_TIMEOUT, POLL_INTERVAL)
        return is_reached()

    @contextmanager
    def holding(self, step: str) -> Iterator[None]:
        """For the step `script`, keeps the first update script from ending."""
        gates = [host.path(UPDATE_GATE) for host in self.stack.hosts if step == "script"]
        for gate in gates:
            gate.touch()
        try:
            yield
        finally:
            for gate in gates:
                gate.unlink(missing_ok=True)

    def _count(self, name: str) -> int:
        """How often a step has been reached."""
        assert self.action.command
        hosts = self.stack.hosts
        match name:
            case "started":
                return 1
            case "script":
                self._updated |= {host.name for host in hosts if len(set(host.release())) > 1}
                return len(self._updated)
            case "moving":
                return self._writer_term() != self._term
            case "withdrawn":
                return any(each["weight"] == 0 for each in decisions(self.action.host))
            case "drained":
                return any(each["drain"] for each in decisions(self.action.host))
            case "written":
                return sum(host.secret() == self.action.value for host in hosts)
            case "restarted":
                began = self.action.command.began
                return sum(run.started > began for run in self.stack.heartbeats.alive("web"))
            case "restoring":
                roots = [host.path("/var/lib") for host in hosts]
                return any(any(root.glob(each)) for root in roots for each in DRILL_DIRECTORIES)
        return sum(line.startswith(LINES[name]) for line in self.action.command.lines)

    def _writer_term(self) -> tuple[object, object]:
        status = self._writer.api("/v1/database")
        return status.get("writer"), (status.get("failover") or {}).get("term")


def decisions(host: Host) -> list[dict[str, object]]:
    """What operators and commands have decided about each member, as this agent sees it."""
    return [member["decision"] for member in host.api("/v1/members").get("members", [])]
