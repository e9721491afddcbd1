"""Passthrough before a container's web server, on Docker. Run by `scripts/soak passthrough`."""

import json
import re
from pathlib import Path

import pytest

from containers.docker import SHARED, docker_hosts
from containers.images import make_files
from containers.service import SHOP
from harness.servers.authority import self_signed
from harness.steps.systemd import detect, install_agent, set_up
from harness.support import APPS, parallel, repeating, wait
from passthrough.fronts import COMMON
from passthrough.twins import assert_same_ports, kernel_rules
from passthrough.visitors import CLOSED, OFFICE, STRANGER, TLS_ALERT, Request, Visitors
from public.internet import NAME
from public.journey import PASSTHROUGH
from public.sites import DEPLOY, GREETER, UPDATE, join, wait_settled
from public.soak_project import build_front

# Its network's option keeps port 8082 on loopback. Clients by IPv6 get the gateway's address,
# so the subnet is the same on every host.
PROJECT = f"""
services:
  web:
    image: localhost/python
    restart: unless-stopped
    init: true
    command: python3 /srv/shop/shop.py
    environment: {{GREETER_PORT: "22", LISTEN_ADDRESS: "0.0.0.0"}}
    ports: ["{GREETER}:22"]
    volumes: ["./app:/srv/shop:ro", "./secret:/etc/shop/secret:ro", "data:/var/lib/shop"]
  front:
    image: localhost/caddy
    restart: unless-stopped
    command: caddy run --config /etc/caddy/Caddyfile
    environment: {{XDG_DATA_HOME: /data, XDG_CONFIG_HOME: /data}}
    ports: ["80:80", "443:443"]
    volumes: ["./caddy:/etc/caddy:ro", "caddy_data:/data"]
    depends_on: [web]
  tool:
    image: localhost/python
    restart: unless-stopped
    init: true
    command: python3 -m http.server --directory /mnt
    ports: ["8082:8000"]
    networks: [private]
networks:
  default:
    ipam: {{config: [{{subnet: 172.28.0.0/24}}]}}
  private:
    driver_opts: {{com.docker.network.bridge.host_binding_ipv4: 127.0.0.1}}
volumes: {{data: {{}}, caddy_data: {{}}}}
"""
CADDYFILE = f"""http://{NAME} {{
    reverse_proxy web:8080
}}
{NAME} {{
    tls /etc/caddy/shop.pem /etc/caddy/shop.key
    @stranger {{
        path /admin
        not remote_ip {OFFICE}
    }}
    respond @stranger 403
    reverse_proxy web:8080
}}
"""
FILES = {
    "compose.yaml": PROJECT,
    "app/shop.py": (APPS / "public_app.py").read_text(),
    "app/shop_library.py": 'NAME = "a shop that sells everything"\n',
    "app/VERSION": "v1\n",
    "secret": "troubadour\n",
    "caddy/Caddyfile": CADDYFILE,
}
ONLY_THE_OFFICE = f"-i eth0 -p tcp ! -s {OFFICE} -m conntrack --ctorigdstport {GREETER} -j DROP"


@pytest.fixture
def project(directory):
    """The visitors, and three hosts. The project runs on the first, and on the last, its twin."""
    make_files("caddy")
    keys = self_signed(directory, "shop", f"DNS:{NAME}")
    files = FILES | {f"caddy/{file.name}": file.read_text() for file in keys}
    with docker_hosts(directory, SHOP.images) as boot:
        first, second, _ = hosts = boot(3)
        visitors = Visitors(directory, first.network.switch)
        build_front(first)

        def install(host):
            visitors.route(host)
            # Tailscale and wg-quick set this.
            with host.network:
                Path("/proc/sys/net/ipv4/conf/all/src_valid_mark").write_text("1")
            for path, text in files.items():
                host.write(f"shop/{path}", text)
            host.write(UPDATE, '#!/bin/sh\necho "$1" >/srv/shop/app/VERSION\n', 0o755)
            host.sh(f"docker load --input {SHARED}/caddy.tar")
            install_agent(host)
            if host is not second:
                host.compose("up -d")
                wait(visitors.get, host)

        parallel(install, hosts)
        yield visitors, hosts


def test_a_containers_front_responds_as_its_twin_does(project):
    visitors, (first, second, twin) = project
    cluster = [first, second]
    init = detect(first, "init", f"{PASSTHROUGH} {DEPLOY}")

    def assert_same(*hosts):
        assert_same_ports(visitors, hosts, twin)
        for host in hosts:
            for title, (request, _) in COMMON.items():
                assert visitors.send(host, request) == visitors.send(twin, request), title
            assert STRANGER in visitors.get(host, "/headers")
            with visitors.connect(host, GREETER, OFFICE) as stream:
                assert OFFICE in stream.makefile().read()

    # Docker's ports pass by the chain INPUT, and the agent's pass by DOCKER-USER.
    first.sh("iptables -A INPUT -i eth0 -j DROP")
    assert "ufw allow 443/tcp" in first.sh(init, code=1)
    first.sh("iptables -F INPUT")
    for host in first, twin:
        host.sh(f"iptables -I DOCKER-USER {ONLY_THE_OFFICE}")
    refusal = first.sh(init, code=1)
    assert re.findall(r"limits port (\d+) on its way", refusal) == [str(GREETER)], refusal
    for host in cluster:
        host.sh(f"iptables -I INPUT {ONLY_THE_OFFICE}")

    set_up(first, init)
    join(second, first)
    wait_settled(cluster)
    assert_same(*cluster)

    # A later ban on the writer holds at both hosts.
    def is_refused(host):
        try:
            return visitors.send(host, Request("/")).status in (CLOSED, TLS_ALERT)
        except ConnectionResetError:
            return True

    ban = f"DOCKER-USER -s {STRANGER} -p tcp -m multiport --dports 80,443 -j DROP"
    first.sh(f"iptables -I {ban}")
    for host in cluster:
        wait(is_refused, host)
        with visitors.connect(host, GREETER, OFFICE) as stream:
            assert OFFICE in stream.makefile().read()
    first.sh(f"iptables -D {ban}")
    wait(assert_same, *cluster)

    with repeating(lambda: visitors.get(first), lambda: visitors.get(second)):
        first.sh(f"basic-agent handover {second.name}")
    assert_same(*cluster)

    second.sh("systemctl restart docker")
    for host in cluster:
        wait(visitors.get, host)
    wait(assert_same, *cluster)

    with repeating(lambda: visitors.get(first), lambda: visitors.get(second)):
        first.sh("basic-agent deploy v2")
    print(first.sh("basic-agent deploy broken", code=1))
    assert json.loads(visitors.get(first))["version"] == "v2"
    first.sh(f"basic-agent deploy v1; basic-agent handover {first.name}")
    for host in second, first:
        host.sh("basic-agent uninstall --yes")
        assert not [line for line in kernel_rules(host) if re.search(r"9400\b", line)]
    wait(assert_same, first)
