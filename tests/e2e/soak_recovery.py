"""The loss of all hosts, under a real systemd. Run by `scripts/soak recovery`, as root."""

import os
import re
import time
from contextlib import closing
from datetime import UTC, datetime
from itertools import count
from pathlib import Path

import pytest
import requests

from applications import DATABASE_PASSWORD, Client, install_unit, start_postgres
from machines import attach
from nodes import AGENT
from seaweedfs import ACCESS_KEY, SECRET, Proxy, SeaweedFS
from soak_detect import (
    PROXY,
    detect,
    drop_in,
    init,
    install_agent,
    kill,
    report,
    set_up,
    wait_well,
    wait_writer,
)
from support import SCRIPTS, parallel, repeating, wait
from test_continuous import primary  # noqa: F401
from test_recover import lose_and_recover

PORT, PLACE, CONFIG = 8080, "s3://bucket/shop", "/etc/basic-agent/basic-agent.toml"


@pytest.fixture
def mounts():
    return {
        "/mnt/deploy": SCRIPTS / "deploy",
        "/mnt/python": os.environ["PYTHONPATH"],
        "/opt/ledger.py": Path(__file__).with_name("ledger_app.py"),
        "/usr/bin/basic-agent": AGENT,
    }


@pytest.fixture
def endpoint(switch, root, engine):
    with closing(attach(switch, "storage", "10.0.0.254")) as network:
        with network:
            storage = SeaweedFS(root / f"seaweedfs-{engine}")
            proxy = Proxy(storage, address="10.0.0.254")
        with closing(storage), closing(proxy):
            yield proxy.url


def install(machine, engine, creates_database=False):
    """Installs the packages and the app. Only the first host gets the app's database."""
    account, url = f"ledger:{DATABASE_PASSWORD}@127.0.0.1", "sqlite:/srv/ledger/ledger.db"
    if engine == "postgres":
        start_postgres(machine)
        machine.sh("echo \"work_mem = '7MB'\" | tee -a /etc/postgresql/*/main/postgresql.conf")
        url = f"postgres://{account}:5432/ledger"
        create = f"""runuser -u postgres -- psql \
            -c "CREATE ROLE ledger LOGIN PASSWORD '{DATABASE_PASSWORD}'" \
            -c 'CREATE DATABASE ledger OWNER ledger'"""
    elif engine == "mariadb":
        machine.sh("systemctl enable --now mariadb")
        url = f"mysql://{account}:3306/ledger"
        create = f"""mariadb -e "CREATE DATABASE ledger;
            GRANT ALL ON ledger.* TO ledger@'127.0.0.1' IDENTIFIED BY '{DATABASE_PASSWORD}'" """
    machine.sh("useradd --system ledger; install -d -o ledger /srv/ledger")
    install_unit(machine, "ledger", f"/usr/bin/python3 /opt/ledger.py {url} {PORT}", "/srv/ledger")
    drop_in(machine, "ledger", "Environment=PYTHONPATH=/mnt/python")
    install_agent(machine)
    if creates_database:
        machine.sh("true" if engine == "sqlite" else create)
        machine.sh("install -d -o ledger /srv/ledger/uploads; systemctl start ledger")
        wait(Client(machine, PORT).send, "POST", "/0")


def join(machine, token):
    set_up(machine, detect(machine, f"join {token}"))


def recover(machine, key, flags=""):
    """Returns the join token, and the time that was restored."""
    machine.write("/root.key", key)
    own = f"--id {machine.name} --advertise {machine.address}:9400"
    command = f"basic-agent init --recover {PLACE} --key-file /root.key --service --yes {own}"
    token = set_up(machine, f"{command} {flags}")
    [moment] = re.findall(r"restored the state of (\S+)", machine.sh("cat /run/said"))
    return token, datetime.fromisoformat(moment).timestamp()


def restorable_until(machine):
    until = report(machine, "backup list")["restorable"][-1]["until"]
    return datetime.fromisoformat(until).timestamp()


class History:
    """When each entry was sent, and when it was acknowledged."""

    def __init__(self, first=1):
        self.numbers, self.sent, self.acknowledged = count(first), {}, {}

    def add(self, machine):
        number = next(self.numbers)
        self.sent[number] = time.time()
        try:
            Client(machine, PROXY).send("POST", f"/{number}")
        except (AssertionError, requests.RequestException):
            return False
        self.acknowledged[number] = time.time()

    def check(self, machine, moment, latest):
        """All that was acknowledged before the moment is there, and nothing sent after `latest`."""
        entries = wait(Client(machine, PROXY).send, "GET", "/entries").json()
        expected = {number for number, at in self.acknowledged.items() if at < moment}
        assert len(expected) >= 10
        for found in map(set, entries.values()):
            assert not expected - found
            assert not {number for number, at in self.sent.items() if at > latest} & found


