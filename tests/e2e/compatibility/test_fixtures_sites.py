"""This agent on what the releases stored (`tests/fixtures/record_sites.py`).

The agents run on the recorded settings. The data is at least two years old, unless a test sets the
clock.
"""

import json
import os
import shutil
import sqlite3
import ssl
import sys
from contextlib import ExitStack, closing

import pytest

from harness.nodes import AGENT
from harness.servers.authority import presented
from harness.steps.inodes import create_with_inodes
from harness.steps.recorded import APPLE, assert_subset, clock_at
from harness.support import REPOSITORY, Process, cluster_findings, request, run, wait

FIXTURES = REPOSITORY / "tests/fixtures"
# A release has the mark soak wherever it repeats the formats of the one before it.
LAST_RELEASE = pytest.param("e855312c", marks=pytest.mark.soak)
RELEASES = ["0f04d4a5", "542483ad", pytest.param("cab6fb7e", marks=pytest.mark.soak), LAST_RELEASE]
since_542483ad = pytest.mark.parametrize("release", RELEASES[1:])
since_cab6fb7e = pytest.mark.parametrize("release", ["cab6fb7e", LAST_RELEASE])
BUCKET_PORT = 9402
ITEMS = ["apple", "pear", "fig", "lime"]
LOCATIONS = {"bucket": "s3://bucket/shop", "directory": "/srv/storage"}
VIDEO = b"".join(bytes([number]) * 40_000 for number in range(256))


class Recording(ExitStack):
    """An unpacked site. Its programs see it at `/srv`, and on the host where it was recorded."""

    def __init__(self, release, name, directory):
        super().__init__()
        self.name = name
        self.recorded = json.loads((FIXTURES / release / "recorded.json").read_text())[name]
        self.machine_id = directory / "machine-id"
        self.machine_id.write_text(f"{self.recorded.get('machine_id', '0' * 32)}\n")
        self.srv = directory / "srv"
        self.srv.mkdir()
        run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", self.srv)
        self.callback(run, "umount", "--lazy", self.srv)
        create_with_inodes(self.srv, self.recorded.get("inodes", {}))
        run("tar", "-xzf", FIXTURES / release / f"{name}.tar.gz", "--overwrite", "-C", self.srv)

    def confined(self, *command):
        """A recorded process id must not mean a process of this machine."""
        unshare = ("unshare", "--pid", "--mount-proc", "--kill-child")
        script = """mount --bind "$0/../machine-id" /etc/machine-id &&
            mount -t tmpfs tmpfs /sys/class/net && mount --bind "$0" /srv && cd /srv && "$@"
            exit"""
        return (*unshare, "sh", "-c", script, self.srv, *command)

    def spawn(self, name, *command, env=None):
        process = Process(self.srv.with_name(f"{name}.log"))
        self.callback(process.kill)
        process.start(*self.confined(*command), env=env)


class RecordedNode:
    def __init__(self, site, number, config="n{}.toml"):
        self.site = site
        self.name = f"n{number}"
        self.home = site.srv / self.name
        self.config = config.format(number)
        self.peer, self.api, self.proxy, self.app, self.redis_port = (
            9400 + 10 * number + offset for offset in range(5)
        )

    def start(self, env=None):
        self.site.spawn(self.name, AGENT, "run", "--config", self.config, env=env)

    def wait_ready(self):
        wait(lambda: self.get("/readyz").expect(200))

    def get(self, path):
        return request(self.api, path)

    def cli(self, words, *arguments, code=0):
        command = (AGENT, *words.split(), *arguments, "--config", self.config)
        return run(*self.site.confined(*command), code=code)

    def kinds(self):
        return {finding["kind"] for finding in cluster_findings(self.api)}

    def items(self):
        return self.column("SELECT name FROM items ORDER BY id")

    def installed(self):
        """The versions for which the update script has run."""
        return (self.home / "code/installed").read_text().split()

    def redis(self, words):
        return run("redis-cli", "-e", "-p", self.redis_port, *words.split()).split()

    def column(self, query):
        return column(self.home / "shop.db", query)

    def wait_api_as_recorded(self):
        """Fields and metrics may be added, but must not disappear or change their type."""

        def compare():
            for route, response in self.site.recorded["api"].items():
                assert not shape(route, response) - shape(route, self.get(route).json())
            metrics = self.get("/metrics").text
            missing = {each for each in self.site.recorded["metrics"] if each not in metrics}
            # The mirror exports this one, and only a service has that. The changelog says so.
            assert missing <= {"basic_agent_app_code_differs gauge"}

        wait(compare)


