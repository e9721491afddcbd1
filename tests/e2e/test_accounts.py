"""Register on one node, log in on any."""

import os
import shlex
import signal
import socket
from urllib.parse import urlsplit

import pytest

from nodes import account
from support import SCRIPTS, free_ports, parallel, run, wait


def test_register_then_log_in_elsewhere(cluster):
    cluster.start()

    def visit(number):
        registered = cluster[number % 3].register(f"user{number}").expect(200)
        assert "Basic-Replication" not in registered.headers
        return cluster[(number + 1) % 3].login(f"user{number}").expect(200).node

    accounts = int(os.environ.get("ACCOUNTS", 150))
    assert set(parallel(visit, range(accounts))) == {"n1", "n2", "n3"}
    cluster.wait_identical()


def test_racing_registrations_succeed_once(cluster):
    cluster.start()
    for number in range(20):
        statuses = parallel(lambda node, n=number: node.register(f"user{n}").status, cluster)
        assert sorted(statuses) == [200, 409, 409]
    cluster.wait_rows("SELECT COUNT(*) FROM users", [(20,)])
    assert cluster[0].conflicts() == []


@pytest.mark.engines("mariadb", "postgres")
def test_cluster_script_runs_a_server_per_node(engine, directory):
    def script(*arguments, code=0):
        return run(SCRIPTS / "cluster", *arguments, "--dir", directory, code=code)

    def is_down(name):
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port(name))) != 0

    def port(name):
        return urlsplit(env[name]).port

    up = ("up", "-n", 2, "--base-port", free_ports(30))
    try:
        script(*up, "--database", engine)
        env = dict(word.split("=", 1) for word in shlex.split(script("env")))
        account(port("PROXY_1"), "register", "ann").expect(200)
        for app in ("APP_1", "APP_2"):
            wait(lambda app=app: account(port(app), "login", "ann").expect(200))
        crash = signal.SIGQUIT if engine == "postgres" else signal.SIGKILL
        os.kill(int(env["DATABASE_PID_2"]), crash)
        wait(lambda: "database started" in script("restart", 2))
        account(port("APP_2"), "login", "ann").expect(200)
    finally:
        script("down", code=None)
    assert is_down("DATABASE_1") and is_down("DATABASE_2")
    try:
        assert "--fresh" in script(*up, code=1)
    finally:
        script("down", code=None)
