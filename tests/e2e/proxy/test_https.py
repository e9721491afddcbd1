"""Certificates from Pebble, the redirect, the error page and the maintenance mode."""

import http.client
import json
import re
import signal
import ssl
import threading
import time

from harness.servers.authority import exchange, handshake, presented, self_signed
from harness.steps.certificates import (
    FINALIZE,
    NEW_ACCOUNT,
    NEW_ORDER,
    SHOP,
    WWW,
    expiry_metric,
    failure,
    finding,
    orders,
    seconds_until,
    served,
    start,
    start_site,
)
from harness.support import request, run, wait

BROWSER = {"Accept": "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8"}


def check(node, name):
    # Without standard error, which `cli` would append.
    output = node.cli("doctor --json", code=None)
    checks = json.JSONDecoder().raw_decode(output)[0]["checks"]
    return {each["name"]: each for each in checks}[name]


def test_one_order_serves_all_nodes_and_a_stray_domain_holds_up_no_other(agents, authority):
    first, second, late = agents
    agents.configure("proxy", domains=[SHOP, WWW.upper()])
    start_site(authority, [first, second], stray=SHOP)
    certificate = served(authority, [first, second], WWW)
    assert authority.validated_by == {"n1", "n2"}

    for node in (first, second):
        stray = failure(node, SHOP, "validation failed")
        assert stray["severity"] == "error" and "404" in stray["cause"]
    assert seconds_until(first, "next_order", SHOP) > 60
    assert expiry_metric(first, SHOP) == 0
    assert check(first, f"certificate {SHOP}")["verdict"] == "failure"
    assert check(first, f"certificate {WWW}")["verdict"] == "ok"
    assert round((expiry_metric(first, WWW) - time.time()) / 86400) == 90
    assert round(seconds_until(first, "next_order", WWW) / 86400) == 60

    # A new node takes over both the certificate and the backoff, also across a change of keys.
    first.cli("keys rotate")
    start([late])
    assert served(authority, agents, WWW) == certificate
    failure(late, SHOP, "validation failed")
    assert [authority.count(path) for path in (NEW_ACCOUNT, NEW_ORDER, FINALIZE)] == [1, 2, 1]

    authority.point(SHOP, "127.0.0.1")
    assert "domains" in late.cli("certificates --renew other.test", code=1)
    late.cli("maintenance on")
    late.cli("certificates --renew", SHOP)
    assert served(authority, agents, SHOP) != certificate
    late.cli("maintenance off")
    wait(lambda: check(late, f"certificate {SHOP}")["verdict"] == "ok")
    for name in (WWW, WWW.upper(), f"{WWW}."):
        assert presented(late.proxy, name) == certificate
    assert presented(late.proxy, None) == presented(late.proxy, SHOP)

    connection = http.client.HTTPConnection(WWW)
    connection.sock = handshake(late.proxy, WWW, authority.trust)
    assert exchange(connection, "GET", "/health")[0] == 200
    for method, status in (("GET", 301), ("POST", 308)):
        host = {"Host": f"{WWW}:{late.http}"}
        moved = request(late.http, "/v1/status?a=%20", headers=host, method=method)
        location = f"https://{WWW}:{late.proxy}/v1/status?a=%20"
        assert moved.expect(status).headers["Location"] == location
    # Through a port mapping. A path never names the host.
    for path in ("/", "//other.test/", "/@other.test"):
        moved = request(late.http, path, headers={"Host": WWW})
        assert moved.headers["Location"] == f"https://{WWW}{path}"
    request(late.http, "/", headers={"Host": "a b"}).expect(400)
    for token in ("unknown", "", "x" * 2000):
        foreign = request(late.http, f"/.well-known/acme-challenge/{token}", headers={"Host": WWW})
        assert "Basic-Node" in foreign.headers
    request(late.http, "/.well-known/acme-challenge/../account", headers={"Host": WWW}).expect(301)
    request(late.api, "/v1/data/agent.state.acme").expect(403)
    late.agent.kill(signal.SIGTERM)
    stored = b"".join(file.read_bytes() for file in late.data.iterdir() if file.is_file())
    assert b"BEGIN CERTIFICATE" in stored
    # The start of a P-256 key in PKCS #8, in binary and in base64.
    assert bytes.fromhex("308187020100301306") not in stored and b"MIGHAgEAMBMG" not in stored


def test_the_node_that_orders_dies_during_validation(agents, authority):
    agents.configure("proxy", domains=[WWW])
    start_site(authority, agents)
    first = served(authority, agents, WWW)
    before, killed = {node: orders(node) for node in agents}, threading.Event()

    def kill_the_owner(path):
        # By now the others have the order, and the authority has not begun to validate.
        if path.startswith("/chalZ") and not killed.is_set():
            (owner,) = (node for node in agents if orders(node) > before[node])
            owner.kill()
            killed.set()

    authority.refusal = kill_the_owner
    # Pebble now and then reuses an authorization although that is off. Such an order has no
    # validation during which a node could die.
    for count in range(2, 6):
        agents[0].cli("certificates --renew", WWW)
        wait(lambda count=count: killed.is_set() or authority.count(FINALIZE) == count)
        if killed.is_set():
            break
        wait(lambda first=first: served(authority, agents, WWW) != first)
        first = served(authority, agents, WWW)
        before.update({node: orders(node) for node in agents})
    assert killed.is_set()
    wait(lambda: served(authority, [it for it in agents if it.agent.running], WWW) != first)
    assert [authority.count(path) for path in (NEW_ORDER, FINALIZE)] == [count, count]


