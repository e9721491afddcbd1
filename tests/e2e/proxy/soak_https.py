"""Rarer faults around certificates. Most wait for a backoff."""

import itertools
import json
import queue
import re
import shutil
import ssl
import threading
from contextlib import closing

import pytest

from harness.servers.authority import Server, presented, self_signed
from harness.steps.certificates import (
    DOWNLOAD,
    FINALIZE,
    NEW_ACCOUNT,
    NEW_ORDER,
    SHOP,
    WWW,
    expiry_metric,
    failure,
    orders,
    seconds_until,
    served,
    start,
    start_site,
)
from harness.support import FAKETIME, holds, request, wait, wait_no_findings


def problem(status, kind):
    return status, [], json.dumps({"type": f"urn:ietf:params:acme:error:{kind}"}).encode()


def restart_later(node, days):
    node.agent.kill()
    node.write_config()
    clock = {
        "LD_PRELOAD": FAKETIME,
        "FAKETIME": f"+{days}d",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
    }
    node.agent.start(node.binary, "run", "--config", node.config, env=clock)
    wait(lambda: node.get("/readyz").expect(200))


def test_a_scheduled_renewal_survives_the_node_that_orders(agents, authority):
    agents.configure("proxy", domains=[WWW])
    held, killed = queue.Queue(), threading.Event()

    def hold_the_second_download(path, response):
        if path.startswith(DOWNLOAD) and authority.count(DOWNLOAD) == 2:
            authority.refusal = lambda path: (503, [], b"") if path == NEW_ORDER else None
            held.put(response[2].decode())
            killed.wait(60)

    start_site(authority, agents, lifetime=60)
    authority.fault = hold_the_second_download
    chain = held.get(timeout=120)
    renewed = ssl.PEM_cert_to_DER_cert(re.match(r"(?s).*?END CERTIFICATE-----", chain)[0])
    assert served(authority, agents, WWW) != renewed

    def is_ordering(node):
        log = node.agent.log.read_text()
        return orders(node) > len(re.findall("obtained a cert|cannot obtain a cert", log))

    (owner,) = filter(is_ordering, agents)
    owner.kill()
    killed.set()
    others = [node for node in agents if node is not owner]
    wait(lambda: served(authority, others, WWW) == renewed)
    # The survivors fetched the certificate that had been issued, and ordered none.
    assert [authority.count(path) for path in (NEW_ACCOUNT, NEW_ORDER, FINALIZE)] == [1, 2, 2]


def test_an_outage_and_a_rate_limit_back_off_and_keep_the_certificate(agents, authority):
    nodes = first, second = agents[:2]
    agents.configure("proxy", domains=[WWW])
    start_site(authority, nodes)
    certificate = served(authority, nodes, WWW)

    limit = {"type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many certificates"}
    response = 429, [("Retry-After", "172800")], json.dumps(limit).encode()
    authority.refusal = lambda path: response if path == NEW_ORDER else None
    first.cli("certificates --renew", WWW)
    assert failure(second, WWW, "too many certificates (rateLimited)")["severity"] == "warning"
    assert round(seconds_until(second, "next_order", WWW) / 3600) == 48
    attempts = sum(map(orders, nodes))
    first.agent.kill()
    start([first])
    assert presented(first.proxy, WWW) == certificate
    holds(lambda: sum(map(orders, nodes)) == attempts, 1.5)

    authority.refusal = lambda _: (502, [], b"<html>Bad Gateway</html>")
    first.cli("certificates --renew", WWW)
    failure(second, WWW, "502 Bad Gateway")
    authority.gateway.close()
    first.cli("certificates --renew", WWW)
    failure(second, WWW, "refused")
    assert served(authority, nodes, WWW) == certificate

    authority.refusal = lambda _: None
    authority.open_gateway()
    wait(lambda: served(authority, nodes, WWW) != certificate)
    wait_no_findings(second.api)


def test_another_node_orders_if_one_cannot_reach_the_authority(agents, authority, directory):
    first, second, plain = agents
    agents.configure("proxy", domains=[WWW])
    first.settings["proxy"]["acme_ca_file"] = str(self_signed(directory, "other", "DNS:a.test")[0])
    del plain.settings["proxy"]["domains"], plain.settings["proxy"]["http_listen"]
    authority.nodes = [first, second]
    authority.start()
    start([first])
    failure(first, WWW, "invalid peer certificate")
    start([plain, second])
    served(authority, [first, second], WWW)
    assert (orders(second), orders(plain)) == (1, 0)


