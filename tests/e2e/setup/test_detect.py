"""`init --detect` and `join --detect` without systemd, and the findings about unreplicated state.

soak_detect.py has `--service`, and real applications.
"""

import os
import re
import signal
import socket
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from harness import engines
from harness.cluster import Cluster
from harness.nodes import account
from harness.shops import SECRET, SERVER, Shop
from harness.support import (
    BINARIES,
    SCRIPTS,
    Process,
    cluster_findings,
    free_ports,
    request,
    run,
    wait,
    wait_no_findings,
)

NOBODY = ("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups")
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs another user")
NO_DATABASE = "--database=none"
# Keeps a note in a row and a file.
NOTES = """if self.command == "PUT":
            write(f"uploads/{name}", os.environ["SESSION_KEY"][:3] + name)
            db.execute("INSERT INTO notes VALUES (?)", [name])
        elif name not in ("", "healthz"):
            found = db.execute("SELECT * FROM notes WHERE name = ?", [name]).fetchall()
            status, body = (200, open(f"uploads/{name}").read()) if found else (404, "")"""


@pytest.fixture
def new_host(directory):
    with Cluster(directory) as cluster:

        def new_host():
            [host] = cluster.add(1)
            host.shop = Shop(host)
            return host

        yield new_host


@pytest.fixture
def host(new_host):
    return new_host()


@pytest.fixture
def redis(directory):
    """The port of a Redis server."""
    port, process = free_ports(), Process(directory / "redis.log")
    process.start("redis-server", "--bind", "127.0.0.1", "--port", port, "--save", "")
    wait(lambda: socket.create_connection(("127.0.0.1", port)).close())
    yield port
    process.kill()


def token_in(output):
    return output.split()[-1]


def relative(host, paths):
    paths = paths.values() if isinstance(paths, dict) else paths
    return sorted(os.path.relpath(path, host.shop.home) for path in paths)


@pytest.mark.soak
def test_three_servers_started_by_hand_become_one_cluster(new_host):
    hosts = first, second, third = [new_host() for _ in range(3)]
    for host in hosts:
        host.shop.start("db = database('shop.db')", NOTES)
        request(host.app_port, f"/{host.name}", method="PUT").expect(200)
        # A file that every installation has, and that is newest on the last.
        (host.shop.home / "uploads/key").write_text(host.name)
    token = token_in(first.shop.detect("init"))
    assert first.app.running and first.shop.settings()["app"]["health"] == "/healthz"
    first.shop.start_agent()
    for host in second, third:
        (host.shop.own / "basic-agent-data").mkdir()
        host.shop.detect("join", token=token)
        host.shop.start_agent()
    assert not any(host.app.running for host in hosts)
    wait(lambda: len(request(first.api, "/v1/database").json()["failover"]["standbys"]) == 2)
    request(third.proxy, "/late", method="PUT").expect(200)
    for host in hosts:
        wait(lambda host=host: host.shop.findings() == [])
        assert (host.shop.home / "uploads/key").read_text() == "n1"
        host.shop.cli("config", "show")
    saved = second.shop.own / "basic-agent-data/before-join"
    assert (saved / "directories/uploads/key").read_text() == "n2" and (saved / "shop.db").exists()

    third.shop.launch(sys.executable, "-m", "http.server", "--bind=127.0.0.1", third.app_port)
    wait(lambda: "only the writer may run it" in str(third.shop.findings()))
    third.app.kill()

    first.agent.kill()
    for name in "n1", "late":
        wait(lambda name=name: request(second.proxy, f"/{name}").text == SECRET[:3] + name)
    request(second.proxy, "/n2").expect(404)


