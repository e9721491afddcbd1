"""A certificate authority on loopback: Pebble, its DNS server, and a gateway for faults."""

import http.client
import itertools
import json
import socket
import ssl
import threading
from contextlib import ExitStack, closing, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from harness.support import FAKETIME, Process, free_ports, request, run, wait

# Python's ssl module lacks this flag of OpenSSL.
NO_CHECK_TIME = 0x200000


def self_signed(directory, name, subject, clock="+0", days=30):
    """Returns the paths of a certificate and its key. `clock` shifts the time of issue."""
    cert = directory / f"{name}.pem"
    key = directory / f"{name}.key"
    command = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=test"
    run(
        *("env", f"LD_PRELOAD={FAKETIME}", f"FAKETIME={clock}", *command.split(), "-days", days),
        *("-addext", f"subjectAltName={subject}", "-addext", "basicConstraints=CA:FALSE"),
        *("-out", cert, "-keyout", key),
    )
    return cert, key


def exchange(connection, method, path, body=None, headers=None):
    with closing(connection):
        connection.request(method, path, body, headers or {})
        response = connection.getresponse()
        return response.status, response.getheaders(), response.read()


def handshake(port, name, context):
    with socket.create_connection(("127.0.0.1", port), timeout=10) as plain:
        return context.wrap_socket(plain, server_hostname=name)


def presented(port, name, context=None):
    """The certificate that a proxy presents for a name. Without a context it is not verified."""
    with handshake(port, name, context or ssl._create_unverified_context()) as tls:
        return tls.getpeercert(binary_form=True)


class Server(ThreadingHTTPServer):
    """Responds with what `respond(handler, body)` returns: a status, headers and a body."""

    def __init__(self, address, respond, tls=None):
        class Handler(BaseHTTPRequestHandler):
            def serve(self):
                body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
                status, headers, body = respond(self, body)
                # The client may have been killed meanwhile.
                with suppress(OSError):
                    self.send_response_only(status)
                    for name, value in headers:
                        if name.lower() not in ("content-length", "transfer-encoding"):
                            self.send_header(name, value)
                    self.send_header("Content-Length", len(body))
                    self.end_headers()
                    self.wfile.write(body)

            do_GET = do_HEAD = do_POST = serve

        super().__init__(address, Handler)
        if tls:
            self.socket = tls.wrap_socket(
                self.socket, server_side=True, do_handshake_on_connect=False
            )
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def close(self):
        self.shutdown()
        self.server_close()


class Authority(ExitStack):
    """Every name resolves to a port that leads to the running nodes in turn, as DNS would."""

    def __init__(self, directory, nodes, address="127.0.0.1"):
        """The agents reach the gateway at `address`."""
        super().__init__()
        self.directory = directory
        self.nodes = nodes
        self.turn = itertools.count()
        self.address = address
        self.port = free_ports()
        self.url = f"https://{address}:{self.port}/dir"
        self.acme = free_ports()
        self.management = free_ports()
        self.http = free_ports()
        self.dns = free_ports()
        self.zone = free_ports()
        self.cert, self.key = self_signed(directory, "acme", f"IP:{address}")
        self.pebble = Process(directory / "pebble.log")
        # `fault(path, response)` may delay a successful response; `refusal(path)` replaces one.
        self.fault = self.refusal = lambda *_: None
        self.accepted = []
        self.validated_by = set()
        for node in nodes:
            node.http = free_ports()
            node.settings["proxy"].update(
                http_listen=f"127.0.0.1:{node.http}",
                acme_directory=self.url,
                acme_ca_file=str(self.cert),
                acme_email="ops@example.test",
            )

    def start(self, **pebble):
        dns = Process(self.directory / "dns.log")
        self.callback(dns.kill)
        dns.start(
            *("pebble-challtestsrv", "-http01=", "-https01=", "-tlsalpn01=", "-defaultIPv6="),
            *(f"-dns01=127.0.0.1:{self.dns}", f"-management=127.0.0.1:{self.zone}"),
        )
        wait(lambda: socket.create_connection(("127.0.0.1", self.dns)).close())
        wait(self.point, "unused.test", "127.0.0.1")
        self.callback(self.pebble.kill)
        self.start_pebble(**pebble)
        self.callback(Server(("127.0.0.1", self.http), self.validate).close)
        stranger = Server(("127.0.0.2", self.http), lambda *_: (404, [], b"another site"))
        self.callback(stranger.close)
        self.callback(lambda: self.gateway.close())
        self.open_gateway()

    def start_pebble(self, lifetime=90 * 86400, bad_nonce_percent=0):
        """Pebble begins with a new root and without accounts."""
        settings = {
            "listenAddress": f"127.0.0.1:{self.acme}",
            "managementListenAddress": f"127.0.0.1:{self.management}",
            "certificate": str(self.cert),
            "privateKey": str(self.key),
            "httpPort": self.http,
            "tlsPort": self.http,
            "certificateValidityPeriod": lifetime,
        }
        config = self.directory / "pebble.json"
        config.write_text(json.dumps({"pebble": settings}))
        self.pebble.start(
            *("pebble", "-strict", "-config", config, "-dnsserver", f"127.0.0.1:{self.dns}"),
            env={
                "PEBBLE_VA_NOSLEEP": "1",
                "PEBBLE_AUTHZREUSE": "0",
                "PEBBLE_WFE_NONCEREJECT": str(bad_nonce_percent),
            },
        )
        root = wait(lambda: exchange(self.connect(self.management), "GET", "/roots/0"))[2]
        wait(lambda: exchange(self.connect(self.acme), "GET", "/dir"))
        self.trust = ssl.create_default_context(cadata=root.decode())
        # A certificate that lasts seconds may expire on a busy machine.
        self.trust.verify_flags = NO_CHECK_TIME

    def open_gateway(self):
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(self.cert, self.key)
        self.gateway = Server((self.address, self.port), self.forward, tls)

    def point(self, domain, address):
        request(self.zone, "/clear-a", {"host": domain}).expect(200)
        request(self.zone, "/add-a", {"host": domain, "addresses": [address]}).expect(200)

    def count(self, prefix):
        """How many requests for such a path Pebble has accepted."""
        return sum(path.startswith(prefix) for path in self.accepted)

    def connect(self, port):
        context = ssl._create_unverified_context()
        return http.client.HTTPSConnection("127.0.0.1", port, timeout=30, context=context)

    def forward(self, handler, body):
        if refusal := self.refusal(handler.path):
            return refusal
        headers = dict(handler.headers)
        response = exchange(self.connect(self.acme), handler.command, handler.path, body, headers)
        if response[0] < 300:
            self.accepted.append(handler.path)
            self.fault(handler.path, response)
        return response

    def validate(self, handler, _):
        running = [node for node in self.nodes if node.agent.running]
        node = running[next(self.turn) % len(running)]
        connection = http.client.HTTPConnection("127.0.0.1", node.http, timeout=30)
        response = exchange(connection, "GET", handler.path, headers=dict(handler.headers))
        self.validated_by.add(node.name)
        return response
