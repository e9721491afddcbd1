"""Starts nodes that order certificates, and observes the results."""

import re
import threading
import time
from datetime import datetime

from harness.servers.authority import presented
from harness.support import cluster_findings, wait

WWW = "www.example.test"
SHOP = "shop.example.test"
NEW_ACCOUNT = "/sign-me-up"
NEW_ORDER = "/order-plz"
FINALIZE = "/finalize"
DOWNLOAD = "/certZ"


def start(nodes):
    for node in nodes:
        node.start()
        wait(lambda node=node: node.get("/readyz").expect(200))


def start_site(authority, nodes, stray=None, **pebble):
    """The authority responds once the nodes know each other. `stray` points elsewhere."""
    listening = threading.Event()
    authority.fault = lambda *_: listening.wait(60)
    authority.start(**pebble)
    if stray:
        authority.point(stray, "127.0.0.2")
    start(nodes)
    wait(lambda: all(len(it.get("/v1/members").json()["members"]) == len(nodes) for it in nodes))
    listening.set()


def served(authority, nodes, domain):
    """Waits until the nodes present the same trusted certificate, and returns it."""

    def agreed():
        (certificate,) = {presented(node.proxy, domain, authority.trust) for node in nodes}
        return certificate

    return wait(agreed)


def finding(node, kinds, subject, cause=""):
    def found():
        (one,) = [
            each
            for each in cluster_findings(node.api)
            if each["kind"] in kinds and each.get("subject") == subject
        ]
        assert cause in one["cause"]
        return one

    return wait(found)


def failure(node, domain, cause):
    kinds = ["certificate-pending", "certificate-missing", "certificate-renewal-failed"]
    return finding(node, kinds, f"certificate {domain}", cause)


def seconds_until(node, field, name):
    items = {each["name"]: each for each in node.get("/v1/certificates").json()["items"]}
    return datetime.fromisoformat(items[name][field]).timestamp() - time.time()


def expiry_metric(node, name):
    series = f'basic_agent_certificate_expiry_timestamp_seconds{{name="{name}"}}'
    return float(re.search(re.escape(series) + r" (\S+)", node.get("/metrics").text)[1])


def orders(node):
    return node.agent.log.read_text().count("ordering a certificate")
