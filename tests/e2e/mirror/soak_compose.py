"""`setup` brings a Compose project to hosts that have only Docker. Run by `scripts/soak mirror`."""

import shutil
from pathlib import Path

from containers.docker import SHARED, docker_hosts
from containers.hosts import APP, PROXY
from containers.projects import LEDGER
from containers.service import (
    EXPECTED,
    SHOP,
    assert_stored,
    call,
    install_shop,
    runs_worker,
    wait_writer,
)
from harness.steps.backups import restorable_moment
from harness.steps.systemd import detect, init, install_agent, report, set_up
from harness.support import SCRIPTS, run, wait
from mirror.servers import STORE, setup

IMAGE = "localhost/shop:1"
NGINX = f"""pid /run/nginx.pid;
events {{}}
http {{ server {{ listen 80; location / {{ proxy_pass http://localhost:{APP}; }} }} }}
"""


def build(host, version):
    host.build(IMAGE, "FROM localhost/python", f"ENV VERSION={version}")


def has_version(host, version):
    return f"VERSION={version}" in host.sh(f"docker image inspect {IMAGE}")


def stored_mib(host):
    return int(host.sh(f"du -sm {STORE}/objects").split()[0])


def test_a_project_and_its_built_image_survive_their_host(directory):
    with docker_hosts(directory, SHOP.images) as boot:
        first, *others = hosts = boot(3)
        install_shop(first)
        build(first, "v1")
        first.compose("up -d")
        wait(call, first, APP, "/health")
        call(first, APP, "/a", "")
        token = set_up(first, setup(first, f"--app http://127.0.0.1:{APP}"))
        for host in others:
            install_agent(host)
            set_up(host, setup(host, token=token))
        assert wait_writer(hosts) is first

        before = stored_mib(others[0])
        build(first, "v2")
        first.sh("echo NOTE=changed >>shop/.env")
        first.compose("up -d")
        for host in others:
            wait(has_version, host, "v2")
            wait(host.sh, "grep NOTE shop/.env")
            wait(lambda host=host: not host.sh("docker images --quiet --filter dangling=true"))
            assert not runs_worker(host)
        assert stored_mib(others[0]) < before + 5
        assert wait_writer(hosts) is first
        call(first, PROXY, "/b", "")

        first.compose("""exec -T db psql -U shop -c "alter role shop password 'new'" """)
        first.sh("sed -i '/DATABASE_URL\\|POSTGRES_/s/${PASSWORD}/new/' shop/compose.yaml")
        first.compose("up -d")
        for host in others:
            assert "CREATE TABLE" in wait(host.compose, "exec -T db pg_dump -U shop shop")
        wait(call, first, PROXY, "/c", "")

        first.destroy()
        assert_stored(others[0], PROXY, ["a", "b", "c"])
        assert call(others[1], PROXY, "/").json() == "v2"


def test_a_project_behind_the_hosts_nginx_is_found_without_a_flag(directory):
    web = Path(run(SCRIPTS / "test-system", "debian-13-web").strip())
    with docker_hosts(directory, SHOP.images) as boot:
        [host] = boot(1)
        install_shop(host)
        build(host, "v1")
        host.compose("up -d")
        for path in "usr/sbin/nginx", "usr/lib/systemd/system/nginx.service":
            shutil.copy(web / path, host.path(f"/{path}"))
        host.write("/etc/nginx/nginx.conf", NGINX)
        host.sh("mkdir -p /var/log/nginx /var/lib/nginx; systemctl enable --now nginx")
        wait(call, host, 80, "/a", "")

        set_up(host, setup(host))
        host.sh("grep -x 'container = \"web\"' /etc/basic-agent/basic-agent.toml")
        call(host, 80, "/b", "")
        assert_stored(host, 80, ["a", "b"])


def install_ledger(host):
    install_agent(host)
    for name, text in {".env": LEDGER.variables, **LEDGER.files}.items():
        host.write(f"shop/{name}", text)


def start_ledger(host):
    install_ledger(host)
    host.compose("up -d")
    wait(call, host, APP, "/a", "")


def wait_together(hosts):
    """Returns the writer of both servers, once the other hosts are their standbys."""

    def together():
        [writer] = [host for host in hosts if "web" in host.running()]
        for name in "", "--name scores":
            status = report(writer, f"database {name} status")
            assert status["writer"] == writer.name, status
            assert len(status["failover"]["standbys"]) == len(hosts) - 1, status
        return writer

    return wait(together)


