"""Register on one node, log in on any."""

import os
import shlex
import signal
import socket
from urllib.parse import urlsplit

import pymysql
import pytest

from harness.nodes import account
from harness.support import SCRIPTS, free_ports, parallel, request, run, wait


@pytest.mark.ci_engine("mariadb")
def test_register_then_log_in_elsewhere(cluster):
    cluster.start()

    def visit(number):
        registered = cluster[number % 3].register(f"user{number}").expect(200)
        assert "Basic-Replication" not in registered.headers
        return cluster[(number + 1) % 3].login(f"user{number}").expect(200).node

    accounts = int(os.environ.get("ACCOUNTS", 150))
    assert set(parallel(visit, range(accounts))) == {"n1", "n2", "n3"}
    cluster.wait_identical()


@pytest.mark.ci_engine("sqlite")
def test_racing_registrations_succeed_once(cluster):
    cluster.start()
    for number in range(20):
        statuses = parallel(lambda node, n=number: node.register(f"user{n}").status, cluster)
        assert sorted(statuses) == [200, 409, 409]
    cluster.wait_rows("SELECT COUNT(*) FROM users", [(20,)])
    assert cluster[0].conflicts() == []


@pytest.mark.engines("mariadb")
@pytest.mark.soak
def test_migrations_and_accounts_survive_the_writer(engine, directory):
    def script(*arguments, code=0):
        return run(SCRIPTS / "cluster", *arguments, "--dir", directory, code=code)

    def port(name, node):
        return urlsplit(env[f"{name}_{node}"]).port

    def rows(node, query):
        address = {"host": "127.0.0.1", "port": port("DATABASE", node)}
        with pymysql.connect(**address, user="root", database="app") as db, db.cursor() as cursor:
            cursor.execute(query)
            return list(cursor.fetchall())

    try:
        script("up", "--base-port", free_ports(40), "--database", engine)
        env = dict(word.split("=", 1) for word in shlex.split(script("env")))
        request(port("PROXY", 2), "/migrate", method="POST").expect(200)
        account(port("PROXY", 2), "register", "ann").expect(200)

        def redundant():
            status = request(port("API", 1), "/v1/database").json()
            assert len(status["failover"]["standbys"]) == 2
            return int(status["writer"][-1])

        writer = wait(redundant)
        for process in ("DATABASE_PID", "PID", "APP_PID"):
            os.kill(int(env[f"{process}_{writer}"]), signal.SIGKILL)
        other = writer % 3 + 1
        wait(lambda: account(port("PROXY", other), "register", "bob").expect(200))
        assert account(port("PROXY", other), "login", "ann").expect(200).json()["user"]["id"] == 1
        assert rows(other, "SELECT id FROM categories ORDER BY 1") == [(1,), (2,), (3,)]
        backup = rows(other, "SELECT * FROM resumes_backup ORDER BY 1")
        assert backup == [(1, "Developer"), (1, "Developer"), (2, "Designer"), (3, None)]
        assert "database" in script("restart", writer)
        wait(lambda: account(port("APP", writer), "login", "bob").expect(200))
    finally:
        script("down", "--kill", code=None)


@pytest.mark.engines("postgres")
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
        os.kill(int(env["DATABASE_PID_2"]), signal.SIGQUIT)
        wait(lambda: "database started" in script("restart", 2))
        account(port("APP_2"), "login", "ann").expect(200)
    finally:
        script("down", code=None)
    assert is_down("DATABASE_1") and is_down("DATABASE_2")
    try:
        assert "--fresh" in script(*up, code=1)
    finally:
        script("down", code=None)
