"""A machine that keeps its disk across boots, with the agent and the shop installed."""

import os
import re
import shutil
from contextlib import suppress
from http.client import HTTPException, HTTPMessage
from pathlib import Path
from typing import Any

from apps import order_shop
from harness.machines import Machine
from harness.nodes import AGENT, Node
from harness.steps.systemd import PROXY, install_agent
from harness.support import MACHINE_FINDINGS, SCRIPTS, Response, request, run, wait
from harness.together.commands import Command
from harness.together.polling import RECOVERY_TIMEOUT, until

API = 9401
API_TIMEOUT = 8
MOUNTS = {"/usr/bin/basic-agent": AGENT, "/mnt/deploy": SCRIPTS / "deploy"}
# The command line of each kind of process.
PROCESSES = {
    "agent": r"\S*basic-agent run",
    "database": r"\S*(postgres -|mariadbd|mysqld)",
    "postgres": r"\S*postgres -",
    "mariadb": r"\S*mariadbd",
    "redis": r"\S*redis-server",
    "nginx": r"nginx: ",
    "app": r"\S*python3 \S*shop.py web",
    "worker": r"\S*python3 \S*shop.py work",
}
# Removes the data and the cron jobs that a host would inherit, and gives it its own identity.
FIRST_BOOT = """
mkdir -p -m 700 root
mkdir -p var/log/journal
rm -rf etc/cron.d/* etc/cron.daily/* etc/postgresql/* var/log/journal/*
rm -rf var/lib/postgresql/* var/lib/mysql/* var/lib/redis/*
rm -f etc/machine-id etc/hostname etc/hosts usr/sbin/policy-rc.d
tr -d - </proc/sys/kernel/random/uuid >etc/machine-id
echo {name} >etc/hostname
echo 127.0.0.1 localhost {name} >etc/hosts
ln -sf /dev/null etc/systemd/system/systemd-logind.service
"""


class Host(Machine):
    """Its disk is in memory, so a power cut keeps what was not synced."""

    target = "multi-user.target"
    # Whether `install` gives the shop a second database server.
    has_ledger = False

    def __init__(
        self, node: Node, engine: str, mounts: dict[str, Any] = MOUNTS, system: str | None = None
    ) -> None:
        self.engine = engine
        self.first_boot = FIRST_BOOT.format(name=node.name)
        self.disk = node.directory / "disk"
        self.disk.mkdir()
        run("mount", "-t", "tmpfs", "-o", "size=8g,mode=755", "tmpfs", self.disk)
        node.cleanup.callback(run, "umount", "--lazy", self.disk)
        super().__init__(node, mounts, system)

    def install(self) -> None:
        """Leaves the shop running as one plain server."""
        self.wait_booted()
        install_agent(self)
        order_shop.install(self, self.engine, self.has_ledger)

    def destroy(self) -> None:
        """Cuts the power. The disk stays for `boot`."""
        super().destroy()
        wait(lambda: "populated 0" in (self.cgroup / "cgroup.events").read_text())

    def shut_down(self) -> None:
        self.start("systemctl poweroff").wait()
        assert until(lambda: not self.container.running, 2 * RECOVERY_TIMEOUT), "it is still up"
        self.destroy()

    def boot(self) -> None:
        self.power_on()
        self.plug_in()
        self.wait_booted()

    def plug_in(self) -> None:
        self.network.switch.ip(f"link set {self.name} up")

    def reinstall(self) -> None:
        """Replaces the host by a new one with the same name and address."""
        self.destroy()
        for path in self.disk.iterdir():
            shutil.rmtree(path) if path.is_dir() else path.unlink()
        self.boot()
        self.install()

    def start(self, command: str, stdin: str = "") -> Command:
        """Starts one simple command as root. On a host that is off, it fails."""
        try:
            enter = self.enter()
        except (OSError, ValueError):
            return Command(["sh", "-c", f"echo {self.name} is off; exit 255"])
        return Command([*enter, "HOME=/root", "sh", "-c", f"exec {command}"], stdin)

    def agent(self, words: str, stdin: str = "") -> Command:
        """Runs a command of the agent to its end."""
        return self.start(f"basic-agent {words}", stdin).wait()

    def request(
        self,
        path: str,
        body: str | None = None,
        method: str | None = None,
        port: int = PROXY,
        timeout: float = 20,
    ) -> Response:
        """A request of a client on this host. Without a response, the status is 0."""
        try:
            with self.network:
                return request(port, path, body, method=method, timeout=timeout)
        except (OSError, HTTPException) as error:
            return Response(0, repr(error), HTTPMessage())

    def api(self, path: str) -> dict[str, Any]:
        """Empty if the agent does not respond."""
        response = self.request(path, port=API, timeout=API_TIMEOUT)
        return response.json() if response.status == 200 else {}

    def findings(self) -> list[dict[str, Any]]:
        silent = {"code": "silent", "fact": f"the agent of {self.name} does not respond"}
        findings = self.api("/v1/status").get("findings", [silent])
        return [each for each in findings if each["code"] not in MACHINE_FINDINGS]

    def journal(self, *options: str) -> str:
        """Of all boots. It is read from the disk, so the host may be off."""
        directory = f"--directory={self.disk}/var/log/journal"
        output = ("--merge", "--utc", "--output=short-precise", "--no-pager")
        return run("journalctl", directory, *output, *options, code=None)

    def path(self, path: str) -> Path:
        """A file of the running host, as this machine reaches it."""
        return Path(f"/proc/{self.init()}/root{path}")

    def release(self) -> list[str]:
        """The two halves of the code on its disk."""
        files = (self.path(f"/srv/shop/{part}.py") for part in ("models", "views"))
        return [file.read_text().split('"')[1] for file in files]

    def secret(self) -> str:
        return secret_in(self.path(order_shop.ENVIRONMENT_FILE).read_text())

    def processes(self, kind: str) -> list[int]:
        """The ids of its processes of a kind in `PROCESSES`, the oldest first."""
        start_times = {}
        for pid in self._pids():
            with suppress(OSError):
                command = Path(f"/proc/{pid}/cmdline").read_text().replace("\0", " ")
                if re.match(PROCESSES[kind], command):
                    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
                    start_times[pid] = int(fields[19])
        return sorted(start_times, key=lambda pid: start_times[pid])

    def _pids(self) -> list[int]:
        pids: list[int] = []
        for directory, _, _ in os.walk(self.cgroup):
            # systemd removes the cgroup of a unit that has ended.
            with suppress(OSError):
                pids += map(int, Path(directory, "cgroup.procs").read_text().split())
        return pids


def secret_in(environment: str) -> str:
    return "".join(re.findall(r"API_KEY=(\S+)", environment))
