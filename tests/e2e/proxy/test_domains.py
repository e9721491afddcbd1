"""Domains that are added while the cluster runs, nginx behind the proxy, and ARI."""

import base64
import http.client
import json
import re
import socket
import ssl
import time
from datetime import UTC, datetime

import pytest

from harness.servers.authority import exchange, handshake, presented
from harness.steps.certificates import (
    NEW_ACCOUNT,
    NEW_ORDER,
    SHOP,
    WWW,
    failure,
    finding,
    seconds_until,
    served,
    start,
    start_site,
)
from harness.support import (
    NGINX,
    REPOSITORY,
    background,
    free_ports,
    request,
    run,
    wait,
    wait_no_findings,
)


def test_a_domain_is_added_and_removed_on_every_node_without_a_restart(agents, authority):
    first, second, third = agents
    for node in agents:
        node.https = free_ports()
        node.settings["proxy"]["https_listen"] = f"127.0.0.1:{node.https}"
    third.settings["proxy"]["domains"] = [SHOP]
    start_site(authority, agents, stray=WWW)
    assert "wildcard" in first.cli("certificates add *.example.test", code=2)

    # The operator expects the authority that the file names.
    directory = second.settings["proxy"]["acme_directory"]
    second.settings["proxy"]["acme_directory"] += "?other"
    second.write_config()
    assert re.search("n2: .*acme_directory", first.cli("certificates add --force", WWW, code=1))
    second.settings["proxy"]["acme_directory"] = directory
    second.write_config()

    assert "validation failed" in first.cli("certificates add", WWW, code=1)
    for node in agents:
        request(node.http, "/health", headers={"Host": WWW}).expect(200)
    authority.point(WWW, "127.0.0.1")
    assert "expires" in second.cli("certificates add", WWW.upper())
    assert WWW in second.cli("certificates list")
    certificate = served(authority, agents, WWW)
    for node in agents:
        assert presented(node.https, WWW) == certificate
        moved = request(node.http, "/a", headers={"Host": f"{WWW}:{node.http}"}).expect(301)
        assert moved.headers["Location"] == f"https://{WWW}:{node.https}/a"

    def lacking():
        return {it["fact"][:2] for it in third.findings() if it["kind"] == "domain-not-served"}

    wait(lambda: lacking() == {"n1", "n2"})
    first.cli("certificates add", SHOP)
    served(authority, agents, SHOP)
    wait_no_findings(third.api)
    assert "n3: it still serves" in first.cli("certificates remove", SHOP)
    assert "was not added" in first.cli("certificates remove", SHOP, code=1)

    second.agent.kill()
    assert "n2 does not respond" in first.cli("certificates add new.example.test", code=1)
    start([second])
    assert presented(second.https, WWW) == certificate
    third.cli("certificates remove", WWW)
    for node in agents:
        request(node.http, "/health", headers={"Host": WWW}).expect(200)
        assert presented(node.https, WWW) != certificate
    assert "certificate-remove" in first.cli("audit")


def test_validation_is_repeated_once_the_last_node_has_the_domain(agents, authority):
    first, second, _ = agents
    first.settings["proxy"]["domains"] = [WWW]
    http_listen = second.settings["proxy"].pop("http_listen")
    authority.nodes = [second]
    start_site(authority, [first, second])
    failure(first, WWW, "validation failed")
    finding(first, ["domain-not-served"], f"domain {WWW}")
    second.agent.kill()
    second.settings["proxy"].update(domains=[WWW], http_listen=http_listen)
    began = time.monotonic()
    start([second])
    served(authority, [first, second], WWW)
    assert time.monotonic() - began < 60, "the backoff is two minutes"