@pytest.mark.engines(*engines.SERVERS)
@pytest.mark.ci_engine("mariadb")
def test_a_database_server_started_by_hand_is_taken_over(new_host, engine):
    hosts = first, second = new_host(), new_host()
    with ExitStack() as stack:
        for host in hosts:
            db = engines.create(engine, host.shop.home.with_name("db"))
            stack.callback(db.kill)
            db.wipe()
            host.shop.launch(
                BINARIES / "sample-server", f"--port={host.app_port}", f"--database={db.url}"
            )
            account(host.app_port, "register", host.name).expect(200)
            if host is first:
                # A URL without a user names the database, and the agent still gets its account.
                given = [f"--database={db.url.replace('root@', '')}"] * (engine != "postgres")
        output = first.shop.detect("init", *given)
        database = first.shop.settings()["database"]
        assert database["topology"] == "primary" and "basic_agent@" in database["url"]
        assert Path(database["password_file"]).read_text() not in output
        # A recipe knows the sample server.
        assert first.shop.settings()["app"]["run_on"] == "all"
        first.shop.start_agent()
        second.shop.detect("join", token=token_in(output))
        second.shop.start_agent()
        wait(lambda: account(second.app_port, "login", "n1").expect(200))
        account(second.app_port, "login", "n2").expect(401)
        account(second.proxy, "register", "bob").expect(200)
        assert first.shop.settings()["proxy"]["strategy"] == "round-robin"
        # The app responds, so visitors do not learn the nodes' addresses.
        assert request(second.proxy, "/api/v1/cluster/status").json() == {"enabled": False}
        # The writer's idle app does not wait for a handover that begins only after it has stopped.
        first.agent.kill(signal.SIGTERM)
        assert "still has requests" not in first.agent.log.read_text()
        wait(lambda: account(second.proxy, "register", "eve").expect(200))


@pytest.mark.engines("postgres")
def test_a_takeover_keeps_the_servers_addresses_and_opens_no_login(host, engine, root):
    db = engines.create(engine, host.shop.home.with_name("db"))
    host.cleanup.callback(db.kill)
    db.wipe()
    host.shop.start()
    given = f"--database={db.url.replace('postgres@', '')}"
    rules = db.directory.with_suffix(".socket.hba")
    rules.write_text("local all all peer\nhost all all 127.0.0.0/8 trust\n")
    rules.chmod(0o644)
    # The path of a socket must be short.
    sockets = root / "sockets"
    sockets.mkdir()
    sockets.chmod(0o777)
    options = [f"--hba-file={rules}", f"-k{sockets}"]

    db.process.kill(db.shutdown_signal)
    db.process.start(SCRIPTS / "database-server", engine, db.directory, db.port, *options, "-h", "")
    wait(run, "pg_isready", "-h", sockets, "-p", db.port)
    socket_url = f"--database=postgres://postgres@/app?host={sockets}&port={db.port}"
    refusal = host.shop.detect("init", socket_url, "--directory=", code=1)
    assert "without a password as postgres" in " ".join(refusal.split())

    db.start(*options, "-h127.0.0.1,127.0.0.5")
    host.shop.detect("init", given, "--directory=")
    assert host.shop.settings()["database"]["listen"] == [f"127.0.0.5:{db.port}"]


@pytest.mark.parametrize(
    ("installed", "setup", "database", "directories", "ignore"),
    [
        (["uploads/", "static/a.png", "lib/a.py", "logs/"], "", None, ["uploads"], []),
        (["wiki/Home.md", "templates/a.html"], "", None, ["wiki"], []),
        (["src/a.py"], "write('src/pages/a.txt')", None, ["src/pages"], []),
        (["lib/a.py"], "write('todo.json')", None, ["."], ["/lib", "/out", "/out.*", "/server.py"]),
        ([], "database('shop.db').close()", "shop.db", [], []),
        ([], "a = database('a b,c/梁.db'); b = database('x/z')", "a b,c/梁.db", ["a b,c", "x"], []),
        ([], "write('x/b'); b = open('x/b', 'r+'); fcntl.flock(b, 2)", None, ["x"], []),
        (["a/data/", "b/data/", "a/a.py", "b/b.py"], "", None, ["a/data", "b/data"], []),
        (
            [],
            "write('data/000003.log'); log = open('data/a.log', 'w')",
            None,
            ["data"],
            ["/a.log", "/a.log.*"],
        ),
    ],
    ids=range(9),
)
def test_data_is_distinguished_from_code(host, installed, setup, database, directories, ignore):
    host.shop.install(*installed)
    host.shop.start(setup)
    host.shop.detect("init", *[NO_DATABASE] * (not database))
    settings = host.shop.settings()
    url = settings.get("database", {}).get("url")
    assert url == (database and f"sqlite:{host.shop.home / database}")
    assert relative(host, settings["app"].get("directories", [])) == directories
    assert settings["app"].get("ignore", []) == ignore
    assert settings["app"]["run_on"] == "writer"


