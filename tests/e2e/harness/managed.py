"""Hosts with `topology = "primary"`, whose agents run the database servers, and their faults.

`host.db` connects to the address in `url`. That is the agent's relay, or a server that the test
has started by hand. `host.own()` connects to the private port of the host's own server.
"""

import os
import re
import shlex
import shutil
import signal
from contextlib import contextmanager
from difflib import unified_diff
from types import SimpleNamespace

from harness import engines, faults
from harness.engines import dump, program, server_command
from harness.hosts import Host, Hosts
from harness.sql_client import SqlClient
from harness.support import TIMEOUT, run, wait


class ManagedHost(Host):
    def __init__(self, number, directory, engine, switch):
        super().__init__(number, directory, engine, switch)
        self.engine, self.data_dir = engine, self.db.directory / "data"
        self.owner = "postgres" if engine == "postgres" else "mysql"
        self.settings["database"] = {
            "topology": "primary",
            "url": self.db.url,
            "data_dir": str(self.data_dir),
            "command": server_command(engine),
        }
        self.network.confine(self, "run")

    def prepare(self):
        self.db.directory.mkdir()
        shutil.chown(self.db.directory, self.owner, self.owner)

    def run(self, *command, **options):
        return run(*command, **options)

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

    def mount(self, replacements):
        """Gives the agent and its commands a private view, with other files at these paths."""
        binds = [shlex.join(["mount", "--bind", str(b), a]) for a, b in replacements.items()]
        script = " && ".join([*binds, 'exec "$@"'])
        command = ["unshare", "--mount", "sh", "-c", script, "sh", str(self.binary)]
        self.binary = self.config.with_name("launch")
        self.binary.write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
        self.binary.chmod(0o755)

    def hide_mariadb_backup(self):
        self.mount({os.path.realpath(program("mariadb", "mariadb-backup")): os.devnull})

    def server(self):
        """The port and the process id of the server that the agent runs."""
        pattern = r':(\d+) .*\("(?:postgres|mariadbd|mysqld)",pid=(\d+)'
        found = set(re.findall(pattern, self.run("ss", "-Hltnp")))
        assert len(found) == 1, f"the servers on {self.name} are {found}"
        port, pid = map(int, *found)
        return SimpleNamespace(port=port, pid=pid)

    def own(self):
        """This host with its own server as `db`."""
        db = engines.create(self.engine, self.db.directory)
        db.port = wait(self.server).port
        db.url = self.db.url.replace(f":{self.db.port}/", f":{db.port}/")
        self.network.confine(db, "connect", "dump")
        return SimpleNamespace(name=self.name, db=db)

    def shell(self, statement):
        """Runs a statement with `database shell`."""
        option = "-XAtc" if self.engine == "postgres" else "-Ne"
        command = ["database", "shell", "--config", self.config, "--", option, statement]
        with self.network:
            return run(self.binary, *command)

    def saved(self):
        return sorted(self.data_dir.parent.glob(f"{self.data_dir.name}.saved-*"))

    def kill(self):
        """Kills all of the host's processes at once."""
        self.signal_all(signal.SIGSTOP)
        wait(lambda: not self.signal_all(signal.SIGKILL))
        for process in (self.agent, self.app, self.db and self.db.process):
            if process and process.child:
                process.child.wait(TIMEOUT)

    def signal_all(self, how):
        pids = self.network.pids()
        faults.send(pids, how)
        return pids

    def close(self):
        super().close()
        shutil.rmtree(self.data_dir.parent, ignore_errors=True)


class ManagedHosts(Hosts):
    host_type = ManagedHost

    def start(self, *statements, nodes=3, **settings):
        """Founds the cluster from the first host's database, which is created if it is missing."""
        if not self[0].data_dir.exists():
            self[0].create(*statements)
        super().start(nodes=nodes, **settings)
        self.wait_redundant(self[:nodes])

    def wait_rows(self, query, expected, nodes=None):
        def arrived(host):
            # A server that restarts meanwhile listens on another port.
            assert sorted(host.own().db.sql(query)) == sorted(expected), host.name

        for host in nodes or self:
            wait(arrived, host)

    def wait_dump(self, expected, hosts=None):
        def arrived(host):
            difference = unified_diff(expected, dump(host.own().db), "expected", host.name, n=0)
            assert not (lines := list(difference)), "\n".join(lines)

        for host in hosts or self:
            wait(arrived, host)

    def clients(self, hosts=None):
        """For a `History`: each host's proxy, and a client of its relay."""
        return [each for host in hosts or self for each in (host, SqlClient(host))]

    def check(self, history, hosts=None):
        history.check([host.own() for host in hosts or self])

    def hand_over(self, successor):
        successor.cli("database writer", successor.name)
        wait(lambda: self.roles()[0] is successor)
