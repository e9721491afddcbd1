"""A Compose project becomes a cluster on three hosts with Docker, and a plain server again."""

import pytest

from containers.docker import docker_hosts
from containers.service import SHOP, run_under_the_service


@pytest.mark.docker
def test_a_project_runs_under_the_service_on_docker(directory):
    with docker_hosts(directory, SHOP.images) as boot:
        machines = boot(3)
        for machine in machines:
            machine.sh("docker tag localhost/python localhost/shop:1")
        run_under_the_service(machines, "docker compose", "docker.socket docker.service")
