"""The agent gives its proxy the budgets and the buffering that the settings ask for."""

import re
import resource
import shutil
import socket
from contextlib import ExitStack
from pathlib import Path

import pytest

from harness.networks import require_root
from harness.support import MIB, holds, request, run, wait


def metric(node, name):
    return float(re.search(rf"^basic_agent_{name} (\S+)", node.get("/metrics").text, re.M)[1])


def assert_buffers_a_slow_upload(node):
    def bodies():
        """A buffered body is in a file without a name, unlike the files that the agent saves."""
        files = [it.readlink() for it in descriptors.iterdir()]
        return sum(it.parent == node.data and it.name.endswith(" (deleted)") for it in files)

    descriptors = Path(f"/proc/{node.agent.child.pid}/fd")
    wait(lambda: bodies() == 0)
    with socket.create_connection(("127.0.0.1", node.proxy)) as slow:
        slow.sendall(b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 900000\r\n\r\n")
        slow.sendall(bytes(500_000))
        wait(lambda: bodies() == 1)
    wait(lambda: bodies() == 0)


def test_idle_clients_leave_a_reserve_and_a_slow_upload_leaves_the_app_alone(agents):
    node = agents[0]
    node.settings["proxy"].update(memory_max="32MiB", buffer_request_bodies=True)
    node.start()
    wait(lambda: request(node.proxy, "/health").expect(200))
    assert metric(node, "proxy_budget_memory_bytes") == 32 << 20
    assert_buffers_a_slow_upload(node)

    descriptors = Path(f"/proc/{node.agent.child.pid}/fd")
    resource.prlimit(node.agent.child.pid, resource.RLIMIT_NOFILE, (400, 400))
    with ExitStack() as clients:
        for _ in range(450):
            clients.enter_context(socket.create_connection(("127.0.0.1", node.proxy)))
        holds(lambda: len(list(descriptors.iterdir())) < 320, 1)
        assert metric(node, "proxy_budget_descriptors") == 200
        assert "proxy-budget-full" in [it["kind"] for it in node.findings()]
        request(node.proxy, "/health").expect(200)


@pytest.mark.soak
def test_a_large_disk_with_a_small_share_free_still_buffers_uploads(agents, directory):
    require_root()
    node, image = agents[0], directory / "disk.img"
    node.data.mkdir()
    # The image is sparse, and space that is only allocated inside it takes none outside.
    run("/usr/sbin/mkfs.ext4", "-q", "-O", "^has_journal", "-N", "1000", image, "32G")
    run("mount", "-o", "loop", image, node.data)
    node.cleanup.callback(run, "umount", "--lazy", node.data)
    node.data.chmod(0o700)
    run("fallocate", "-l", shutil.disk_usage(node.data).free - 1024 * MIB, node.data / "filler")
    node.settings["proxy"].update(buffer_request_bodies=True)
    node.start()
    wait(lambda: request(node.proxy, "/health").expect(200))
    assert "disk-nearly-full" in [it["kind"] for it in node.findings()]
    assert_buffers_a_slow_upload(node)
