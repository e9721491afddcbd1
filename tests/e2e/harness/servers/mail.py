"""An SMTP server on loopback that keeps what one account sends. It has no TLS."""

import base64
import threading
from email import message_from_bytes, policy
from socketserver import StreamRequestHandler, ThreadingTCPServer


class Session(StreamRequestHandler):
    def handle(self):
        self.is_known, self.recipients = False, []
        self.wfile.write(b"220 localhost\r\n")
        for line in self.rfile:
            verb, _, rest = line.decode().strip().partition(" ")
            self.wfile.write(f"{self.respond(verb, rest)}\r\n".encode())

    def respond(self, verb, rest):
        match verb:
            case "EHLO" if rest == "[127.0.0.1]":
                return "421 Try again later"
            case "EHLO":
                return "250-localhost\r\n250 AUTH PLAIN"
            case "AUTH":
                self.is_known = base64.b64decode(rest.removeprefix("PLAIN ")) == self.server.login
                return "235 OK" if self.is_known else "535 Authentication failed"
            case "QUIT":
                return "221 Bye"
            case _ if not self.is_known:
                return "530 Authentication required"
            case "RCPT":
                self.recipients.append(rest.removeprefix("TO:").strip("<>"))
            case "DATA":
                self.wfile.write(b"354 Go on\r\n")
                lines = [line.removeprefix(b".") for line in iter(self.rfile.readline, b".\r\n")]
                message = message_from_bytes(b"".join(lines), policy=policy.default)
                self.server.received.append((self.recipients, message))
        return "250 OK"


class MailServer(ThreadingTCPServer):
    daemon_threads = True

    def __init__(self, user, password):
        super().__init__(("127.0.0.1", 0), Session)
        self.port = self.server_address[1]
        self.login = f"\0{user}\0{password}".encode()
        self.received = []
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()
