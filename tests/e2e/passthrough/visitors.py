"""The site's clients. They are beyond a gateway, and each has an IPv4 and an IPv6 address."""

import hashlib
import socket
import ssl
from collections.abc import Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, field
from http.client import HTTPConnection, RemoteDisconnected
from pathlib import Path

from harness.machines import Machine
from harness.networks import Switch
from harness.servers.authority import self_signed
from harness.support import TIMEOUT, run
from public.internet import NAME

GATEWAY_NUMBER = 101
STRANGER, STRANGER_V6 = "198.51.100.7", "2001:db8::7"
OFFICE, OFFICE_V6 = "198.51.100.8", "2001:db8::8"
CDN, CDN_V6 = "198.51.100.9", "2001:db8::9"
TLS_PORTS = (443, 8443)
# These stand in for a status.
CLOSED, REFUSED, TLS_ALERT = "closed", "refused", "TLS alert"
# A firewall that drops a packet sends no refusal. This allows for one retransmission.
DROPPED_AFTER = 1.5


@dataclass(frozen=True)
class Request:
    path: str = "/"
    port: int = 443
    source: str = STRANGER
    name: str = NAME
    method: str = "GET"
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes | None = None
    has_certificate: bool = False
    tls_max: ssl.TLSVersion = ssl.TLSVersion.TLSv1_3


@dataclass(frozen=True)
class Reply:
    status: int | str
    text: str = ""
    # In their order, without the date.
    headers: tuple[tuple[str, str], ...] = ()
    certificate: str | None = None


def ipv6_of(address: str) -> str:
    """The other address of a host on the switch."""
    return f"fd00::{address.rpartition('.')[2]}"


class Visitors:
    def __init__(self, directory: Path, switch: Switch) -> None:
        self.certificate, self.key = self_signed(directory, "client", "DNS:client.test")
        self.network = switch.attach("gateway", GATEWAY_NUMBER)
        self.network.ip(
            f"address add {ipv6_of(self.network.address)}/64 dev eth0 nodad",
            *(f"address add {own} dev lo" for own in (STRANGER, OFFICE, CDN)),
            *(f"address add {own} dev lo nodad" for own in (STRANGER_V6, OFFICE_V6, CDN_V6)),
        )

    def route(self, host: Machine) -> None:
        """Gives a host its IPv6 address, and its routes to the visitors."""
        # Some distributions are this strict. The setting belongs to the host's network namespace.
        with host.network:
            Path("/proc/sys/net/ipv4/conf/all/rp_filter").write_text("1")
        host.network.ip(
            f"address add {ipv6_of(host.address)}/64 dev eth0 nodad",
            f"route add 198.51.100.0/24 via {self.network.address}",
            f"route add 2001:db8::/64 via {ipv6_of(self.network.address)}",
        )

    def connect(
        self, host: Machine, port: int, source: str = STRANGER, timeout: float = TIMEOUT
    ) -> socket.socket:
        address = ipv6_of(host.address) if ":" in source else host.address
        with self.network:
            return socket.create_connection((address, port), timeout, (source, 0))

    def open(self, host: Machine, request: Request, timeout: float = TIMEOUT) -> HTTPConnection:
        connection = HTTPConnection(request.name)
        connection.auto_open = False
        connection.sock = self.connect(host, request.port, request.source, timeout)
        if request.port in TLS_PORTS:
            # The certificate is compared, and not verified.
            context = ssl._create_unverified_context()
            context.maximum_version = request.tls_max
            if request.has_certificate:
                context.load_cert_chain(self.certificate, self.key)
            connection.sock = context.wrap_socket(connection.sock, server_hostname=request.name)
        return connection

    def send(self, host: Machine, request: Request, timeout: float = TIMEOUT) -> Reply:
        """On a new connection. A reset or a timeout is raised."""
        try:
            with closing(self.open(host, request, timeout)) as connection:
                return exchange(connection, request)
        except ConnectionRefusedError:
            return Reply(REFUSED)
        except RemoteDisconnected:
            return Reply(CLOSED)
        except ssl.SSLError as error:
            return Reply(TLS_ALERT, error.reason)

    def get(self, host: Machine, path: str = "/", source: str = STRANGER) -> str:
        reply = self.send(host, Request(path, source=source))
        assert reply.status == 200, f"{path} at {host.name}: {reply}"
        return reply.text

    def curl(self, host: Machine, *arguments: object) -> str:
        """Uses HTTP/2 if the server offers it. Returns the output, also after a failure."""
        route = ("--interface", STRANGER, "--resolve", f"{NAME}:443:{host.address}")
        options = ("--silent", "--no-progress-meter", "--insecure", "--noproxy", "*")
        with self.network:
            return run("curl", *options, *route, *arguments, code=None)

    def speaks_quic(self, host: Machine) -> bool:
        """A server responds to a packet of an unknown version with a list of its own."""
        packet = b"\xc0\x1a\x1a\x1a\x1a\x08receiver\x06sender".ljust(1200, b"\0")
        with self.network, socket.socket(type=socket.SOCK_DGRAM) as client:
            client.settimeout(DROPPED_AFTER)
            client.sendto(packet, (host.address, 443))
            try:
                return bool(client.recv(len(packet)))
            except TimeoutError:
                return False

    def reachable(self, host: Machine, ports: Iterable[int]) -> set[tuple[str, int]]:
        """The pairs of a client and a port for which the host accepts a connection."""

        def connects(pair: tuple[str, int]) -> bool:
            source, port = pair
            try:
                self.connect(host, port, source, DROPPED_AFTER).close()
            except (ConnectionRefusedError, TimeoutError):
                return False
            return True

        sources = (STRANGER, STRANGER_V6, OFFICE, OFFICE_V6)
        pairs = [(source, port) for port in ports for source in sources]
        with ThreadPoolExecutor(len(pairs)) as pool:
            outcomes = zip(pairs, pool.map(connects, pairs), strict=True)
            return {pair for pair, is_open in outcomes if is_open}


def exchange(connection: HTTPConnection, request: Request) -> Reply:
    """After an upgrade, the reply's text is the echo of a line."""
    stream = connection.sock
    certificate = None
    if isinstance(stream, ssl.SSLSocket):
        certificate = hashlib.sha256(stream.getpeercert(binary_form=True) or b"").hexdigest()
    connection.request(request.method, request.path, request.body, request.headers)
    response = connection.getresponse()
    if response.status == 101:
        stream.sendall(b"hello\n")
        body = response.fp.readline()
    else:
        body = response.read()
    headers = tuple(pair for pair in response.getheaders() if pair[0].lower() != "date")
    return Reply(response.status, body.decode(), headers, certificate)
