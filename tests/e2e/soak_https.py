"""Rarer faults around certificates. Each waits for at least one backoff."""

import threading

from authority import presented, self_signed
from support import wait
from test_https import (
    FINALIZE,
    NEW_ACCOUNT,
    NEW_ORDER,
    WWW,
    failure,
    orders,
    served,
    start,
    start_site,
)


def test_the_node_that_orders_dies_during_validation(agents, authority):
    agents.configure("proxy", domains=[WWW])
    start_site(authority, agents)
    first = served(authority, agents, WWW)
    before, killed = {node: orders(node) for node in agents}, threading.Event()

    def kill_the_owner(path, _):
        if path.startswith("/authZ") and not killed.is_set():
            (owner,) = (node for node in agents if orders(node) > before[node])
            owner.kill()
            killed.set()

    authority.fault = kill_the_owner
    agents[0].cli("certificates --renew", WWW)
    assert killed.wait(60)
    wait(lambda: served(authority, [it for it in agents if it.agent.running], WWW) != first)
    assert [authority.count(path) for path in (NEW_ORDER, FINALIZE)] == [2, 2]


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
