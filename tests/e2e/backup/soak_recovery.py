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

from apps.applications import DATABASE_PASSWORD, Client, install_unit, start_postgres
from harness.nodes import AGENT
from harness.servers.seaweedfs import ACCESS_KEY, SECRET, Proxy, SeaweedFS
from harness.steps.recovering import lose_and_recover
from harness.steps.systemd import (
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
from harness.support import APPS, SCRIPTS, parallel, repeating, run, wait

PORT, PLACE, CONFIG = 8080, "s3://bucket/shop", "/etc/basic-agent/basic-agent.toml"
BACKUPS, DATA_DIR = "/mnt/backups", "/var/lib/basic-agent/basic-agent-data"
TO_DIRECTORY = f"--set backup.dir={BACKUPS} --set backup.key_file=/etc/basic-agent/backup.key"
SCHEDULED = f"{TO_DIRECTORY} --set backup.interval=3s"
CONTINUOUS = f"{TO_DIRECTORY} --set backup.continuous=true"
RECOVER = f"basic-agent init --recover {BACKUPS} --key-file /root.key --service --yes"
BY_HAND = f"""basic-agent init --service --app http://127.0.0.1:{PORT} \
    --proxy-listen 0.0.0.0:{PROXY} --directory /srv/ledger/uploads"""


@pytest.fixture
def mounts():
    return {
        "/mnt/deploy": SCRIPTS / "deploy",
        "/mnt/python": os.environ["PYTHONPATH"],
        "/opt/ledger.py": APPS / "ledger_app.py",
        "/usr/bin/basic-agent": AGENT,
    }


@pytest.fixture
def endpoint(switch, root, engine):
    with switch.attach("storage", 254):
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
    elif engine == "mariadb":
        machine.sh("systemctl enable --now mariadb")
        url = f"mysql://{account}:3306/ledger"
    machine.sh("useradd --system ledger; install -d -o ledger /srv/ledger")
    install_unit(machine, "ledger", f"/usr/bin/python3 /opt/ledger.py {url} {PORT}", "/srv/ledger")
    drop_in(machine, "ledger", "Environment=PYTHONPATH=/mnt/python")
    install_agent(machine)
    if creates_database:
        install_data(machine, engine)


def install_data(machine, engine):
    """Creates the app's database, starts the app, and adds the entry 0."""
    if engine == "postgres":
        psql(machine, f"CREATE ROLE ledger LOGIN PASSWORD '{DATABASE_PASSWORD}'")
        psql(machine, "CREATE DATABASE ledger OWNER ledger")
    elif engine == "mariadb":
        machine.sh(f"""mariadb -e "CREATE DATABASE ledger;
            GRANT ALL ON ledger.* TO ledger@'127.0.0.1' IDENTIFIED BY '{DATABASE_PASSWORD}'" """)
    machine.sh("install -d -o ledger /srv/ledger/uploads; systemctl start ledger")
    wait(Client(machine, PORT).send, "POST", "/0")


def psql(machine, statement, database="postgres"):
    return machine.sh(f'runuser -u postgres -- psql -XAt {database} -c "{statement}"')


def join(machine, token):
    set_up(machine, detect(machine, "join", token=token))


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
            assert sorted(expected - found) == []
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
    assert before - 8 <= moment <= before
    history.check(first_new, moment, before)
    assert "not restored" not in first_new.sh("cat /run/said")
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
        lost = time.time()
        for machine in new:
            machine.destroy()
    _, newest = recover(last, key)
    print(f"{engine}: the last {lost - newest:.1f} s were lost with all hosts")
    later.check(last, newest, lost)
    history.check(last, moment, before)
    wait_well([last])


@pytest.mark.parametrize("continuous", [False, True], ids=["scheduled", "continuous"])
def test_each_engine_recovers_from_a_directory(primary, engine, directory, continuous):
    lose_and_recover(primary, engine, directory, continuous)


def prepare(boot, engine, owner="root"):
    """Returns a host whose app has the entries 0 and 1, and a new host."""
    old, new = machines = boot(2)
    # The app's user gets another number there.
    new.sh("useradd --system other")
    parallel(lambda it: install(it, engine, creates_database=it is old), machines)
    old.sh(f"""install -d -o {owner} {BACKUPS}
        openssl rand -hex 32 | install -m 600 -o {owner} /dev/stdin /etc/basic-agent/backup.key""")
    Client(old, PORT).send("POST", "/1")
    return old, new


def lose(old, new, is_continuous=False):
    """Waits until all is backed up. The new host gets the backups and the key."""
    names = lambda: set(old.sh(f"find {BACKUPS} -name '*.backup'").split())  # noqa: E731
    known, now = wait(lambda: names() or False), time.time()
    # The first new backup may have begun earlier.
    wait(lambda: restorable_until(old) > now + 1 if is_continuous else len(names() - known) >= 2)
    new.write("/root.key", old.sh(f"basic-agent backup recovery-key --config {CONFIG}"))
    old.sh("systemctl stop basic-agent")
    run("cp", "-a", f"/proc/{old.init()}/root{BACKUPS}", f"/proc/{new.init()}/root/mnt")
    old.destroy()


def assert_entries(machine, port, rows, files=None):
    entries = wait(Client(machine, port).send, "GET", "/entries").json()
    assert (sorted(entries["rows"]), sorted(entries["files"])) == (rows, files or rows)


def assert_backs_up(machine):
    wait(machine.sh, f"ls {BACKUPS}/{machine.name}-*.backup")


@pytest.mark.engines("sqlite", "postgres")
def test_a_failed_recovery_leaves_the_host_as_it_was(boot, engine):
    old, new = prepare(boot, engine)
    set_up(old, init(old, PORT, CONTINUOUS))
    wait(restorable_until, old)
    Client(old, PROXY).send("POST", "/2")
    lose(old, new, is_continuous=True)
    install_data(new, engine)
    Client(new, PORT).send("POST", "/7")
    state = """systemctl show -p Id,ActiveState,UnitFileState,DropInPaths \
            ledger postgresql basic-agent
        find /etc/basic-agent /srv/ledger -printf '%p %u %m\\n' | sort"""
    before, command = new.sh(state), f"{RECOVER} --id n2"

    def assert_as_before():
        new.sh("flock /var/lib true")
        assert_entries(new, PORT, [0, 7])
        assert new.sh(state) == before

    # The settings are read before the first change, and the data after it.
    objects = new.sh(f"find {BACKUPS}/*/ -type f -printf '%s %p\\n' | sort -n").split()[1::2]
    newest_settings = max(each for each in objects if "/settings/" in each)
    largest_data = [each for each in objects if "/settings/" not in each][-1]
    outcomes = {newest_settings: "nothing was changed", largest_data: "the set-up is undone"}
    for path, outcome in outcomes.items():
        new.sh(f"cp {path} /intact; printf corrupt | dd of={path} bs=1 seek=200 conv=notrunc")
        said = new.sh(command, code=1)
        print(said)
        assert Path(path).name in said and outcome in said
        assert_as_before()
        new.sh(f"cp /intact {path}")

    # By then, the host's own files are set aside, and the backup's are arriving.
    new.sh(f"""{command} >/run/said 2>&1 &
        until [ -e /srv/ledger/uploads/1 ]; do kill -0 $!; sleep 0.01; done
        kill -KILL $!""")
    assert_as_before()

    set_up(new, command)
    assert_entries(new, PROXY, [0, 1, 2])
    assert new.sh(f"cat {DATA_DIR}/before-join/directories/*/uploads/7") == "7"


@pytest.mark.engines("sqlite")
def test_a_node_that_was_set_up_by_hand_returns_with_its_owners(boot, engine):
    old, new = prepare(boot, engine, owner="ledger")
    database = "--database sqlite:/srv/ledger/ledger.db --topology per-node"
    set_up(old, f"{BY_HAND} --id n1 {database} {SCHEDULED}")
    assert_backs_up(old)
    lose(old, new)
    new.sh("systemctl start ledger")
    wait(Client(new, PORT).send, "GET", "/health")
    assert "the agent does not control it" in new.sh(RECOVER, code=1)
    new.sh("systemctl stop ledger")
    set_up(new, f"{RECOVER} --id n2")
    said = new.sh("cat /run/said")
    assert "start the app now" in said and f"ledger cannot write to {BACKUPS}" in said
    new.sh(f"chown -R ledger {BACKUPS}")
    assert new.sh("find /srv/ledger ! -user ledger") == ""
    assert new.sh("systemctl show -P User basic-agent") == "ledger\n"
    new.sh("systemctl start ledger")
    wait(Client(new, PROXY).send, "POST", "/2")
    assert_entries(new, PROXY, [0, 1, 2])
    assert_backs_up(new)


@pytest.mark.engines("postgres")
def test_init_ends_with_the_cause_if_the_server_cannot_be_taken_over(boot, engine):
    [machine] = boot(1)
    install(machine, engine, creates_database=True)
    command = f"""timeout 60 {BY_HAND} --topology primary --force \
        --database postgres://agent:{DATABASE_PASSWORD}@127.0.0.1/ledger \
        --database-dir /var/lib/postgresql/*/main"""
    assert "another database server is running" in machine.sh(command, code=1)
    machine.sh("systemctl stop postgresql 'postgresql@*'; systemctl mask postgresql")
    assert "cannot become ready: cannot log in" in machine.sh(command, code=1)


@pytest.mark.engines("postgres")
@pytest.mark.parametrize("topology", ["per-node", "shared"])
def test_other_topologies_recover_after_a_key_rotation(boot, engine, topology):
    old, new = prepare(boot, engine)
    account = f"CREATE ROLE agent SUPERUSER LOGIN PASSWORD '{DATABASE_PASSWORD}'"
    url = f"postgres://agent:{DATABASE_PASSWORD}@127.0.0.1:5432/ledger"
    psql(old, account)
    flags = f"--topology {topology} --database {url} --app-unit ledger {SCHEDULED}"
    set_up(old, f"{BY_HAND} --id n1 {flags}")
    share = "echo {0} >/run/env; basic-agent config set web/{0} /run/env --secret"
    old.sh(share.format("before"))
    old.sh(f"basic-agent keys rotate --config {CONFIG}")
    old.sh(share.format("after"))
    lose(old, new)
    # This stands for a shared database that has outlived the hosts.
    install_data(new, engine)
    Client(new, PORT).send("POST", "/7")
    if topology == "shared":
        psql(new, account)
    else:
        # The dump gives this role its tables.
        psql(new, "ALTER ROLE ledger RENAME TO absent")
        assert 'role "ledger" does not exist' in new.sh(RECOVER, code=1)
        psql(new, "ALTER ROLE absent RENAME TO ledger")
        assert_entries(new, PORT, [0, 7])
        assert "agent" not in psql(new, "SELECT rolname FROM pg_roles")
    token = set_up(new, f"{RECOVER} --id n2 --advertise {new.address}:9400")
    assert_entries(new, PROXY, [0, 7] if topology == "shared" else [0, 1], files=[0, 1])
    Client(new, PROXY).send("POST", "/2")
    for name in ("before", "after"):
        assert new.sh(f"basic-agent config get web/{name} --reveal") == f"{name}\n"
    assert new.sh(f"basic-agent token --config {CONFIG}").strip() == token


@pytest.mark.engines("postgres")
def test_the_newest_backup_of_any_node_brings_back_the_whole_server(boot, engine):
    old, new = prepare(boot, engine)
    psql(old, "CREATE DATABASE other")
    psql(old, "CREATE TABLE kept AS SELECT 42", "other")
    psql(old, "ALTER SYSTEM SET lock_timeout = '77s'")
    set_up(old, init(old, PORT, CONTINUOUS))
    wait(restorable_until, old)
    old.sh("basic-agent backup -o /manual.backup --key-file /etc/basic-agent/backup.key")
    new.sh("mkdir /mnt/manual")
    run("cp", f"/proc/{old.init()}/root/manual.backup", f"/proc/{new.init()}/root/mnt/manual")
    lose(old, new, is_continuous=True)
    manual = RECOVER.replace(BACKUPS, "/mnt/manual/manual.backup")
    assert "has no settings" in new.sh(manual, code=1)
    new.sh(f"cp /mnt/manual/manual.backup {BACKUPS}/z-9-20200101T000000Z.backup")
    set_up(new, f"{RECOVER} --id n2")
    assert_entries(new, PROXY, [0, 1])
    assert "not in the backup" not in new.sh("cat /run/said")
    shell = f"basic-agent database shell --config {CONFIG} -- -XAtq"
    queries = r"-c 'SHOW work_mem' -c 'SHOW lock_timeout' -c '\c other' -c 'TABLE kept'"
    assert new.sh(f"{shell} {queries}").split() == ["7MB", "77s", "42"]
    assert_backs_up(new)
