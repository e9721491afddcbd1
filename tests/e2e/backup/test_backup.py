"""Recovery from the loss of all hosts, and restores that must be refused."""

import json
import os
import pty
import re
import signal
import sqlite3
import subprocess
import tomllib
from contextlib import closing, suppress
from textwrap import dedent

import pytest

from apps.django_app import MODELS, Admin, Project
from harness.engines import OWN_PREFIX, SERVERS
from harness.nodes import AGENT, ITEMS
from harness.steps.backups import destroy, start_without_tables
from harness.steps.directories import replicate
from harness.support import REPOSITORY, request, wait

MANUAL = [
    REPOSITORY / f"agent/docs/{page}.md"
    for page in ("backup-directory", "reference/backup-reference")
]
UNREPLICATED = (
    "CREATE TABLE roles (name VARCHAR(40))",
    "INSERT INTO roles VALUES ('CREATE TRIGGER _basic_agent')",
    "CREATE TABLE scratch (id INT PRIMARY KEY)",
    "INSERT INTO scratch VALUES (7)",
    "CREATE VIEW names AS SELECT name FROM items",
)
# For each engine, statements and then queries whose results a restore must keep.
MYSQL = (
    (
        "CREATE TABLE parts (id INT PRIMARY KEY) PARTITION BY HASH (id) PARTITIONS 2",
        "INSERT INTO parts VALUES (1), (2)",
        "CREATE TABLE places (id INT PRIMARY KEY, latitude FLOAT)",
        "INSERT INTO places VALUES (1, 52.520008)",
        "CREATE FUNCTION twice(n INT) RETURNS INT DETERMINISTIC RETURN 2 * n",
        "CREATE TRIGGER shout BEFORE INSERT ON roles FOR EACH ROW SET NEW.name = upper(NEW.name)",
        "ALTER DATABASE COLLATE utf8mb4_bin",
    ),
    (
        "SELECT twice(id) FROM parts ORDER BY id",
        "SELECT latitude + 0e0 FROM places",
        "SELECT @@collation_database",
    ),
)
SPECIFIC = {
    "mariadb": MYSQL,
    "mysql": MYSQL,
    "postgres": (
        (
            "CREATE TABLE parts (id INT PRIMARY KEY) PARTITION BY RANGE (id)",
            "CREATE TABLE low PARTITION OF parts FOR VALUES FROM (0) TO (9)",
            "INSERT INTO parts VALUES (1), (2)",
            "CREATE SEQUENCE invoices",
            "SELECT setval('invoices', 41)",
            "CREATE FUNCTION shout() RETURNS trigger LANGUAGE plpgsql"
            " AS 'BEGIN NEW.name = upper(NEW.name); RETURN NEW; END'",
            "CREATE TRIGGER shout BEFORE INSERT ON roles FOR EACH ROW EXECUTE FUNCTION shout()",
        ),
        ("SELECT id FROM parts ORDER BY id", "SELECT last_value FROM invoices"),
    ),
    "sqlite": (
        (
            "CREATE VIRTUAL TABLE search USING fts5(body)",
            "INSERT INTO search VALUES ('green tea')",
            "PRAGMA user_version = 41",
            "CREATE TRIGGER shout AFTER INSERT ON roles"
            " BEGIN UPDATE roles SET name = upper(name) WHERE rowid = NEW.rowid; END",
        ),
        ("SELECT body FROM search('tea')", "PRAGMA user_version"),
    ),
}


@pytest.fixture(autouse=True)
def mysql_programs(monkeypatch):
    if server := os.environ.get("MYSQLD"):
        monkeypatch.setenv("PATH", os.path.dirname(server), prepend=os.pathsep)


def example(heading, language, paths):
    """The first code block of a section of the manual, with other paths."""
    section = "".join(page.read_text() for page in MANUAL).split(f"## {heading}\n")[1]
    text = dedent(re.search(rf"```{language}\n(.*?) *```", section, re.DOTALL)[1])
    for old, new in paths.items():
        text = text.replace(old, str(new))
    return text


