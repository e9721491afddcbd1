"""The Containerfile, compose.yaml and kubernetes.yaml. Run by `scripts/soak shipped`, as root.

No registry is used and nothing is compiled. The two images that the Containerfile names are
stand-ins, and the `cargo` of the first one installs the agent under test.
"""

import ast
import http.client
import itertools
import json
import re
import secrets
import shutil
import ssl
import threading
import time
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from containers.hosts import APP, engine_hosts, make_images
from containers.kubernetes import Kubernetes
from harness.nodes import AGENT
from harness.support import APPS, REPOSITORY, SCRIPTS, TIMEOUT, repeating, run, wait

DEPLOY = SCRIPTS / "deploy"
BUNDLE = "/etc/ssl/certs/ca-certificates.crt"
RED_HAT_BUNDLE = "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem"
SERVER_IMAGE, AGENT_IMAGE = "localhost/my-server:1", "localhost/basic-agent:1"
SERVER = f"""#!/usr/bin/python3
import os, runpy, signal, sqlite3, sys
for number in (signal.SIGTERM, signal.SIGWINCH):
    signal.signal(number, lambda *_: os._exit(0))
link = sqlite3.connect(os.environ["DATABASE"], timeout=30)
link.execute("CREATE TABLE IF NOT EXISTS notes (id INTEGER PRIMARY KEY, number INTEGER)")
link.close()
sys.argv[1:] = [os.environ["DATABASE"], "{APP}"]
runpy.run_path("/app/sqlite_app.py")
"""


@pytest.fixture
def host(directory):
    """Has the shipped files in /srv/project, and the images that the Containerfile names."""
    make_images("base", "python")
    with engine_hosts(directory) as boot:
        [host] = boot(1)
        shutil.copytree(DEPLOY, host.disk / "project/scripts/deploy")
        host.write("project/agent/LICENSE", (REPOSITORY / "agent/LICENSE").read_text())
        text = (DEPLOY / "Containerfile").read_text()
        build(host, re.search(r"ARG BASE=(\S+)", text)[1], "FROM localhost/base")
        host.write("context/cargo", "#!/bin/sh\ninstall -D /agent /out/bin/basic-agent\n", 0o755)
        run("strip", "-o", host.disk / "context/agent", AGENT)
        make_certificate(host, "public")
        build(
            host,
            re.search(r"FROM (\S+) AS build", text)[1],
            "FROM localhost/python",
            "COPY agent public.crt /",
            "COPY cargo /usr/local/bin/",
            f"RUN cat /public.crt >>{BUNDLE}",
        )
        yield host


def build(host, tag, *lines):
    host.write("context/Containerfile", "\n".join(lines))
    host.sh(f"podman build --quiet --layers=false --format docker --tag {tag} context")


def build_agent(host, options=""):
    file = "--file scripts/deploy/Containerfile"
    host.sh(f"cd project; podman build --quiet --layers=false {file} {options} -t {AGENT_IMAGE} .")


def build_server(host, database):
    """The server stops on a signal of its own, as Apache does in its official image."""
    host.write("context/server", SERVER, 0o755)
    host.write("context/sqlite_app.py", (APPS / "sqlite_app.py").read_text())
    build(
        host,
        SERVER_IMAGE,
        "FROM localhost/python",
        "COPY server sqlite_app.py /app/",
        f"ENV DATABASE={database}",
        "STOPSIGNAL SIGWINCH",
        'CMD ["/app/server"]',
    )


def make_certificate(host, name):
    host.sh(
        f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN={name} -out context/{name}.crt"
        f" -keyout {name}.key -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
    )


