"""The commands of a node's app, and agents that launch their app."""

import sys

from harness.support import APPS, BINARIES

SERVER = BINARIES / "sample-server"


def sample_server(node):
    database = ["--database", node.db.url] if node.db else []
    return [str(SERVER), "--port", str(node.app_port), *database]


def sql_app(node):
    return [sys.executable, str(APPS / "sql_app.py"), node.db.url, str(node.app_port)]


def sqlite_app(path, port):
    return [sys.executable, str(APPS / "sqlite_app.py"), str(path), str(port)]


def supervise(node, script=":"):
    """Makes the agent launch sample-server, after a shell script in the node's directory."""
    database = ["--database", node.db.url] if node.db else []
    shell = ["sh", "-c", f'cd "$0"; {script}\nexec "$@"', str(node.directory)]
    node.settings["app"]["command"] = [*shell, str(SERVER), f"--port={node.app_port}", *database]


def serve_empty_site(node):
    """Makes the agent launch a file server, which needs no database."""
    site = node.directory / "site"
    site.mkdir()
    options = ["--bind", "127.0.0.1", "--directory", str(site), str(node.app_port)]
    node.settings["app"].update(health="/", command=[sys.executable, "-m", "http.server", *options])
