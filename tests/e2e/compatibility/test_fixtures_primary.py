"""This agent on what the releases stored (`tests/fixtures/record_primary.py`).

The data is at least two years old, unless a test sets the clock.
"""

import json
import shutil
from functools import partial

import pytest

from harness.engines import Sqlite, program
from harness.steps.inodes import create_with_inodes
from harness.steps.recorded import APPLE, assert_subset, assert_values, clock_at
from harness.support import REPOSITORY, run, wait, wait_no_findings

pytestmark = pytest.mark.engines("sqlite", "mariadb", "postgres")

RECORDINGS = [
    pytest.param("ed93fce"),
    pytest.param("0f04d4a5/primary", id="0f04d4a5"),
    pytest.param("542483ad/primary", id="542483ad"),
    # These repeat the formats of the release before them.
    pytest.param("cab6fb7e/primary", id="cab6fb7e", marks=pytest.mark.soak),
    pytest.param("e855312c/primary", id="e855312c", marks=pytest.mark.soak),
]
PEER_PORT = 9500
ITEMS = {"apple": APPLE, "pear": 20, "lime": 4}
BACKED_UP = {
    "照片/apple.bin": bytes(range(256)),
    "contested.txt": b"the first contested.txt\n",
    "edited.txt": b"the second edited.txt\n",
    "link": b"the second edited.txt\n",
    "offline.txt": b"the first offline.txt\n",
}
# The writer added a file after the standby had stopped, and the standby's host deleted one.
MERGED = {name: data for name, data in BACKED_UP.items() if name != "offline.txt"} | {
    "late.txt": b"only on the writer\n"
}


@pytest.fixture(params=RECORDINGS)
def recording(request):
    return REPOSITORY / "tests/fixtures" / request.param


@pytest.fixture
def recorded(recording, engine):
    return json.loads((recording / "recorded.json").read_text())[engine]


@pytest.fixture
def fresh(engine, request):
    """Two hosts and a witness with the recorded settings, but no data."""
    hosts = request.getfixturevalue("hosts" if engine == "sqlite" else "managed")
    hosts.configure("node", cluster=engine)
    for host in hosts:
        host.peer = PEER_PORT
        seeds = [f"{other.address}:{PEER_PORT}" for other in hosts[: hosts.index(host)]]
        host.settings["peer"].update(listen=f"{host.address}:{PEER_PORT}", seeds=seeds)
    for host in hosts[:2]:
        host.srv = host.config.with_name("srv")
        host.srv.mkdir()
        run("mount", "-t", "tmpfs", "-o", "size=256m,mode=755", "tmpfs", host.srv)
        request.addfinalizer(partial(run, "umount", "--lazy", host.srv))
        host.files = host.srv / "uploads"
        host.settings["app"]["directories"] = [str(host.files)]
        host.settings["jobs.report"] = {"command": ["true"], "schedule": "@yearly"}
        if engine == "sqlite":
            host.db = Sqlite(host.srv / "app")
            host.settings["database"] = {"topology": "primary", "url": host.db.url}
    return hosts


@pytest.fixture
def stopped(fresh, engine, recording, recorded):
    """The recorded cluster: its standby, writer and witness."""
    for host in fresh[:2]:
        create_with_inodes(host.srv, recorded["inodes"][host.name])
    archive = recording / f"{engine}.tar.gz"
    run("tar", "-xzf", archive, "--overwrite", "--no-same-owner", "-C", fresh.directory)
    fresh.configure("peer", secret_file=str(fresh[0].data / "peer.secret"))
    if engine != "sqlite":
        create_servers(*fresh[:2], engine, recording, recorded["log_end"])
    return fresh


def create_servers(standby, writer, engine, recording, end):
    """Makes two data directories with the recorded tables and position, and the recorded files."""
    if engine == "postgres":
        writer.store.create()
        # The next file of the log, on the only timeline that this server has.
        following = f"00000001{int(end[8:], 16) + 1:016X}"
        reset = program(engine, "pg_resetwal"), "-l", following, writer.store.data_dir
        run("setpriv", f"--reuid={writer.store.owner}", *reset)
    with writer.network, writer.store.by_hand() as db:
        if engine == "mariadb":
            db.sql("CREATE DATABASE app", f"SET GLOBAL gtid_slave_pos = '{end}'", database=None)
        db.load(recording / f"{engine}.sql")
    # Under an agent, MariaDB gives this file another name.
    (writer.store.data_dir / "ib_buffer_pool").unlink(missing_ok=True)
    run("cp", "-a", "--sparse=always", writer.store.data_dir, standby.store.data_dir)
    for host in standby, writer:
        run("cp", "-r", *host.config.parent.glob("db/data/*"), host.store.data_dir)
        run("chown", "-R", f"{host.store.owner}:", host.store.data_dir)
        # A copy of the writer's directory would replace this file.
        (host.store.data_dir / "origin").write_text(host.name)


def start(hosts):
    standby, writer, witness = hosts
    witness.start_witness()
    writer.start()
    standby.start()
    wait_redundant(hosts)


def wait_redundant(hosts):
    def redundant():
        for host in hosts[:2]:
            host.get("/readyz").expect(200)
            failover = host.status()["failover"]
            assert (len(failover["voters"]), len(failover["standbys"])) == (3, 1), failover

    wait(redundant)


def identities(hosts):
    """Each node's id as a voter, and the founder of its record."""
    stored = (json.loads((host.data / "writer.json").read_text()) for host in hosts)
    return [(each["id"], each["known"]["record"]["version"]["group"]) for each in stored]