def omitted_by(node, words, *arguments, code):
    """What a command reports as omitted. After a failure, its remarks follow the JSON."""
    said = node.cli(words, *arguments, "--json", code=code)
    return json.JSONDecoder().raw_decode(said)[0]["omitted"]


def with_directories(nodes):
    for node in nodes:
        replicate(node)


def sqlite(path, *statements):
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        return [connection.execute(statement).fetchall() for statement in statements][-1]


def delete_newest_item(node):
    """Returns its id."""
    node.add_item("gone")
    [used] = node.db.column("SELECT max(id) FROM items")
    node.db.sql("DELETE FROM items WHERE name = 'gone'")
    return used


def next_id(node):
    node.add_item("next")
    return node.db.column("SELECT id FROM items WHERE name = 'next'")[0]


@pytest.mark.one_engine
@pytest.mark.soak
def test_the_manual_recovers_a_django_site(cluster, directory):
    first, pair, mount = cluster[0], cluster[:2], directory / "mount"
    paths = {"/etc/basic-agent": directory, "/mnt/backups": mount}
    first.settings |= tomllib.loads(example("Schedule backups", "toml", paths))
    project = Project(directory / "project", first.db)
    project.migrate(first, MODELS)
    project.manage(first, "createsuperuser", "--noinput", "--username=admin", "--email=a@a.test")
    with_directories(pair)
    (first.files / "avatar.png").write_text("face")
    (first.files / "cache").mkdir()
    sqlite(first.files / "cache/index.db", "CREATE TABLE words AS SELECT 'tea'")
    project.serve(first)
    first.settings["backup"]["interval"] = "2s"
    cluster.start(nodes=1)
    Admin(first).submit(first, "auth/group/add/", name="editors")
    request(first.api, "/v1/data/notes/1", {"n": 1}, method="PUT").expect(200)
    request(first.api, "/v1/config/web/db.env?secret=true", "PW=1", method="PUT").expect(201)
    first.cli("tenant set shop --documents-max 4321")
    first.cli("access create ops --role admin")
    # The second backup from now begins after these writes.
    for _ in range(2):
        seen = first.get("/v1/backups").json()["last_success"]
        wait(lambda seen=seen: first.get("/v1/backups").json()["last_success"] != seen)
    schedule = first.get("/v1/backups").json()
    assert (schedule["keep"], schedule["encrypted"], schedule["last_failure"]) == (7, True, None)
    assert schedule["files"][0]["omitted"] == []
    (directory / "backup.key").write_text(first.cli("backup recovery-key"))
    (directory / "backup.key").chmod(0o600)

    destroy(pair)
    first.settings["backup"]["interval"] = "1day"
    project.serve(first)
    first.start()
    wait(lambda: first.get("/healthz").expect(200))
    paths["n1-20260301T020000Z.backup"] = schedule["files"][0]["name"]
    _, *command = example("Recovery by hand", "sh", paths).split()
    assert "access tokens" in json.loads(first.cli("", *command, "--json"))["omitted"][0]
    project.serve(pair[1])
    pair[1].start()
    cluster.wait_ready(pair)
    for node in pair:
        wait(Admin, node).sees(pair, "editors")
        assert (node.files / "avatar.png").read_text() == "face"
        assert json.loads(node.cli("data get notes 1")) == {"n": 1}
        assert node.cli("config get web/db.env --reveal") == "PW=1"
        assert "4321" in node.cli("tenant list --json")
    assert sqlite(first.files / "cache/index.db", "SELECT * FROM words") == [("tea",)]


