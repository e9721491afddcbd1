"""Forms a cluster of three around counter_app.py, in each way that needs no systemd.

The ways give addresses, the app and its database, and no option that chooses a behaviour.
"""

import os
import re
import secrets
import signal
import sys
from contextlib import ExitStack, contextmanager

from harness.nodes import AGENT, toml
from harness.support import APPS, TIMEOUT, Process, free_ports, request, run, wait

APP = [sys.executable, str(APPS / "counter_app.py")]


class Member:
    """A node with the ports that `dev` would give it."""

    def __init__(self, directory, number, base_port, binary):
        self.name = f"n{number}"
        self.home = directory / self.name
        self.home.mkdir()
        first = base_port + 10 * (number - 1)
        self.peer, self.api, self.proxy, self.app_port = range(first, first + 4)
        self.database = self.home / "app.db"
        self.command = [*APP, str(self.database), str(self.app_port)]
        self.config = self.home / "basic-agent.toml"
        self.binary = binary
        self.variables = {}
        self.agent = Process(self.home / "agent.log")
        self.app = Process(self.home / "app.log")

    def settings(self, first, secret):
        return {
            "node.id": self.name,
            "node.data_dir": str(self.home / "data"),
            "peer.listen": f"127.0.0.1:{self.peer}",
            "peer.seeds": [f"127.0.0.1:{first.peer}"],
            "peer.secret_file": str(secret),
            "api.listen": f"127.0.0.1:{self.api}",
            "proxy.listen": f"127.0.0.1:{self.proxy}",
            "app.url": f"http://127.0.0.1:{self.app_port}",
            "database.url": f"sqlite:{self.database}",
        }

    def set_up(self, token, *flags):
        """Runs `init`, or with a token `join`. Returns the token for the next node."""
        ports = {"advertise": self.peer, "api-listen": self.api, "proxy-listen": self.proxy}
        words = [f"--{name}=127.0.0.1:{port}" for name, port in ports.items()]
        words += [f"--id={self.name}", f"--app=http://127.0.0.1:{self.app_port}", *flags]
        command = ["env", "-C", self.home, self.binary, "join" if token else "init", *words]
        output = run(*command, env={"BASIC_AGENT_JOIN_TOKEN": token or ""})
        return token or re.search(r"ba1\.\S+", output)[0]

    def start(self):
        launch = ["--", *self.command] if self.variables else []
        command = ["env", "-C", self.home, self.binary, "run", *launch]
        self.agent.start(*command, env=self.variables)
        wait(lambda: self.get("/readyz").expect(200))

    def stop(self):
        self.agent.kill(signal.SIGTERM, TIMEOUT)

    def crash(self):
        """Kills the agent, which `dev` may have started."""
        listener = run("ss", "-Hltnp", f"sport = :{self.api}")
        os.kill(int(re.search(r"pid=(\d+)", listener)[1]), signal.SIGKILL)

    def get(self, path):
        return request(self.api, path)

    def cli(self, *words, **options):
        return run(self.binary, *words, f"--api=127.0.0.1:{self.api}", **options)

    def views(self):
        return int(request(self.proxy, "/count").expect(200).text)


def by_flags(members, _):
    token = None
    for member in members:
        database = f"--database=sqlite:{member.database}"
        token = member.set_up(token, database, "--", *member.command)
        member.start()


def by_detection(members, _):
    token = None
    for member in members:
        member.app.start("env", "-C", member.home, *member.command)
        wait(request, member.app_port, "/")
        token = member.set_up(token, "--detect", "--yes")
        member.start()


def by_file(members, directory):
    secret = write_secret(directory)
    for member in members:
        settings = member.settings(members[0], secret) | {"app.command": member.command}
        lines = [f"{key} = {toml(value)}\n" for key, value in settings.items()]
        member.config.write_text("".join(lines))
        member.start()


def by_variables(members, directory):
    """As in a container, which has no file that an upgrade could rewrite."""
    secret = write_secret(directory)
    for member in members:
        for key, value in member.settings(members[0], secret).items():
            name = "BASIC_AGENT_" + key.upper().replace(".", "_")
            member.variables[name] = ",".join(value) if isinstance(value, list) else value
        member.start()


def by_dev(members, directory):
    first = members[0]
    database = f"{directory}/{{node}}/app.db"
    flags = [f"--base-port={first.peer}", f"--database=sqlite:{database}"]
    command = [first.binary, "dev", *flags, "--", *APP, database, "{port}"]
    first.agent.start("env", "-C", directory, *command)
    wait(lambda: "dashboard: " in first.agent.log.read_text())


def write_secret(directory):
    secret = directory / "peer.secret"
    secret.touch(0o600)
    secret.write_text(secrets.token_hex(32))
    return secret


# In these, each agent can be restarted by itself.
OF_SEPARATE_AGENTS = [by_flags, by_detection, by_file, by_variables]


@contextmanager
def cluster_by(way, directory, binary=AGENT):
    base_port = free_ports(24)
    members = [Member(directory, number, base_port, binary) for number in (1, 2, 3)]
    with ExitStack() as cleanup:
        for member in members:
            cleanup.callback(member.app.kill)
            cleanup.callback(
                lambda member=member: member.agent.child and print(member.agent.tail(30))
            )
            cleanup.callback(member.stop)
        way(members, directory)
        yield members


def wait_fenced(members):
    """Waits until all have a vote, and the writer has two standbys. Returns its name."""

    def fenced():
        for member in members:
            status = member.get("/v1/database").json()
            failover = status["failover"]
            assert failover["fenced"], failover
            assert (len(failover["voters"]), len(failover["standbys"])) == (3, 2), failover
        return status["writer"]

    return wait(fenced)


def status_for_nobody(member, path):
    curl = ["curl", "-q", "-so", "/dev/null", "-w", "%{http_code}"]
    return int(run("setpriv", "--reuid=nobody", *curl, f"http://127.0.0.1:{member.api}{path}"))
