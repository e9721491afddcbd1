"""A Compose project under `--service` on podman. Run by `scripts/soak containers`, as root."""

import shutil

import pytest

from containers.hosts import ENGINE_FILES, make_images
from containers.images import CACHE
from containers.service import SHOP, run_under_the_service
from harness.machines import OWN_SYSTEM
from harness.nodes import AGENT
from harness.support import SCRIPTS, parallel


@pytest.fixture
def mounts(monkeypatch):
    """Those of the machines with podman."""
    # runc needs system calls that systemd-nspawn filters.
    monkeypatch.setenv("SYSTEMD_SECCOMP", "0")
    make_images(*SHOP.images)
    return {
        "/usr/bin/basic-agent": AGENT,
        "/usr/bin/docker-compose": shutil.which("docker-compose"),
        "/mnt/deploy": SCRIPTS / "deploy",
        "/mnt/images": f"{CACHE}/store",
    }


def set_up_podman(machine):
    for name, text in ENGINE_FILES.items():
        text = text.replace("cgroupfs", "systemd").replace(f"{CACHE}/store", "/mnt/images")
        text = text.replace("[containers]", "[containers]\npids_limit = 0")
        machine.write(f"/etc/containers/{name}", text)
    # The settings under /proc/sys/net are those of the machine's own network.
    machine.sh("""mount --bind /proc/sys/net /proc/sys/net; mount -o remount,bind,rw /proc/sys/net
        cp /etc/containers/resolv.conf /etc
        systemctl start dbus; systemctl enable --now podman.socket
        podman tag localhost/python localhost/shop:1 ||
            echo FROM localhost/python | podman build --quiet --tag localhost/shop:1 -""")


def test_a_project_runs_under_the_service_on_podman(boot):
    machines = boot(3, OWN_SYSTEM)
    parallel(set_up_podman, machines)
    compose = "DOCKER_HOST=unix:///run/podman/podman.sock docker-compose"
    run_under_the_service(machines, compose, "podman.socket podman.service")