@pytest.mark.parametrize("topology", ["per-node", "shared"])
@pytest.mark.soak
def test_the_whole_database_returns(cluster, engine, topology):
    node, backup = cluster[0], cluster.directory / "all.backup"
    statements, queries = SPECIFIC[engine]
    queries += tuple(f"SELECT * FROM {name} ORDER BY 1" for name in ("roles", "scratch", "names"))
    node.settings["database"] |= {"topology": topology, "exclude": ["scratch"]}
    node.db.sql(*ITEMS, *UNREPLICATED, *statements)
    cluster.start(nodes=1)
    used, before = delete_newest_item(node), list(map(node.db.sql, queries))
    assert json.loads(node.cli("backup --json --output", backup))["omitted"] == []

    destroy([node])
    cluster.start(nodes=1)
    assert "omitted" not in json.loads(node.cli("restore --all --json", backup))
    assert list(map(node.db.sql, queries)) == before
    assert next_id(node) > used
    node.db.sql("INSERT INTO roles VALUES ('quiet')")
    assert ("QUIET",) in node.db.sql("SELECT name FROM roles")
    found = request(node.api, "/v1/database/verify", method="POST").json()
    assert found["nodes"] == [node.name]
    assert {each["detail"] for each in found["differences"]} <= {"its rows are not replicated"}
    node.cli("database uninstall")
    assert OWN_PREFIX not in str(node.db.schema())


@pytest.mark.one_engine
@pytest.mark.parametrize("mode", ["--merge", "--as-new"])
def test_any_restore_fills_only_a_database_without_tables_completely(cluster, mode):
    node, backup = cluster[0], cluster.directory / "all.backup"
    cluster.start(*ITEMS, *UNREPLICATED, nodes=1, exclude=["roles"])
    node.cli("backup --output", backup)
    node.db.sql("DELETE FROM roles")
    # Only --merge names the choice to skip rows.
    assert len(omitted_by(node, "restore", mode, backup, code=int(mode != "--merge"))) == 1
    assert node.db.sql("SELECT * FROM roles") == []
    destroy([node])
    start_without_tables(cluster)
    assert "omitted" not in json.loads(node.cli("restore --json", mode, backup))
    assert len(node.db.sql("SELECT * FROM roles, names")) == 2


@pytest.mark.one_engine
def test_a_restore_without_a_mode_refuses_to_skip_anything(cluster):
    node, backup = cluster[0], cluster.directory / "all.backup"
    photo = cluster.directory / "photo.backup"
    with_directories([node])
    cluster.start(*ITEMS, nodes=1)
    node.cli("backup --output", backup)
    (node.files / "photo").write_text("old")
    wait(lambda: node.get("/v1/directories").json()["nodes"][0]["directories"][0]["files"] == 1)
    node.cli("backup --output", photo)
    (node.files / "photo").write_text("new")
    node.db.sql("DELETE FROM items")
    audit = node.get("/v1/audit").json()

    assert "would skip any file of the directory" in node.cli("restore", photo, code=1)
    (node.files / "photo").unlink()
    wait(lambda: "would skip the database" in node.cli("restore", backup, code=1))
    assert node.get("/v1/audit").json() == audit
    assert omitted_by(node, "restore --merge", backup, code=0)[0].startswith("the database")
    assert node.db.sql("SELECT * FROM items") == []

    destroy([node])
    start_without_tables(cluster)
    node.cli("restore", photo)
    cluster.wait_items([node], apple=1, pear=2)
    assert (node.files / "photo").read_text() == "old"


@pytest.mark.ci_engine("sqlite")
def test_a_cluster_with_data_is_replaced_only_by_force(cluster):
    backup = cluster.directory / "all.backup"
    with_directories(cluster)
    cluster.start(*ITEMS)
    writer, other, _ = cluster.roles()
    (writer.files / "photo").write_text("old")
    used = delete_newest_item(writer)
    wait(lambda: (other.files / "photo").exists())
    writer.cli("backup --output", backup)
    (writer.files / "photo").unlink()
    writer.db.sql("DELETE FROM items WHERE name = 'pear'", "UPDATE items SET name = 'quince'")
    cluster.wait_items(quince=1)
    wait(lambda: "already has rows" in other.cli("restore --all", backup, code=1))
    assert not (other.files / "photo").exists()
    cluster.wait_items(quince=1)

    result = json.loads(other.cli("restore --all --force --json", backup))
    assert "omitted" not in result
    with open(result["saved"], "rb") as saved:
        assert b"quince" in saved.read()
    cluster.wait_items(apple=1, pear=2)
    cluster.wait_ready()
    assert (other.files / "photo").read_text() == "old"
    assert next_id(cluster.roles()[0]) > used
    writer.register("ann").expect(200)