def agent_trusts(host, name):
    """Whether the image's agent sends a request to a server that has this certificate."""
    paths = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            paths.append(self.path)
            self.send_error(404)

        def log_message(self, *_):
            pass

    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(host.disk / f"context/{name}.crt", host.disk / f"{name}.key")
    with host.network, HTTPServer(("127.0.0.1", 0), Handler) as server:
        server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        command = f"members --api https://127.0.0.1:{server.server_port}"
        output = host.sh(f"podman run --rm --network host {AGENT_IMAGE} {command}", code=None)
        server.shutdown()
    assert paths or "UnknownIssuer" in output, output
    return bool(paths)


def test_the_image_has_the_authorities_of_its_base_or_else_debians(host):
    make_certificate(host, "company")
    build_agent(host)
    assert agent_trusts(host, "public")
    assert not agent_trusts(host, "company")
    for path in (BUNDLE, RED_HAT_BUNDLE):
        build(host, SERVER_IMAGE, "FROM localhost/base", f"COPY company.crt {path}", "USER 1000")
        build_agent(host, f"--build-arg BASE={SERVER_IMAGE}")
        for image in (SERVER_IMAGE, AGENT_IMAGE):
            bundle = host.sh(f"podman run --rm --network none --entrypoint cat {image} {path}")
            assert bundle == (host.disk / "context/company.crt").read_text()
        assert agent_trusts(host, "company")
        assert not agent_trusts(host, "public")


class Client:
    """Stores numbers through the proxy at `address`, and remembers the acknowledged ones."""

    def __init__(self, host, address):
        self.host = host
        self.address = address
        self.numbers = itertools.count()
        self.stored = set()
        self.failures = []

    def write(self):
        number = next(self.numbers)
        time.sleep(0.1)
        link = http.client.HTTPConnection(self.address, timeout=TIMEOUT / 4)
        try:
            with self.host.network, closing(link):
                link.request("POST", "/", f"INSERT INTO notes (number) VALUES ({number})")
                response = link.getresponse()
                assert response.status == 200, response.read()
        except (OSError, http.client.HTTPException, AssertionError) as error:
            self.failures.append(repr(error))
            return False
        self.stored.add(number)

    @contextmanager
    def writing(self, step, nodes, may_fail=False):
        """Writes before, during and after a step. Every node must then serve every write."""
        self.failures.clear()
        with repeating(self.write):
            yield
            wait(assert_settled, nodes)
        print(f"{step}: {len(self.failures)} writes failed, {len(self.stored)} acknowledged so far")
        assert may_fail or not self.failures, self.failures
        for name in nodes.names:
            wait(self.assert_stored, nodes, name)

    def assert_stored(self, nodes, name):
        """Only the writer runs the server, so this asks the node's proxy."""
        query = "urlopen('http://127.0.0.1:9402/each', b'SELECT number FROM notes')"
        program = f"from urllib.request import urlopen; print({query}.read().decode())"
        rows = ast.literal_eval(nodes.in_server(name, f'python3 -c "{program}"'))
        assert self.stored - {number for (number,) in rows} == set(), name


def writer_of(nodes):
    return json.loads(nodes.agent(nodes.names[0], "database status --json"))["writer"]


def assert_settled(nodes):
    """Each node sees exactly these as active, and the writer has a standby."""
    for name in nodes.names:
        members = json.loads(nodes.agent(name, "members --json"))["members"]
        assert sorted(it["id"] for it in members if it["state"] == "active") == nodes.names
    status = json.loads(nodes.agent(nodes.names[0], "database status --json"))
    assert status["writer"] in nodes.names, status
    assert status["failover"]["fenced"] and status["failover"]["standbys"], status


