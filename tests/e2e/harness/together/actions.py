"""The operator's commands."""

import time
from dataclasses import dataclass

from apps import order_shop
from harness.together.commands import COMMAND_TIMEOUT, Command
from harness.together.hosts import Host
from harness.together.report import Level, Report, log, one_line

RELEASE_PREFIXES = {"deploy": "v", "deploy-patch": "patch", "deploy-broken": "broken"}


@dataclass
class Action:
    """The operator works on `host`, which is also the one to drain or to hand over to."""

    kind: str
    host: Host
    words: str
    # The release, the secret or the settings that it introduces.
    value: str = ""
    stdin: str = ""
    command: Command | None = None

    @classmethod
    def of(cls, kind: str, host: Host, number: int) -> "Action":
        """No other action of a run has the same number."""
        match kind:
            case "deploy" | "deploy-patch" | "deploy-broken":
                release = f"{RELEASE_PREFIXES[kind]}{number}"
                return cls(kind, host, f"deploy {release}", release)
            case "secret":
                secret = f"key{number}"
                text = order_shop.environment(host.engine, secret, host.has_ledger)
                return cls(kind, host, "config set agent/app.env", secret, text)
            case "setting":
                text = f'[proxy]\nresponse_timeout = "{100 + number}s"\n'
                return cls(kind, host, "config set agent/settings.toml", text, text)
        words = {
            "rollback": "deploy --rollback",
            "handover": f"handover {host.name}",
            "rolling-restart": "restart --rolling",
            "drain": f"drain {host.name}",
            "backup": "backup --force --output /var/manual.backup",
            "drill": "backup drill",
        }
        return cls(kind, host, words[kind])

    @property
    def code(self) -> int | None:
        """None until it has ended."""
        return self.command.code if self.command else None

    def run(self, report: Report) -> None:
        log(f"  {self.host.name}$ basic-agent {self.words}")
        self.command = self.host.start(f"basic-agent {self.words}", self.stdin)
        self.command.wait()
        ending = f"ended with {self.code} after {time.time() - self.command.began:.0f} s"
        log(f"  {self.host.name}: `{self.words}` {ending}: {one_line(self.command.text)}")
        if self.command.has_timed_out:
            report.add(Level.OPERATOR, f"`{self.words}` did not end in {COMMAND_TIMEOUT:.0f} s")


def operate(host: Host, words: str, report: Report, stdin: str = "") -> bool:
    """Runs a command that is not in the plan, and returns whether it has succeeded."""
    action = Action("other", host, words, stdin=stdin)
    action.run(report)
    return action.code == 0