def column(file, query):
    with closing(sqlite3.connect(file, timeout=30)) as database:
        return [row[0] for row in database.execute(query)]


def shape(path, value):
    """The path of every field, and its type unless it is null."""
    found = {path}
    if value is not None:
        found.add(f"{path}: {'number' if type(value) in (int, float) else type(value).__name__}")
    if isinstance(value, dict):
        found.update(*(shape(f"{path}.{name}", each) for name, each in value.items()))
    if isinstance(value, list):
        found.update(*(shape(f"{path}[]", each) for each in value))
    return found


@pytest.fixture(params=RELEASES)
def release(request):
    return request.param


@pytest.fixture
def unpack(release, network, directory):
    with ExitStack() as stack:
        yield lambda name: stack.enter_context(Recording(release, name, directory))


@pytest.fixture(params=LOCATIONS)
def backed_up(request, unpack):
    """A stopped node with its storage."""
    site = unpack(request.param)
    if site.name == "bucket":
        serve_bucket(site)
    return RecordedNode(site, 1)


def serve_bucket(site):
    site.spawn("bucket", sys.executable, FIXTURES / "bucket.py", BUCKET_PORT, "storage")
    wait(request, BUCKET_PORT, "/bucket")


@pytest.mark.parametrize("release", ["0f04d4a5", "542483ad", "cab6fb7e", LAST_RELEASE])
def test_each_moment_of_a_continuous_backup_is_restored(backed_up, release):
    rows = list(ITEMS)
    for name, moment in backed_up.site.recorded["moments"].items():
        rows.append(name)
        backed_up.cli("restore --at", moment, "--to", name, LOCATIONS[backed_up.site.name])
        target = backed_up.site.srv / name
        (database,) = target.glob("database.*")
        assert column(database, "SELECT name FROM items ORDER BY id") == rows
        assert (target / "directories/uploads/note").read_text() == name
        if release != "0f04d4a5":
            assert (target / "directories/uploads/video").read_bytes() == VIDEO
            assert (target / "directories/uploads/copy").read_bytes() == VIDEO + name.encode()


# With 542483ad's backups a recovery takes half a minute, so only one kind of storage is tried.
@pytest.mark.parametrize(
    ("release", "backed_up"),
    [
        ("0f04d4a5", "bucket"),
        ("0f04d4a5", "directory"),
        ("542483ad", "bucket"),
        pytest.param("cab6fb7e", "bucket", marks=pytest.mark.soak),
        pytest.param("e855312c", "bucket", marks=pytest.mark.soak),
    ],
    indirect=True,
)
def test_a_recovery_key_brings_a_lost_host_back(backed_up):
    node = backed_up
    shutil.rmtree(node.home)
    node.home.mkdir()
    for path in node.site.srv.iterdir():
        if path.is_file() and path.name != "recovery.key":
            path.unlink()
    own = f"--id n9 --peer-listen 127.0.0.1:{node.peer} --data-dir /srv/n1/data"
    node.cli(f"init {own} --yes --key-file recovery.key --recover", LOCATIONS[node.site.name])
    node.start()
    node.wait_ready()
    assert node.column("SELECT name FROM items ORDER BY id") == [*ITEMS, "plum", "quince"]
    assert node.column("SELECT amount FROM items WHERE name = 'apple'") == [APPLE]
    assert (node.home / "uploads/note").read_text() == "quince"
    assert node.get("/v1/data/notes/1").json() == {"text": "in the backup"}
    assert node.cli("config get web/db.env --reveal") == "PASSWORD=hunter2\n"
    assert node.redis("GET greeting") == ["hello"]


def test_a_node_resumes_its_backups_in_the_same_storage(backed_up):
    node = backed_up
    before = node.site.recorded["api"]["/v1/backups"]
    assert node.cli("backup recovery-key") == (node.site.srv / "recovery.key").read_text()
    node.start()
    node.wait_ready()

    def has_continued():
        report = node.get("/v1/backups").json()
        assert report["last_success"] > before["last_success"]
        assert report["restorable"][-1]["until"] > before["restorable"][-1]["until"]
        assert before["files"][0] in report["files"]

    wait(has_continued)
    node.wait_api_as_recorded()


@since_542483ad
def test_a_copy_of_the_host_stores_nothing_in_the_backups(backed_up):
    node = backed_up
    node.site.machine_id.write_text(f"{'c0' * 16}\n")
    before = set((node.site.srv / "storage").rglob("*"))
    node.start()
    wait(lambda: "backup-host-copied" in node.kinds())
    assert set((node.site.srv / "storage").rglob("*")) == before


