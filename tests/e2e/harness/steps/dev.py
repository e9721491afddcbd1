"""Runs `basic-agent dev`."""

import signal

from harness.launching import SERVER
from harness.nodes import account
from harness.support import background, free_ports, processes_in, request, run, wait


def try_dev(directory, agent, server=SERVER, user="ann"):
    """Runs three nodes on SQLite, registers on one, logs in on all, and presses Ctrl-C.

    Returns the output and the list of users. `agent` is the command that runs basic-agent.
    """
    port = free_ports(24)
    database = "--database=sqlite:{node}.db"
    command = [*agent, "dev", f"--base-port={port}", database, "--", server, "--port={port}"]
    with background(directory / f"{user}.log", "env", "-C", directory, *command, database) as dev:
        wait(lambda: "dashboard: " in dev.log.read_text() or not dev.running)
        account(port + 12, "register", user).expect(200)
        for proxy in (port + 2, port + 12, port + 22):
            account(proxy, "login", user).expect(200)
        users = request(port + 22, "/api/v1/users").expect(200).text
        assert "WARN" not in dev.log.read_text()
        # The writer's agent sees the other nodes' files among its app's.
        wait(lambda: request(port + 1, "/v1/inspection").json()["at"] is not None)
        assert "state-not-replicated" not in request(port + 1, "/v1/findings").expect(200).text
        # The generated configuration file has the ports that --base-port chose.
        run("env", "-C", directory, *agent, "doctor", "--config=basic-agent-dev/agent.toml")
        dev.kill(signal.SIGINT)
        assert dev.child.returncode == 0
        assert not processes_in(directory)
        return dev.log.read_text(), users