def test_a_drill_passes_in_the_services_sandbox(boot, engine):
    [machine] = boot(1)
    install(machine, engine, creates_database=True)
    flags = "--set backup.dir=/var/lib/basic-agent/backups --set backup.continuous=true"
    set_up(machine, init(machine, PORT, flags))
    wait(restorable_until, machine)
    said = wait(machine.sh, f"basic-agent backup drill --config {CONFIG}")
    assert said.count("database: ") == 2 and "the drill passed" in said
    print(said, machine.sh(f"basic-agent status --config {CONFIG} | head -1"))


def test_a_cluster_returns_to_the_second_before_a_wrong_drop(boot, engine, endpoint):
    *old, first_new, second_new, third_new, last = machines = boot(7)
    parallel(lambda it: install(it, engine, creates_database=it is old[0]), machines)
    old[0].sh(f"""cd /etc/basic-agent; umask 077; openssl rand -hex 32 >backup.key
        printf 'aws_access_key_id = %s\\naws_secret_access_key = %s' {ACCESS_KEY} {SECRET} >s3""")
    settings = f"""url={PLACE} endpoint={endpoint} continuous=true
        key_file=/etc/basic-agent/backup.key credentials_file=/etc/basic-agent/s3"""
    flags = " ".join(f"--set backup.{setting}" for setting in settings.split())
    token = set_up(old[0], init(old[0], PORT, f"{flags} --set backup.interval=20s"))
    for machine in old[1:]:
        join(machine, token)
    wait_well(old)
    old[0].sh("""echo PASSWORD=swordfish >/run/env
        basic-agent config set web/app.env /run/env --secret""")
    key = old[0].sh(f"basic-agent backup recovery-key --config {CONFIG}")

    history, shared, before = History(), time.time(), None
    with repeating(lambda: before or history.add(old[len(history.sent) % 3])) as progress:
        for _ in range(2):
            writer = wait_writer(old, "ledger")
            drop_in(writer, "basic-agent", "Restart=no")
            kill(writer, "basic-agent", "KILL")
            wait_writer([machine for machine in old if machine is not writer], "ledger")
            progress()
            writer.sh("systemctl start basic-agent")
            # SQLite's unacknowledged commits are saved, and reported until they are deleted.
            writer.sh("rm -f /srv/ledger/ledger.db.saved-*")
            wait_well(old)
        writer = wait_writer(old, "ledger")
        taken = lambda: report(writer, "backup list")["last_success"]  # noqa: E731
        wait(lambda: datetime.fromisoformat(taken()).timestamp() > shared)
        progress()
        before = int(time.time())
        Client(writer, PROXY).send("POST", "/drop")
    wait(lambda: restorable_until(writer) > before + 2)

    first_new.write("/root.key", key)
    alive = f"basic-agent init --recover {PLACE} --key-file /root.key --service --yes"
    assert "a cluster still stores its backups" in first_new.sh(alive, code=1)
    for machine in old:
        machine.destroy()
    at = datetime.fromtimestamp(before, UTC).isoformat()
    token, moment = recover(first_new, key, f"--at {at}")
    assert before - 5 <= moment <= before
    history.check(first_new, moment, before + 1)
    assert first_new.sh("basic-agent config get web/app.env --reveal") == "PASSWORD=swordfish\n"
    if engine == "postgres":
        shell = f"basic-agent database shell --config {CONFIG} -- -XAtc 'SHOW work_mem'"
        assert first_new.sh(shell) == "7MB\n"

    # The new cluster is redundant and backed up again, with the same key.
    new = [first_new, second_new, third_new]
    for machine in new[1:]:
        join(machine, token)
    wait_well(new)
    later, lost = History(first=1_000_000), None
    with repeating(lambda: lost or later.add(second_new)) as progress:
        progress()
        loaded = time.time()
        wait(lambda: restorable_until(first_new) > loaded + 5)
        progress()
        lost = time.time()
        for machine in new:
            machine.destroy()
    _, newest = recover(last, key)
    print(f"{engine}: the last {lost - newest:.1f} s were lost with all hosts")
    later.check(last, newest, lost)
    history.check(last, moment, before + 1)
    wait_well([last])


@pytest.mark.parametrize("continuous", [False, True], ids=["scheduled", "continuous"])
def test_each_engine_recovers_from_a_directory(primary, engine, directory, continuous):  # noqa: F811
    lose_and_recover(primary, engine, directory, continuous)
