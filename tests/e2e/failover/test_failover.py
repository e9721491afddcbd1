"""One fenced writer: no acknowledged write is lost, and no node serves without the data."""

import errno
import json
import os
import random
import shlex
import sys
import time

import pytest

from harness import faults
from harness.steps.history import ACCOUNTS, MIGRATION, SCHEMA, History, contents, wait_equal
from harness.support import holds, run, wait

# Well beyond the 3 s after which a node that hears of no peer could take itself for the first.
PATIENCE = 6
UNFENCED = {"writes": "anywhere", "require_majority": False}
sqlite_only = pytest.mark.engines("sqlite")


def set_counter(host, total):
    return wait(lambda: host.post(f"UPDATE counters SET total = {total}").expect(200))


def counter(host):
    return contents(host)["counters"]["visits"][1]


def assert_never_serves(host):
    def refuses():
        host.get("/readyz").expect(503)
        host.read().expect(503)

    wait(host.get, "/readyz")
    holds(refuses, PATIENCE)
    host.post("SELECT 1").expect(503)


def wait_overwritten(hosts, *totals):
    """Waits until one of two values of the counter is left, and all hosts list the other."""

    def listed():
        [lost] = set(totals) - {wait_equal(hosts)["counters"]["visits"][1]}
        for host in hosts:
            page = host.get("/v1/database/overwritten").json()
            assert page["failed"] == {}
            items = [each for each in page["items"] if each["table"] == "counters" and each["row"]]
            items = [each for each in items if int(each["row"]["total"]) == lost]
            assert items, page
        return items[0]

    return wait(listed)


@pytest.mark.parametrize("seed", os.environ.get("DATABASE_SEEDS", "1").split(","))
@pytest.mark.soak
def test_acknowledged_writes_survive_faults(hosts, engine, seed):
    print(f"repeat with DATABASE_SEEDS={seed} DATABASE_ENGINES={engine}")
    # The clients outwait a proxy that has no writer, so that they hear its verdict.
    rng, history = random.Random(f"{seed} {engine}"), History(seed, timeout=6)
    hosts.start(*SCHEMA)
    hand = faults.deal(seed, engine)
    # In half of the runs, one fault hits a standby. All others hit the writer.
    at_standby = rng.choice(hand) if rng.random() < 0.5 else None
    with history.clients(hosts) as progress:
        for fault in hand:
            hosts.wait_redundant()
            writer, *standbys = hosts.roles()
            victim = rng.choice(standbys) if fault is at_standby else writer
            faults.log(f"{fault.__name__} of {victim.name}; the writer is {writer.name}")
            with fault(hosts, victim, rng):
                time.sleep(rng.uniform(2, 4))
                if fault in faults.OF_ONE_HOST:
                    history.wait_acknowledged(hosts.without(victim))
                faults.log("healing")
            progress()
    hosts.wait_redundant()
    history.check(hosts)


@pytest.mark.one_engine
def test_the_checker_fails_without_a_majority(hosts):
    hosts.start(*SCHEMA, **UNFENCED)
    history, (writer, other, _) = History(timeout=6), hosts.roles()
    with history.clients(hosts), hosts.isolating(writer):
        wait(history.increment, writer)
        wait(history.increment, other)
    hosts.wait_ready()
    with pytest.raises(AssertionError, match=r"the counter is \d+ after \d+ increments"):
        history.check(hosts)


@sqlite_only
@pytest.mark.soak
def test_growing_and_shrinking_fails_no_request(hosts):
    hosts.start(*SCHEMA)
    hosts.wait_redundant()
    history, staying = History(), hosts[0]
    staying.cli("database writer", hosts[1].name)
    wait(lambda: hosts.roles()[0] is hosts[1])
    with history.clients([staying]) as progress:
        for host in hosts.add(2):
            host.start()
        hosts.wait_redundant()
        for host in hosts[1:]:
            if host in hosts[1::2]:
                host.stop()
            else:
                host.cli("leave")
                wait(lambda host=host: not host.agent.running)
            progress()
        hosts.wait_redundant([staying])
        for host in hosts[1:3]:
            host.start()
        hosts.wait_redundant(hosts[:3])
    history.check_no_failure()
    history.check(hosts[:3])


@sqlite_only
def test_a_pair_with_a_witness_survives_its_writer(hosts):
    hosts.start(*SCHEMA, nodes=2)
    history, pair, witness = History(timeout=6), hosts[:2], hosts[2]
    witness.start_witness()
    wait(lambda: witness.get("/readyz").expect(200))
    hosts.wait_redundant(pair, [witness])
    name = pair[0].status()["writer"]
    writer, standby = sorted(pair, key=lambda host: host.name != name)
    with history.clients(pair):
        writer.kill()
        history.wait_acknowledged([standby])
        assert standby.status()["writer"] == standby.name
        writer.start()
    hosts.wait_redundant(pair, [witness])
    history.check(pair)


@sqlite_only
def test_a_pair_survives_its_standby(hosts):
    hosts.start(*SCHEMA, nodes=2)
    hosts.wait_redundant(hosts[:2])
    hosts.wait_problem("witness")
    history, (writer, standby) = History(timeout=6), hosts.roles()
    with history.clients([writer, standby]):
        standby.kill()
        history.wait_acknowledged([writer])
        standby.start()
    hosts.wait_redundant(hosts[:2])
    history.check(hosts[:2])


