"""Hosts that each run a container engine of their own: podman, with its socket for Compose.

A host is a set of private namespaces without a route outside, so no registry can be reached. Its
disk is /srv. The engine gets a subtree of three controllers of cgroup v1, and runc, because crun
rejects hybrid cgroups.
"""

import os
from contextlib import closing, contextmanager
from pathlib import Path

from containers.images import CACHE, import_options, make_files
from harness.networks import Switch, require_root
from harness.support import BINARIES, Process, run, wait

API, PROXY, APP = 9401, 9402, 8080
CONTROLLERS = ("devices", "freezer", "pids")
ENGINE_FILES = {
    "containers.conf": """
[containers]
log_driver = "k8s-file"
default_ulimits = ["nofile=8192:8192", "nproc=8192:8192"]
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
pull_policy = "never"
[network]
network_backend = "netavark"
network_config_dir = "/srv/networks"
""",
    "storage.conf": f"""
[storage]
driver = "overlay"
graphroot = "/srv/storage"
runroot = "/run/containers"
[storage.options]
additionalimagestores = ["{CACHE}/store"]
""",
    "registries.conf": "unqualified-search-registries = []\n",
    "policy.json": '{"default": [{"type": "insecureAcceptAnything"}]}',
    "resolv.conf": "nameserver 127.0.0.1\n",
}
BOOT = """
mount --bind "$1" /srv
mount --bind /srv/etc /etc/containers
mount --bind /srv/etc/resolv.conf /etc/resolv.conf
for path in /run /dev/shm /var/tmp /var/lib/containers; do
    mkdir -p $path; mount -t tmpfs none $path
done
# The servers must come from the images.
[ ! -d /usr/lib/postgresql ] || mount -t tmpfs none /usr/lib/postgresql
for program in /usr/bin/redis-server /usr/sbin/mariadbd; do
    [ ! -e $program ] || mount --bind /dev/null "$(realpath $program)"
done
umount -R /sys; mount -t sysfs none /sys; mount -t tmpfs none /sys/fs/cgroup
for name in $3; do
    mkdir /sys/fs/cgroup/$name; mount -t cgroup -o $name none /sys/fs/cgroup/$name
done
hostname "$2"
touch /run/booted
exec sleep infinity
"""
START_ENGINE = """
setsid podman system service --time 0 unix:///run/engine.sock >>/srv/engine.log 2>&1 &
"""
IMPORT = """
files=$1 image=$2
shift 2
mount -t tmpfs none /run; mount -t tmpfs none /dev/shm
tar -C "$files" -cf "$files.tar" .
podman --root "${files%/*}/store" --storage-driver overlay --cgroup-manager cgroupfs \
    --events-backend none import --quiet "$@" "$files.tar" "$image"
rm "$files.tar"
touch "$files.imported"
"""


def make_images(*names):
    """Imports them into the store that every podman reads."""
    make_files(*names)
    for name in names:
        if not (CACHE / f"{name}.imported").exists():
            private = "unshare --mount --net --pid --fork --mount-proc".split()
            arguments = (CACHE / name, f"localhost/{name}", *import_options(name))
            run(*private, "sh", "-ec", IMPORT, "-", *arguments)


class Host:
    def __init__(self, directory, switch, number):
        self.name = f"n{number}"
        self.network = switch.attach(self.name, number)
        self.address = self.network.address
        self.disk = directory / self.name
        for name, text in ENGINE_FILES.items():
            self.write(f"etc/{name}", text)
        lines = Path("/proc/self/cgroup").read_text().splitlines()
        own = dict(line.split(":")[1:] for line in lines)
        group = f"basic-test-{os.getpid()}-{self.name}"
        self.groups = [f"/sys/fs/cgroup/{it}{own[it]}/{group}" for it in CONTROLLERS]
        joining = "".join(f"mkdir -p {it}; echo $$ >{it}/cgroup.procs; " for it in self.groups)
        self.confine = ["sh", "-ec", joining + 'exec "$@"', "-"]
        self.power = Process(self.disk / "boot.log")
        self.boot()

    def boot(self):
        namespaces = "unshare --cgroup --mount --uts --ipc --pid --fork --mount-proc --kill-child"
        boot = ("sh", "-ec", BOOT, "-", self.disk, self.name, " ".join(CONTROLLERS))
        with self.network:
            self.power.start(*self.confine, *namespaces.split(), "catatonit", "--", *boot)
        wait(self.sh, "test -e /run/booted && test $(hostname) = " + self.name)
        self.sh(START_ENGINE)
        wait(self.sh, "curl -fs --unix-socket /run/engine.sock http://engine/_ping")

    def sh(self, script, code=0):
        """Runs a script in /srv."""
        pid = self.power.child.pid
        assert Path(f"/proc/{pid}/comm").read_text() == "unshare\n"
        [init] = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
        enter = f"nsenter --target {init} --cgroup --mount --uts --ipc --pid --net".split()
        variables = ["DOCKER_HOST=unix:///run/engine.sock", "DOCKER_BUILDKIT=0", "HOME=/srv"]
        variables.append(f"PATH={BINARIES}:{os.environ['PATH']}")
        clean = ("env", "-i", "-C", "/srv", *variables)
        return run(*self.confine, *enter, *clean, "sh", "-ec", script, code=code)

    def write(self, path, text, mode=0o644):
        path = self.disk / path
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        path.chmod(mode)

    def close(self):
        self.power.kill()
        for group in self.groups:
            for path, _, _ in os.walk(group, topdown=False):
                wait(os.rmdir, path)


@contextmanager
def engine_hosts(directory):
    """Yields a function that boots some more hosts."""
    require_root()
    made = []
    with closing(Switch()) as switch:

        def boot(count):
            made.extend(Host(directory, switch, len(made) + 1) for _ in range(count))
            return made[-count:]

        try:
            yield boot
        finally:
            for host in made:
                host.close()
