"""Points a provider's floating address or DNS record to the cluster's writer.

The agent runs this program as a service on the writer. address.md in the manual has the commands,
and explains the variables ADDRESS_*, which come from the service's environment_file.

The program never releases the address when it stops, because the next writer takes it over.
It needs Python 3.9 or later, and only the standard library.
"""

from __future__ import annotations

import ipaddress
import json
import os
import re
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from http.client import HTTPException
from typing import Any, Protocol
from urllib.error import HTTPError
from urllib.parse import urlencode, urlsplit
from urllib.request import HTTPRedirectHandler, ProxyHandler, Request, build_opener

# All durations are in seconds.
REQUEST_TIMEOUT = 8.0
# The agent reports a service as failing only after three runs of less than 30 s each. So retries
# must end sooner, even with a last request that times out. The agent then restarts the program.
RETRY_TIMEOUT = 20.0
BACKOFF_MIN = 0.25
BACKOFF_MAX = 4.0
MEMBERS_INTERVAL = 2.0
TRANSIENT_STATUSES = {408, 409, 423, 429}
# A suspect node still takes traffic, and is usually only slow.
SERVING_STATES = {"active", "suspect"}


class Failure(Exception):
    """Something that an operator must correct."""


class Transient(Failure):
    """Something that may pass by itself. `delay` is the least time before the next attempt."""

    def __init__(self, message: str, delay: float = 0.0) -> None:
        super().__init__(message)
        self.delay = delay


def log(message: str) -> None:
    """Hides the tokens, because a message may quote a server's response."""
    for name in "ADDRESS_TOKEN", "ADDRESS_AGENT_TOKEN":
        if token := os.environ.get(name, "").strip():
            message = message.replace(token, "[token]")
    print(" ".join(message.split())[:500], file=sys.stderr, flush=True)


def setting(name: str, pattern: str, expected: str, default: str | None = None) -> str:
    """Errors never quote the value, which may be a token in the wrong place."""
    value = os.environ.get(name, "").strip() or default
    if value is None:
        raise Failure(f"{name} is not set; it must be {expected}")
    if value != default and not re.fullmatch(pattern, value, re.ASCII | re.DOTALL):
        raise Failure(f"{name} must be {expected}")
    return value


def seconds(name: str, default: float) -> float:
    return float(setting(name, r"(?=.*[1-9])\d{1,5}(\.\d+)?", "seconds above 0", str(default)))


def node_values(parse: Callable[[str], Any], expected: str) -> dict[str, Any]:
    """Reads ADDRESS_NODES. `parse` raises ValueError if a node's value is invalid."""
    entries = setting("ADDRESS_NODES", r"[^\s=]+=\S+(\s+[^\s=]+=\S+)*", "NODE=VALUE NODE=VALUE ...")
    values: dict[str, Any] = {}
    for entry in entries.split():
        node, text = entry.split("=", 1)
        if node in values:
            raise Failure(f"ADDRESS_NODES names {node} twice")
        try:
            value = parse(text)
        except ValueError:
            raise Failure(f"in ADDRESS_NODES, the value of {node} must be {expected}") from None
        if value in values.values():
            raise Failure(f"in ADDRESS_NODES, {node} has the same value as another node")
        values[node] = value
    return values


class NoRedirects(HTTPRedirectHandler):
    """urllib would send the token on to the new location."""

    def redirect_request(self, *_: Any, **__: Any) -> None:
        return None


@dataclass
class Api:
    """A JSON API. `variables` is the prefix of its settings _URL and _TOKEN."""

    name: str
    variables: str
    url: str
    token: str = field(repr=False)

    @classmethod
    def of_provider(cls, name: str, url: str) -> Api:
        token = setting("ADDRESS_TOKEN", r"[!-~]+", "the provider's API token")
        return cls(name, "ADDRESS", cls.base_url("ADDRESS_URL", url), token)

    @classmethod
    def of_agent(cls) -> Api:
        token = setting("ADDRESS_AGENT_TOKEN", r"[!-~]+", "a token of the agent", "")
        url = cls.base_url("ADDRESS_AGENT_URL", "http://127.0.0.1:9401")
        return cls("the agent", "ADDRESS_AGENT", url, token)

    @staticmethod
    def base_url(name: str, default: str) -> str:
        pattern = r"(https://[\w.-]+|http://(127\.0\.0\.1|localhost|\[::1\]))(:\d+)?(/[\w./-]*)?"
        return setting(name, pattern, "an https URL, or an http URL of loopback", default)

    def call(self, method: str, path: str, body: dict[str, Any] | None = None) -> Any:
        headers = {"User-Agent": "basic-agent-follow-address", "Accept": "application/json"}
        if self.token:
            headers["Authorization"] = f"Bearer {self.token}"
        data = None
        if body is not None:
            data = json.dumps(body).encode()
            headers["Content-Type"] = "application/json"
        request = Request(self.url.rstrip("/") + path, data, headers, method=method)
        is_local = urlsplit(self.url).scheme == "http"
        opener = build_opener(NoRedirects, ProxyHandler({} if is_local else None))
        try:
            try:
                with opener.open(request, timeout=REQUEST_TIMEOUT) as response:
                    return json.load(response)
            except HTTPError as error:
                raise self.explain(f"{method} {path}", error) from None
        except (OSError, HTTPException, ValueError) as error:
            raise Transient(f"no valid response from {self.name} at {self.url}: {error}") from None

    def explain(self, request: str, error: HTTPError) -> Failure:
        text = error.read(4096).decode(errors="replace")
        message = f"{self.name} responded to {request} with {error.code}"
        # DigitalOcean reports a busy Droplet with 422, like an invalid request.
        if error.code in TRANSIENT_STATUSES or error.code >= 500 or "pending event" in text:
            delay = error.headers.get("Retry-After", "")
            return Transient(f"{message}: {text}", float(delay) if delay.isdecimal() else 0.0)
        if error.code in (401, 403):
            advice = f"{self.variables}_TOKEN and its permissions"
        elif self.variables == "ADDRESS":
            advice = "the token, the ids and the addresses in the service's environment_file"
        else:
            advice = f"{self.variables}_URL"
        return Failure(f"{message}; check {advice}: {text}")


