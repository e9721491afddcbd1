"""A small app that is started by hand, for tests of what the agent finds out about it."""

import shutil
import signal
import sys
import tomllib

from harness.nodes import AGENT
from harness.support import Process, cluster_findings, request, run, wait

SECRET = "hunter2-walrus"
# `{setup}` runs once, and `{serve}` for each request. A PUT stores its body, and a GET returns it.
SERVER = """
import fcntl, http.server, os, pathlib, socket, sqlite3, sys
def write(path, text="x"):
    pathlib.Path(path).parent.mkdir(parents=True, exist_ok=True)
    pathlib.Path(path).write_text(text)
def database(path):
    pathlib.Path(path).parent.mkdir(parents=True, exist_ok=True)
    db = sqlite3.connect(path, timeout=30, isolation_level=None)
    db.execute("CREATE TABLE IF NOT EXISTS notes (name TEXT PRIMARY KEY)")
    return db
{setup}
class Handler(http.server.BaseHTTPRequestHandler):
    def log_message(self, *_): pass
    def do_GET(self):
        status, body, name = 200, "", self.path[1:]
        {serve}
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())
    do_PUT = do_GET
http.server.HTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
"""


class Shop:
    """A node's app in the directory `home`. The agent's commands work in `own`."""

    def __init__(self, node):
        self.node = node
        self.home = node.directory / "shop"
        self.own = node.directory / "agent"
        self.home.mkdir()
        self.own.mkdir()
        node.config = self.own / "basic-agent.toml"
        node.app = Process(self.home / "out")
        node.agent = Process(self.own / "agent.log")
        node.cleanup.callback(self.close)

    def install(self, *paths):
        for path in paths:
            (self.home / path).parent.mkdir(parents=True, exist_ok=True)
            (self.home / path).mkdir() if path.endswith("/") else (self.home / path).touch()

    def start(self, setup="", serve="pass", *arguments):
        (self.home / "server.py").write_text(SERVER.format(setup=setup, serve=serve))
        self.launch(
            sys.executable, "server.py", self.node.app_port, "--password", SECRET, *arguments
        )

    def launch(self, *command):
        self.node.app.start("env", "-C", self.home, *command, env={"SESSION_KEY": SECRET})
        wait(request, self.node.app_port, "/")

    def cli(self, *words, code=0, prefix=(), token=None):
        """Returns standard error and output, in which there must be no secret."""
        script = ("sh", "-c", 'exec "$@" 2>&1', "sh")
        env = {"BASIC_AGENT_JOIN_TOKEN": token} if token else None
        output = run("env", "-C", self.own, *prefix, *script, AGENT, *words, code=code, env=env)
        assert SECRET not in output
        return output

    def detect(self, *command, confirms=True, **options):
        node = self.node
        ports = {"advertise": node.peer, "api-listen": node.api, "proxy-listen": node.proxy}
        flags = [f"--{name}=127.0.0.1:{port}" for name, port in ports.items()]
        flags += [f"--id={node.name}", f"--app=127.0.0.1:{node.app_port}", "--set=gossip.phi=12"]
        flags += ["--set=app.probes_down=5", *["--yes"] * confirms]
        return self.cli(command[0], "--detect", *flags, *command[1:], **options)

    def settings(self):
        return tomllib.loads(self.node.config.read_text())

    def start_agent(self):
        """Runs the agent on the file that `init` or `join` has written."""
        self.node.agent.start(AGENT, "run", "--config", self.node.config)
        wait(lambda: request(self.node.api, "/readyz").expect(200))

    def findings(self):
        return cluster_findings(self.node.api)

    def inspection(self):
        return request(self.node.api, "/v1/inspection").json()

    def close(self):
        self.node.agent.kill(signal.SIGINT if self.has_server() else signal.SIGKILL)
        self.node.app.kill()
        shutil.rmtree(self.home.with_name("db"), ignore_errors=True)

    def has_server(self):
        return self.node.config.exists() and "data_dir" in self.settings().get("database", {})
