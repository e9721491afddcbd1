"""Replicated directories for the nodes of any cluster."""

import random
import shlex
import sys
from pathlib import Path

from harness.support import APPS, MIB, request, wait


def replicate(node):
    node.files = node.config.with_name("uploads")
    node.files.mkdir()
    node.settings["app"]["directories"] = [str(node.files)]


def confine(node, disk, watches=1000):
    """Gives the agent a small disk, few inotify watches, and no right to ignore permissions.

    All of that is in namespaces of its own. Returns a function for the path of its directory.
    """
    setup = [
        f"mount -t tmpfs -o size={disk} tmpfs {shlex.quote(str(node.files))}",
        f"echo {watches} >/proc/sys/user/max_inotify_watches",
        'exec setpriv --bounding-set=-dac_override,-dac_read_search "$@"',
    ]
    node.wrap_agent("unshare", "--map-root-user", "--mount", "sh", "-c", " && ".join(setup), "sh")
    return lambda: Path(f"/proc/{node.agent.child.pid}/root{node.files}")


def start(agents):
    """Runs file_app.py on every node, and has the agents replicate its directory."""
    for node in agents:
        replicate(node)
        node.app.start(sys.executable, APPS / "file_app.py", node.app_port, node.files)
        wait(request, node.app_port, "/health")


def with_files(node, megabytes):
    uploads = node.config.with_name("uploads")
    uploads.mkdir()
    node.settings["app"]["directories"] = {"uploads": str(uploads)}
    for number in range(megabytes):
        (uploads / f"m{number}").write_bytes(random.randbytes(MIB))
    return uploads


def with_uploads(node):
    uploads = node.config.with_name("uploads")
    uploads.mkdir()
    node.settings["app"]["directories"] = {"uploads": str(uploads)}
    return uploads