class Provider(Protocol):
    # Each node's value in ADDRESS_NODES.
    nodes: dict[str, Any]

    def point_to(self, nodes: list[str]) -> None:
        """Changes whatever differs, and returns once the address leads to exactly these nodes.

        The first node is the writer. A call may be repeated after any failure.
        """


class Hetzner:
    def __init__(self) -> None:
        self.api = Api.of_provider("Hetzner", "https://api.hetzner.cloud/v1")
        self.id = setting("ADDRESS_FLOATING_IP_ID", r"\d+", "the floating IP's numeric id")
        self.nodes = node_values(int, "its server's numeric id")
        self.action: int | None = None

    def point_to(self, nodes: list[str]) -> None:
        server = self.nodes[nodes[0]]
        path = f"/floating_ips/{self.id}"
        if self.action is not None:
            self.follow(self.api.call("GET", f"/actions/{self.action}")["action"])
        current = self.api.call("GET", path)["floating_ip"]["server"]
        if current != server:
            log(f"moving floating IP {self.id} from server {current or 'none'} to {server}")
            response = self.api.call("POST", f"{path}/actions/assign", {"server": server})
            self.follow(response["action"])

    def follow(self, action: dict[str, Any]) -> None:
        """Returns only if the action has succeeded."""
        if action["status"] == "running":
            self.action = action["id"]
            raise Transient("Hetzner is still assigning the floating IP")
        self.action = None
        if action["status"] != "success":
            raise Transient(f"Hetzner could not assign the floating IP: {action['error']}")


class DigitalOcean:
    def __init__(self) -> None:
        self.api = Api.of_provider("DigitalOcean", "https://api.digitalocean.com/v2")
        self.ip = setting("ADDRESS_RESERVED_IP", r"\d+(\.\d+){3}", "the reserved IPv4 address")
        self.nodes = node_values(int, "its Droplet's numeric id")

    def point_to(self, nodes: list[str]) -> None:
        droplet = self.nodes[nodes[0]]
        path = f"/reserved_ips/{self.ip}"
        reserved = self.api.call("GET", path)["reserved_ip"]
        # The pending action may be the previous writer's, so the present Droplet means nothing yet.
        if reserved.get("locked"):
            raise Transient(f"{self.ip} is locked by a pending action")
        current = (reserved.get("droplet") or {}).get("id")
        if current != droplet:
            log(f"moving {self.ip} from Droplet {current or 'none'} to {droplet}")
            self.api.call("POST", f"{path}/actions", {"type": "assign", "droplet_id": droplet})
            # The next attempt reads the outcome from the reserved IP itself.
            raise Transient(f"DigitalOcean has not assigned {self.ip} yet")


