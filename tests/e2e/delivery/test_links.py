"""Links between clusters: documents, files, trust and disaster recovery."""

import glob
import json
import os
import re
import time
from contextlib import ExitStack, closing

import pytest

from harness.cluster import Cluster
from harness.faults.wan import Wan
from harness.networks import Namespace
from harness.nodes import AGENT, ITEMS
from harness.servers.receivers import Receiver, delete, put, put_locally, put_many, wait_sink
from harness.support import repeating, request, wait


@pytest.fixture
def site(directory):
    """Creates a cluster that is not started yet."""
    with ExitStack() as stack:

        def site(name, nodes=1, engine=None, isolated=False, folder=None):
            network = stack.enter_context(closing(Namespace())) if isolated else None
            site = Cluster(directory / (folder or name), engine, network=network)
            stack.enter_context(site).add(nodes)
            site.configure("node", cluster=name)
            return site

        yield site


def start(*sites):
    for site in sites:
        site.start()
    return [site[0] for site in sites]


def invite(node, words, name="dr"):
    return json.loads(node.cli(f"link invite {name} {words} --json"))["token"]


def link(source, target, words, name="dr"):
    target.cli("link add -", input=invite(source, words, name))


def wait_link(node, name="dr", **expected):
    def matches():
        status = node.get(f"/v1/links/{name}").json()
        assert {key: status[key] for key in expected} == expected, status
        return status

    return wait(matches)


def wait_cause(node, words):
    def reported():
        cause = node.get("/v1/links/dr").json()["cause"]
        assert words in cause

    wait(reported)


def wait_value(nodes, path, value):
    for node in nodes:
        wait(lambda node=node: node.get(f"/v1/data/{path}").json() == value)


def write(node, path, body, method="PUT", headers=None):
    return request(node.api, f"/v1/data/{path}", body, headers, method)


def codes(node):
    return {each["code"] for each in node.get("/v1/status").json()["findings"]}


@pytest.mark.soak
def test_a_standby_gets_only_the_linked_data_and_refuses_writes_to_it(site, directory):
    east, west = site("east", 2), site("west", 2)
    a, b = start(east, west)
    acme, secret = {"Basic-Tenant": "acme"}, directory / "db.env"
    put_many(a, range(200))
    put(a, 1, "orders")
    write(a, "notes/1", {"n": 1}, headers=acme)
    secret.write_text("PASSWORD=hunter2\n")
    for namespace in ("web", "other"):
        a.cli(f"config set {namespace}/db.env --secret", secret)

    link(a, b, "--collections users --tenants acme --config web")
    status = wait_link(west[1], state="connected", role="standby", cluster="east")
    assert status["remote"]["nodes"] == 2
    put(east[1], "new", name="ann")
    for node in west:
        wait(lambda node=node: node.get("/v1/data/users/new").expect(200))
        for path in ("/v1/data/users/new", "/v1/data/users/199"):
            assert node.get(path).headers["ETag"] == a.get(path).headers["ETag"]
        assert request(node.api, "/v1/data/notes/1", headers=acme).json() == {"n": 1}
        assert node.cli("config get web/db.env --reveal") == "PASSWORD=hunter2\n"
        node.get("/v1/config/other/db.env").expect(404)
        node.get("/v1/data/orders/1").expect(404)
        assert "standby" in write(node, "users/x", {}).expect(503).text
    put(b, 2, "orders")
    assert "the clusters match" in b.cli("sync verify --link dr")

    # A second link brings older writes of the same nodes.
    link(a, b, "--collections orders", "more")
    for node in west:
        wait(lambda node=node: node.get("/v1/data/orders/1").expect(200))
    assert "orders/2: only here" in b.cli("sync verify --link more", code=1)
    b.cli("sync verify --deep")

    b.cli("link pause dr")
    wait_cause(a, "operator of west")
    assert "link-paused" in codes(a)
    delete(a, "new")
    assert "users/new: only there" in a.cli("sync verify --link dr", code=1)
    wait_link(west[1], state="paused")
    west[1].cli("link resume dr")
    wait(lambda: b.get("/v1/data/users/new").expect(404))

    # Both carriers fail, and their peers take over.
    wait_link(b, state="connected")
    carriers = [wait(lambda node=node: wait_link(node)["carrier"] or False) for node in (a, b)]
    survivors = []
    for nodes, carrier in zip((east, west), carriers, strict=True):
        survivor, victim = sorted(nodes, key=lambda node: node.name == carrier)
        victim.agent.kill()
        survivors.append(survivor)
    a, b = survivors
    write(a, "users/later?acks=local", {"n": 2})
    wait_value([b], "users/later", {"n": 2})
    # A session can deliver and then yield to a dead carrier that its cluster still counts as alive.
    for node in survivors:
        wait_link(node, state="connected", carrier=node.name)
    wait(lambda: 'basic_agent_link_connected{link="dr"} 1' in b.get("/metrics").text)

    a.cli("link remove dr")
    wait_cause(b, "does not know this link")
    wait(lambda: "link-down" in codes(b))
    b.cli("link remove dr")
    put_locally(b, "free")
    assert "link-remove" in b.cli("audit")