@pytest.mark.parametrize("release", ["542483ad", "cab6fb7e", LAST_RELEASE])
def test_a_standby_site_goes_on_following_and_is_promoted(unpack):
    node = RecordedNode(unpack("standby"), 2)
    before = node.site.recorded["api"]["/v1/backups/standby"]
    node.start()
    wait(lambda: node.get("/v1/backups/standby").json()["moment"] > before["moment"])
    node.wait_api_as_recorded()
    # The settings' fingerprint must mean the same as before.
    assert "standby-site-outdated" not in node.kinds()
    assert "promoted" in node.cli("backup promote --force")
    node.wait_ready()
    assert node.items() == [*ITEMS, "plum"]
    assert (node.home / "uploads/note").read_text() == "followed"
    assert node.installed() == ["v1"]


@pytest.mark.parametrize("release", ["542483ad", "cab6fb7e", LAST_RELEASE])
def test_a_promoted_site_keeps_the_backups_when_the_old_one_returns(unpack):
    site = unpack("promoted")
    old, new = (RecordedNode(site, number) for number in (1, 2))
    until = site.recorded["api"]["/v1/backups"]["restorable"][-1]["until"]
    old.start()
    wait(lambda: "backup-place-taken" in old.kinds())
    new.start()
    new.wait_ready()
    wait(lambda: new.get("/v1/backups").json()["restorable"][-1]["until"] > until)
    assert "backup-place-taken" not in new.kinds()
    assert new.items() == [*ITEMS, "plum", "quince"]
    assert old.items() == [*ITEMS, "plum"]


@since_cab6fb7e
def test_a_promoted_site_keeps_the_generation_that_stops_the_old_one(unpack):
    site = unpack("promoted")
    old, new = (RecordedNode(site, number) for number in (1, 2))
    # Without the storage, the old node can learn of the promotion only from its seed.
    shutil.rmtree(site.srv / "storage")
    config = site.srv / old.config
    settings = config.read_text().replace("/srv/storage", "/srv/other-storage")
    config.write_text(settings.replace("seeds = []", f"seeds = ['127.0.0.1:{new.peer}']"))
    new.start()
    new.wait_ready()
    old.start()
    wait(lambda: "site-replaced" in old.kinds())
    new.get("/readyz").expect(200)


@since_cab6fb7e
def test_a_replaced_site_stays_stopped_without_the_storage_and_its_successor(unpack):
    node = RecordedNode(unpack("replaced"), 1)
    node.start()
    wait(lambda: "a recovery has replaced" in node.get("/readyz").expect(503).text)
    assert "init --recover /srv/storage" in node.cli("status", code=1)
    with pytest.raises(ConnectionRefusedError):
        request(node.app, "/")
    assert node.items() == [*ITEMS, "plum"]


@pytest.mark.parametrize("release", ["542483ad", "cab6fb7e", LAST_RELEASE])
def test_a_node_installs_the_deployment_that_it_missed_and_a_rollback_follows(unpack):
    site = unpack("deployments")
    first, second = nodes = [RecordedNode(site, number) for number in (1, 2)]
    before = {node: node.installed() for node in nodes}
    for node in nodes:
        node.start()
    recorded = site.recorded["api"]["/v1/deployments"]
    for node in nodes:
        node.wait_ready()
        deployments = node.get("/v1/deployments").json()
        assert deployments["current"] == recorded["current"] == "v3"
        assert_subset(recorded["items"], deployments["items"])
    assert first.installed() == before[first]
    wait(lambda: second.installed() == [*before[second], "v3"])
    wait(lambda: first.get("/v1/database").json()["failover"]["standbys"] == [second.name])
    assert first.cli("deploy --rollback") == "v2 is deployed\n"
    assert [node.installed()[-1] for node in nodes] == ["v2", "v2"]


@since_542483ad
def test_a_compose_project_gets_its_files_and_its_volume_back(unpack):
    node = RecordedNode(unpack("compose"), 1)
    project = node.home / "project"
    assert "runs the deployed image shop:2" in node.cli("database uninstall", code=1)
    own = project / "compose.yaml"
    own.write_text(own.read_text().replace("shop:1", "shop:2"))
    node.cli("database uninstall")
    assert sorted(os.listdir(project)) == [".env", "compose.yaml"]
    assert (project / ".env").read_text() == "KEY=own\n"
    assert [path.read_text() for path in (node.home / "volume").iterdir()] == ["the snapshot"]


