"""Debian 13 hosts without a web server, whose only package source is the test's own."""

import pytest

from harness.cluster import Cluster
from harness.machines import system_directory
from harness.steps.systemd import install_agent
from harness.support import parallel, run
from harness.together.hosts import Host
from mirror.servers import STORAGE
from public.sites import MOUNTS


@pytest.fixture(scope="session")
def repository(tmp_path_factory):
    """The mounts of a repository with the packages from which another test system was made."""
    packages = f"{system_directory('debian-13-pool')}/var/cache/apt/archives"
    index = tmp_path_factory.mktemp("repository") / "Packages"
    listed = run("dpkg-scanpackages", "--hash=sha256", packages)
    index.write_text(listed.replace(packages, "pool"))
    return {"/mnt/repository/Packages": index, "/mnt/repository/pool": packages}


@pytest.fixture
def hosts(repository, directory, switch):
    """Boots some hosts that have the agent, and keep their disks through a power cut."""
    (directory / "storage").mkdir()

    class HostWithStorage(Host):
        options = (f"--bind={directory / 'storage'}:{STORAGE}",)

    with Cluster(directory, network=switch) as cluster:

        def prepare(host):
            host.wait_booted()
            host.write("/etc/apt/sources.list", "deb [trusted=yes] file:/mnt/repository ./\n")
            host.sh("install /mnt/basic-agent /usr/bin; rm /etc/apt/apt.conf.d/*needrestart")
            install_agent(host)
            return host

        def boot(count):
            nodes = cluster.add(count)
            return parallel(
                prepare,
                [HostWithStorage(node, "", MOUNTS | repository, "debian-13") for node in nodes],
            )

        yield boot