@pytest.mark.soak
def test_a_ring_counts_once_and_keeps_deletions_through_an_outage(site):
    sites = [site(name) for name in "abc"]
    for each in sites:
        each.configure("collections.hits", merge="counter")
        each.configure("replication", tombstone_age="1s")
    a, b, c = nodes = start(*sites)
    for name, (source, target) in {"ab": (a, b), "bc": (b, c), "ca": (c, a)}.items():
        link(source, target, "--collections * --two-way", name)
    for node in nodes * 10:
        write(node, "hits/home", {"add": 1}, "PATCH").expect(200)
    write(c, "users/gone", {})
    wait_value(nodes, "hits/home", 30)
    wait_value(nodes, "users/gone", {})

    c.agent.kill()
    delete(a, "gone")
    # The outage outlasts the tombstone age.
    deleted, watermark = time.time(), r"deletions_settled_timestamp_seconds (\S+)"
    for node in (a, b):
        wait(
            lambda node=node: (
                float(re.findall(watermark, node.get("/metrics").text)[-1]) > deleted + 5
            )
        )
    assert "two-way" in a.cli("link promote ab", code=1)
    write(a, "hits/home", {"add": 5}, "PATCH")
    a.get("/v1/data/users/gone/history").expect(200)
    c.start()
    wait_value(nodes, "hits/home", 35)
    for node, name in zip(nodes, ("ab", "bc", "ca"), strict=True):
        wait(lambda node=node: node.get("/v1/data/users/gone").expect(404))
        wait(node.cli, f"sync verify --link {name}")
    # The tombstone is released now.
    wait(lambda: a.get("/v1/data/users/gone/history").expect(404))


@pytest.mark.soak
def test_bad_invitations_are_refused_with_their_cause(site):
    a, b, c, twin = start(site("east"), site("west"), site("north"), site("east", folder="twin"))
    for words, cause in {
        "--collections agent.keys": "reserved",
        "--collections Users": "not a valid collection name",
        "--collections users --bandwidth 1KB": "at least 16 KiB",
        "--database": "needs [database]",
        "": "name the collections",
    }.items():
        assert cause in a.cli(f"link invite dr {words}", code=None)
    expired = invite(a, "--collections users --expires 1ms")
    assert "expired" in b.cli("link add -", input=expired, code=1)
    token = invite(a, "--collections users --no-promote")
    assert "truncated" in b.cli("link add -", input=token[:-5], code=2)
    assert "itself" in a.cli("link add -", input=token, code=1)
    assert "both clusters are named east" in twin.cli("link add -", input=token, code=1)
    assert "process list" in b.cli("link add", token, code=2)
    assert "BASIC_AGENT_LINK_TOKEN" in b.cli("link add", code=2)
    b.cli("link add", env={"BASIC_AGENT_LINK_TOKEN": token})
    assert "already exists" in b.cli("link add -", input=token, code=1)
    assert "already been used" in c.cli("link add -", input=token, code=1)
    assert c.get("/v1/links").json()["items"] == []
    assert "does not allow promotion" in b.cli("link promote dr --force", code=1)
    write(a, "users/1", {})
    wait_value([b], "users/1", {})
    assert "strange-agent" not in codes(a) | codes(b)