def test_a_directory_is_found_through_a_configuration_file(host, directory):
    store = directory / "elsewhere"
    store.mkdir()
    (host.shop.home / "shop.ini").write_bytes(f"\ufeff[x]\r\nstorage_folder = {store}\r\n".encode())
    host.shop.start("", "status = 401", "--config=shop.ini")
    host.shop.detect("init", NO_DATABASE)
    app = host.shop.settings()["app"]
    assert app["directories"] == [str(store)]
    assert (app["health"], app["probe_statuses"]) == ("/", ["200-399", "401"])


def test_a_directory_that_git_fills_is_listed_and_not_replicated(host):
    host.shop.install("app.py", "mails/a.txt", "data/towns.csv", "photos/logo.png", "scans/.keep")
    run("sh", "-ec", 'cd "$0"; git init; git add .', host.shop.home)
    host.shop.install("photos/ann.png", "cache/")
    host.shop.start()
    output = host.shop.detect("init", NO_DATABASE)
    settings = host.shop.settings()
    assert relative(host, settings["app"]["directories"]) == ["photos", "scans"]
    left_out = [line for line in output.splitlines() if line.startswith("  left out")]
    for name, why in ("mails", "git tracks"), ("data", "git tracks"), ("cache", "a cache"):
        assert any(f"{host.shop.home / name} " in line and why in line for line in left_out), output
    assert settings["proxy"]["buffer_request_bodies"]


def test_a_rejected_host_name_is_no_sign_of_health(host):
    host.shop.start("", "status = 200 if self.headers['Host'] == 'shop.example.org' else 400")
    assert_refused(host, "400", "app.probe_host", command=("init", NO_DATABASE))
    host.shop.install("website/")
    (host.shop.home / "website/settings.py").write_text("ALLOWED_HOSTS = ['.shop.example.org']")
    host.shop.detect("init", NO_DATABASE)
    app = host.shop.settings()["app"]
    assert app["probe_host"] == "shop.example.org" and "probe_statuses" not in app


def test_an_app_that_fails_without_its_name_is_probed_by_name(host):
    host.shop.start("", "status = 200 if self.headers['Host'] == 'shop.example.org' else 503")
    assert_refused(host, "503", "app.probe_host", command=("init", NO_DATABASE))
    host.shop.install("website/")
    (host.shop.home / "website/settings.py").write_text("ALLOWED_HOSTS = ['shop.example.org']")
    host.shop.detect("init", NO_DATABASE)
    assert host.shop.settings()["app"]["probe_host"] == "shop.example.org"


def test_a_service_that_the_app_calls_is_named_and_its_files_are_covered(host, directory):
    home, port, service = directory / "resumes", free_ports(), Process(directory / "resumes.log")
    (home / "uploads").mkdir(parents=True)
    (home / "server.py").write_text(SERVER.format(setup="", serve="name and write(f'{name}/a')"))
    host.cleanup.callback(service.kill)
    service.start("env", "-C", home, sys.executable, "server.py", port)
    wait(request, port, "/")
    host.shop.start("", "pass", f"--resumes=http://127.0.0.1:{port}/api")
    output = host.shop.detect("init", NO_DATABASE)
    assert f"127.0.0.1:{port}" in output and "configure --set services.NAME.command" in output
    assert host.shop.settings()["app"]["directories"] == [str(home / "uploads")]

    request(port, "/drafts").expect(200)
    connect = f"link = socket.create_connection(('127.0.0.1', {port}))"
    (host.shop.home / "server.py").write_text(SERVER.format(setup=connect, serve="pass"))
    host.shop.start_agent()
    findings = wait(lambda: host.shop.inspection()["findings"] or False)
    subjects = {finding["subject"]: finding["kind"] for finding in findings}
    expected = {str(home / "drafts"): "state-not-replicated", f"127.0.0.1:{port}": "task-unmanaged"}
    assert subjects == expected


def test_a_database_that_is_opened_for_each_use_is_found_by_its_url(host):
    file = host.shop.home.with_name("elsewhere.db")
    host.shop.start(f"database('{file}').close()", "pass", f"--db=sqlite://{file}?mode=rwc")
    host.shop.detect("init")
    assert host.shop.settings()["database"]["url"] == f"sqlite:{file}"