class Cloudflare:
    def __init__(self) -> None:
        self.api = Api.of_provider("Cloudflare", "https://api.cloudflare.com/client/v4")
        zone = setting("ADDRESS_ZONE_ID", r"[0-9a-f]{32}", "the zone's id of 32 hex digits")
        self.path = f"/zones/{zone}/dns_records"
        name = setting("ADDRESS_NAME", r"(\*\.)?[\w.-]+", "a name such as www.example.org")
        self.name = name.lower().rstrip(".")
        self.nodes = node_values(self.addresses, "an IPv4 address, an IPv6 address, or IPV4,IPV6")
        # Otherwise the record of the missing type would stay with a dead host.
        if len({frozenset(addresses) for addresses in self.nodes.values()}) > 1:
            raise Failure("in ADDRESS_NODES, all nodes must have the same IP versions")

    @staticmethod
    def addresses(text: str) -> dict[str, str]:
        """A node's address for each record type."""
        parsed = [ipaddress.ip_address(each) for each in text.split(",")]
        by_type = {"A" if each.version == 4 else "AAAA": str(each) for each in parsed}
        if len(by_type) < len(parsed):
            raise ValueError(text)
        return by_type

    def point_to(self, nodes: list[str]) -> None:
        for kind in self.nodes[nodes[0]]:
            self.set_records(kind, [self.nodes[node][kind] for node in nodes])

    def set_records(self, kind: str, wanted: list[str]) -> None:
        """Deletes last, so that the name has a record even if the program is killed midway."""
        query = urlencode({"type": kind, "name.exact": self.name, "per_page": 100})
        listed = self.call("GET", f"{self.path}?{query}")
        # An API that ignored the filter must not cost the zone its other records.
        records = [it for it in listed if (it["type"], it["name"].lower()) == (kind, self.name)]
        if not records:
            raise Failure(f"{self.name} has no {kind} record; create one, or correct ADDRESS_NAME")
        by_address = {str(ipaddress.ip_address(it["content"])): it for it in records}
        surplus = [record for address, record in by_address.items() if address not in wanted]
        for address in wanted:
            if address in by_address:
                continue
            body = {"type": kind, "name": self.name, "content": address}
            if surplus:
                record = surplus.pop()
                log(f"changing the {kind} record of {self.name}: {record['content']} to {address}")
                self.call("PATCH", f"{self.path}/{record['id']}", body)
            else:
                log(f"adding the {kind} record {address} to {self.name}")
                inherited = {key: records[0][key] for key in ("ttl", "proxied")}
                self.call("POST", self.path, body | inherited)
        for record in surplus:
            log(f"removing the {kind} record {record['content']} from {self.name}")
            self.call("DELETE", f"{self.path}/{record['id']}")

    def call(self, method: str, path: str, body: dict[str, Any] | None = None) -> Any:
        response = self.api.call(method, path, body)
        if response.get("success") is False:
            raise Failure(f"Cloudflare refused {method} {path}: {response['errors']}")
        return response["result"]


PROVIDERS: dict[str, Callable[[], Provider]] = {
    "hetzner": Hetzner,
    "digitalocean": DigitalOcean,
    "cloudflare": Cloudflare,
}


class Follower:
    """Compares the provider's address with the cluster's members."""

    def __init__(self) -> None:
        name = setting("ADDRESS_PROVIDER", "|".join(PROVIDERS), f"one of {', '.join(PROVIDERS)}")
        self.provider = PROVIDERS[name]()
        self.has_all = setting("ADDRESS_TARGET", "writer|all", "writer or all", "writer") == "all"
        if self.has_all and name != "cloudflare":
            raise Failure("ADDRESS_TARGET=all needs DNS records; a floating address has one host")
        self.agent = Api.of_agent()
        self.interval = seconds("ADDRESS_INTERVAL", 30.0)
        self.retry_timeout = seconds("ADDRESS_RETRY_TIMEOUT", RETRY_TIMEOUT)
        # The nodes to which the address led at the last check, unless an attempt has failed since.
        self.confirmed: list[str] = []
        self.next_check = 0.0

    def run(self) -> None:
        while True:
            self.check_with_retries()
            time.sleep(min(self.interval, MEMBERS_INTERVAL))

    def check_with_retries(self) -> None:
        deadline = time.monotonic() + self.retry_timeout
        backoff = BACKOFF_MIN
        while True:
            try:
                return self.check()
            except Transient as error:
                self.confirmed = []
                delay = max(backoff, error.delay)
                remaining = max(0.0, deadline - time.monotonic())
                log(f"waiting {min(delay, remaining):.2f} s: {error}")
                time.sleep(min(delay, remaining))
                if delay >= remaining:
                    raise Failure(f"giving up after {self.retry_timeout:g} s: {error}") from None
                backoff = min(2 * backoff, BACKOFF_MAX)
            except (AttributeError, LookupError, TypeError, ValueError) as error:
                raise Failure(f"a response has an unexpected format: {error!r}") from None

    def check(self) -> None:
        nodes = self.wanted_nodes()
        if nodes == self.confirmed and time.monotonic() < self.next_check:
            return
        self.provider.point_to(nodes)
        if nodes != self.confirmed:
            log(f"the address leads to {', '.join(nodes)}")
        self.confirmed = nodes
        self.next_check = time.monotonic() + self.interval

    def wanted_nodes(self) -> list[str]:
        """This node is the first in any state, so the list is never empty."""
        view = self.agent.call("GET", "/v1/members")
        own = view["self"]
        if own not in self.provider.nodes:
            raise Failure(f"ADDRESS_NODES has no value for this node, {own}")
        if not self.has_all:
            return [own]
        serving = {it["id"] for it in view["members"] if it["state"] in SERVING_STATES}
        return [own, *(node for node in self.provider.nodes if node != own and node in serving)]


def main() -> int:
    if len(sys.argv) > 1:
        print(__doc__)
        return 0 if sys.argv[1] in ("-h", "--help") else 2
    try:
        Follower().run()
    except Failure as error:
        log(f"error: {error}")
    return 1


if __name__ == "__main__":
    sys.exit(main())