def test_nginx_makes_way_and_sees_the_client(agents, authority, directory):
    """Uses ports 80 and 443 of the test's own network, and the manual's lines for nginx."""
    node = agents[0]
    del node.settings["proxy"]["http_listen"]
    node.http = 80
    node.app_port = 8080
    node.settings["app"]["url"] = "http://127.0.0.1:8080"
    manual = (REPOSITORY / "agent/docs/https.md").read_text()
    common, fastcgi, proxied = re.findall(r"```nginx\n(.*?)```", manual, re.DOTALL)
    (directory / "nginx").mkdir()
    config = directory / "nginx/nginx.conf"
    node.mount({"/etc/nginx": config.parent})

    def nginx(listen):
        config.write_text(f"""daemon off; master_process off; pid nginx.pid; events {{}}
            http {{ access_log off; {common}
                server {{
                    {listen}
                    listen 127.0.0.1:8080;
                    location /php {{ {fastcgi} }}
                    location / {{ {proxied} proxy_pass http://127.0.0.1:8081; }}
                }}
                server {{
                    listen 127.0.0.1:8081;
                    return 200 "$http_x_forwarded_for $http_x_forwarded_proto $host";
                }}
            }}""")
        command = (NGINX, "-p", directory, "-e", "stderr", "-c", config)
        return background(directory / "nginx.log", *command)

    node.start_app = lambda: None
    with nginx("listen 80;"):
        wait(request, 80, "/")
        start_site(authority, [node])
        refusal = node.cli("certificates add", WWW, code=1)
        assert "port 80 is held by nginx" in refusal
        assert "give it an address such as 127.0.0.1:8080" in refusal
        assert authority.count(NEW_ORDER) == 0
    with nginx(""):
        node.cli("certificates add", WWW)
        assert request(80, "/", headers={"Host": WWW}).headers["Location"] == f"https://{WWW}/"
        with handshake(443, WWW, authority.trust) as tls:
            assert tls.getpeercert()

        def visit():
            plain = socket.create_connection(("127.0.0.1", 443), source_address=("127.0.0.9", 0))
            connection = http.client.HTTPConnection(WWW)
            connection.sock = authority.trust.wrap_socket(plain, server_hostname=WWW)
            return exchange(connection, "GET", "/", headers={"X-Forwarded-For": "10.0.0.1"})[2]

        wait(lambda: visit() == f"127.0.0.9 https {WWW}".encode())
        node.cli("certificates remove", WWW)
        for port in (80, 443):
            wait(lambda port=port: socket.create_server(("0.0.0.0", port)).close())


def base64url(data):
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def renewal_id(certificate, directory):
    """RFC 9773, section 4.1."""
    path = directory / "leaf.pem"
    path.write_text(ssl.DER_cert_to_PEM_cert(certificate))
    text = run(
        "openssl", "x509", "-in", path, "-noout", "-serial", "-ext", "authorityKeyIdentifier"
    )
    serial = int(re.search(r"serial=(\w+)", text)[1], 16)
    issuer = bytes.fromhex(re.search(r"(\w\w:){5,}\w\w", text)[0].replace(":", ""))
    return f"{base64url(issuer)}.{base64url(serial.to_bytes(serial.bit_length() // 8 + 1, 'big'))}"


@pytest.fixture
def windows(authority):
    """Adds ARI, which Debian's Pebble lacks. Maps a certificate's id to days from now."""
    windows = {}
    authority.replaced = []
    forward = authority.forward

    def with_renewal_information(handler, body):
        if handler.path.startswith("/ari/"):
            begin = time.time() + 86400 * windows.get(handler.path.removeprefix("/ari/"), 50)
            times = (datetime.fromtimestamp(it, UTC).isoformat() for it in (begin, begin + 60))
            window = {"suggestedWindow": dict(zip(("start", "end"), times, strict=True))}
            return 200, [("Retry-After", "1")], json.dumps(window).encode()
        status, headers, response = forward(handler, body)
        if handler.path == "/dir":
            added = {"renewalInfo": f"https://127.0.0.1:{authority.port}/ari"}
        elif handler.path == NEW_ORDER and status < 300:
            order = json.loads(base64.urlsafe_b64decode(json.loads(body)["payload"] + "=="))
            authority.replaced.append(order.get("replaces"))
            added = {"replaces": order.get("replaces")}
        else:
            return status, headers, response
        return status, headers, json.dumps(json.loads(response) | added).encode()

    authority.forward = with_renewal_information
    return windows


@pytest.mark.soak
def test_renewal_follows_the_authority_and_outlives_the_account(
    agents, authority, windows, directory
):
    nodes = agents[:2]
    agents.configure("proxy", domains=[WWW])
    start_site(authority, nodes)
    old = served(authority, nodes, WWW)
    wait(lambda: round(seconds_until(nodes[0], "next_order", WWW) / 86400) == 50)

    def deactivated(path):
        if path == NEW_ORDER and authority.count(NEW_ACCOUNT) == 1:
            kind = "urn:ietf:params:acme:error:unauthorized"
            problem = {"type": kind, "detail": "Account has been deactivated", "status": 403}
            return 403, [], json.dumps(problem).encode()
        return None

    authority.refusal = deactivated
    windows[renewal_id(old, directory)] = -1
    wait(lambda: served(authority, nodes, WWW) != old)
    assert authority.count(NEW_ACCOUNT) == 2
    assert authority.replaced == [None, renewal_id(old, directory)]