@pytest.mark.parametrize("fault", ["merge rule", "clock"])
def test_a_mismatch_pauses_the_link_until_it_is_corrected(site, fault):
    east, west = site("east"), site("west")
    (a,), b = start(east), west[0]
    skew = {}
    if fault == "clock":
        (library,) = glob.glob("/usr/lib/*/faketime/libfaketime.so.1")
        skew = {"LD_PRELOAD": library, "FAKETIME": "+1h", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
    else:
        west.configure("collections.users", merge="fields")
    b.start_app()
    b.write_config()
    b.agent.start(AGENT, "run", "--config", b.config, env=skew)
    west.wait_ready()
    write(a, "users/1", {})
    link(a, b, "--collections users --two-way")
    for node in (a, b):
        wait_cause(node, fault)
        put(node, "local")
    b.get("/v1/data/users/1").expect(404)

    b.agent.kill()
    b.settings.pop("collections.users", None)
    b.start()
    wait_value([b], "users/1", {})
    for node in (a, b):
        wait_link(node, state="connected")


def test_only_the_primary_dials_and_the_standbys_sinks_wait_for_promotion(site):
    east, west = site("east"), site("west")
    with Receiver() as receiver:
        west.configure("sinks.user-service", url=receiver.url, source="collection:users")
        a, b = start(east, west)
        # The standby is given an address at which no agent listens.
        dial = f"--dial 127.0.0.1:{b.peer} --address 127.0.0.1:{a.app_port}"
        link(a, b, f"--collections users --bandwidth 64KiB {dial}")
        wait_sink(b, state="paused")
        put(a, 1)
        wait(lambda: b.get("/v1/data/users/1").expect(200))
        wait_link(b, state="connected")
        assert not receiver.calls
        assert "no write was lost" in b.cli("link promote dr")
        receiver.wait_keys([1])
        write(a, "users/2", {}).expect(503)


def test_different_rows_are_left_alone_until_they_are_adopted(site):
    east, west = site("east", engine="sqlite"), site("west", 2, "sqlite")
    east.start(*ITEMS)
    west.start(ITEMS[0], "INSERT INTO items (name, amount) VALUES ('plum', 9)")
    link(east[0], west[0], "--database")
    for node in (east[0], west[0]):
        wait_cause(node, "--adopt")
    west.wait_items(plum=9)
    west[0].cli("link resume dr --adopt")
    carrier = wait_link(west[0], state="connected")["carrier"]
    other, carrier = sorted(west, key=lambda node: node.name == carrier)
    assert "plum" in carrier.saved_rows()
    other.wait_state("blocked")
    other.cli("database adopt")
    west.wait_items(apple=1, pear=2)

    east[0].db.sql("ALTER TABLE items ADD COLUMN colour TEXT", "UPDATE items SET colour = 'red'")
    west.wait_rows("SELECT DISTINCT colour FROM items", [("red",)])
    other.db.sql("DELETE FROM items WHERE name = 'pear'")
    wait(lambda: "table items: differs" in other.cli("sync verify --link dr", code=1))
    east.wait_items(apple=1, pear=2)


@pytest.mark.soak
@pytest.mark.skipif(os.geteuid() != 0, reason="network namespaces need root")
@pytest.mark.ci_engine("sqlite")
def test_disaster_and_failback(site, engine, directory):
    east, west = (site(name, 2, engine, isolated=True) for name in ("east", "west"))
    a, b = east[0], west[0]
    with closing(Wan(west, east, delay=0.05)) as wan:
        with east.network:
            east.start()
            a.register("ann").expect(200)
            write(a, "notes/1", {"n": 1})
            token = invite(a, f"--database --collections notes --address {wan.addresses}")
        with west.network:
            west.start()
            b.cli("link add -", input=token)
            wait_link(b, state="connected")
            # Connections that are open keep their id offset on MySQL.
            for node in west:
                node.app.kill()
                node.start_app()
            west.wait_ready()
            b.login("ann").expect(200)
            refusal = b.register("early").expect(503).text
            assert "standby" in refusal and "basic-agent" not in refusal
        with east.network:
            a.register("bob").expect(200)
        with west.network:
            wait(lambda: b.login("bob").expect(200))

        wan.cut()
        cut = time.monotonic()
        with east.network:
            for name in ("unsent", "twice"):
                a.register(name).expect(200)
            write(a, "notes/2", {"n": 2})
        with west.network:
            promoted = b.cli("link promote dr --force")
            assert promoted.startswith("recovery point: 2") and "without a handover" in promoted
            for name in ("carol", "twice"):
                west[1].register(name).expect(200)
            print(f"{promoted}first write {time.monotonic() - cut:.1f} s after the cut")
            b.login("bob").expect(200)
            b.login("unsent").expect(401)

        wan.heal()
        with east.network:
            wait_link(a, role="standby", state="connected")
            wait(lambda: a.login("carol").expect(200))
            a.register("late").expect(503)
            wait(lambda: len(a.conflicts()) == 1)
        with west.network:
            wait(lambda: b.login("unsent").expect(200))
            wait_value(west, "notes/2", {"n": 2})
            wait(b.cli, "sync verify --link dr")

        # Failback under load: the new primary has every accepted registration when it opens.
        accepted = []

        def register():
            with west.network:
                name = f"user{len(accepted)}"
                response = b.register(name)
                assert response.status in (200, 503), response.text
                accepted.extend([name] * (response.status == 200))

        with repeating(register), east.network:
            print(promoted := a.cli("link promote dr"))
            assert "no write was lost" in promoted
            a.register("home").expect(200)
            for node in east:
                assert {*accepted, "home"} <= set(node.db.column("SELECT username FROM users"))
        assert accepted

        backup = directory / "west.backup"
        with west.network:
            wait(lambda: b.login("home").expect(200))
            b.cli("backup --output", backup)

    with east.network:
        users = sorted(a.db.sql("SELECT id, username FROM users"))
        for node in east:
            node.kill()
            node.db.wipe()
            node.settings["node"]["data_dir"] += "-new"
        a.settings["peer"]["seeds"] = []
        east.start()
        a.cli("restore --as-new", backup)
        east.wait_rows("SELECT id, username FROM users", users)
        wait_value(east, "notes/1", {"n": 1})
        assert a.get("/v1/links").json()["items"] == []
