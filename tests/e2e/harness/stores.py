"""The ways in which a node keeps its database. Each is the `store` of one node."""

import os
import re
import shutil
from contextlib import contextmanager
from types import SimpleNamespace

from harness import engines
from harness.launching import sqlite_app
from harness.support import run, wait


class NoDatabase:
    """The node has no database. The other stores inherit their defaults from this one."""

    status_path = "/v1/database"
    # Where the app runs, unless the settings say otherwise.
    run_on = "all"
    # Whether a cluster has started only once its standbys are in sync.
    awaits_standbys = False
    # Whether the database server goes on running when the node is killed.
    outlives_node = False

    def __init__(self, node):
        self.node = node

    def prepare(self):
        """Leaves the node with no data."""

    def seed(self, statements):
        """Gives the node that founds the cluster its data."""
        for statement in statements:
            self.node.db.sql(statement)

    def boot(self):
        """Starts what must run before the agent."""

    def own(self):
        return self.node


class Rows(NoDatabase):
    """`topology = "per-node"`: the agent replicates the rows of a database that the test runs."""

    outlives_node = True

    def __init__(self, node):
        super().__init__(node)
        node.settings["database"] = {
            "topology": "per-node",
            "url": node.db.url,
            "apply_wait": "10s",
        }

    def prepare(self):
        self.node.db.wipe()


class FencedRows(Rows):
    """For tests of faults. 0.2.0 fences the writer only with `require_majority`."""

    def __init__(self, node):
        super().__init__(node)
        node.settings["database"].update(require_majority=True, apply_wait="1s")


class ColocatedRows(FencedRows):
    """The database server boots and dies with the node."""

    outlives_node = False

    def boot(self):
        db = self.node.db
        if db.process and not db.process.running:
            db.start()


class Pages(NoDatabase):
    """`topology = "primary"` on SQLite. The agent launches sqlite_app.py on the writer."""

    status_path = "/v1/writer"
    run_on = "writer"
    awaits_standbys = True

    def __init__(self, node):
        super().__init__(node)
        node.settings["database"] = {"topology": "primary", "url": node.db.url}
        node.settings["app"]["command"] = sqlite_app(node.db.path, node.app_port)

    def drop_database(self):
        """Removes the database from the node. The app still runs only on the writer."""
        self.node.db = None
        del self.node.settings["database"]
        self.node.settings["app"]["run_on"] = "writer"

    def saved(self):
        path = self.node.db.path
        return sorted(path.parent.glob(f"{path.name}.saved-*Z"))


class ManagedServer(NoDatabase):
    """`topology = "primary"` on a database server, which the agent runs.

    `node.db` connects to the address in `url`. That is the agent's relay, or a server that the test
    has started by hand. `node.own()` connects to the private port of the node's own server.
    """

    awaits_standbys = True

    def __init__(self, node):
        super().__init__(node)
        self.db = node.db
        self.data_dir = self.db.directory / "data"
        self.owner = "postgres" if self.db.engine == "postgres" else "mysql"
        node.settings["database"] = {
            "topology": "primary",
            "url": self.db.url,
            "data_dir": str(self.data_dir),
            "command": engines.server_command(self.db.engine),
        }

    def prepare(self):
        self.db.directory.mkdir()
        shutil.chown(self.db.directory, self.owner, self.owner)

    def seed(self, statements):
        if not self.data_dir.exists():
            self.create(*statements)

    def create(self, *statements):
        """Makes an ordinary data directory with the database `app`, and runs the statements."""
        with self.by_hand() as db:
            db.sql("CREATE DATABASE app", database=None)
            db.sql("SELECT 1", *statements)

    @contextmanager
    def by_hand(self, *options):
        """Runs the server on the data directory without an agent."""
        self.db.start(*options)
        yield self.db
        self.stop_by_hand()

    def stop_by_hand(self):
        self.db.process.kill(self.db.shutdown_signal)
        run("chown", "-R", f"{self.owner}:", self.data_dir)

    def hide_mariadb_backup(self):
        path = os.path.realpath(engines.program("mariadb", "mariadb-backup"))
        self.node.mount({path: os.devnull})

    def server(self):
        """The port and the process id of the server that the agent runs."""
        pattern = r':(\d+) .*\("(?:postgres|mariadbd|mysqld)",pid=(\d+)'
        found = set(re.findall(pattern, self.node.run("ss", "-Hltnp")))
        assert len(found) == 1, f"the servers on {self.node.name} are {found}"
        port, pid = map(int, *found)
        return SimpleNamespace(port=port, pid=pid)

    def own(self):
        db = engines.create(self.db.engine, self.db.directory)
        db.port = wait(self.server).port
        db.url = self.db.url.replace(f":{self.db.port}/", f":{db.port}/")
        self.node.network.confine(db, "connect", "dump")
        return SimpleNamespace(name=self.node.name, db=db)

    def shell(self, statement):
        """Runs a statement with `database shell`."""
        option = "-XAtc" if self.db.engine == "postgres" else "-Ne"
        command = ["database", "shell", "--config", self.node.config, "--", option, statement]
        return self.node.run(self.node.binary, *command)

    def saved(self):
        return sorted(self.data_dir.parent.glob(f"{self.data_dir.name}.saved-*"))


def primary_store(engine):
    return ManagedServer if engine in engines.SERVERS else Pages