def test_redis_and_a_table_without_a_key_resume_on_their_writer(unpack):
    site = unpack("replicas")
    writer, standby, witness = (RecordedNode(site, number) for number in (1, 2, 3))
    witness.start()
    writer.start()
    # A writer whose app is still starting hands over to a node whose app is already healthy.
    writer.wait_ready()
    standby.start()

    def has_resumed(node):
        node.get("/readyz").expect(200)
        redis = node.get("/v1/safety").json()["redis"]
        assert redis["writer"] == writer.name
        assert redis["failover"]["standbys"] == [standby.name]
        assert sorted(node.column("SELECT page FROM visits")) == list("aabbcc")

    for node in writer, standby:
        wait(has_resumed, node)
    writer.wait_api_as_recorded()
    before = site.recorded["api"]["/v1/safety"]["redis"]["failover"]
    assert writer.get("/v1/safety").json()["redis"]["failover"]["term"] > before["term"]

    wait(writer.cli, "database writer", standby.name)
    wait(lambda: standby.get("/v1/safety").json()["redis"]["writer"] == standby.name)
    assert wait(standby.redis, "LRANGE queue 0 -1") == ["one", "two", "three"]
    assert standby.redis("GET greeting") == ["hello"]
    # A node saves its data before it takes a new copy.
    assert not [*site.srv.rglob("basic-agent-saved-*"), *site.srv.rglob("rows-*.jsonl")]
    # All nodes share /srv, where the app runs, so the agent reports what the others write there.
    other_homes = {f"/srv/{node.name}" for node in (standby, witness)}

    def assert_only_those():
        assert wait(lambda: writer.get("/v1/inspection").json()["at"] or False)
        subjects = [each.get("subject") or "" for each in cluster_findings(writer.api)]
        assert [it for it in subjects if "/".join(it.split("/")[:3]) not in other_homes] == []

    wait(assert_only_those)


def test_a_certificate_is_served_without_its_authority(unpack):
    site = unpack("certificate")
    node = RecordedNode(site, 1)
    node.start(env=clock_at(site.recorded["issued_at"] + 25 * 3600))
    node.wait_ready()
    certificate = ssl.PEM_cert_to_DER_cert(site.recorded["certificate"])
    wait(lambda: presented(node.proxy, "shop.example.test") == certificate)
    (before,) = site.recorded["api"]["/v1/certificates"]["items"]
    (after,) = node.get("/v1/certificates").json()["items"]
    assert before.items() <= after.items()
    node.wait_api_as_recorded()


@pytest.fixture
def detected(unpack):
    """The founder and a joining node, before their first start."""
    site = unpack("detect")
    return [RecordedNode(site, number, "n{}-agent/basic-agent.toml") for number in (1, 2)]


def test_the_first_start_finishes_a_detected_set_up(detected):
    first, second = detected
    for node in detected:
        node.start()
        node.wait_ready()
    # The app gets its variables from the recorded file.
    response = wait(lambda: request(second.proxy, "/uploads/note").expect(200))
    assert response.text == "n1" and response.headers["Server"].startswith("throwaway")
    wait(lambda: (second.home / "uploads/note").read_text() == "n1")
    wait(lambda: second.column("SELECT name FROM items") == ["n1"])
    saved = second.site.srv / "n2-agent/basic-agent-data/before-join"
    assert (saved / "directories/uploads/note").read_text() == "n2"
    assert column(saved / "shop.db", "SELECT name FROM items") == ["n2"]
    assert not list(first.site.srv.rglob("takeover.json"))


@since_cab6fb7e
def test_an_interrupted_set_up_is_refused_until_its_journal_is_undone(detected):
    node = detected[0]
    journal = f"{node.config}.journal"
    refusal = node.cli(f"init --detect --yes --app 127.0.0.1:{node.app}", code=1)
    assert "an earlier set-up was interrupted" in refusal and journal in refusal
    run(*node.site.confined(AGENT, "undo-setup", f"/srv/{journal}"))
    assert not list((node.site.srv / "n1-agent").iterdir())
    assert node.column("SELECT name FROM items") == ["n1"]


@pytest.mark.parametrize("release", ["0f04d4a5", "542483ad"])
def test_an_interrupted_set_up_is_refused_until_its_script_has_undone_it(detected):
    node = detected[0]
    script = f"{node.config}.undo"
    refusal = node.cli(f"init --detect --yes --app 127.0.0.1:{node.app}", code=1)
    assert "an earlier set-up was interrupted" in refusal and script in refusal
    run(*node.site.confined("sh", script))
    assert not list((node.site.srv / "n1-agent").iterdir())
    assert node.column("SELECT name FROM items") == ["n1"]
