"""A failover chooses a standby that will keep the role."""

import signal
import socket

import pytest

from harness.nodes import ITEMS
from harness.support import TIMEOUT, wait

UPLOAD = b"POST /sql HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\nExpect: 100-continue\r\n\r\n"


def state(observer, host):
    members = observer.get("/v1/members").json()["members"]
    return next(member["state"] for member in members if member["id"] == host.name)


@pytest.mark.engines("postgres")
def test_a_standby_that_is_stopping_is_not_elected(managed):
    managed.start(*ITEMS)
    managed.wait_redundant()
    writer, *standbys = managed.roles()
    # Of two equal standbys, the first by name wins.
    stopping, staying = sorted(standbys, key=lambda host: host.name)
    with stopping.network:
        upload = socket.create_connection(("127.0.0.1", stopping.proxy), TIMEOUT)
    # The agent keeps running until this request ends.
    with upload:
        upload.sendall(UPLOAD)
        assert upload.recv(100).startswith(b"HTTP/1.1 100")
        stopping.agent.child.send_signal(signal.SIGTERM)
        wait(lambda: state(staying, stopping) == "draining")
        writer.kill()
        wait(lambda: staying.status()["writer"] not in (None, writer.name))
        assert staying.status()["writer"] == staying.name
        assert stopping.agent.running
