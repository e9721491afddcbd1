"""A cluster that runs the shop on hosts with systemd, set up with the manual's commands.

A stack has its own networks, disks and cgroups, so several can run side by side.
"""

import json
import re
import shlex
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from apps import order_shop
from harness.cluster import Cluster
from harness.networks import Switch, require_root
from harness.servers.bucket import Bucket
from harness.steps.systemd import detect, init
from harness.support import parallel
from harness.together.commands import Command
from harness.together.heartbeats import Heartbeats
from harness.together.hosts import Host
from harness.together.polling import RECOVERY_TIMEOUT, until
from harness.together.report import log

# The last part of the address at which the bucket is, and to which the heartbeats go.
OUTSIDE = 254
STORAGE = "s3://bucket/shop"
CREDENTIALS = "aws_access_key_id = first\naws_secret_access_key = secret\n"
# As in `nodes`, a busy machine must not look like a failure.
TOLERANT = {"gossip.phi": 12.0, "app.probes_down": 5}
DEPLOY = {
    "deploy.update": order_shop.UPDATE,
    "deploy.migrate": order_shop.MIGRATE,
    "deploy.observe": "1s",
    "deploy.timeout": "2m",
}
SAVED_COPY = r"/var/lib/\S*(?:saved-|before-join|before-recovery|\.empty-)[\w.:-]*\w"


class QuietBucket(Bucket):
    def handle_error(self, *_: object) -> None:
        """A host may lose its power in the middle of a request."""


class Members:
    """The hosts of a cluster, and what their agents report."""

    def __init__(self, hosts: list[Host]) -> None:
        self.hosts = hosts

    def others(self, host: Host) -> list[Host]:
        return [other for other in self.hosts if other is not host]

    def roles(self) -> list[Host]:
        """The writer that most agents name, and then the others by name."""
        names = [host.api("/v1/database").get("writer") for host in self.hosts]
        writer = max(self.hosts, key=lambda host: names.count(host.name))
        return [writer, *self.others(writer)]

    def problems(self, is_upgrading: bool = False) -> list[str]:
        """Empty if every agent reports that all is well. During an upgrade, builds may differ."""
        found = set()
        for host in self.hosts:
            for finding in host.findings():
                if len(self.hosts) < 3 and finding["fact"].endswith("(redundancy)"):
                    continue
                if is_upgrading and finding.get("kind") == "builds-differ":
                    continue
                found.add(f"{finding['code']}: {finding['fact']} ({finding.get('cause')})")
            safety = host.api("/v1/safety")
            standbys = (host.api("/v1/database").get("failover") or {}).get("standbys", [])
            if safety.get("outage"):
                found.add(f"{host.name} reports an outage: {safety['outage']}")
            elif len(standbys) < min(2, len(self.hosts) - 1):
                found.add(f"{host.name} names the standbys {standbys}")
            elif len(self.hosts) >= 3 and safety.get("redundancy") != "automatic":
                found.add(f"{host.name} reports the redundancy {safety.get('redundancy')}")
            if host.has_ledger:
                found.update(self._ledger_problems(host))
        return sorted(found)

    def _ledger_problems(self, host: Host) -> Iterator[str]:
        """The second server has the first one's writer, and as many standbys."""
        ledger = host.api(f"/v1/databases/{order_shop.LEDGER}")
        writers = [host.api("/v1/database").get("writer"), ledger.get("writer")]
        if writers[0] != writers[1]:
            yield f"{host.name} names the writers {writers}"
        standbys = (ledger.get("failover") or {}).get("standbys", [])
        if len(standbys) < min(2, len(self.hosts) - 1):
            yield f"{host.name} names the ledger's standbys {standbys}"

    def delete_saved_copies(self) -> list[str]:
        """`status` asks for this after a join, and with SQLite after a crash. Returns the paths."""
        deleted = []
        for host in self.hosts:
            own = [each for each in host.findings() if each.get("node") in (None, host.name)]
            for path in set(re.findall(SAVED_COPY, json.dumps(own))):
                host.start(f"rm -rf {path} {path}-wal").wait()
                deleted.append(f"{host.name}:{path}")
        return deleted

    def wait_well(self, is_upgrading: bool = False) -> None:
        def is_well() -> bool:
            self.delete_saved_copies()
            return not self.problems(is_upgrading)

        assert until(is_well, RECOVERY_TIMEOUT, 1), self.problems(is_upgrading)


