"""Three nodes, each with an agent, an app and optionally a database."""

import json
from urllib.parse import quote

import pytest

from harness.support import BINARIES, Process, free_ports, request, run, wait

AGENT = BINARIES / "basic-agent"
ITEMS = (
    "CREATE TABLE items (id AUTO_ID, name VARCHAR(40) NOT NULL UNIQUE, amount INT)",
    "INSERT INTO items (name, amount) VALUES ('apple', 1), ('pear', 2)",
)


def toml(value):
    if isinstance(value, dict):
        return "{" + ", ".join(f"{toml(key)} = {toml(each)}" for key, each in value.items()) + "}"
    return json.dumps(value, ensure_ascii=False)


def account(port, action, name):
    user = {"username": name, "email": f"{name}@example.org", "password": "secret"}
    return request(port, f"/api/v1/auth/{action}", user)


class Node:
    address, binary = "127.0.0.1", AGENT

    def __init__(self, name, directory, database):
        directory.mkdir()
        self.name, self.db = name, database
        self.data, self.config = directory / "data", directory / "agent.toml"
        self.peer, self.api, self.proxy, self.app_port = (free_ports() for _ in range(4))
        self.agent, self.app = Process(directory / "agent.log"), Process(directory / "app.log")
        # The timeouts are generous, so that a busy machine does not look like a failure.
        self.settings = {
            "node": {"id": name, "data_dir": str(self.data)},
            "peer": {"listen": f"{self.address}:{self.peer}"},
            "api": {"listen": f"127.0.0.1:{self.api}"},
            "proxy": {"listen": f"127.0.0.1:{self.proxy}", "workers": 1},
            "app": {"url": f"http://127.0.0.1:{self.app_port}", "probes_down": 5},
            "gossip": {"phi": 12.0},
        }
        if database:
            self.settings["database"] = {"url": database.url, "apply_wait": "10s"}
            self.settings['routes."/api/v1/auth/login"'] = {"access": "read"}

    def start_app(self):
        if not self.app.running and "command" not in self.settings["app"]:
            server = BINARIES / "sample-server"
            database = ("--database", self.db.url) if self.db else ()
            self.app.start(server, "--port", self.app_port, *database)
            wait(request, self.app_port, "/health")

    def start(self, **database_settings):
        """Starts the agent, and sample-server unless an app is running."""
        self.start_app()
        if database_settings:
            self.settings["database"].update(database_settings)
        self.write_config()
        self.agent.start(self.binary, "run", "--config", self.config)

    def write_config(self):
        with self.config.open("w") as file:
            for table, values in self.settings.items():
                file.write(f"[{table}]\n")
                file.writelines(f"{key} = {toml(value)}\n" for key, value in values.items())

    def kill(self):
        self.agent.kill()
        self.app.kill()

    def cli(self, words, *arguments, code=0):
        return run(self.binary, *words.split(), *arguments, "--config", self.config, code=code)

    def get(self, path):
        if not self.agent.running:
            pytest.fail(f"the agent of {self.name} has exited")
        return request(self.api, path)

    def status(self):
        return self.get("/v1/database").json()

    def replica(self, node=None):
        """This agent's view of a node's database, by default its own."""
        return {entry["node"]: entry for entry in self.status()["nodes"]}[(node or self).name]

    def wait_state(self, state):
        wait(lambda: self.replica()["state"] == state)

    def wait_problem(self, *words):
        """Waits for a problem that mentions all the words and has a next step; returns its text."""

        def reported():
            problems = self.replica()["problems"]
            texts = [f"{each['message']}\n{each['next']}" for each in problems if each["next"]]
            found = [text for text in texts if all(word in text.lower() for word in words)]
            assert found, f"no problem mentions {words}: {problems}"
            return "\n".join(found)

        return wait(reported)

    def conflicts(self):
        page = self.get("/v1/database/conflicts").json()
        items = page["items"]
        while page["next"]:
            page = self.get(f"/v1/database/conflicts?after={quote(page['next'])}").json()
            items += page["items"]
        return items

    def saved_rows(self):
        files = list(self.data.glob("database/*.jsonl"))
        assert {file.stat().st_mode & 0o777 for file in files} == {0o600}
        return "".join(file.read_text() for file in files)

    def add_item(self, name, amount=0):
        self.db.sql(f"INSERT INTO items (name, amount) VALUES ('{name}', {amount})")

    def register(self, name):
        return account(self.proxy, "register", name)

    def login(self, name):
        return account(self.proxy, "login", name)

    def rotation(self, path="/whoami"):
        """The nodes to which this proxy sends reads."""
        return {request(self.proxy, path).expect(200).node for _ in range(6)}
