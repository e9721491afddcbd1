"""An SMTP server on loopback that keeps what one account sends."""

from email import message_from_bytes, policy

from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult

from harness.support import free_ports


class MailServer:
    def __init__(self, user, password):
        self.port = free_ports()
        self.received = []
        self._login = user.encode(), password.encode()
        self._controller = Controller(
            self,
            hostname="127.0.0.1",
            port=self.port,
            server_hostname="localhost",
            authenticator=self._authenticate,
            auth_require_tls=False,
        )

    def __enter__(self):
        self._controller.start()
        return self

    def __exit__(self, *_):
        self._controller.stop()

    def _authenticate(self, _server, _session, _envelope, _mechanism, login):
        return AuthResult(success=tuple(login) == self._login, handled=False)

    async def handle_DATA(self, _server, session, envelope):  # noqa: N802
        if not session.authenticated:
            return "530 Authentication required"
        message = message_from_bytes(envelope.content, policy=policy.default)
        self.received.append((envelope.rcpt_tos, message))
        return "250 OK"