def test_the_app_keeps_its_umask_and_survives_an_agent_that_cannot_start(host):
    host.shop.start("os.umask(0o077)", "name == 'upload' and write('uploads/a')")
    host.shop.detect("init", NO_DATABASE)
    with socket.create_server(("127.0.0.1", host.proxy)):
        host.shop.cli("run", code=1)
    assert host.app.running
    script = host.shop.home / "server.py"
    script.write_text(script.read_text().replace("os.umask(0o077)", ""))
    host.shop.start_agent()
    request(host.proxy, "/upload").expect(200)
    assert (host.shop.home / "uploads/a").stat().st_mode & 0o777 == 0o600


def test_a_write_among_code_files_is_reported(host):
    host.shop.install("static/site.js")
    host.shop.start("write('notes.json')", "name == 'upload' and write('static/uploads/a.png')")
    host.shop.detect("init", NO_DATABASE)
    assert "/static" in host.shop.settings()["app"]["ignore"]
    host.shop.start_agent()
    request(host.proxy, "/upload").expect(200)
    assert "remove it from [app] ignore" in host.shop.cli("doctor")


def test_what_a_replicated_directory_does_not_protect_is_reported(host, directory):
    data, disk = host.shop.home / "data", directory / "disk"
    host.shop.install("data/index/", "data/queues/", "data/media/")
    disk.mkdir()
    (data / "media/videos").symlink_to(disk)
    host.shop.start("""
import mmap, os
write('data/counters'); os.setxattr('data/counters', 'user.checksum', b'1')
with open('data/counters', 'r+b') as file: file.truncate(8); mapped = mmap.mmap(file.fileno(), 8)
write('data/media/videos/2025/a')
db = database('data/shop.db'); db.execute('PRAGMA journal_mode = WAL')
names = 'users.db', 'index/MANIFEST-000002', 'queues/MANIFEST-000002', 'upload.part'
files = [open(f'data/{name}', 'w') for name in names]
fcntl.flock(files[0], fcntl.LOCK_EX)""")
    ports = {"peer": host.peer, "api": host.api, "proxy": host.proxy}
    flags = [f"--{name}-listen=127.0.0.1:{port}" for name, port in ports.items()]
    flags += [f"--app=127.0.0.1:{host.app_port}", f"--directory={data}", "--run-on=writer"]
    host.shop.cli("init", *flags, "--database=none", "--set=app.ignore=/queues/")
    host.shop.start_agent()
    findings = wait(lambda: host.shop.inspection()["findings"] or False)
    subjects = [finding["subject"] for finding in findings]
    paths = data / "counters", data / "index", data / "users.db", disk
    assert subjects == [*map(str, paths), "attributes"]


def assert_refused(host, *words, command=("init",), **options):
    output = host.shop.detect(*command, code=1, **options)
    assert all(word in output for word in words), output
    assert os.listdir(host.shop.own) == []


def test_an_unknown_fact_names_its_flag(host, new_host, directory):
    assert_refused(host, "not running", "--app URL")
    host.shop.start("db = database('shop.db')")
    assert_refused(host, "shop.db", "no terminal", "--yes", confirms=False)
    assert host.app.running

    front = new_host()
    (directory / "nginx.conf").write_text(f"""daemon off; master_process off; pid nginx.pid;
        events {{}} http {{ access_log off; server {{ listen 127.0.0.1:{front.app_port};
        location / {{ proxy_pass http://127.0.0.1:{host.app_port}; }} }} }}""")
    front.shop.launch("/usr/sbin/nginx", "-p", directory, "-e", "stderr", "-c", "nginx.conf")
    assert_refused(front, "behind nginx", "--app-unit")
    assert "not inspected" in front.shop.detect(
        "init", f"--database=sqlite:{host.shop.home}/shop.db"
    )

    remote = new_host()
    url = f"postgresql+psycopg://shop:{SECRET}@127.0.0.1:{free_ports()}/shop"
    remote.shop.start("", "pass", f"--db={url}")
    assert_refused(remote, "another host", "--topology shared")


