"""Debian hosts that boot systemd, and each run Docker with Debian's units.

A host has its own /run/docker.sock and /var/lib/docker, and no route outside, so no registry can
be reached. It can change only those kernel settings that belong to its network.
"""

import os
import re
import shlex
import shutil
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from unittest.mock import patch

from containers.hosts import API
from containers.images import CACHE, HERE, import_options, make_files
from harness.cluster import Cluster
from harness.machines import OWN_SYSTEM, Machine
from harness.networks import Switch, require_root
from harness.nodes import AGENT
from harness.support import MACHINE_FINDINGS, SCRIPTS, parallel, request, run, wait
from harness.together.hosts import FIRST_BOOT

IMAGES = ("base", "python", "postgres", "redis", "mariadb", "wordpress")
SYSTEM = CACHE / "docker/system"
DATA = "/var/lib/docker"
# All hosts of a test can write here.
SHARED = "/mnt/shared"
UNITS = "containerd.service docker.socket docker.service"
# A host's network outlives it.
RESET_NETWORK = """
nft flush ruleset
for link in $(ip -brief link show type bridge | cut -d' ' -f1); do ip link delete $link; done
"""
# Docker unmounts everything in its directory when it stops, so each start mounts the shared layers.
MOUNT_LAYERS = f"""
cat >etc/docker/mount-layers <<'END'
cd /mnt/store
for layer in overlay2/*/diff; do
    mountpoint -q {DATA}/$layer || mount --bind -o X-mount.mkdir $layer {DATA}/$layer
done
END
cat >etc/systemd/system/docker.service.d/shared-layers.conf <<'END'
[Service]
ExecStartPre=sh -e /etc/docker/mount-layers
END
"""


class DockerHost(Machine):
    """Its disk is in memory, and survives `destroy`. Relative paths begin at its /srv."""

    target = "multi-user.target"

    def __init__(self, node, options, store=None):
        """It has the images of `store`, whose layers it shares with the other hosts."""
        self.first_boot = FIRST_BOOT.format(name=node.name) + f"systemctl --root=. enable {UNITS}"
        self.disk = node.directory / "disk"
        self.disk.mkdir()
        run("mount", "-t", "tmpfs", "-o", "size=8g,mode=755", "tmpfs", self.disk)
        node.cleanup.callback(run, "umount", "--lazy", self.disk)
        # runc needs these system calls.
        self.options = ["--system-call-filter=@keyring bpf", *options]
        mounts = {
            "/usr/bin/basic-agent": AGENT,
            "/usr/libexec/docker/cli-plugins/docker-compose": shutil.which("docker-compose"),
            "/mnt/deploy": SCRIPTS / "deploy",
        }
        if store:
            # Docker's overlays cannot be in the overlay of /var.
            data = self.disk / "docker"
            self.options.append(f"--bind={data}:{DATA}")
            shutil.copytree(store, data, symlinks=True, ignore=_layer_files)
            mounts["/mnt/store"] = store
            self.first_boot += MOUNT_LAYERS
        super().__init__(node, mounts, OWN_SYSTEM)

    def power_on(self):
        self.system = SYSTEM
        with patch.dict(os.environ, SYSTEMD_NSPAWN_API_VFS_WRITABLE="network"):
            super().power_on()

    def wait_booted(self):
        wait(self.sh, "systemctl is-active docker.service")

    def destroy(self):
        super().destroy()
        wait(lambda: "populated 0" in (self.cgroup / "cgroup.events").read_text())

    def boot(self):
        """Boots a destroyed host."""
        with self.network:
            run("sh", "-ec", RESET_NETWORK)
        self.power_on()
        self.network.switch.ip(f"link set {self.name} up")
        self.wait_booted()

    def close(self):
        with suppress(FileNotFoundError):
            shutil.copy(self.disk / "machine/srv/agent.log", self.disk.parent)
        super().close()

    def sh(self, script, code=0):
        return super().sh(f"export HOME=/root; cd /srv; {script}", code)

    def path(self, path):
        """A file of the running host, as this machine reaches it."""
        return Path(f"/proc/{self.init()}/root{Path('/srv', path)}")

    def write(self, path, text, mode=0o644):
        """Writes in place, so that a container that has mounted the file sees the change."""
        path = self.path(path)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        path.chmod(mode)

    def compose(self, words, code=0):
        return self.sh(f"cd shop; docker compose {words}", code)

    def build(self, tag, *lines):
        self.write("image/Dockerfile", "\n".join(lines))
        self.sh(f"docker build --quiet --tag {tag} image")

    def running(self):
        """The services that have a running container."""
        names = self.sh("docker ps --format '{{.Names}}'").split()
        return {re.sub(r"^shop-|-\d+$", "", name) for name in names}

    def start_engine(self):
        self.sh("systemctl start docker.socket docker.service")

    def stop_engine(self):
        """The daemon crashes and stays down. Its containers keep running."""
        self.sh("systemctl kill --kill-whom=main --signal=KILL docker.service")
        self.sh("systemctl stop docker.socket docker.service")

    def start_agent(self):
        self.sh("setsid basic-agent run >>agent.log 2>&1 & echo $! >agent.pid")
        wait(lambda: self.request(API, "/readyz", timeout=2).expect(200))

    def stop_agent(self):
        self.sh("kill $(cat agent.pid); while kill -0 $(cat agent.pid); do sleep 0.1; done")

    def request(self, port, *arguments, **options):
        with self.network:
            return request(port, *arguments, **options)

    def get(self, path):
        return self.request(API, path)

    def findings(self):
        """Without `MACHINE_FINDINGS`."""
        found = self.get("/v1/status").json()["findings"]
        return [it for it in found if it["code"] not in MACHINE_FINDINGS]


def _layer_files(directory, _):
    return ["diff"] if Path(directory).parent.name == "overlay2" else []


def make_store(directory, images):
    """Returns the /var/lib/docker of a host that has imported the images, which the cache keeps."""
    store = CACHE / f"docker/store-{'-'.join(images)}"
    if store.exists():
        return store
    run(HERE / "docker-system.sh", SYSTEM)
    make_files(*images)
    unfinished = store.with_suffix(".new")
    shutil.rmtree(unfinished, ignore_errors=True)
    unfinished.mkdir()
    with closing(Switch()) as switch, Cluster(directory, network=switch) as cluster:
        options = [f"--bind={unfinished}:{DATA}", f"--bind-ro={CACHE}:/mnt/images"]
        host = DockerHost(*cluster.add(1), options)
        host.wait_booted()
        for name in images:
            files = f"tar --numeric-owner -C /mnt/images/{name} -c ."
            changes = shlex.join(import_options(name))
            host.sh(f"{files} | docker import {changes} - localhost/{name}")
        host.sh(f"systemctl stop {UNITS}")
    # The rest would give all hosts the same identity.
    for path in unfinished.iterdir():
        if path.name not in ("image", "overlay2"):
            shutil.rmtree(path) if path.is_dir() else path.unlink()
    return unfinished.rename(store)


@contextmanager
def docker_hosts(directory, images=IMAGES):
    """Yields a function that boots some more hosts."""
    require_root()
    store = make_store(directory / "import", images)
    shared = directory / "shared"
    shared.mkdir()
    with closing(Switch()) as switch, Cluster(directory, network=switch) as cluster:

        def boot(count):
            options = [f"--bind={shared}:{SHARED}"]
            hosts = [DockerHost(node, options, store) for node in cluster.add(count)]
            parallel(DockerHost.wait_booted, hosts)
            return hosts

        yield boot
