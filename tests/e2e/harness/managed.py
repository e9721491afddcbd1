"""Hosts with `topology = "primary"`, whose agents run the database servers, and their faults.

`host.db` connects to the address in `url`. That is the agent's relay, or a server that the test
has started by hand. `host.own()` connects to the private port of the host's own server.
"""

import json
import os
import re
import shlex
import shutil
import signal
import socket
import threading
import time
from contextlib import closing, contextmanager, suppress
from difflib import unified_diff
from email.message import Message
from pathlib import Path
from types import SimpleNamespace

import psycopg
import pymysql

from harness import engines, faults
from harness.hosts import Host, Hosts
from harness.support import TIMEOUT, Process, Response, parallel, run, wait

ERRORS = (psycopg.Error, pymysql.Error)


def program(engine, name):
    """The path of one of an engine's programs, chosen as scripts/database-server does."""
    if engine == "mysql":
        return str(Path(os.environ["MYSQLD"]).with_name(name))
    debian = sorted(Path("/usr/lib/postgresql").glob("*/bin"), key=lambda p: float(p.parent.name))
    path = os.pathsep.join([os.environ["PATH"], "/usr/sbin", *map(str, debian[-1:])])
    found = shutil.which(name, path=path)
    assert found, f"{name} is not installed"
    return found


def server_command(engine):
    if engine == "postgres":
        return [program(engine, "postgres"), "-k", ""]
    options = ["--no-defaults", "--character-set-server=utf8mb4", "--max-allowed-packet=256M"]
    if engine == "mysql":
        return [program(engine, "mysqld"), *options, "--mysqlx=off"]
    return [program(engine, "mariadbd"), *options]


def dump(db):
    """The schema and the rows, without the positions of sequences, which a failover may skip."""
    options = [] if db.engine == "postgres" else ["--routines"]
    if db.engine == "mysql":
        options.append("--set-gtid-purged=OFF")
    lines = re.sub(r" AUTO_INCREMENT=\d+", "", db.dump(*options)).splitlines()
    return [line for line in lines if not re.search(r"(?i)setval\(|^\\(un)?restrict", line)]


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


@contextmanager
def deadline(connection, seconds=TIMEOUT):
    """Breaks a connection that hangs. PyMySQL has its own timeout, but psycopg has none."""
    if not isinstance(connection, psycopg.Connection):
        yield
        return
    with socket.socket(fileno=os.dup(connection.fileno())) as duplicate:
        timer = threading.Timer(seconds, duplicate.shutdown, [socket.SHUT_RDWR])
        timer.start()
        try:
            yield
        finally:
            timer.cancel()


class SqlClient:
    """Keeps a connection to a host's relay, as a pool does, and reports outcomes like a proxy."""

    def __init__(self, host):
        self.name, self.db, self.connection = f"{host.name}-sql", host.db, None

    def post(self, *statements, timeout=None):
        """Ignores the timeout: the agent must close a connection that leads to a lost writer."""
        committing = False
        try:
            self.connection = self.connection or self.db.connect()
            with deadline(self.connection), closing(self.connection.cursor()) as cursor:
                for statement in ("BEGIN", *statements):
                    cursor.execute(statement)
                committing = True
                cursor.execute("COMMIT")
            return Response(200, "committed", Message())
        except ERRORS as error:
            self.close()
            if isinstance(error, engines.VIOLATIONS):
                return Response(409, repr(error), Message())
            code = "outcome-unknown" if committing else "not-sent"
            return Response(503, json.dumps({"code": code, "error": repr(error)}), Message())

    def close(self):
        if self.connection:
            with suppress(*ERRORS):
                self.connection.close()
        self.connection = None


@contextmanager
def freeze_agent(hosts, victim, rng):
    """The server goes on running."""
    victim.agent.child.send_signal(signal.SIGSTOP)
    yield
    victim.agent.child.send_signal(signal.SIGCONT)


@contextmanager
def freeze_server(hosts, victim, rng):
    pids = faults.freeze([victim.server().pid])
    yield
    faults.send(pids, signal.SIGCONT)


@contextmanager
def kill_agent(hosts, victim, rng):
    """Only the agent gets the signal, as from the OOM killer."""
    victim.agent.child.kill()
    victim.agent.child.wait(TIMEOUT)
    yield
    victim.start()


@contextmanager
def kill_server(hosts, victim, rng):
    faults.send(faults.freeze([victim.server().pid]), signal.SIGKILL)
    yield


@contextmanager
def kill_host(hosts, victim, rng):
    victim.kill()
    yield
    victim.start()


@contextmanager
def wipe_host(hosts, victim, rng):
    with kill_host(hosts, victim, rng):
        shutil.rmtree(victim.data)
        shutil.rmtree(victim.db.directory)
        victim.prepare()
        yield


@contextmanager
def power_cut(hosts, victim, rng):
    lose_power(hosts)
    yield
    parallel(lambda host: host.start(), hosts)


@contextmanager
def hang_disk(hosts, victim, rng):
    """No sync of any of the host's processes returns."""
    calls, tracer = "fsync,fdatasync", Process(hosts.directory / "strace.log")
    options = ["-f", "-qq", f"--trace={calls}", f"--inject={calls}:delay_enter=300s"]
    tracer.start("strace", *options, *(f"--attach={pid}" for pid in victim.network.pids()))
    try:
        yield
    finally:
        tracer.kill()


def lose_power(hosts):
    for host in hosts:
        host.signal_all(signal.SIGSTOP)
    for host in hosts:
        host.kill()


CRASHES = [kill_agent, kill_server, kill_host, wipe_host]
# These take out one host and leave the others alone, so the others must go on writing.
OF_ONE_HOST = [faults.cut, freeze_agent, freeze_server, hang_disk, *CRASHES]
FAULTS = [*faults.OF_NETWORK, freeze_agent, freeze_server, hang_disk, *CRASHES, power_cut]


def inflict(hosts, history, rng, plan):
    """Runs clients on all hosts through each (fault, role) of the plan; role 0 is the writer."""
    with history.clients(hosts.clients()) as progress:
        for fault, role in plan:
            hosts.wait_redundant()
            roles = hosts.roles()
            victim = roles[role]
            faults.log(f"{fault.__name__} of {victim.name}; the writer is {roles[0].name}")
            with fault(hosts, victim, rng):
                if fault in OF_ONE_HOST:
                    history.wait_acknowledged(hosts.clients(hosts.without(victim)))
                else:
                    time.sleep(rng.uniform(2, 5))
                faults.log("healing")
            progress()
    hosts.wait_redundant()
    hosts.check(history)
