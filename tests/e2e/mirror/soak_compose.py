"""`setup` brings a Compose project to hosts that have only Docker. Run by `scripts/soak mirror`."""

from containers.docker import docker_hosts
from containers.hosts import APP, PROXY
from containers.service import SHOP, assert_stored, call, install_shop, runs_worker, wait_writer
from harness.steps.systemd import install_agent, set_up
from harness.support import wait
from mirror.servers import STORE, setup

IMAGE = "localhost/shop:1"


def build(host, version):
    host.build(IMAGE, "FROM localhost/python", f"ENV VERSION={version}")


def has_version(host, version):
    return f"VERSION={version}" in host.sh(f"docker image inspect {IMAGE}")


def stored_mib(host):
    return int(host.sh(f"du -sm {STORE}/objects").split()[0])


def test_a_project_and_its_built_image_survive_their_host(directory):
    with docker_hosts(directory, SHOP.images) as boot:
        first, *others = hosts = boot(3)
        install_shop(first)
        build(first, "v1")
        first.compose("up -d")
        wait(call, first, APP, "/health")
        call(first, APP, "/a", "")
        token = set_up(first, setup(first, f"--app http://127.0.0.1:{APP}"))
        for host in others:
            install_agent(host)
            set_up(host, setup(host, token))
        assert wait_writer(hosts) is first

        before = stored_mib(others[0])
        build(first, "v2")
        first.sh("echo NOTE=changed >>shop/.env")
        first.compose("up -d")
        for host in others:
            wait(has_version, host, "v2")
            wait(host.sh, "grep NOTE shop/.env")
            wait(lambda host=host: not host.sh("docker images --quiet --filter dangling=true"))
            assert not runs_worker(host)
        assert stored_mib(others[0]) < before + 5
        assert wait_writer(hosts) is first
        call(first, PROXY, "/b", "")

        first.destroy()
        assert_stored(others[0], PROXY, ["a", "b"])
        assert call(others[1], PROXY, "/").json() == "v2"