@sqlite_only
@pytest.mark.soak
def test_an_empty_node_waits_for_its_seed(hosts):
    seed, joiner, _ = hosts
    hosts.start(*SCHEMA, nodes=1)
    joiner.db.sql(*MIGRATION)
    with hosts.isolating(joiner):
        joiner.start()
        assert_never_serves(joiner)
    hosts.wait_ready([seed, joiner])
    set_counter(joiner, 7)
    assert wait_equal([seed, joiner])["counters"] == {"visits": ("visits", 7)}


@pytest.mark.soak
@sqlite_only
@pytest.mark.parametrize("remedy", ["peer", "override"])
@pytest.mark.parametrize("majority", [True, False], ids=["majority", "no_majority"])
def test_a_stale_node_does_not_serve_alone(hosts, majority, remedy):
    hosts.start(*SCHEMA, **({} if majority else UNFENCED))
    if majority:
        hosts.wait_redundant()
    writer, other, stale = hosts.roles()
    stale.stop()
    set_counter(writer, 7)
    other.stop()
    writer.stop()
    stale.start()
    assert_never_serves(stale)
    if remedy == "peer":
        writer.start()
    else:
        stale.cli("database writer --lose-writes", stale.name)
    wait(lambda: stale.get("/readyz").expect(200))
    assert counter(stale) == (7 if remedy == "peer" else 0)
    set_counter(stale, 8)


@sqlite_only
def test_the_app_is_launched_after_the_first_copy(hosts):
    source, *joiners = hosts
    source.db.sql(*SCHEMA)
    count = "import sqlite3, sys; print(*sqlite3.connect(sys.argv[1]).execute(sys.argv[2]))"
    for host in joiners:
        query = [sys.executable, "-c", count, str(host.db.path), "SELECT COUNT(*) FROM accounts"]
        script = f'{shlex.join(query)} >>"$0" 2>&1; exec "$@"'
        launches = str(host.config.with_name("launches"))
        host.settings["app"]["command"] = ["sh", "-c", script, launches, *host.app_command]
    # The source cannot install its triggers while this transaction is open.
    with source.db.session() as execute:
        execute(source.db.begin)
        for host in hosts:
            host.start()
        holds(lambda: not list(hosts.directory.glob("*/launches")), PATIENCE)
    hosts.wait_ready()
    for host in joiners:
        assert host.config.with_name("launches").read_text() == f"({len(ACCOUNTS)},)\n"


@sqlite_only
def test_an_override_beside_a_live_writer_lists_what_is_lost(hosts):
    hosts.start(*SCHEMA)
    hosts.wait_redundant()
    writer, _, standby = hosts.roles()
    with hosts.isolating(standby):
        standby.wait_unreachable(hosts.without(standby))
        standby.cli("database writer --lose-writes", standby.name)
        assert set_counter(standby, 111).node == standby.name
        assert set_counter(writer, 222).node == writer.name
    hosts.wait_redundant()
    wait_overwritten(hosts, 111, 222)


@sqlite_only
def test_without_a_majority_losses_are_marked_and_listed(hosts):
    hosts.start(*SCHEMA, **UNFENCED)
    writer, *others = hosts.roles()
    with hosts.isolating(writer):
        assert set_counter(writer, 110).headers["Basic-Replication"] == "pending"
        writer.wait_unreachable(others)
        assert set_counter(writer, 111).headers["Basic-Replication"] == "pending"
        set_counter(others[0], 222)
    hosts.wait_ready()
    lost = wait_overwritten(hosts, 111, 222)
    assert lost["reason"] == "concurrent"
    hosts.wait_problem("counters")
    command = "database conflicts overwritten"
    assert lost in json.loads(writer.cli(command, "--json"))["items"]
    assert str(lost["row"]["total"]) in writer.cli(command)
    writer.cli(command, "--clear")
    wait(lambda: all(not host.get("/v1/database/overwritten").json()["items"] for host in hosts))


@pytest.fixture
def small_disk(hosts):
    """The last host, with its data directory on a tmpfs."""
    host = hosts[-1]
    host.data.mkdir(0o700)
    run("mount", "-t", "tmpfs", "-o", "size=64m,mode=700", "tmpfs", host.data)
    yield host
    run("umount", "--lazy", host.data)


def stored_writer(vote):
    return json.loads(vote.read_text())["known"]["record"]["writer"]["name"]


@pytest.mark.soak
@sqlite_only
def test_a_voter_with_a_full_disk_stores_its_vote_for_a_handover(hosts, small_disk):
    hosts.start(*SCHEMA)
    hosts.wait_redundant()
    history, filler = History(timeout=6), small_disk.data / "filler"
    writer, successor = healthy = hosts.without(small_disk)
    assert hosts.roles()[0] is writer
    with history.clients(healthy) as progress:
        with pytest.raises(OSError, match=os.strerror(errno.ENOSPC)):
            filler.write_bytes(bytes(64 << 20))
        writer.cli("database writer", successor.name)
        wait(lambda: all(host.status()["writer"] == successor.name for host in healthy))
        progress()
        vote = small_disk.data / "writer.json"
        wait(lambda: stored_writer(vote) == successor.name)
        filler.unlink()
    hosts.wait_redundant()
    history.check(hosts)


@sqlite_only
def test_a_witness_with_a_database_is_refused(hosts):
    host = hosts[0]
    host.settings["node"]["witness"] = True
    host.start()
    wait(lambda: not host.agent.running)
    assert host.agent.child.returncode > 0
    message = host.agent.log.read_text().replace(str(hosts.directory), "")
    assert "witness" in message and "database" in message