class Containers:
    """The nodes of compose.yaml."""

    ports = {"n1": 9402, "n2": 9412, "n3": 9422}
    names = list(ports)

    def __init__(self, host):
        self.host = host
        self.settings = f"APP_IMAGE={SERVER_IMAGE} APP_COMMAND=/app/server"
        self.settings += f" CLUSTER_SECRET={secrets.token_hex(32)}"
        # Without systemd, podman does not schedule health checks.
        checks = "while sleep 2; do podman ps -q | xargs -n 1 podman healthcheck run; done"
        host.sh(f"setsid sh -c '{checks}' >/dev/null 2>&1 &")

    def compose(self, words):
        command = "docker-compose --file project/scripts/deploy/compose.yaml"
        return self.host.sh(f"{self.settings} {command} {words}")

    def in_server(self, name, command):
        return self.host.sh(f"podman exec basic-agent-{name}-1 {command}")

    def agent(self, name, words):
        return self.in_server(name, f"basic-agent {words}")

    def proxy_beside(self, name):
        return next(f"127.0.0.1:{port}" for it, port in self.ports.items() if it != name)


def test_compose_keeps_every_write(host):
    build_server(host, "/var/lib/basic-agent/app.db")
    nodes = Containers(host)
    nodes.compose("up --build --detach --wait")
    wait(assert_settled, nodes)
    client = Client(host, None)
    for name in nodes.names:
        client.address = nodes.proxy_beside(name)
        with client.writing(f"compose, restart of {name}", nodes):
            nodes.compose(f"stop {name}")
            state = host.sh(f"podman inspect -f '{{{{.State.ExitCode}}}}' basic-agent-{name}-1")
            assert state.strip() == "0"
            nodes.compose(f"start {name}")
    writer = writer_of(nodes)
    client.address = nodes.proxy_beside(writer)
    with client.writing("compose, kill of the writer", nodes, may_fail=True):
        nodes.compose(f"kill {writer}")
        wait(client.write)
        nodes.compose(f"start {writer}")
    for command in ("down", "kill"):
        with client.writing(f"compose, {command} of all", nodes, may_fail=True):
            nodes.compose(command)
            nodes.compose("up --detach --wait")


class Pods:
    """The nodes of kubernetes.yaml."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.names = []

    def in_server(self, name, command):
        return self.cluster.kubectl(f"exec {name} -- {command}")

    def agent(self, name, words):
        return self.cluster.kubectl(f"exec {name} -- basic-agent {words}")

    def ids(self):
        return {it["metadata"]["uid"] for it in self.cluster.get("pods")["items"]}

    def wait_ready(self, count):
        self.names = [f"app-{number}" for number in range(count)]
        self.cluster.kubectl(f"rollout status statefulset/app --timeout {2.5 * TIMEOUT}s")
        wait(lambda: len(self.ids()) == count)
        wait(self.cluster.kubectl, f"wait --for condition=Ready pod {' '.join(self.names)}")


def test_kubernetes_keeps_every_write(host):
    build_server(host, "/data/app.db")
    build_agent(host, f"--build-arg BASE={SERVER_IMAGE}")
    cluster = Kubernetes(host, [AGENT_IMAGE], volumes=5)
    kubectl = cluster.kubectl
    kubectl(f"create secret generic basic-agent --from-literal=peer-secret={secrets.token_hex(32)}")
    manifests = (DEPLOY / "kubernetes.yaml").read_text()
    cluster.apply(re.sub(r"image: (\S+)", r"image: localhost/\1:1", manifests))
    nodes = Pods(cluster)
    nodes.wait_ready(3)
    wait(assert_settled, nodes)
    client = Client(host, cluster.get("service app")["spec"]["clusterIP"])
    wait(client.write)
    old = nodes.ids()
    with client.writing("kubernetes, rolling restart", nodes):
        kubectl("rollout restart statefulset/app")
        nodes.wait_ready(3)
        assert not old & nodes.ids()
    for count in (5, 3):
        with client.writing(f"kubernetes, scaling to {count}", nodes):
            kubectl(f"scale statefulset/app --replicas {count}")
            nodes.wait_ready(count)
    with client.writing("kubernetes, deletion of all pods", nodes, may_fail=True):
        old = nodes.ids()
        kubectl("delete pods --all")
        nodes.wait_ready(3)
        assert not old & nodes.ids()
