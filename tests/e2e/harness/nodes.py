"""A node: an agent, an app and optionally a database."""

import json
import os
import shlex
import signal
from contextlib import ExitStack
from urllib.parse import quote

import pytest

from harness import faults
from harness.support import BINARIES, TIMEOUT, Process, free_ports, request, run, wait

AGENT = BINARIES / "basic-agent"
# The unit's TimeoutStopSec. Releases up to 0f04d4a5 wait a minute for a MariaDB server that hangs
# because it was stopped during its start.
RELEASED_STOP_TIMEOUT = 120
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
    """`Cluster.add` makes a node. Its methods, and those of its database, run in its network."""

    def __init__(self, name, directory, network, db, store, app):
        directory.mkdir()
        self.name = name
        self.directory = directory
        self.network = network
        self.address = network.address
        self.db = db
        self.binary = AGENT
        self.data = directory / "data"
        self.config = directory / "agent.toml"
        self.peer = free_ports()
        self.api = free_ports()
        self.proxy = free_ports()
        self.app_port = free_ports()
        self.agent = Process(directory / "agent.log")
        self.app = Process(directory / "app.log")
        self._app_command = app
        # The command prefix that shows what `mount` has mounted.
        self._view = []
        # Parts add what must happen when the test ends.
        self.cleanup = ExitStack()
        self.cleanup.callback(self.kill)
        # The timeouts are generous, so that a busy machine does not look like a failure.
        self.settings = {
            "node": {"id": name, "data_dir": str(self.data)},
            "peer": {"listen": f"{self.address}:{self.peer}"},
            "api": {"listen": f"127.0.0.1:{self.api}"},
            "proxy": {"listen": f"127.0.0.1:{self.proxy}", "workers": 1},
            "app": {"url": f"http://127.0.0.1:{self.app_port}", "probes_down": 5},
            "gossip": {"phi": 12.0},
        }
        if db:
            self.settings['routes."/api/v1/auth/login"'] = {"access": "read"}
        if db and db.process:
            network.confine(db, "start", "connect", "dump")
        self.store = store(self)

    @property
    def app_command(self):
        return self._app_command(self)

    @property
    def app_runs_on_writer(self):
        return self.settings["app"].get("run_on", self.store.run_on) == "writer"

    def start_app(self):
        """Starts the app, unless it is running, the agent launches it, or the node has none."""
        app = self.settings.get("app")
        if app is not None and "command" not in app and not self.app.running:
            with self.network:
                self.app.start(*self.app_command)
            wait(self.request, self.app_port, "/health")

    def start(self, **database_settings):
        self.store.boot()
        self.start_app()
        if database_settings:
            self.settings["database"].update(database_settings)
        self.write_config()
        with self.network:
            self.agent.start(self.binary, "run", "--config", self.config)

    def start_witness(self):
        self.db = None
        del self.settings["database"], self.settings["app"]
        self.settings["node"]["witness"] = True
        self.start()

    def write_config(self):
        with self.config.open("w") as file:
            for table, values in self.settings.items():
                file.write(f"[{table}]\n")
                lines = (self._user_of(table) | values).items()
                file.writelines(f"{key} = {toml(value)}\n" for key, value in lines)

    def _user_of(self, table):
        """A root agent refuses a command without a user. These run as the tests do."""
        app = self.settings.get("app", {})
        is_command = table.startswith(("jobs.", "services.")) and "command" in self.settings[table]
        needs_user = is_command and os.geteuid() == 0 and not app.keys() & {"user", "command"}
        return {"user": "root"} if needs_user else {}

    def stop(self):
        """Stops the agent gracefully."""
        timeout = TIMEOUT if self.binary == AGENT else RELEASED_STOP_TIMEOUT
        self.agent.kill(signal.SIGTERM, timeout)
        assert self.agent.child.returncode == 0

    def kill(self):
        """Kills all of the host's processes at once, or only agent and app if others must stay."""
        if self.network.is_shared or self.store.outlives_node:
            self.agent.kill()
            self.app.kill()
            return
        self.signal_all(signal.SIGSTOP)
        wait(lambda: not self.signal_all(signal.SIGKILL))
        for process in (self.agent, self.app, self.db and self.db.process):
            if process and process.child:
                process.child.wait(TIMEOUT)

    def signal_all(self, how):
        pids = self.network.pids()
        faults.send(pids, how)
        return pids

    def wrap_agent(self, *prefix):
        """Runs the agent and its commands as the arguments of another command."""
        command = shlex.join([*prefix, str(self.binary)])
        self.binary = self.directory / "launch"
        self.binary.write_text(f'#!/bin/sh\nexec {command} "$@"\n')
        self.binary.chmod(0o755)

    def mount(self, replacements):
        """Gives the agent and its commands a private view, with other files at these paths."""
        binds = [
            shlex.join(["mount", "--bind", str(source), path])
            for path, source in replacements.items()
        ]
        self._view = ["unshare", "--mount", "sh", "-c", " && ".join([*binds, 'exec "$@"']), "sh"]
        self.wrap_agent(*self._view)

    def run(self, *command, **options):
        with self.network:
            return run(*command, **options)

    def inside(self, *command, **options):
        """Runs a command that sees the same files as the agent."""
        return self.run(*self._view, *command, **options)

    def cli(self, words, *arguments, **options):
        return self.run(self.binary, *words.split(), *arguments, "--config", self.config, **options)

    def request(self, *arguments, **options):
        with self.network:
            return request(*arguments, **options)

    def get(self, path):
        if not self.agent.running:
            pytest.fail(f"the agent of {self.name} has exited")
        return self.request(self.api, path)

    def status(self):
        return self.get(self.store.status_path).json()

    def findings(self):
        return self.get("/v1/findings").json()["findings"]

    def runs(self, job):
        """The runs of a job, newest first."""
        return {each["name"]: each for each in self.get("/v1/jobs").json()["jobs"]}[job]["runs"]

    def own(self):
        """The node's name, with a `db` that leads to its own copy and not to a relay."""
        return self.store.own()

    def replica(self, node=None):
        """This agent's view of a node's database, by default its own."""
        return {entry["node"]: entry for entry in self.status()["nodes"]}[(node or self).name]

    def wait_state(self, state):
        wait(lambda: self.replica()["state"] == state)

    def wait_unreachable(self, others):
        wait(lambda: all(self.replica(other)["state"] == "unreachable" for other in others))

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
        with self.network:
            return account(self.proxy, "register", name)

    def login(self, name):
        with self.network:
            return account(self.proxy, "login", name)

    def post(self, *statements, headers=None, timeout=TIMEOUT):
        """Runs a transaction through this host's proxy."""
        return self.request(self.proxy, "/", ";".join(statements), headers, timeout=timeout)

    def read(self):
        return self.request(self.proxy, "/")

    def each(self, *statements):
        """Runs statements outside a transaction, and returns the text of the last one's rows."""
        return self.request(self.proxy, "/each", ";".join(statements)).expect(200).text

    def rotation(self, path="/whoami", requests=6):
        """The nodes to which this proxy sends reads."""
        return {self.request(self.proxy, path).expect(200).node for _ in range(requests)}

    def diagnostics(self):
        parts = [self.agent.tail(40), self.app.tail(10)]
        if self.db and self.db.process:
            parts.append(self.db.process.tail(10))
        try:
            for path in ("/v1/database", "/v1/findings"):
                parts.append(self.request(self.api, path).text)
        except Exception as error:
            parts.append(f"no response to {path}: {error}")
        return "\n".join(parts)