def assert_given_back(host, names):
    assert "cannot drop" not in host.sh("basic-agent uninstall --yes 2>&1")
    assert_stored(host, APP, names)
    assert host.sh("ls -A shop").split() == [".env", "app.py", "compose.yaml"]
    accounts = host.compose("exec -T db mariadb -proot-secret -Ne 'select user from mysql.user'")
    accounts += host.compose("exec -T scores psql -U shop scores -Atc 'select * from pg_user'")
    assert "basic_agent" not in accounts and accounts.count("shop") == 2, accounts


def test_both_database_servers_of_a_project_survive_their_host(directory):
    with docker_hosts(directory, LEDGER.images) as boot:
        first, *others = hosts = boot(3)
        start_ledger(first)
        token = set_up(first, setup(first, f"--app http://127.0.0.1:{APP}"))
        first.sh("grep -F '[databases.scores]' /etc/basic-agent/basic-agent.toml")
        for host in others:
            install_agent(host)
            set_up(host, setup(host, token=token))
        assert wait_together(hosts) is first

        def has_no_findings():
            findings = report(first, "status")["findings"]
            assert [it for it in findings if it["kind"] not in EXPECTED] == []

        wait(has_no_findings)
        call(others[0], PROXY, "/b", "")
        query = "exec -T scores psql -U shop scores -Atc 'select count(*) from marks'"
        assert others[1].compose(query) == "2\n"

        first.sh(f"basic-agent handover {others[0].name}")
        assert wait_together(hosts) is others[0]
        wait(call, first, PROXY, "/c", "")

        others[0].destroy()
        left = [first, others[1]]
        wait(call, first, PROXY, "/d", "")
        writer = wait_together(left)
        assert_stored(writer, PROXY, ["a", "b", "c", "d"])

        [standby] = set(left) - {writer}
        standby.sh("basic-agent uninstall --yes")
        assert_given_back(writer, ["a", "b", "c", "d"])


def test_a_further_server_of_a_project_is_checked_at_a_join_and_recovered(directory):
    """MariaDB is the further server here, and its variables give no login."""
    store, key = f"{SHARED}/backups", f"{SHARED}/backup.key"
    backup = f"dir={store}", f"key_file={key}", "continuous=true"
    flags = [f"--set backup.{each}" for each in backup] + ["--set database.container=scores"]
    with docker_hosts(directory, LEDGER.images) as boot:
        first, newer, empty = boot(3)
        start_ledger(first)
        login = "MARIADB_ROOT_PASSWORD: root-${PASSWORD}"
        text = LEDGER.files["compose.yaml"].replace(login, "MARIADB_RANDOM_ROOT_PASSWORD: 1")
        first.write("shop/compose.yaml", text)
        first.compose("up -d")
        assert_stored(first, APP, ["a"])
        first.write(key, "k" * 32, 0o600)
        token = set_up(first, init(first, APP, " ".join(flags)))
        first.sh("grep -F '[databases.db]' /etc/basic-agent/basic-agent.toml")

        install_ledger(newer)
        program = "/usr/local/bin/mariadbd"
        script = f"printf '#!/bin/sh\\necho mariadbd Ver 99.1.0' >{program}; chmod +x {program}"
        newer.build("localhost/mariadb", "FROM localhost/mariadb", f"RUN {script}")
        said = newer.sh(detect(newer, "join", token=token), code=1)
        assert "server for [databases.db] is 99.1" in said, said

        wait(call, first, PROXY, "/b", "")
        moment = restorable_moment(first)
        call(first, PROXY, "/undone", "")
        wait(first.sh, f"basic-agent restore --at {moment} --yes")
        assert_stored(first, PROXY, ["a", "b"])
        call(first, PROXY, "/c", "")
        restorable_moment(first)
        assert_given_back(first, ["a", "b", "c"])
        first.destroy()

        install_ledger(empty)
        recover = f"init --recover {store} --key-file {key} --advertise {empty.address}:9400"
        empty.sh(f"basic-agent {recover} --service --yes")
        assert_stored(empty, PROXY, ["a", "b", "c"])