def test_a_lost_account_is_replaced(agents, authority):
    agents.configure("proxy", domains=[WWW])
    start_site(authority, agents)
    served(authority, agents, WWW)
    authority.pebble.kill()
    authority.start_pebble()
    agents[0].cli("certificates --renew", WWW)
    served(authority, agents, WWW)
    assert authority.count(NEW_ACCOUNT) == 2


def test_nodes_with_different_authorities_order_once_each(agents, authority):
    first, second, _ = agents
    agents.configure("proxy", domains=[WWW])
    start_site(authority, agents)
    old = served(authority, agents, WWW)
    authority.refusal = lambda _: (503, [], b"")
    second.agent.kill()
    second.settings["proxy"]["acme_directory"] += "?other"
    start([second])
    failure(second, WWW, "503")
    assert presented(second.proxy, WWW) == old
    authority.refusal = lambda _: None
    wait(lambda: served(authority, [second], WWW) != old)
    assert presented(first.proxy, WWW) == old and authority.count(FINALIZE) == 2


def test_many_domains_get_one_certificate_each_despite_bad_nonces(agents, authority):
    domains = [f"d{number}.example.test" for number in range(12)]
    agents.configure("proxy", domains=domains)
    start_site(authority, agents, bad_nonce_percent=25)
    assert len({served(authority, agents, domain) for domain in domains}) == 12
    assert [authority.count(path) for path in (NEW_ACCOUNT, NEW_ORDER, FINALIZE)] == [1, 12, 12]


@pytest.mark.parametrize("step", [NEW_ORDER, FINALIZE], ids=["validation", "issue"])
def test_a_partition_during_an_order(network, agents, authority, step):
    nodes = first, second = agents[:2]
    agents.configure("proxy", domains=[WWW])
    start_site(authority, nodes)
    old, healed = served(authority, nodes, WWW), threading.Event()
    rules = [f"pref 10 dport {node.peer} blackhole" for node in nodes]

    def cut(path, _):
        if path.startswith(step):
            authority.fault = lambda *_: None
            network.ip(*(f"rule add {rule}" for rule in rules))
            if step == FINALIZE:
                healed.wait(25)

    authority.fault = cut
    first.cli("certificates --renew", WWW)
    if step == FINALIZE:
        # The other side resumes the order, so both get the same certificate.
        wait(lambda: any(presented(node.proxy, WWW) != old for node in nodes))
        healed.set()
        assert wait(lambda: (new := served(authority, nodes, WWW)) != old and new)
    else:
        # The authority asks both sides, and only one has the challenge.
        for node in nodes:
            failure(node, WWW, "validation failed")
        assert served(authority, nodes, WWW) == old
    network.ip(*(f"rule del {rule}" for rule in rules))
    agents.wait_ready(nodes)
    if step == NEW_ORDER:
        second.cli("certificates --renew", WWW)
    wait(lambda: served(authority, nodes, WWW) != old)
    for node in nodes:
        wait_no_findings(node.api)
    assert authority.count(FINALIZE) == 2


def test_another_node_takes_over_an_order_that_lasts_five_minutes(agents, authority):
    nodes = agents[:2]
    agents.configure("proxy", domains=[WWW])
    start_site(authority, nodes)
    old, before = served(authority, nodes, WWW), {node: orders(node) for node in nodes}
    recovered, requests = threading.Event(), itertools.count(1)

    def crawl(path):
        """Stays within the timeout of a request, and within the library's three attempts."""
        if not recovered.wait(22) and path not in ("/dir", "/nonce-plz") and next(requests) % 3:
            return problem(400, "badNonce")

    def ordering():
        return sum(orders(node) > before[node] for node in nodes)

    authority.refusal = crawl
    nodes[0].cli("certificates --renew", WWW)
    wait(lambda: ordering() == 1)
    holds(lambda: ordering() == 1, 290)
    wait(lambda: ordering() == 2)
    assert "cannot obtain" not in "".join(node.agent.log.read_text() for node in nodes)
    recovered.set()
    wait(lambda: served(authority, nodes, WWW) != old)


@pytest.mark.parametrize("way_out", ["renew", "time"])
def test_an_order_that_cannot_finish_is_replaced(agents, authority, way_out):
    node = agents[0]
    agents.configure("proxy", domains=[WWW])
    lost = set()

    def lose_the_first_certificate(path):
        if path.startswith(DOWNLOAD) and not lost:
            lost.add(path)
        return problem(404, "malformed") if path in lost else None

    authority.refusal = lose_the_first_certificate
    start_site(authority, [node])
    failure(node, WWW, "malformed")
    if way_out == "renew":
        node.cli("certificates --renew", WWW)
    else:
        restart_later(node, 1)
    served(authority, [node], WWW)


