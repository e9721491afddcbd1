"""No command or route gives up acknowledged writes without `--lose-writes`."""

import json
import shutil
import signal

import pytest

from harness.caches import add_redis, roles
from harness.cluster import hosts_of
from harness.nodes import ITEMS
from harness.steps.backups import write
from harness.stores import FencedRows, primary_store
from harness.support import holds, parallel, wait

PLUM = "INSERT INTO items (name) VALUES ('plum')"
FIG = "INSERT INTO items (name) VALUES ('fig')"


def names(host):
    return [name for (name,) in host.db.sql("SELECT name FROM items ORDER BY name")]


def lose_lone_writer(hosts):
    """Leaves a pair's standby without the writer, which has acknowledged a row alone."""
    hosts.start(*ITEMS, nodes=2)
    hosts.wait_redundant(hosts[:2])
    writer, standby = hosts.roles()
    standby.kill()
    wait(lambda: writer.post(PLUM).expect(200))
    writer.kill()
    standby.start()
    wait(lambda: standby.status()["failover"]["waiting_for"] == [writer.name])
    return writer, standby


def delete_as(user, host, path):
    """Returns the status of a DELETE request by that account."""
    curl = ["curl", "-q", "-so", "/dev/null", "-w", "%{http_code}", "-X", "DELETE"]
    url = f"http://127.0.0.1:{host.api}{path}"
    return int(host.run("setpriv", f"--reuid={user}", *curl, url))


@pytest.mark.ci_engine("sqlite")
@pytest.mark.parametrize("topology", ["primary", "per-node"])
def test_a_lone_writer_is_given_up_only_with_the_flag(engine, directory, topology):
    store = primary_store(engine) if topology == "primary" else FencedRows
    with hosts_of(directory, engine, store) as hosts:
        writer, standby = lose_lone_writer(hosts)
        assert "--lose-writes" in standby.cli("remove --yes --force", writer.name, code=1)
        assert "--lose-writes" in standby.cli("database writer --yes", standby.name, code=1)
        for path in ("/v1/writer", "/v1/database/writer"):
            refusal = standby.request(standby.api, path, {"node": standby.name}, method="PUT")
            assert json.loads(refusal.expect(409).text)["code"] == "may-lose-writes"
        assert standby.status()["failover"]["waiting_for"] == [writer.name]

        standby.cli("remove --yes --force --lose-writes", writer.name)
        wait(lambda: standby.post(FIG).expect(200))
        assert names(standby) == ["apple", "fig", "pear"]
        [entry, *_] = json.loads(standby.cli("audit --json"))["items"]
        assert entry["after"]["lost_writes"] == ["the database"]


@pytest.mark.ci_engine("sqlite")
@pytest.mark.parametrize("topology", ["primary", "per-node"])
def test_a_lone_writer_that_returns_empty_waits_for_the_flag(engine, directory, topology):
    store = primary_store(engine) if topology == "primary" else FencedRows
    with hosts_of(directory, engine, store) as hosts:
        writer, standby = lose_lone_writer(hosts)
        shutil.rmtree(writer.data)
        if topology == "primary" and writer.db.process:
            shutil.rmtree(writer.store.data_dir)
        elif topology == "primary":
            for path in writer.db.path.parent.glob(f"{writer.db.path.name}*"):
                path.unlink()
        else:
            writer.db.wipe()
        writer.start()
        wait(lambda: standby.replica(writer)["state"] != "unreachable")
        wait(lambda: standby.status()["failover"]["waiting_for"] == [writer.name])
        holds(lambda: standby.status()["failover"]["waiting_for"] == [writer.name], 5)
        assert "--lose-writes" in standby.cli("database writer", standby.name, code=1)
        standby.cli("database writer --lose-writes", standby.name)
        hosts.wait_redundant(hosts[:2])
        hosts.wait_items(hosts[:2], apple=1, pear=2)


@pytest.mark.engines("sqlite")
def test_the_apps_account_removes_only_nodes_that_hold_nothing_unique(engine, directory):
    with hosts_of(directory, engine, primary_store(engine)) as hosts:
        hosts.configure("api", auth="accounts")
        hosts.configure("jobs.idle", command=["sleep", "3600"], user="www-data")
        hosts.start(*ITEMS)
        first = hosts.roles()[0]
        write(first, PLUM)
        first.kill()
        writer, standby = hosts.roles()
        assert wait(lambda: names(writer) == ["apple", "pear", "plum"])
        assert delete_as("www-data", standby, f"/v1/members/{first.name}") == 200
        hosts.wait_redundant([writer, standby])
        writer.kill()
        wait(lambda: standby.status()["failover"]["waiting_for"] == [writer.name])
        member = f"/v1/members/{writer.name}?force=true"
        assert delete_as("www-data", standby, member) == 409
        assert delete_as("www-data", standby, f"{member}&lose_writes=true") == 403
        assert delete_as("root", standby, f"{member}&lose_writes=true") == 200


@pytest.mark.engines("sqlite")
def test_a_witness_asks_the_other_nodes_before_a_removal(hosts):
    hosts.start(*ITEMS, nodes=2)
    pair, witness = hosts[:2], hosts[2]
    witness.start_witness()
    hosts.wait_redundant(pair, [witness])
    name = pair[0].status()["writer"]
    writer, standby = sorted(pair, key=lambda host: host.name != name)
    standby.kill()
    wait(lambda: writer.status()["failover"]["standbys"] == [])
    assert "--lose-writes" in witness.cli("remove --yes --force", writer.name, code=1)
    witness.cli("remove --yes", standby.name)


def test_redis_keeps_waiting_for_a_lone_writer_until_the_flag(agents):
    add_redis(agents)
    agents.start(nodes=2)
    pair = agents[:2]
    try:
        writer, standby = roles(pair)
        writer.redis("SET", "shared", 1)
        standby.stop()
        writer.redis("SET", "alone", 1)
        writer.stop()
        standby.start()
        wait(lambda: standby.redis.status()["failover"]["waiting_for"] == [writer.name])
        refusal = standby.cli("remove --yes --force", writer.name, code=1)
        assert "Redis" in refusal and "--lose-writes" in refusal

        shutil.rmtree(writer.redis.directory)
        writer.start()
        wait(lambda: {"waiting"} == {each["state"] for each in standby.redis.status()["nodes"]})
        holds(lambda: standby.redis.status()["failover"]["waiting_for"] == [writer.name], 3)
        wait(standby.cli, "database writer --lose-writes", standby.name)
        roles(pair)
        assert writer.redis("MGET", "shared", "alone") == ["1", None]
    finally:
        # The server of a killed agent would write to its directory while that is deleted.
        parallel(lambda node: node.agent.kill(signal.SIGTERM), pair)
