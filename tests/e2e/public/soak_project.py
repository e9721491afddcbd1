"""A Compose project with Caddy in front, and a second port. Run by `scripts/soak public`."""

import json
import shutil
from pathlib import Path

from containers.docker import SHARED, docker_hosts
from containers.images import CACHE, make_files
from containers.service import SHOP
from harness.steps.systemd import detect, install_agent, set_up
from harness.support import parallel, wait
from public.internet import NAME, Internet
from public.sites import (
    GREETER,
    caddyfile,
    join,
    orders,
    place_order,
    wait_settled,
    writer_of,
)

APP = Path(__file__).parents[1] / "apps/public_app.py"
UPDATE = "/usr/local/bin/update-shop"
PROJECT = f"""
services:
  web:
    image: localhost/python
    restart: unless-stopped
    init: true
    command: sh -c 'sleep 4; exec python3 /srv/shop/shop.py'
    environment: {{GREETER_PORT: "22", LISTEN_ADDRESS: "0.0.0.0"}}
    ports: ["{GREETER}:22"]
    volumes: ["./app:/srv/shop:ro", "./secret:/etc/shop/secret:ro", "data:/var/lib/shop"]
  front:
    image: localhost/caddy
    restart: unless-stopped
    command: caddy run --config /etc/caddy/Caddyfile
    environment: {{XDG_DATA_HOME: /data, XDG_CONFIG_HOME: /config}}
    ports: ["80:80", "443:443"]
    volumes:
      - ./caddy:/etc/caddy:ro
      - ./notes.conf:/etc/nginx/notes.conf
      - caddy_data:/data
      - caddy_config:/config
    depends_on: [web]
volumes: {{data: {{}}, caddy_data: {{}}, caddy_config: {{}}}}
"""


def build_front(host):
    """All hosts must have the same image, as they would from a registry."""
    host.sh("mkdir image")
    shutil.copy(CACHE / "caddy/usr/bin/caddy", host.path("image"))
    host.build("localhost/caddy", "FROM localhost/python", "COPY caddy /usr/bin/caddy")
    host.sh(f"docker save --output {SHARED}/caddy.tar localhost/caddy")


def install(host, internet):
    host.write("shop/compose.yaml", PROJECT)
    host.write("shop/app/shop.py", APP.read_text())
    host.write("shop/app/shop_library.py", 'NAME = "a shop that sells everything"\n')
    host.write("shop/app/VERSION", "v1\n")
    host.write("shop/secret", "troubadour\n")
    host.write("shop/notes.conf", "")
    host.write("shop/caddy/root.pem", internet.acme_root)
    # Like Traefik, the front then responds with 404 while the app starts.
    upstream = "web:8080\n    handle_errors {\n        respond 404\n    }"
    host.write("shop/caddy/Caddyfile", caddyfile(internet, upstream, "/etc/caddy/root.pem"))
    host.write("update-shop", '#!/bin/sh\necho "$1" >/srv/shop/app/VERSION\n', 0o755)
    host.sh(f"mv update-shop {UPDATE}; docker load --input {SHARED}/caddy.tar")
    install_agent(host)


def observe(internet, host=None):
    status, headers, _ = internet.request("/cart", host, secure=False)
    assert (status, headers["location"]) == (308, f"https://{NAME}/cart")
    assert internet.http_version(host) == "2"
    internet.assert_websocket_echoes(host)
    assert internet.greeting(GREETER, host)
    return internet.certificate(host)


def replace_the_code_container(hosts, internet):
    """The front fails its checks meanwhile, which is no reason to move the writer."""
    writer = writer_of(hosts)
    writer.compose("up -d --force-recreate --no-deps web")
    wait(internet.get, "/")
    wait_settled(hosts)
    assert writer_of(hosts) is writer


def test_the_project_keeps_its_addresses(directory):
    make_files("caddy")
    with docker_hosts(directory, SHOP.images) as boot:
        first, second, third = hosts = boot(3)
        with Internet(directory, first) as internet:
            build_front(first)
            parallel(lambda host: install(host, internet), hosts)
            first.compose("up -d")
            wait(place_order, internet, "before")
            certificate = observe(internet)

            deploy = f"--set 'deploy.update=[\"{UPDATE}\"]' --set deploy.observe=1s"
            with internet.visiting("init", may_fail=True):
                set_up(first, detect(first, "init", f"--public {deploy}"))
            with internet.visiting("join"):
                for host in (second, third):
                    join(host, first)
                wait_settled(hosts)
            with internet.visiting("handover"):
                first.sh(f"basic-agent handover {second.name}")
                place_order(internet, "moved")
            assert [observe(internet, host) for host in hosts] == [certificate] * 3
            with internet.visiting("deployment"):
                said = first.sh("basic-agent deploy v2 2>&1")
            assert "the proxy saw no response of this version" not in said
            assert json.loads(internet.get("/"))["version"] == "v2"
            with internet.visiting("restart"):
                for host in (writer_of(hosts), first):
                    host.sh("systemctl restart basic-agent")
                    wait_settled(hosts)
            replace_the_code_container(hosts, internet)
            with internet.visiting("test"):
                print(first.sh("basic-agent handover --test"))

            first.sh(f"basic-agent handover {third.name}")
            wait_settled(hosts)
            third.destroy()
            for host in (first, second):
                assert wait(observe, internet, host) == certificate
            first.sh(f"basic-agent remove {third.name} --yes")
            wait(first.sh, f"basic-agent handover {first.name}")
            second.sh("basic-agent uninstall --yes")
            with internet.visiting("uninstall", may_fail=True):
                wait(first.sh, "basic-agent uninstall --yes")
            assert observe(internet) == certificate
            assert orders(internet) == {"before", "moved"}
            # An edit of a web server's configuration is not taken for the container's data.
            first.write("shop/notes.conf", "# edited")
            set_up(first, detect(first, "init"))
            assert "basic-agent" in first.sh("ss -Hltnp sport = :443")
            assert observe(internet) == certificate


def test_the_front_responds_while_a_broken_release_keeps_exiting(directory):
    make_files("caddy")
    with docker_hosts(directory, SHOP.images) as boot:
        [host] = boot(1)
        with Internet(directory, host) as internet:
            build_front(host)
            install(host, internet)
            plain = caddyfile(internet, "web:8080", "/etc/caddy/root.pem")
            host.write("shop/caddy/Caddyfile", plain)
            host.compose("up -d")
            wait(place_order, internet, "before")
            set_up(host, detect(host, "init", "--public=passthrough --set app.start_timeout=10m"))
            wait(internet.get, "/")

            host.write("shop/app/shop.py", "broken")
            host.compose("up -d --force-recreate --no-deps web")
            wait(lambda: "restarting it reason=" in host.sh("journalctl -u basic-agent -o cat"))
            wait(lambda: internet.request("/")[0] == 502)
