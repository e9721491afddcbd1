"""`init` and `join`, a new node's own data, and what a healthy or a dead node reports."""

import os
import pty
import shutil
import sqlite3
import subprocess
import tomllib
from contextlib import closing

import pytest

from harness.engines import SERVERS
from harness.launching import supervise
from harness.nodes import AGENT, ITEMS
from harness.support import TIMEOUT, free_ports, holds, run, wait, wait_no_findings

sqlite_only = pytest.mark.engines("sqlite")
APP_USER, AGENT_USER = 61001, 61002


def init(directory, *flags, code=0):
    names = ("--advertise", "--api-listen", "--proxy-listen")
    addresses = [f"{name}=127.0.0.1:{free_ports()}" for name in names]
    script = ("sh", "-c", 'exec "$@" 2>&1', "sh")
    return run("env", "-C", directory, *script, AGENT, "init", *addresses, *flags, code=code)


def seed(node):
    return (*ITEMS, f"INSERT INTO items (name, amount) VALUES ('{node.name}', 0)")


def test_join_prompts_for_the_token_in_a_terminal_and_needs_no_end_of_input(directory):
    keyboard, terminal = pty.openpty()
    with open(keyboard, "wb", buffering=0) as keys, open(terminal, "rb") as stdin:
        keys.write(b"mistyped\n")
        options = {"stdin": stdin, "cwd": directory, "timeout": TIMEOUT, "capture_output": True}
        ended = subprocess.run([AGENT, "join", "-"], text=True, check=False, **options)
    assert ended.returncode != 0 and ended.stderr.startswith("Paste the join token")


def test_init_writes_a_short_file_with_absolute_paths(directory):
    (directory / "uploads").mkdir()
    with closing(sqlite3.connect(directory / "app.db")) as db:
        db.execute("CREATE TABLE items (id INTEGER PRIMARY KEY)")
    app = f"http://127.0.0.1:{free_ports()}"
    output = init(
        directory, "--app", app, "--database=sqlite:app.db", "--directory=uploads", "--", "true"
    )
    assert "database: replicated by the engine" in output
    text = (directory / "basic-agent.toml").read_text()
    assert len(text.splitlines()) < 30
    settings = tomllib.loads(text)
    assert settings["app"] == {
        "url": app,
        "directories": [f"{directory}/uploads"],
        "command": ["true"],
    }
    assert settings["database"] == {"url": f"sqlite:{directory}/app.db"}


def test_init_refuses_bad_input_and_writes_nothing(directory):
    (directory / "notes.txt").write_text("This is not a database, and not a directory.")
    absent = f"--database=postgres://agent:hunter2@127.0.0.1:{free_ports()}/app"
    for flag, cause in [
        ("--database=sqlite:missing/app.db", "missing/app.db"),
        ("--database=sqlite:notes.txt", "not a database"),
        ("--database=none --directory=missing/uploads", "missing/uploads"),
        ("--database=none --directory=notes.txt", "not a directory"),
        (absent, "--no-check"),
    ]:
        output = init(directory, *flag.split(), "--topology=per-node", code=1)
        assert cause in output and "hunter2" not in output
        assert os.listdir(directory) == ["notes.txt"]
    init(directory, absent, "--topology=per-node", "--no-check")


@pytest.mark.engines(*SERVERS)
@pytest.mark.one_engine
def test_plan_and_doctor_recommend_primary_for_missed_tables(cluster):
    node, advice = cluster[0], 'topology = "primary"'
    node.db.sql(*ITEMS)
    node.settings["database"]["writes"] = "anywhere"
    node.write_config()
    commands = ("database plan", "doctor")
    assert not any(advice in node.cli(command, code=None) for command in commands)
    node.db.sql("CREATE TABLE cheap AS SELECT amount FROM items")
    for command in commands:
        output = node.cli(command, code=None)
        assert advice in output and "cheap" in output
    del node.settings["database"]["writes"]
    node.write_config()
    assert advice not in node.cli("database plan", code=None)


@pytest.mark.one_engine
def test_of_nodes_that_start_with_seeded_databases_one_keeps_its_data(cluster):
    for node in cluster:
        node.db.sql(*seed(node))
        node.start_app()
    for node in cluster:
        node.start(auto_adopt=True)
    cluster.wait_ready()
    cluster.wait_identical()
    [kept] = cluster[0].db.column("SELECT name FROM items WHERE amount = 0")
    for node in cluster:
        if node.name == kept:
            assert not list(node.data.glob("database/*.jsonl"))
        else:
            assert f'"{node.name}"' in node.saved_rows()


@sqlite_only
@pytest.mark.parametrize("lost", ["data directory", "agent's tables"])
def test_a_database_that_has_served_is_never_replaced(cluster, lost):
    first, second, _ = cluster
    cluster.start(*ITEMS, nodes=2, auto_adopt=True)
    second.kill()
    first.add_item("plum")
    second.add_item("acknowledged")
    # The other node outranks it, as after a restore.
    first.cli("database adopt --as-source")
    if lost == "data directory":
        shutil.rmtree(second.data)
    else:
        second.cli("database uninstall")
    second.start()
    second.wait_state("blocked")
    holds(lambda: second.replica()["state"] == "blocked", 1)
    assert "acknowledged" in second.db.column("SELECT name FROM items")


