"""Containers that boot systemd from discarded overlays of a system's /etc, /usr and /var.

The system is this host's, or one that `scripts/test-system` makes. MACHINE_SYSTEM names the
default. Each has its own cgroup, and is in the network of its node, which must be on a switch.
"""

import os
import shlex
import tempfile
from contextlib import suppress
from pathlib import Path

from harness.cpu import CpuShare
from harness.support import BINARIES, SCRIPTS, Process, run, wait

OWN_SYSTEM = "own"
# systemd-nspawn takes the cgroup of PID 1 for the root, so it gets a PID namespace too.
ENTER_CGROUP = """for cgroup in $0; do echo $$ >$cgroup/cgroup.procs; done
exec unshare --cgroup --pid --kill-child --mount-proc "$@"
"""
# Without redirect_dir, an overlay cannot rename a database's directory.
BOOT = """
disk=$1 target=$2 first_boot=$3 system=$4 root=$1/machine
shift 4
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /sys/fs/cgroup
mount -t cgroup2 cgroup2 /sys/fs/cgroup
mkdir -p -m 755 $root $root/home $root/srv
for tree in etc usr var; do
    mkdir -p $root/$tree $disk/$tree $disk/$tree.work
    mount -t overlay -o lowerdir=$system/$tree,upperdir=$disk/$tree,workdir=$disk/$tree.work \
        -o redirect_dir=on overlay $root/$tree
done
if [ ! -e $root/bin ]; then
    cp -P $system/bin $system/lib* $system/sbin $root
    rm -f $root/var/lib/man-db/auto-update $root/etc/systemd/system/*.target.wants/*
    (cd $root; eval "$first_boot")
fi
exec systemd-nspawn --directory=$root --register=no --keep-unit --link-journal=no \
    --resolv-conf=off --capability=CAP_NET_ADMIN --console=pipe "$@" \
    --boot systemd.unit=$target
"""


def system_directory(name):
    """The prefix of a system's paths."""
    return "" if name == OWN_SYSTEM else run(SCRIPTS / "test-system", name).strip()


class Machine:
    """The operating system of a node. The test installs the agent and the app in it."""

    # Where its changes to the files are. It has a /run of its own, which ends with it.
    disk = Path("/run")
    # basic.target leaves out the services that are enabled on this host.
    target = "basic.target"
    # A script that runs in the root directory of a new disk, before systemd starts.
    first_boot = ""
    # Further options of systemd-nspawn.
    options = ()
    # A real host has fanotify, with which the agent watches writes. Most containers lack it.
    has_fanotify = True
    # With a weight, all its processes share that much of the CPU time. See `CpuShare`.
    cpu_weight = None
    # Where the commands of a test are sought.
    search_path = "/usr/sbin:/usr/bin"

    def __init__(self, node, mounts, system=None):
        """`mounts` maps paths in the machine to this host's files, which it may only read."""
        self.system = system_directory(system or os.environ.get("MACHINE_SYSTEM", OWN_SYSTEM))
        self.name = node.name
        self.address = node.address
        self.network = node.network
        cgroups = run("findmnt", "--types=cgroup2", "--first-only", "-no", "TARGET").strip()
        self.cgroup = Path(tempfile.mkdtemp(prefix="basic-test-", dir=cgroups))
        self.cpu = CpuShare(self.cgroup) if self.cpu_weight else None
        self.container = Process(node.directory / "machine.log")
        node.cleanup.callback(self.close)
        self.mounts = {"/opt/sample-server": BINARIES / "sample-server"} | mounts
        if self.cpu:
            self.cpu.set_weight(self.cpu_weight)
        self.power_on()

    def power_on(self):
        options = [f"--machine={self.name}", *self.options]
        options += [
            "--system-call-filter=fanotify_init fanotify_mark open_by_handle_at"
        ] * self.has_fanotify
        options += [f"--bind-ro={source}:{path}" for path, source in self.mounts.items()]
        arguments = (self.disk, self.target, self.first_boot, self.system, *options)
        boot = ("sh", "-ec", BOOT, "sh", *arguments)
        # systemd leaves its own cgroups behind, so each boot gets a new one.
        cgroups = tempfile.mkdtemp(dir=self.cgroup)
        if self.cpu and self.cpu.legacy:
            cgroups += f" {self.cpu.legacy}"
        with self.network:
            self.container.start("sh", "-ec", ENTER_CGROUP, cgroups, *boot)

    def init(self):
        """The process id of the container's systemd."""
        pid = self.container.child.pid
        while Path(f"/proc/{pid}/comm").read_text() != "systemd\n":
            [pid] = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
        return int(pid)

    def enter(self):
        """The prefix of a command that runs in the machine, as root."""
        enter = ("nsenter", "--target", str(self.init()), "--all", "--root", "--wd")
        return (*enter, "env", "-i", f"PATH={self.search_path}", "LC_ALL=C.UTF-8")

    def sh(self, script, code=0):
        """Runs a script as root."""
        return run(*self.enter(), "sh", "-ec", script, code=code)

    def write(self, path, text):
        self.sh(f"printf %s {shlex.quote(text)} | install -D -m 644 /dev/stdin {path}")

    def wait_booted(self):
        wait(self.sh, "systemctl is-active basic.target")

    def destroy(self):
        """Cuts the network first, so that nothing says goodbye."""
        if self.container.running:
            self.network.unplug()
            self.container.kill()

    def close(self):
        if self.container.running:
            with suppress(Exception):
                journal = self.sh("journalctl --no-pager", code=None)
                self.container.log.with_suffix(".journal").write_text(journal)
        self.destroy()
        for path, _, _ in os.walk(self.cgroup, topdown=False):
            wait(os.rmdir, path)
        if self.cpu:
            self.cpu.close()
