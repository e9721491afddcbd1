"""What is outside the site's hosts: a certificate authority, and a visitor who knows one name."""

import http.client
import itertools
import json
import socket
import ssl
import threading
import time
from contextlib import ExitStack, closing, contextmanager

from harness.servers.authority import exchange, self_signed
from harness.support import TIMEOUT, Process, run, wait

NAME = "shop.test"
OTHER_NAME = "blog.test"
HOST_NUMBER = 100
ACME_PORT, MANAGEMENT_PORT = 14000, 15000


class Internet(ExitStack):
    """One more host on the switch. For its Pebble, every name leads to `first`."""

    def __init__(self, directory, first):
        super().__init__()
        self.first = first
        self.network = first.network.switch.attach("internet", HOST_NUMBER)
        self.address = self.network.address
        self.acme_url = f"https://{self.address}:{ACME_PORT}/dir"
        certificate, key = self_signed(directory, "acme", f"IP:{self.address}")
        # This is what a client of Pebble must trust, and `root` is what a visitor must.
        self.acme_root = certificate.read_text()
        self.root = directory / "root.pem"
        with self.network:
            self._start_authority(directory, certificate, key)

    def _start_authority(self, directory, certificate, key):
        settings = {
            "listenAddress": f"{self.address}:{ACME_PORT}",
            "managementListenAddress": f"{self.address}:{MANAGEMENT_PORT}",
            "certificate": str(certificate),
            "privateKey": str(key),
            "httpPort": 80,
            "tlsPort": 443,
        }
        config = directory / "pebble.json"
        config.write_text(json.dumps({"pebble": settings}))
        dns, pebble = Process(directory / "dns.log"), Process(directory / "pebble.log")
        self.callback(dns.kill)
        self.callback(pebble.kill)
        dns.start(
            *("pebble-challtestsrv", "-http01=", "-https01=", "-tlsalpn01=", "-defaultIPv6="),
            *(f"-defaultIPv4={self.first.address}", "-dns01=127.0.0.1:8053"),
            "-management=127.0.0.1:8055",
        )
        variables = {"VA_NOSLEEP": "1", "AUTHZREUSE": "0", "WFE_NONCEREJECT": "0"}
        pebble.start(
            *("pebble", "-config", config, "-dnsserver", "127.0.0.1:8053"),
            env={f"PEBBLE_{name}": value for name, value in variables.items()},
        )
        context = ssl.create_default_context(cafile=certificate)

        def fetch_root():
            management = http.client.HTTPSConnection(self.address, MANAGEMENT_PORT, context=context)
            return exchange(management, "GET", "/roots/0")[2]

        self.root.write_bytes(wait(fetch_root))
        self.trust = ssl.create_default_context(cafile=self.root)

    def connect(self, host, port):
        with self.network:
            return socket.create_connection(((host or self.first).address, port), TIMEOUT)

    def connect_tls(self, host=None, name=NAME):
        return self.trust.wrap_socket(self.connect(host, 443), server_hostname=name)

    def request(self, path, host=None, name=NAME, method="GET", secure=True, headers=None):
        """Returns the status, the headers and the text. `host` is where the name leads."""
        connection = http.client.HTTPConnection(name)
        connection.sock = self.connect_tls(host, name) if secure else self.connect(host, 80)
        status, fields, body = exchange(connection, method, path, headers=headers)
        return status, {key.lower(): value for key, value in fields}, body.decode()

    def get(self, path, host=None, **options):
        status, _, text = self.request(path, host, **options)
        assert status == 200, f"{path}: {status} {text}"
        return text

    def certificate(self, host=None):
        with self.connect_tls(host) as connection:
            return connection.getpeercert()["serialNumber"]

    def http_version(self, host=None):
        """The version of HTTP that curl ends up with."""
        resolve = f"{NAME}:443:{(host or self.first).address}"
        options = ("-sSf", "--noproxy", "*", "-o", "/dev/null", "-w", "%{http_version}")
        with self.network:
            return run(
                "curl", *options, "--cacert", self.root, "--resolve", resolve, f"https://{NAME}/"
            )

    def assert_websocket_echoes(self, host=None):
        handshake = (
            f"GET /socket HTTP/1.1\r\nHost: {NAME}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
            "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
        )
        frame = b"\x81\x82\0\0\0\0hi"
        with self.connect_tls(host) as connection, connection.makefile("rb") as response:
            connection.sendall(handshake.encode())
            assert b" 101 " in response.readline()
            while response.readline().strip():
                pass
            connection.sendall(frame)
            assert response.read(len(frame)) == frame

    def greeting(self, port, host=None):
        with closing(self.connect(host, port)) as connection:
            return connection.makefile().readline().strip()

    @contextmanager
    def visiting(self, step, may_fail=False, host=None):
        """Requests the front page ten times a second, each time on a new connection."""
        times, failures, closed = [time.time()], [], threading.Event()

        def visit():
            while not closed.wait(0.1):
                try:
                    self.get("/", host)
                    times.append(time.time())
                except (AssertionError, OSError, http.client.HTTPException) as error:
                    failures.append(f"{time.strftime('%T')} {error!r:.300}")

        thread = threading.Thread(target=visit)
        thread.start()
        try:
            yield
            wait(self.get, "/", host)
        finally:
            closed.set()
            thread.join()
        gap = max(b - a for a, b in itertools.pairwise([*times, time.time()]))
        print(f"{step}: {len(times) - 1} requests, {len(failures)} failed, longest gap {gap:.1f} s")
        assert may_fail or not failures, f"{step}: {failures}"
