"""Agents that launch their app, and `basic-agent dev`."""

import signal
from contextlib import contextmanager, suppress
from pathlib import Path

from harness.nodes import account
from harness.support import BINARIES, Process, free_ports, request, run, wait

SERVER = BINARIES / "sample-server"


def supervise(node, script=":"):
    """Makes the agent launch sample-server, after a shell script in the node's directory."""
    database = ["--database", node.db.url] if node.db else []
    shell = ["sh", "-c", f'cd "$0"; {script}\nexec "$@"', str(node.config.parent)]
    node.settings["app"]["command"] = [*shell, str(SERVER), f"--port={node.app_port}", *database]


def processes_in(directory):
    """The processes that work in a directory."""
    found = set()
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if (process / "cwd").readlink() == directory:
                found.add(int(process.name))
    return found


@contextmanager
def background(log, *command):
    process = Process(log)
    process.start(*command)
    try:
        yield process
    finally:
        process.kill()
        print(process.tail(40))


def try_dev(directory, agent, server=SERVER, user="ann"):
    """Runs three nodes on SQLite, registers on one, logs in on all, and presses Ctrl-C.

    Returns the output and the list of users. `agent` is the command that runs basic-agent.
    """
    port, database = free_ports(24), "--database=sqlite:{node}.db"
    command = [*agent, "dev", f"--base-port={port}", database, "--", server, "--port={port}"]
    with background(directory / f"{user}.log", "env", "-C", directory, *command, database) as dev:
        wait(lambda: "dashboard: " in dev.log.read_text() or not dev.running)
        account(port + 12, "register", user).expect(200)
        for app in (port + 3, port + 13, port + 23):
            wait(lambda app=app: account(app, "login", user).expect(200))
        users = request(port + 22, "/api/v1/users").expect(200).text
        assert "WARN" not in dev.log.read_text()
        # With --base-port, the file leads to the agents.
        run("env", "-C", directory, *agent, "doctor", "--config=basic-agent-dev/agent.toml")
        dev.kill(signal.SIGINT)
        assert dev.child.returncode == 0
        assert not processes_in(directory)
        return dev.log.read_text(), users
