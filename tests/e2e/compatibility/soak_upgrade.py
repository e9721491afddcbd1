"""From the last release to this agent. `scripts/soak database-upgrade` runs this."""

import os
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from harness import caches
from harness.cluster import hosts_of
from harness.nodes import AGENT, ITEMS
from harness.servers.authority import Authority, presented
from harness.servers.receivers import Receiver
from harness.steps import further
from harness.steps.backups import restorable_moment, restored
from harness.steps.certificates import SHOP
from harness.steps.history import ACKNOWLEDGED, SCHEMA, History
from harness.steps.releases import Shop
from harness.steps.sites import back_up_continuously
from harness.steps.stack import TOPOLOGIES, stack_of
from harness.stores import primary_store
from harness.support import wait


def release():
    return Path(os.environ["NEWEST_RELEASED_AGENT"])


def roll(hosts, history, binary):
    """Replaces one agent after the other, while the clients use the remaining ones."""
    for host in hosts.roles():
        with history.clients(hosts.without(host)) as progress:
            host.stop()
            progress()
            host.binary = binary
            host.start()
            hosts.wait_ready()
    with history.clients(hosts):
        hosts.wait_redundant()
    history.check_no_failure()
    history.check(hosts)


def test_rolling_upgrade_and_back(hosts):
    history = History()
    released = release()
    for host in hosts:
        host.binary = released
    hosts.start(*SCHEMA, *ITEMS, "CREATE VIEW names AS SELECT name FROM items")
    roll(hosts, history, AGENT)
    hosts.wait_rows("SELECT name FROM names", [("apple",), ("pear",)])
    hosts[1].db.sql("ALTER TABLE items RENAME COLUMN amount TO stock")
    hosts.wait_rows("SELECT name, stock FROM items", [("apple", 1), ("pear", 2)])
    wait(lambda: all(host.status()["failover"]["fenced"] for host in hosts))
    roll(hosts, history, released)


def upgrade_with_failovers(stack, released, after_change=lambda hosts: None):
    """Upgrades the writer last. After each node, one agent of each version fails as the writer."""
    hosts = stack.hosts
    for host in hosts:
        host.binary = released
    stack.start()
    after_change(hosts)
    upgraded = []
    for host in reversed(hosts.roles()):
        with stack.history.clients(hosts.without(host)):
            host.stop()
            host.binary = AGENT
            host.start()
            hosts.wait_redundant()
        upgraded.append(host)
        after_change(hosts)
        for victim in [host, *[each for each in hosts if each not in upgraded][:1]]:
            victim.cli("database writer", victim.name)
            hosts.wait_redundant()
            with stack.history.clients(hosts.without(victim)):
                victim.kill()
                stack.work(hosts.without(victim))
                victim.start()
                hosts.wait_redundant()
            after_change(hosts)
    stack.check(hosts)


@pytest.mark.parametrize("topology", TOPOLOGIES)
def test_a_mixed_cluster_fails_over(directory, engine, topology):
    """With a directory and a job."""
    with stack_of(directory, engine, topology) as stack:
        upgrade_with_failovers(stack, release())
        if (engine, topology) == ("postgres", "primary"):
            users = "SELECT usename FROM pg_stat_replication"
            wait(lambda: stack.hosts[0].db.column(users) == ["basic_agent_standby"] * 2)


def test_a_recent_release_upgrades_with_redis_and_alerts(directory, engine):
    """The topology `primary`, also with a directory and a job."""
    with stack_of(directory, engine, "primary") as stack, ExitStack() as cleanup:
        caches.add_redis(stack.hosts)
        stack.hosts.configure("alerts", interval="200ms", **{"for": "400ms"})
        for rule in "announced", "silenced":
            stack.hosts.configure(f"alert_rules.{rule}", metric="members", above=0)
        receivers = []
        for host in stack.hosts:
            # The hosts share no loopback, so the receiver has an instance on each.
            with host.network:
                receivers.append(cleanup.enter_context(Receiver()))
            host.settings["alert_receivers.hook"] = {"url": receivers[-1].url}
        pushed = []

        def after_change(hosts):
            if not pushed:
                hosts[0].cli("alerts silence silenced --for 1h")
            caches.roles(hosts)
            for host in hosts:
                assert host.redis("LRANGE", "changes", 0, -1) == pushed
                pushed.append(f"{len(pushed)} through {host.name}")
                host.redis("RPUSH", "changes", pushed[-1])
            wait(assert_alerts_agree, hosts)

        upgrade_with_failovers(stack, release(), after_change)
        calls = [call for receiver in receivers for call in receiver.calls]
        alerts = [alert for call in calls for alert in call.json["alerts"]]
        announced = {(it["node"], it["state"]) for it in alerts if it["name"] == "announced"}
        assert announced >= {(host.name, "firing") for host in stack.hosts}