@pytest.mark.engines(*SERVERS)
@pytest.mark.ci_engine("mariadb")
def test_without_a_dump_the_rows_return_and_the_rest_is_named(cluster, engine, monkeypatch):
    node, backup = cluster[0], cluster.directory / "rows.backup"
    node.db.sql(*ITEMS, *UNREPLICATED)
    node.start_app()
    # pg_dump is found without PATH, but it fails on a table that hides rows from the account.
    if engine == "postgres":
        tables = node.db.column("SELECT tablename FROM pg_tables WHERE schemaname = 'public'")
        node.db.create_account("secret", privileged=False)
        node.db.sql(
            "GRANT CREATE ON DATABASE app TO agent",
            "GRANT ALL ON SCHEMA public TO agent",
            "GRANT SET ON PARAMETER session_replication_role TO agent",
            *(f"ALTER TABLE {name} OWNER TO agent" for name in tables),
            "ALTER TABLE roles ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY",
        )
        node.settings["database"]["url"] = node.db.url_as("agent:secret")
    with monkeypatch.context() as patch:
        patch.setenv("PATH", str(cluster.directory))
        node.start(exclude=["roles", "scratch"])
    node.wait_state("ready")
    used = delete_newest_item(node)
    [omitted] = omitted_by(node, "backup --output", backup, code=1)
    assert all(word in omitted for word in ("table roles", "table scratch", "view names", "dump"))

    destroy([node])
    node.settings["database"]["url"] = node.db.url
    if engine == "postgres":
        node.db.create_account("secret", privileged=False)
    cluster.start(nodes=1)
    assert "table roles" in node.cli("restore --all --accept-missing-data", backup, code=None)
    cluster.wait_items([node], apple=1, pear=2)
    assert next_id(node) > used


@pytest.mark.engines(*SERVERS)
@pytest.mark.ci_engine("postgres")
def test_a_rejected_dump_changes_nothing(cluster, engine):
    node, backup = cluster[0], cluster.directory / "all.backup"
    cluster.start(*ITEMS, nodes=1)
    if engine == "postgres":
        node.db.create_account("secret", privileged=False)
        node.db.sql("GRANT SELECT ON items TO agent")
        break_dump = ("DROP OWNED BY agent", "DROP ROLE agent")
    else:
        node.db.sql("CREATE DATABASE other", "CREATE TABLE other.far (id INT)")
        node.db.sql("CREATE VIEW near AS SELECT id FROM other.far")
        break_dump = ("DROP VIEW near", "DROP DATABASE other")
    request(node.api, "/v1/data/notes/1", {"n": 1}, method="PUT").expect(200)
    wait(node.cli, "backup --output", backup)
    node.db.sql(*break_dump, "UPDATE items SET amount = 9")
    assert "ERROR" in node.cli("restore --all --force", backup, code=1)
    cluster.wait_items([node], apple=9, pear=9)
    node.add_item("plum")
    cluster.wait_ready([node])
    wait(node.cli, "database verify")

    destroy([node])
    start_without_tables(cluster)
    assert "ERROR" in node.cli("restore --all", backup, code=1)
    node.get("/v1/data/notes/1").expect(404)
    assert "items" not in node.db.schema()
    assert "ERROR" in node.cli("restore --as-new", backup, code=1)
    cluster.wait_items([node], apple=1, pear=2)