def report(host, words):
    return json.loads(host.cli(f"{words} --json"))


def kept(host, words):
    """The versions in the trash or the conflicts of all nodes, without their paths on the disk."""
    nodes = report(host, f"directories {words}")["nodes"]
    return without_file(version for node in nodes for version in node["versions"])


def without_file(versions):
    return [{key: each[key] for key in each.keys() - {"file"}} for each in versions]


def wait_files(hosts, expected):
    def arrived(host):
        paths = (path for path in host.files.rglob("*") if ".sqlite" not in path.name)
        files = (path for path in paths if path.is_file())
        assert {str(path.relative_to(host.files)): path.read_bytes() for path in files} == expected
        assert (host.files / "照片/apple.bin").stat().st_mode & 0o777 == 0o640
        assert (host.files / "link").is_symlink() and (host.files / "empty").is_dir()

    for host in hosts:
        wait(arrived, host)


def assert_rows(writer, engine, items):
    assert dict(writer.db.sql("SELECT name, amount FROM items")) == items
    assert_values(writer.db)
    if engine == "sqlite":
        notes = Sqlite(writer.files / "notes")
        assert notes.sql("SELECT text FROM notes") == [("in a directory",)]


def test_a_cluster_resumes_with_its_writer_rows_files_and_job_history(stopped, engine, recorded):
    standby, writer, witness = stopped
    before = identities(stopped)
    witness.start_witness()
    standby.start()
    # The writer went on alone, so the majority must wait for it.
    wait(lambda: standby.status()["failover"]["waiting_for"] == [writer.name])
    writer.start()
    wait_redundant(stopped)
    assert standby.status()["writer"] == writer.name
    assert standby.status()["failover"]["term"] > recorded["failover"]["term"]
    assert identities(stopped) == before

    wait_files(stopped[:2], MERGED)
    nodes = report(writer, "directories")["nodes"]
    received = [each["received_bytes"] for node in nodes for each in node["directories"]]
    assert received == [len(MERGED["late.txt"]), 0]
    assert_subset(without_file(recorded["conflicts"]), kept(writer, "conflicts"))
    for host in standby, writer:
        (job,) = host.get("/v1/jobs").json()["jobs"]
        # The due times since the recording were skipped.
        assert_subset(recorded["runs"], [each for each in job["runs"] if not each["due"]])

    # The standby follows, and can take over with the data that it had.
    writer.add_item("kiwi", 6)
    writer.cli("database writer", standby.name)
    wait(lambda: writer.status()["writer"] == standby.name)
    wait_redundant(stopped)
    assert_rows(standby, engine, ITEMS | {"kiwi": 6} | ({"plum": 5} if engine == "sqlite" else {}))
    # A skipped due time is a finding until the next run.
    wait(standby.cli, "jobs run report")
    for host in standby, writer:
        assert not list(host.srv.rglob("*.saved-*"))
        if engine != "sqlite":
            assert (host.store.data_dir / "origin").read_text() == host.name
        with host.network:
            wait_no_findings(host.api)


@pytest.mark.engines("sqlite")
def test_the_trash_and_conflicts_are_restored_the_next_day(stopped, engine, recorded):
    clock = clock_at(recorded["stopped_at"] + 25 * 3600) | {"NO_FAKE_STAT": "1"}
    for host in stopped:
        host.agent.start = partial(host.agent.start, env=clock)
    start(stopped)
    writer = stopped[1]
    wait_files(stopped[:2], MERGED)
    trash = [each for each in kept(writer, "trash") if each["path"] != "offline.txt"]
    assert_subset(without_file(recorded["trash"]), trash)
    for store in "trash", "conflicts":
        for version in recorded[store]:
            writer.cli(f"directories {store} --restore", version["id"])
    restored = {
        "contested.txt": b"the loser\n",
        "deleted.txt": b"the first deleted.txt\n",
        "edited.txt": b"the first edited.txt\n",
        "link": b"the first edited.txt\n",
    }
    wait_files(stopped[:2], MERGED | restored)


@pytest.mark.engines("sqlite")
def test_a_write_to_the_stopped_standby_is_noticed_by_its_page_digest(stopped, engine):
    standby = stopped[0]
    standby.add_item("stray", 7)
    start(stopped)
    (saved,) = standby.srv.glob("app.sqlite.saved-*Z")
    copy = Sqlite(stopped.directory / "saved")
    shutil.copy(saved, copy.path)
    assert dict(copy.sql("SELECT name, amount FROM items")) == ITEMS | {"stray": 7}
    stopped.wait_items([standby], **ITEMS, plum=5)


def test_a_backup_restores_its_dump_and_files_into_a_new_cluster(fresh, engine, recording):
    host = fresh[0]
    if engine != "sqlite":
        # The agent creates no server for an administrator without a password.
        host.store.create()
    host.start()
    wait(lambda: host.get("/readyz").expect(200))
    host.cli("restore --all", recording / f"{engine}.backup")
    assert_rows(host, engine, ITEMS)
    assert host.db.column("SELECT tag FROM tags") == ["水果"] * 3
    wait_files([host], BACKED_UP)
    assert host.get("/v1/data/notes/1").json() == {"text": "in the backup"}
    # The backup has the id counter.
    host.add_item("kiwi", 6)
    assert host.db.column("SELECT id FROM items WHERE name = 'kiwi'")[0] > 4
