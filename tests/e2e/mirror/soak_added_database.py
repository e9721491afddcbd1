"""`configure --add-database` under a running cluster. Run by `scripts/soak mirror`."""

import itertools
import threading
import time
from contextlib import contextmanager

from harness.steps.systemd import PROXY, is_active, set_up, wait_writer
from harness.support import wait
from mirror.servers import get, setup, wait_settled
from mirror.soak_databases import APP, SCORES, add, install, wait_together

ADDRESS = "127.0.0.1:5432"
COMMAND = f"basic-agent configure --add-database {ADDRESS}"
UNIT = "postgresql@17-main"
DATA = "/var/lib/postgresql/17/main"
SETTINGS = "/etc/basic-agent/basic-agent.toml"


def as_administrator(host, statement):
    return host.sh(f'cd /; runuser -u postgres -- psql -XAt -c "{statement}"').split()


def agents_roles(host):
    return as_administrator(host, "select rolname from pg_roles where rolname like 'basic%'")


def scores(host):
    return set(wait(get, host, ":8080/scores/").split())


@contextmanager
def visitor(host, prefix, acknowledged):
    """Adds rows through the host's proxy. Yields the list of the rows whose requests fail."""
    failed, waits, stop = [], [], threading.Event()

    def visit():
        for number in itertools.takewhile(lambda _: not stop.wait(0.2), itertools.count()):
            mark, began = f"{prefix}{number}", time.monotonic()
            try:
                get(host, f":{PROXY}/scores/add/{mark}")
                acknowledged.add(mark)
            except Exception:
                failed.append(mark)
            waits.append(time.monotonic() - began)

    thread, began = threading.Thread(target=visit), time.monotonic()
    thread.start()
    try:
        yield failed
    finally:
        took = time.monotonic() - began
        stop.set()
        thread.join()
        print(f"{prefix}: {took:.1f} s; {len(failed)} of {len(waits)} requests failed", end="; ")
        print(f"the longest took {max(waits):.1f} s")


def refused(host, command=COMMAND):
    said = host.sh(f"! {command} 2>&1")
    print(said)
    return said


def set_up_without_it(cluster):
    """The last host gets a server with rows of its own. The others have never run one."""
    first, *others = cluster
    install(first)
    token = set_up(first, setup(first, f"{APP} --set app.dismiss={ADDRESS}"))
    for host in others:
        set_up(host, setup(host, token=token))
        host.sh(f"test ! -e {DATA}")
    wait_settled(cluster)
    others[-1].sh(f"""rm -rf /etc/postgresql/17; pg_createcluster 17 main -- --no-sync
        systemctl daemon-reload; systemctl start {UNIT}""")
    as_administrator(others[-1], "create table own as select 'kept'")


def settings(cluster):
    return [host.sh(f"cat {SETTINGS}") for host in cluster]


def test_a_server_is_added_survives_its_host_and_is_given_back(hosts):
    first, second, third = cluster = hosts(3)
    set_up_without_it(cluster)
    before, rows = settings(cluster), {"a"}

    assert "run this on the writer" in refused(third)
    by_hand = "basic-agent configure --set databases.scores.data_dir=/x"
    assert "--add-database" in refused(first, by_hand)
    assert "is that of [database]" in refused(first, "basic-agent configure --add-database 3306")
    store = "basic-agent configure --set stores.x.node={} --set stores.x.addresses=127.0.0.1:{}"
    assert "is no node of this cluster" in refused(first, store.format("n9", 7700))
    assert "the agent's own" in refused(first, store.format(first.name, 9401))
    control = "/usr/share/postgresql/17/extension/citext.control"
    server = "/usr/lib/postgresql/17/bin/postgres"
    for path, sign in (control, "citext"), (server, "install the cluster's server"):
        second.sh(f"mv {path} /var/tmp/hidden")
        said = refused(first)
        assert f"- {second.name}: " in said and sign in said
        second.sh(f"mv /var/tmp/hidden {path}")
    assert settings(cluster) == before and agents_roles(first) == []

    with visitor(third, "added", rows) as failed:
        said = first.sh(f"{COMMAND} 2>&1")
        print(said)
    assert said.count("has tables of its own") == 1
    assert wait_together(cluster) is first
    assert "has that server already" in first.sh(f"{COMMAND} 2>&1")
    [saved] = third.sh(f"ls -d {DATA}.*").split()
    third.sh(f"grep -rq kept {saved}/base")
    assert saved in third.sh("basic-agent status || true")

    add(first, "b")
    first.destroy()
    writer = wait_together([second, third])
    add(writer, "c")
    rows |= {"b", "c"}
    assert scores(writer) >= rows

    [standby] = {second, third} - {writer}
    standby.sh("basic-agent uninstall --yes")
    print(writer.sh("basic-agent uninstall --yes 2>&1"))
    assert is_active(writer, UNIT)
    assert set(writer.sh(f"psql -XAt {SCORES} -c 'table marks'").split()) >= rows
    assert scores(writer) >= rows
    assert agents_roles(writer) == []
    assert not failed


def test_a_failure_on_the_last_node_gives_every_server_back(hosts):
    first, second = cluster = hosts(2)
    set_up_without_it(cluster)
    before, rows = settings(cluster), {"a"}
    # Only the agent cannot start the server, which shows after the other node was changed.
    obstacle = "/etc/systemd/system/basic-agent.service.d/test-obstacle.conf"
    first.write(obstacle, "[Service]\nInaccessiblePaths=/etc/postgresql/17/main/postgresql.conf\n")
    first.sh("systemctl daemon-reload")
    with visitor(second, "undone", rows):
        said = refused(first)
    assert "cannot run the database scores" in said and "keeps the change" not in said
    assert settings(cluster) == before
    assert wait_writer(cluster, "front") is first
    assert is_active(first, UNIT) and is_active(second, UNIT)
    assert as_administrator(second, "table own") == ["kept"]
    assert agents_roles(first) == []
    assert scores(first) >= rows

    first.sh(f"rm {obstacle}; systemctl daemon-reload")
    wait_settled(cluster)
    print(first.sh(f"{COMMAND} 2>&1"))
    assert scores(wait_together(cluster)) >= rows


def test_after_an_interruption_the_writer_returns_to_the_host_with_the_data(hosts):
    first, second = cluster = hosts(2)
    set_up_without_it(cluster)
    first.sh(f"systemd-run --unit adding -p StandardError=file:/run/adding {COMMAND} --yes")
    wait(first.sh, f"grep 'changing {second.name}' /run/adding")
    # The command is frozen while the other node changes itself, so it never reaches this one.
    wait(second.sh, f"grep -F '[databases.scores]' {SETTINGS}")
    first.sh("systemctl kill --signal STOP adding")
    wait(second.sh, "basic-agent database --name scores status 2>&1 | grep -F 'waiting for'")
    first.sh("systemctl kill --signal KILL adding")

    wait(first.sh, f"basic-agent handover {second.name}")
    wait(lambda: wait_writer(cluster, "front") is first)
    add(first, "b")
    wait(first.sh, f"{COMMAND} --yes")
    assert scores(wait_together(cluster)) == {"a", "b"}
