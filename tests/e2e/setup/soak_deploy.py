"""The files in scripts/deploy against the real tools. `scripts/soak deploy` runs this."""

import json
import re
import secrets
from urllib.parse import quote

import pytest
import yaml

from harness.launching import supervise
from harness.nodes import AGENT
from harness.support import SCRIPTS, background, free_ports, request, run, wait

DEPLOY = SCRIPTS / "deploy"
SECRET = secrets.token_hex(32)


@pytest.fixture
def kubectl(directory):
    store, peer, port = (free_ports() for _ in range(3))
    key, tokens, url = directory / "key.pem", directory / "tokens.csv", f"http://127.0.0.1:{store}"
    run("openssl", "genrsa", "-out", key)
    tokens.write_text(f"{SECRET},admin,1,system:masters\n")
    etcd = f"""etcd --data-dir={directory}/etcd --listen-peer-urls=http://127.0.0.1:{peer}
        --listen-client-urls={url} --advertise-client-urls={url}"""
    server = f"""kube-apiserver --etcd-servers={url} --cert-dir={directory} --secure-port={port}
        --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --endpoint-reconciler-type=none
        --token-auth-file={tokens} --service-account-issuer=test
        --service-account-key-file={key} --service-account-signing-key-file={key}"""
    client = f"""kubectl --kubeconfig=/dev/null --server=https://127.0.0.1:{port} --token={SECRET}
        --certificate-authority={directory}/apiserver.crt --cache-dir={directory}/cache""".split()
    with (
        background(directory / "etcd.log", *etcd.split()),
        background(directory / "apiserver.log", *server.split()),
    ):
        wait(run, *client, "get", "namespace", "default")
        yield lambda words, *arguments: run(*client, *words.split(), *arguments)


def test_kubernetes_accepts_the_manifests(kubectl):
    kubectl("label namespace default pod-security.kubernetes.io/warn=restricted")
    kubectl("apply --validate=strict --warnings-as-errors -f", DEPLOY / "kubernetes.yaml")
    [agent] = json.loads(kubectl("get sts app -o jsonpath={.spec.template.spec.containers}"))
    settings = {
        each["name"]: each.get("value", SECRET[:32]).replace("$(POD_IP)", "127.0.0.1")
        for each in agent["env"]
    }
    run(AGENT, "config", "check", "--set", f"app.command={agent['args'][2]}", env=settings)


def test_compose_accepts_its_file():
    env = {"APP_IMAGE": "server", "APP_COMMAND": "/server -v", "CLUSTER_SECRET": SECRET}
    model = yaml.safe_load(run("docker-compose", "-f", DEPLOY / "compose.yaml", "config", env=env))
    for service in model["services"].values():
        assert service["command"] == ["run", "--", "/server", "-v"]
        run(AGENT, "config", "check", "--set", "app.command=/server", env=service["environment"])


@pytest.mark.one_engine
def test_prometheus_scrapes_all_nodes_and_every_panel_has_data(cluster, directory):
    def query(expression):
        return request(port, f"/api/v1/query?query={quote(expression)}").json()["data"]["result"]

    for node in cluster:
        supervise(node)
    cluster.configure("backup", dir=str(directory))
    cluster.configure("scaling", concurrency=10.0, window="10s")
    cluster.start()
    rules, config = DEPLOY / "prometheus-rules.yaml", directory / "prometheus.yaml"
    run("promtool", "check", "config", DEPLOY / config.name)
    text = (DEPLOY / config.name).read_text().replace("9401", str(cluster[0].api))
    # These nodes share one address, so they cannot share a port.
    text = text.replace("?port=9403", "")
    config.write_text(text.replace("15s", "1s").replace(rules.name, str(rules)))
    panels = json.loads((DEPLOY / "grafana.json").read_text())["panels"]
    expressions = [target["expr"] for panel in panels for target in panel["targets"]]
    port = free_ports()
    command = f"""prometheus --config.file={config} --storage.tsdb.path={directory}/tsdb
        --web.listen-address=127.0.0.1:{port}"""
    with background(directory / "prometheus.log", *command.split()):
        wait(lambda: {up["metric"]["instance"] for up in query("up == 1")} == {"n1", "n2", "n3"})
        for expression in expressions + re.findall(r"basic_agent_\w+", rules.read_text()):
            print(expression)
            filled = expression.replace("$job", "basic-agent").replace("$__rate_interval", "1m")
            wait(lambda filled=filled: query(filled) != [])