class Stack(Members):
    """`shop_stack` makes one. The hosts are n1, n2 and so on, and the spares follow them."""

    def __init__(
        self,
        hosts: list[Host],
        spares: list[Host],
        heartbeats: Heartbeats,
        storage: Bucket,
        run_on: str,
    ) -> None:
        super().__init__(hosts)
        # Each runs the shop as one plain server, and has the agent's package.
        self.spares = spares
        self.heartbeats = heartbeats
        self.engine = hosts[0].engine
        self.has_ledger = hosts[0].has_ledger
        self.run_on = run_on
        self._storage = storage
        # The storage, once the cluster has a backup in it.
        self.bucket: Bucket | None = None
        self.recovery_key = ""

    def form_cluster(self, values: Mapping[str, object] = DEPLOY) -> None:
        first, *others = self.hosts
        flags = [settings({**TOLERANT, **values})]
        flags += ["--run-on all"] if self.run_on == "all" else []
        first.start(init(first, order_shop.PORT, " ".join(flags))).expect()
        self.heartbeats.members.add(first.name)
        parallel(lambda host: self.join(host, first).expect(), others)
        self.wait_well()

    def join(self, host: Host, member: Host) -> Command:
        """Joins a host that runs the shop as one plain server."""
        command = host.start(detect(host, "join -", settings(TOLERANT)), token(member)).wait()
        self.heartbeats.members.add(host.name)
        return command

    def back_up(self) -> None:
        first, bucket = self.hosts[0], self._storage
        write_secret(first, "/var/storage.credentials", CREDENTIALS)
        storage = f"--endpoint {bucket.url} --credentials-file /var/storage.credentials"
        self.recovery_key = first.sh(f"basic-agent backup setup {STORAGE} {storage}")
        self.bucket = bucket

    def recover(self, host: Host, flags: str = "") -> Command:
        """Runs `init --recover`. It is repeated while the lost site's log is too recent."""
        write_secret(host, "/var/recovery.key", self.recovery_key)
        words = f"init --recover {STORAGE} --key-file /var/recovery.key --service --yes"
        attempts = []

        def is_final() -> bool:
            attempts.append(host.agent(f"{words} --advertise {host.address}:9400 {flags}"))
            return "still stores its backups" not in attempts[-1].text

        until(is_final, interval=3)
        return attempts[-1]

    def ensure_earlier_release(self, name: str) -> None:
        """Each rollback goes further back, so a series of them would end in refusals."""
        if not self.hosts[0].api("/v1/deployments").get("rollback_to"):
            self.hosts[0].agent(f"deploy {name}").expect()
            self.wait_well()


@contextmanager
def plain_servers(
    directory: Path,
    engine: str,
    hosts: int,
    run_on: str = "writer",
    spares: int = 0,
    has_ledger: bool = False,
) -> Iterator[Stack]:
    """Yields hosts that each run the shop as one plain server, for `Stack.form_cluster`."""
    require_root()
    with ExitStack() as cleanup:
        switch = cleanup.enter_context(closing(Switch()))
        outside = switch.attach("outside", OUTSIDE)
        with outside:
            heartbeats = cleanup.enter_context(closing(Heartbeats(outside.address)))
            bucket = cleanup.enter_context(closing(QuietBucket(address=outside.address)))
        cluster = cleanup.enter_context(Cluster(directory, network=switch))
        log(f"installing {engine} in {directory}")
        machines = [Host(node, engine) for node in cluster.add(hosts + spares)]
        for machine in machines:
            machine.has_ledger = has_ledger
        parallel(Host.install, machines)
        yield Stack(machines[:hosts], machines[hosts:], heartbeats, bucket, run_on)


@contextmanager
def shop_stack(
    directory: Path,
    engine: str,
    hosts: int = 3,
    run_on: str = "writer",
    backup: bool = True,
    spares: int = 0,
    deploy: bool = True,
    has_ledger: bool = False,
) -> Iterator[Stack]:
    """Yields a cluster without findings. With `deploy`, v0 is deployed, which may move the writer.

    `run_on="all"` needs a database server. So does `has_ledger`, which adds a second one.
    """
    with plain_servers(directory, engine, hosts, run_on, spares, has_ledger) as stack:
        log("forming the cluster")
        stack.form_cluster()
        if backup:
            log("setting up the backup")
            stack.back_up()
        if deploy:
            log("deploying v0")
            stack.hosts[0].agent("deploy v0").expect()
        stack.wait_well()
        yield stack


def token(member: Host) -> str:
    return re.findall(r"ba1\.\S+", member.agent("token").expect())[0]


def settings(values: Mapping[str, object]) -> str:
    texts = {key: it if isinstance(it, str) else json.dumps(it) for key, it in values.items()}
    return shlex.join(f"--set={key}={text}" for key, text in texts.items())


def write_secret(host: Host, path: str, text: str) -> None:
    host.start(f"install -m 600 /dev/stdin {path}", text).expect()