def test_an_own_certificate_is_watched_and_serves_until_the_first_order(agents, authority):
    node = agents[0]
    subject = "certificate [proxy] tls_cert"
    cert, key = self_signed(node.data.parent, "www", f"DNS:{WWW}", clock="-85d", days=90)
    node.settings["proxy"].update(tls_cert=str(cert), tls_key=str(key), domains=[WWW])
    node.settings["alerts"] = {"interval": "200ms", "for": "200ms"}
    authority.refusal = lambda _: (503, [], b"")
    start_site(authority, [node])
    own = ssl.PEM_cert_to_DER_cert(cert.read_text())
    assert presented(node.proxy, WWW) == own
    assert finding(node, ["certificate-expiring"], subject)["severity"] == "warning"
    assert check(node, "client certificate")["verdict"] == "warning"
    assert round((expiry_metric(node, "[proxy] tls_cert") - time.time()) / 86400) == 5

    def firing():
        alerts = node.get("/v1/alerts").json()["alerts"]
        return any((each.get("subject"), each["state"]) == (subject, "firing") for each in alerts)

    wait(firing)
    self_signed(node.data.parent, "www", f"DNS:{WWW}", clock="-91d", days=90)
    assert check(node, "client certificate")["verdict"] == "failure"
    authority.refusal = lambda _: None
    node.cli("certificates --renew", WWW)
    assert served(authority, [node], WWW) != own
    assert finding(node, ["certificate-expired"], subject)["severity"] == "error"
    assert presented(node.proxy, SHOP) == ssl.PEM_cert_to_DER_cert(cert.read_text())


def test_bad_settings_are_refused(agents, authority):
    node = agents[0]
    good = node.settings["proxy"] | {"domains": [WWW]}
    for change, words in [
        ({"domains": ["*.example.test"]}, "wildcard"),
        ({"domains": ["127.0.0.1"]}, "IP address"),
        ({"domains": [f"https://{WWW}"]}, "DNS name"),
        ({"domains": []}, "redirects to HTTPS"),
        ({"http_listen": None}, "http_listen"),
        ({"http_listen": good["listen"]}, "a port of its own"),
        ({"acme_directory": f"http://127.0.0.1:{authority.port}/dir"}, "https URL"),
        ({"acme_email": "a@example.test,b@example.test"}, "one email address"),
        ({"acme_ca_file": str(authority.key)}, "holds no certificate"),
        ({"acme_ca_file": str(node.data / "missing")}, "cannot be read"),
    ]:
        node.settings["proxy"] = {k: v for k, v in (good | change).items() if v is not None}
        node.write_config()
        assert words in node.cli("config check", code=2), change


def test_browsers_get_a_page_and_maintenance_closes_every_proxy(agents, directory):
    first, second, third = agents
    agents.start()
    assert "not confirmed" not in first.cli("maintenance on --why upgrade")
    for node in agents:
        page = request(node.proxy, "/", headers=BROWSER).expect(503)
        assert page.headers["Content-Type"] == "text/html; charset=utf-8"
        assert "maintenance" in page.text and page.headers["Retry-After"] == "60"
        assert json.loads(request(node.proxy, "/", "a=1").expect(503).text)["code"] == "maintenance"
    for script in ({"Sec-Fetch-Mode": "cors"}, {"X-Requested-With": "XMLHttpRequest"}):
        assert request(first.proxy, "/", headers=BROWSER | script).text.startswith("{")
    url, accept = f"http://127.0.0.1:{first.proxy}/", f"Accept: {BROWSER['Accept']}"
    assert "<h1>" in run(
        "curl", "-s", "--noproxy", "*", "--http2-prior-knowledge", "-H", accept, url
    )
    finding(second, ["maintenance-mode"], "maintenance")
    assert "upgrade" in first.cli("audit")

    own = directory / "error.html"
    own.write_text("<p>店 {{status}}: {{message}}</p>")
    first.cli("config set agent/error.html", own)
    expected = "<p>店 503: This site is down for maintenance. Please try again later.</p>"
    wait(lambda: request(third.proxy, "/", headers=BROWSER).text == expected)
    for bad, words in ((b"x" * 70_000, "64 KiB"), (b"\xff", "UTF-8")):
        own.write_bytes(bad)
        assert words in first.cli("config set agent/error.html", own, code=1)

    third.agent.kill()
    third.start()
    assert "maintenance" in wait(request, third.proxy, "/health").expect(503).text
    third.agent.kill()
    assert "not confirmed by n3" in second.cli("maintenance off")
    wait(lambda: request(first.proxy, "/health").expect(200))

    for node in agents:
        node.app.kill()
    page = request(first.proxy, "/", headers=BROWSER)
    assert page.status >= 500 and page.text.startswith("<p>店") and not re.search(r"n\d", page.text)
    assert request(first.proxy, "/").headers["Content-Type"] == "application/problem+json"