@sqlite_only
def test_seeded_sqlite_files_give_way_to_the_node_without_the_setting(cluster):
    first, *others = cluster
    cluster.configure("database", topology="primary")
    for node in cluster:
        node.db.sql(*seed(node))
        supervise(node)
    for node in others:
        node.start(auto_adopt=True)
        wait(node.get, "/healthz")
    first.start()
    for node in others:
        node.wait_state("ready")
        [saved] = node.db.path.parent.glob(f"{node.db.path.name}.saved-*[0-9Z]")
        with closing(sqlite3.connect(saved)) as db:
            assert (node.name,) in db.execute("SELECT name FROM items").fetchall()
        for copy in saved.parent.glob(f"{saved.name}*"):
            copy.unlink()
    cluster.wait_items(apple=1, pear=2, n1=0)


@sqlite_only
def test_a_dead_node_is_unreachable_and_a_dead_witness_has_no_database(cluster):
    first, second, witness = cluster
    cluster.start(*ITEMS, nodes=2)
    del witness.settings["database"], witness.settings["app"]
    witness.settings["node"]["witness"] = True
    witness.write_config()
    witness.agent.start(AGENT, "run", "--config", witness.config)
    wait(lambda: len(first.status()["failover"]["voters"]) == 3)
    wait(lambda: witness.get("/v1/status").json()["ready"])
    wait_no_findings(witness.api)
    assert not any(word in witness.cli("status") for word in ("probed", "not configured"))
    safety = witness.get("/v1/safety").json()
    assert (safety["is_witness"], safety["hosts_may_fail"], safety["redundancy"]) == (
        True,
        0,
        "none",
    )
    assert not first.get("/v1/safety").json()["is_witness"]
    wait(lambda: witness.get("/v1/status").json()["sync"]["written"] > 0)
    wait(lambda: len({node.get("/v1/status").json()["sync"]["digest"] for node in cluster}) == 1)

    second.kill()
    wait(lambda: first.get("/v1/status").json()["members"].get("failed") == 1)
    endpoints = first.get("/v1/status").json()["proxy"]["endpoints"]
    assert {each["id"]: each["admission"] for each in endpoints}["n2"] == "unreachable"

    # After a restart, only the roster knows the others.
    witness.kill()
    first.agent.kill()
    first.start()
    assert [node["node"] for node in wait(first.status)["nodes"]] == ["n1", "n2"]


@sqlite_only
def test_database_status_does_not_refer_to_itself(cluster):
    node = cluster[0]
    path = node.config.with_name("notes.txt")
    path.write_text("This is not a database.")
    node.start(url=f"sqlite:{path}")
    assert "database status" not in node.wait_problem("not a database")


@sqlite_only
def test_prometheus_is_not_sent_to_this_host_for_other_nodes(hosts):
    hosts.start(*ITEMS, nodes=2)
    first, second, _ = hosts
    targets = [each["targets"] for each in first.get("/v1/discovery/prometheus").json()]
    assert targets == [[f"127.0.0.1:{first.api}"], [f"{second.address}:{second.api}"]]


@sqlite_only
@pytest.mark.skipif(os.geteuid() != 0, reason="other users need root")
@pytest.mark.parametrize("start", ["existing", "missing", "no common group"])
def test_an_app_of_another_user_keeps_its_sqlite_file_or_is_reported(cluster, directory, start):
    node, home = cluster[0], directory / "app"
    path, is_shared = home / "app.db", start != "no common group"
    app, group = (APP_USER, APP_USER) if is_shared else (65534, AGENT_USER)

    def app_runs(script):
        user = ("setpriv", f"--reuid={app}", f"--regid={app}", "--clear-groups")
        code = "import sqlite3, sys; sqlite3.connect(sys.argv[1]).executescript(sys.argv[2])"
        return run(*user, "/usr/bin/python3", "-c", code, path, script, code=None)

    home.mkdir()
    os.chown(home, app, group)
    home.chmod(0o770)
    if start != "missing":
        assert app_runs("PRAGMA journal_mode = WAL; CREATE TABLE old (id INT PRIMARY KEY)") == ""
        os.chown(path, app, group)
        path.chmod(0o660)
    del node.settings["peer"]["secret_file"]
    node.settings["database"]["url"] = f"sqlite:{path}"
    node.write_config()
    run("chown", "-R", AGENT_USER, node.config.parent)
    # Run by root, it must not leave a file that the agent cannot open.
    node.cli("doctor", code=None)
    user = ("setpriv", f"--reuid={AGENT_USER}", f"--regid={AGENT_USER + 1}", f"--groups={group}")
    node.agent.start(*user, AGENT, "run", "--config", node.config)
    node.wait_state("ready")
    error = app_runs("CREATE TABLE new (id INT PRIMARY KEY)")
    is_reported = "cannot write to its database" in node.cli("status", code=None)
    assert (error == "", is_reported) == (is_shared, not is_shared), error
