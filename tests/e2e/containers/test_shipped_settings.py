"""The settings of compose.yaml and kubernetes.yaml, with three agents on loopback.

Only addresses and paths are replaced. soak_shipped.py runs the files themselves.
"""

import json
import secrets
import sys
from contextlib import ExitStack

import pytest
import yaml

from harness.nodes import AGENT
from harness.support import APPS, SCRIPTS, background, free_ports, request, run, wait


def compose_settings():
    project = yaml.safe_load((SCRIPTS / "deploy/compose.yaml").read_text())
    service = project["services"]["n1"]
    assert service["command"].startswith("run -- ")
    return service["environment"] | {"BASIC_AGENT_APP_HEALTH": "/health"}


def kubernetes_settings():
    manifests = yaml.safe_load_all((SCRIPTS / "deploy/kubernetes.yaml").read_text())
    [pods] = [each["spec"]["template"] for each in manifests if each["kind"] == "StatefulSet"]
    [agent] = pods["spec"]["containers"]
    assert agent["args"][:2] == ["run", "--"] and "initContainers" not in pods["spec"]
    return {each["name"]: each["value"] for each in agent["env"] if "value" in each}


class Container:
    def __init__(self, settings, root):
        self.peer, self.api, self.proxy, self.probe, app = (free_ports() for _ in range(5))
        database = root / settings["BASIC_AGENT_DATABASE_URL"].removeprefix("sqlite:/")
        # Only the volume exists at the first start.
        database.parent.mkdir(parents=True)
        self.uploads = root / settings["BASIC_AGENT_APP_DIRECTORIES"].lstrip("/")
        self.name, self.log = root.name, root / "agent.log"
        self.server = [sys.executable, APPS / "sqlite_app.py", database, app]
        self.settings = settings | {
            "BASIC_AGENT_NODE_ID": self.name,
            "BASIC_AGENT_NODE_DATA_DIR": root / "agent",
            "BASIC_AGENT_PEER_LISTEN": f"127.0.0.1:{self.peer}",
            "BASIC_AGENT_API_LISTEN": f"127.0.0.1:{self.api}",
            "BASIC_AGENT_API_PROBE_LISTEN": f"127.0.0.1:{self.probe}",
            "BASIC_AGENT_PROXY_LISTEN": f"127.0.0.1:{self.proxy}",
            "BASIC_AGENT_APP_URL": f"http://127.0.0.1:{app}",
            "BASIC_AGENT_DATABASE_URL": f"sqlite:{database}",
            "BASIC_AGENT_APP_DIRECTORIES": self.uploads,
        }

    def running(self, **settings):
        variables = [f"{name}={value}" for name, value in (self.settings | settings).items()]
        return background(self.log, "env", *variables, AGENT, "run", "--", *self.server)

    def database(self):
        return json.loads(run(AGENT, "database", "status", "--json", "--api", self.api_url()))

    def api_url(self):
        return f"http://127.0.0.1:{self.api}"


@pytest.mark.parametrize("shipped", [compose_settings, kubernetes_settings])
def test_a_row_and_its_upload_survive_the_writer(shipped, directory):
    settings = shipped()
    assert settings["BASIC_AGENT_API_AUTH"] == "accounts"
    assert "BASIC_AGENT_DATABASE_AUTO_ADOPT" not in settings
    nodes = [Container(settings, directory / name) for name in ("n1", "n2", "n3")]
    common = {
        "BASIC_AGENT_PEER_SECRET": secrets.token_hex(32),
        "BASIC_AGENT_PEER_SEEDS": ",".join(f"127.0.0.1:{node.peer}" for node in nodes),
    }
    with ExitStack() as stack:
        agents = {node: stack.enter_context(node.running(**common)) for node in nodes}
        # A rolling update waits until each pod is ready, standbys included.
        for node in nodes:
            wait(lambda node=node: request(node.probe, "/readyz").expect(200))
        wait(lambda: len(nodes[0].database()["failover"]["standbys"]) == 2)
        status = nodes[0].database()
        assert status["failover"]["fenced"], status
        [writer] = [node for node in nodes if node.name == status["writer"]]
        standbys = [node for node in nodes if node is not writer]

        wait(lambda: request(standbys[0].proxy, "/").expect(200))
        statements = "CREATE TABLE notes (text TEXT); INSERT INTO notes VALUES ('kept')"
        upload = {"Upload": str(writer.uploads / "photo")}
        request(standbys[0].proxy, "/", statements, upload).expect(200)
        agents[writer].kill()
        for node in standbys:
            read = wait(
                lambda node=node: request(node.proxy, "/each", "SELECT * FROM notes").expect(200)
            )
            assert read.text == "[('kept',)]"
            assert wait((node.uploads / "photo").read_text) == "photo"