def test_a_recent_release_upgrades_with_redis_certificates_and_a_continuous_backup(
    directory, engine
):
    with stack_of(directory, engine, "primary") as stack, ExitStack() as cleanup:
        hosts = stack.hosts
        caches.add_redis(hosts)
        back_up_continuously(hosts, directory)
        authority = cleanup.enter_context(authority_for(hosts, directory))
        certificates = set()
        # The ids of the writes that had been acknowledged before each moment.
        moments = {}

        def certificate():
            (agreed,) = {
                host.network(presented)(host.proxy, SHOP, authority.trust) for host in hosts
            }
            return agreed

        def after_change(hosts):
            certificates.add(wait(certificate))
            caches.roles(hosts)
            assert hosts[0].redis("INCR", "changes") == len(moments) + 1
            acknowledged = {
                it.row[0] for it in stack.history.operations if it.outcome == ACKNOWLEDGED
            }
            moments[restorable_moment(hosts.roles()[0])] = acknowledged

        upgrade_with_failovers(stack, release(), after_change)
        (first,) = certificates
        hosts[0].cli("certificates --renew", SHOP)
        wait(lambda: certificate() != first)
        for moment, acknowledged in moments.items():
            dump = restored(hosts.roles()[0], moment)
            assert acknowledged and not {it for it in acknowledged if it not in dump}, moment


@pytest.mark.engines("sqlite")
def test_the_upgraded_command_rolls_back_an_agent_that_was_not_restarted(directory, engine):
    with hosts_of(directory, engine, primary_store(engine)) as hosts:
        host = hosts[0]
        video = directory / "uploads/video"
        video.parent.mkdir()
        content = os.urandom(1 << 20)
        video.write_bytes(content)
        host.settings["app"]["directories"] = {"uploads": str(video.parent)}
        hosts.configure("backup", dir=str(directory / "backups"), continuous=True)
        host.binary = release()
        hosts.start(*ITEMS, nodes=1)
        moment = restorable_moment(host)
        video.write_text("later")
        host.binary = AGENT
        said = host.cli("restore --yes --at", moment, code=None)
        assert "restored the state of" in said, said
        assert video.read_bytes() == content


@pytest.mark.engines("postgres", "sqlite")
def test_a_mixed_cluster_deploys(directory, engine):
    """The steps of a deployment are never stored, so no fixture has them."""
    with hosts_of(directory, engine, primary_store(engine)) as hosts:
        old, new, _ = hosts
        old.binary = release()
        shop = Shop(hosts)
        with shop.visitors(old, new):
            for coordinator, version in (old, "v2"), (new, "v3"):
                assert coordinator.cli("deploy", version) == f"{version} is deployed\n"
                shop.wait_version(version)
        assert shop.failures == []
        assert set(shop.orders) <= set(shop.rows("orders"))


@pytest.mark.engines("postgres", "mariadb")
def test_a_further_server_keeps_every_row(managed, engine):
    """The data of two servers is too large for a fixture."""
    further.add_further(managed, further.other_engine(engine))
    for host in managed:
        host.binary = release()
    managed.start(further.ROWS)
    rows, further_rows = set(), set()
    for host in managed:
        further.wait_together(managed)
        others = managed.without(host)
        with (
            further.marking([other.db for other in others], rows),
            further.marking([other.further for other in others], further_rows),
        ):
            host.stop()
            host.binary = AGENT
            host.start()
            writer = further.wait_together(managed)
    assert further.marks(writer.db) >= rows and further.marks(writer.further) >= further_rows
    wait(writer.cli, f"database --name {further.NAME} verify")


@contextmanager
def authority_for(hosts, directory):
    """A certificate authority on a host of its own. The domain leads to the first node."""
    outside = hosts.network.attach("outside", 254)
    with Authority(directory, [], outside.address) as authority:
        with outside:
            authority.start()
            authority.point(SHOP, hosts[0].address)
        acme = {"acme_directory": authority.url, "acme_ca_file": str(authority.cert)}
        hosts.configure("proxy", domains=[SHOP], **acme)
        for host in hosts:
            host.settings["proxy"]["http_listen"] = f"{host.address}:{authority.http}"
        yield authority


def assert_alerts_agree(hosts):
    """Each agent lists both rules' alerts for every node, and knows of the silence."""
    for host in hosts:
        alerts = host.get("/v1/alerts").json()["alerts"]
        for rule in "announced", "silenced":
            own = [each for each in alerts if each["name"] == rule]
            assert {each["node"] for each in own} == {other.name for other in hosts}, alerts
            assert {bool(each.get("silenced_by")) for each in own} == {rule == "silenced"}, own