def test_bad_input_changes_nothing(agents, directory):
    node, backup, key = agents[0], directory / "all.backup", directory / "key"
    with_directories([node])
    (node.files / "photo").write_text("old")
    (node.files / "upload.db").write_bytes(b"SQLite format 3\0" + b"x" * 4096)
    sqlite(node.files / "app.db", "CREATE TABLE words AS SELECT 'tea'")
    for file in (key, directory / "wrong"):
        file.touch(0o600)
        file.write_text(file.name * 32)
    agents.start(nodes=1)
    request(node.api, "/v1/config/web/db.env?secret=true", "PW=1", method="PUT").expect(201)
    [omitted] = omitted_by(node, "backup --key-file", key, "-o", backup, code=1)
    assert "uploads/upload.db" in omitted

    def refusal(file=backup, key=key, code=1):
        message = node.cli("restore --all --accept-missing-data --key-file", key, file, code=code)
        assert "nothing was changed" in message
        return message

    for mode in ("--merge", "--all --force"):
        message = node.cli(f"restore {mode} --key-file", key, backup, code=1)
        assert "upload.db" in message and "--accept-missing-data" in message
    assert "already has data" in refusal()
    sqlite(node.files / "app.db", "DELETE FROM words")
    words = "restore --all --force --accept-missing-data --json --key-file"
    result = json.loads(node.cli(words, key, backup))
    assert sqlite(node.files / "app.db", "SELECT * FROM words") == [("tea",)]
    assert sqlite(result["directories"]["saved"][0], "SELECT * FROM words") == []

    destroy([node])
    (directory / "peer.secret").write_text("0123456789abcdef" * 4)
    agents.start(nodes=1)
    (directory / "cut").write_bytes(backup.read_bytes()[:-1])
    assert "truncated" in refusal(directory / "cut")
    assert "key" in refusal(key=directory / "wrong", code=2)
    assert "secret" in refusal()
    assert list(node.files.iterdir()) == []
    node.agent.kill(signal.SIGTERM)
    del node.settings["app"]["directories"]
    agents.start(nodes=1)
    assert "uploads" in refusal()
    assert "db.env" not in node.cli("config list")


def test_an_unmounted_directory_fails_the_schedule(agents, directory):
    node, mount, away = agents[0], directory / "mount", directory / "away"
    agents.configure("backup", dir=str(mount), interval="1s", keep=1)
    agents.start(nodes=1)
    wait(lambda: node.get("/v1/backups").json()["files"][0])
    mount.rename(away)
    mount.mkdir()
    wait(lambda: "unmounted" in node.cli("status", code=1))
    assert list(mount.iterdir()) == [] and list(away.glob("*.backup"))
    away.rename(mount)
    wait(lambda: node.get("/v1/backups").json()["error"] is None)
    assert "unmounted" in node.get("/v1/backups").json()["last_failure"]["error"]


def test_only_a_terminal_gets_stored_text_escaped(agents):
    node, text = agents[0], "a\x1b]0;title\x07\x1b[31m\x9b\tb"
    agents.start(nodes=1)
    request(node.api, "/v1/config/web/motd", text.encode(), method="PUT").expect(201)
    document = json.dumps({"text": text}, ensure_ascii=False).encode()
    headers = {"Content-Type": "application/json"}
    request(node.api, "/v1/data/notes/1", document, headers, method="PUT").expect(200)

    def on_terminal(command):
        screen, terminal = pty.openpty()
        words = (AGENT, *command.split(), "--config", node.config)
        subprocess.run(words, stdout=terminal, check=True)
        os.close(terminal)
        shown = b""
        with open(screen, "rb", buffering=0) as file, suppress(OSError):
            while chunk := file.read(4096):
                shown += chunk
        return shown.decode()

    assert node.cli("config get web/motd") == text
    assert on_terminal("config get web/motd") == "a\\u001b]0;title\\u0007\\u001b[31m\\u009b\tb"
    shown = on_terminal("data get notes 1")
    assert "\x9b" in node.cli("data get notes 1") and "\x9b" not in shown
    assert json.loads(shown) == {"text": text}