@pytest.mark.engines(*engines.SERVERS)
@pytest.mark.one_engine
def test_of_two_databases_the_operator_chooses_and_the_other_stays_here(host, databases, engine):
    db = databases[engine][0]
    db.wipe()
    connect = f"connection = socket.create_connection(('127.0.0.1', {db.port}))"
    # The server closes a connection that does not log in.
    host.shop.start("db = database('shop.db')", f"global connection; {connect}")
    # On the writer alone, both would be replicated.
    said = host.shop.detect("init", "--run-on=all", code=1)
    assert all(
        word in said for word in ("several databases", "shop.db", str(db.port), "--database")
    )
    host.shop.detect("init", f"--database=sqlite:{host.shop.home}/shop.db")
    [store] = host.shop.settings()["stores"].values()
    assert store["node"] == host.shop.node.name and f"127.0.0.1:{db.port}" in store["addresses"]
    # Without that table, the agent reports the server.
    config = host.shop.node.config
    config.write_text(re.sub(r"(?m)^\[stores\..*\n(?:[^\[\n].*\n|\n)*", "", config.read_text()))
    host.shop.start_agent()
    wait(lambda: [it["subject"] for it in host.shop.findings()] == [f"127.0.0.1:{db.port}"])


@needs_root
def test_a_lack_of_permission_is_stated(host):
    host.shop.start("db = database('shop.db')")
    os.chown(host.shop.own, 65534, 65534)
    assert_refused(host, "permission", "sudo", prefix=NOBODY)
    host.shop.detect("init", NO_DATABASE, prefix=NOBODY)
    host.agent.start(*NOBODY, BINARIES / "basic-agent", "run", "--config", host.config)
    wait(lambda: "permission" in host.shop.inspection()["skipped"])
    assert "not inspected" in host.shop.cli("status")
    assert "permission" in host.shop.cli("doctor", prefix=NOBODY)
    assert "shop.db" in host.shop.cli("doctor")


def test_join_refuses_a_members_own_app_and_files(host, new_host):
    host.shop.start("write('uploads/a')")
    token = token_in(host.shop.detect("init", NO_DATABASE))
    other = new_host()
    assert_refused(other, "start that node's agent", command=("join",), token=token)
    host.shop.start_agent()
    assert_refused(other, "another node's", command=("join",), token=token)
    wait(request, host.app_port, "/")
    other.app_port = host.app_port
    assert_refused(other, "already runs the app", command=("join",), token=token)
    assert (host.shop.home / "uploads/a").exists()


def test_unreplicated_state_is_reported_until_it_is_dismissed(host, redis):
    host.shop.install(
        "static/old.png", "uploads/", "yarn.lock", *(f"drafts/{n}" for n in range(3000))
    )
    host.shop.start(f"""
db = database('shop.db'); database('carts.db').close(); db.execute("ATTACH 'carts.db' AS carts")
redis = socket.create_connection(('127.0.0.1', {redis}))
write('drafts/a'); write('README.md'); write('uploads/a')
write('uploads/.store.lock', ''); write('logs/a')""")
    ports = {"peer": host.peer, "api": host.api, "proxy": host.proxy}
    flags = [f"--{name}-listen=127.0.0.1:{port}" for name, port in ports.items()]
    data = (f"--database=sqlite:{host.shop.home}/shop.db", f"--directory={host.shop.home}/uploads")
    host.shop.cli("init", f"--app=127.0.0.1:{host.app_port}", "--topology=per-node", *flags, *data)
    advice = {
        f"{host.shop.home}/carts.db": "[database] topology",
        f"127.0.0.1:{redis}": "one Redis server",
        f"{host.shop.home}/drafts": "[app] directories",
        "locks": 'run_on = "writer"',
    }
    assert all(text in host.shop.cli("doctor") for text in advice.values())

    host.shop.start_agent()
    findings = wait(lambda: host.shop.inspection()["findings"] or False)
    assert [finding["subject"] for finding in findings] == list(advice)
    assert all(advice[finding["subject"]] in finding["next"] for finding in findings)
    status = host.shop.cli("status")
    assert all(finding["fact"] in status for finding in findings)
    assert len(cluster_findings(host.api)) == 4
    assert "basic_agent_app_unreplicated 4" in request(host.api, "/metrics").text

    dismiss = f'[app]\ndismiss = ["{host.shop.home}", "127.0.0.1:{redis}", "locks"]'
    host.config.write_text(host.config.read_text().replace("[app]", dismiss))
    host.shop.cli("reload")
    status = host.shop.cli("status")
    assert "not replicated" not in status and "4 dismissed" in status
    wait_no_findings(host.api)
    is_machine_well = not request(host.api, "/v1/status").json()["findings"]
    assert "all is well" in host.shop.cli("status") or not is_machine_well
    assert "not replicated" not in host.shop.cli("doctor")
