"""`setup` on a server with MariaDB, and a service with PostgreSQL. Run by `scripts/soak mirror`."""

from harness.steps.systemd import report, set_up, wait_writer
from harness.support import wait
from mirror.servers import STORAGE, get, setup, wait_settled

# The front passes /scores on to the service. Each adds the path's last part to its own table.
PROGRAM = """import http.server, os, subprocess, sys, urllib.request
URL = os.environ["DATABASE_URL"]
def query(sql):
    if URL.startswith("postgres"):
        return subprocess.check_output(["psql", "-XqAt", URL, "-c", sql])
    login = ["-h127.0.0.1", "-ujobs", "-ppw", "jobs"]
    return subprocess.check_output(["mariadb", "-NB", *login, "-e", sql])
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path.startswith("/scores"):
            body = urllib.request.urlopen(os.environ["SCORES_URL"] + self.path[7:]).read()
        else:
            if self.path.startswith("/add/"):
                query(f"insert into marks values ('{self.path[5:]}')")
            body = query("select * from marks order by 1")
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
"""
UNIT = """[Service]
User=jobs
WorkingDirectory=/srv/jobs/{name}
Environment={variables}
ExecStart=/usr/bin/python3 /srv/jobs/program.py {port}
[Install]
WantedBy=multi-user.target
"""
SCORES = "postgres://scores:pw@127.0.0.1:5432/scores"
PROGRAMS = {
    "front": (8080, "DATABASE_URL=mysql://jobs:pw@127.0.0.1/jobs SCORES_URL=http://127.0.0.1:7000"),
    "scorer": (7000, f"DATABASE_URL={SCORES}"),
}
APP = "--app http://127.0.0.1:8080"


def install(host):
    host.write("/srv/jobs/program.py", PROGRAM)
    for name, (port, variables) in PROGRAMS.items():
        unit = UNIT.format(name=name, port=port, variables=variables)
        host.write(f"/etc/systemd/system/{name}.service", unit)
    host.sh(f"""pg_createcluster 17 main -- --no-sync
        mariadb-install-db --user=mysql --skip-test-db
        systemctl daemon-reload; systemctl enable --now mariadb postgresql postgresql@17-main
        mariadb -e "create database jobs; create table jobs.marks (id varchar(20) primary key);
            grant all on jobs.* to jobs@'127.0.0.1' identified by 'pw'"
        runuser -u postgres -- psql -c "create role scores login password 'pw'" \\
            -c 'create database scores owner scores'
        psql {SCORES} -c 'create extension citext' -c 'create table marks (id citext primary key)'
        useradd -r jobs; mkdir /srv/jobs/front /srv/jobs/scorer
        systemctl enable --now front scorer""")
    add(host, "a")


def add(host, mark):
    for path in ":8080", ":8080/scores":
        wait(get, host, f"{path}/")
        get(host, f"{path}/add/{mark}")


def marks(host):
    return ["".join(wait(get, host, path).split()) for path in (":8080/", ":8080/scores/")]


def wait_together(hosts):
    def together():
        writer = wait_writer(hosts, "front")
        status = report(writer, "database --name scores status")
        assert status["writer"] == report(writer, "database status")["writer"]
        assert len(status["failover"]["standbys"]) == len(hosts) - 1
        return writer

    return wait(together)


def test_both_servers_are_found_copied_moved_and_given_back(hosts):
    first, second, third = cluster = hosts(3)
    install(first)
    token = set_up(first, setup(first, APP))
    first.sh("grep -F '[databases.scores]' /etc/basic-agent/basic-agent.toml")

    control = "/usr/share/postgresql/17/extension/citext.control"
    second.sh(f"mv {control} /var/tmp")
    assert "that this host lacks" in second.sh(f"! {setup(second, token=token)} 2>&1")
    second.sh(
        f"test ! -e /var/lib/postgresql/17/main/PG_VERSION; mv /var/tmp/citext.control {control}"
    )
    for host in second, third:
        set_up(host, setup(host, token=token))
    wait_settled(cluster)
    add(wait_together(cluster), "b")

    first.sh("basic-agent handover --test")
    writer = wait_together(cluster)
    add(writer, "c")
    writer.destroy()
    left = [host for host in cluster if host is not writer]
    writer = wait_together(left)
    assert marks(writer) == ["abc"] * 2

    add(writer, "d")
    [standby] = set(left) - {writer}
    # The writer's copy of the further server falls behind, and must not become the only one.
    server = "/usr/lib/postgresql/17/bin/postgres"
    postmaster = "$(head -1 /var/lib/postgresql/17/main/postmaster.pid)"
    writer.sh(f"mv {server} /var/tmp; kill -QUIT {postmaster}")

    def has_fallen_behind():
        status = report(writer, "database --name scores status")
        return status["writer"] == standby.name and not status["failover"]["standbys"]

    wait(has_fallen_behind)
    assert "is not in sync" in writer.sh("! basic-agent uninstall --yes 2>&1")
    writer.sh(f"mv /var/tmp/postgres {server}")
    assert wait_together(left) is writer

    standby.sh("basic-agent uninstall --yes")
    writer.sh("basic-agent uninstall --yes")
    assert marks(writer) == ["abcd"] * 2
    roles = "select rolname from pg_roles where rolname like 'basic%'"
    assert writer.sh(f'cd /; runuser -u postgres -- psql -XAt -c "{roles}"') == ""


def test_an_empty_host_recovers_both_servers(hosts):
    first, from_log, from_dump = hosts(3)
    install(first)
    first.sh(f"mkdir {STORAGE}/backups; umask 077; openssl rand -hex 32 >/etc/backup.key")
    backup = f"dir={STORAGE}/backups", "key_file=/etc/backup.key", "continuous=true"
    set_up(first, setup(first, " ".join([APP, *(f"--set backup.{each}" for each in backup)])))
    for host in from_log, from_dump:
        host.write("/etc/recovery.key", first.sh("cat /etc/backup.key"))
        host.sh("chmod 600 /etc/recovery.key")
    wait(first.sh, f"ls {STORAGE}/backups/*/mirror/*")
    [scheduled] = wait(first.sh, f"ls {STORAGE}/backups/*.backup").split()
    add(first, "b")
    wait(lambda: report(first, "backup list")["restorable"][-1])
    first.sh("systemctl stop basic-agent")
    first.destroy()

    key = "--key-file /etc/recovery.key"
    set_up(from_log, setup(from_log, f"--recover {STORAGE}/backups {key}"))
    assert marks(from_log) == ["ab"] * 2
    from_log.destroy()
    elsewhere = "--set backup.dir=/srv/backups"
    from_dump.sh("mkdir /srv/backups")
    set_up(from_dump, setup(from_dump, f"--recover {scheduled} {key} {elsewhere}"))
    assert marks(from_dump) == ["a"] * 2