def test_an_absurd_retry_after_is_bounded(agents, authority):
    node = agents[0]
    agents.configure("proxy", domains=[WWW])
    body = {"status": "pending", "authorizations": [], "finalize": "https://127.0.0.1:1/"}
    response = 200, [("Retry-After", str(2**64 - 1))], json.dumps(body).encode()
    authority.refusal = lambda path: response if path.startswith("/my-order") else None
    start_site(authority, [node])
    failure(node, WWW, "in time")
    assert round(seconds_until(node, "next_order", WWW) / 86400) == 7


def test_a_removed_domain_is_not_renewed_and_its_key_expires(agents, authority):
    node = agents[0]
    agents.configure("proxy", domains=[WWW, SHOP])
    start_site(authority, [node])
    shop = served(authority, [node], SHOP)
    served(authority, [node], WWW)
    node.agent.kill()
    node.settings["proxy"]["domains"] = [WWW]
    start([node])
    assert presented(node.proxy, SHOP) != shop
    assert [each["name"] for each in node.get("/v1/certificates").json()["items"]] == [WWW]
    node.settings["proxy"]["domains"] = [WWW, SHOP]
    authority.refusal = lambda _: (503, [], b"")
    restart_later(node, 119)
    assert expiry_metric(node, SHOP) > 0
    restart_later(node, 121)
    assert expiry_metric(node, SHOP) == 0


def test_an_expired_certificate_yields_to_that_of_another_authority(agents, authority):
    node = agents[0]
    agents.configure("proxy", domains=[WWW])
    start_site(authority, [node], lifetime=86400)
    served(authority, [node], WWW)
    node.agent.kill()
    authority.pebble.kill()
    authority.start_pebble()
    directory = node.settings["proxy"]["acme_directory"]
    node.settings["proxy"]["acme_directory"] += "?other"
    start([node])
    valid = served(authority, [node], WWW)
    authority.refusal = lambda _: (503, [], b"")
    node.settings["proxy"]["acme_directory"] = directory
    restart_later(node, 2)
    assert presented(node.proxy, WWW) == valid


def test_a_recovered_node_orders_its_own_certificate(agents, authority, directory):
    node, store, key = agents[0], directory / "backups", directory / "backup.key"
    key.touch(0o600)
    key.write_text("k" * 32)
    agents.configure("proxy", domains=[WWW])
    node.settings["backup"] = {"dir": str(store), "key_file": str(key), "interval": "3s"}
    start_site(authority, [node])
    old = served(authority, [node], WWW)
    (recovery_key := directory / "recovery.key").write_text(node.cli("backup recovery-key"))
    known = set(store.glob("*.backup"))
    wait(lambda: len(set(store.glob("*.backup")) - known) >= 2)
    node.kill()
    node.config.unlink()
    shutil.rmtree(node.data)
    own = f"--id n9 --peer-listen 127.0.0.1:{node.peer} --data-dir {node.data}"
    recover = f"init {own} --key-file {recovery_key} --recover {store}"
    assert "certificates are not recovered" in node.cli(recover, code=1)
    with closing(Server(("127.0.0.1", node.http), lambda *_: (404, [], b""))):
        assert "[proxy] http_listen" in node.cli(recover, "--yes", code=1)
    node.cli(recover, "--yes")
    node.start_app()
    node.agent.start(node.binary, "run", "--config", node.config)
    assert served(authority, [node], WWW) != old
    request(node.http, "/", headers={"Host": WWW}).expect(301)


def test_join_detect_copies_the_settings_and_checks_the_http_port(agents, authority):
    first, second, _ = agents
    agents.configure("proxy", domains=[WWW])
    start_site(authority, [first])
    certificate = served(authority, [first], WWW)
    second.start_app()
    ports = {"peer": second.peer, "api": second.api, "proxy": second.proxy}
    own = " ".join(f"--{name}-listen=127.0.0.1:{port}" for name, port in ports.items())
    own += f" --id n2 --data-dir {second.data} --app 127.0.0.1:{second.app_port}"
    join = f"join --detect --yes {own}"
    token = {"BASIC_AGENT_JOIN_TOKEN": first.cli("token").strip()}
    assert "[proxy] http_listen" in second.cli(join, code=1, env=token)
    second.cli(f"{join} --set proxy.http_listen=127.0.0.1:{second.http}", env=token)
    second.agent.start(second.binary, "run", "--config", second.config)
    assert served(authority, [second], WWW) == certificate
    assert authority.count(NEW_ORDER) == 1
