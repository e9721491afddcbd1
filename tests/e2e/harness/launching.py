"""Agents that launch their app, and `basic-agent dev`."""

from harness.support import BINARIES

SERVER = BINARIES / "sample-server"


def supervise(node, script=":"):
    """Makes the agent launch sample-server, after a shell script in the node's directory."""
    database = ["--database", node.db.url] if node.db else []
    shell = ["sh", "-c", f'cd "$0"; {script}\nexec "$@"', str(node.config.parent)]
    node.settings["app"]["command"] = [*shell, str(SERVER), f"--port={node.app_port}", *database]
