"""Nodes that form one cluster."""

import secrets
from contextlib import ExitStack, closing, contextmanager
from difflib import unified_diff
from itertools import permutations

from harness import engines
from harness.launching import sample_server, sql_app
from harness.networks import UNKNOWN_MAC, Loopback, Switch, require_root
from harness.nodes import Node
from harness.sql_client import SqlClient
from harness.stores import NoDatabase, Rows
from harness.support import parallel, wait


class Cluster(list):
    """A list of nodes, which is empty at first. Leaving its `with` block ends all that it made.

    `store` is a class of `stores`, and `app` returns the command of a node's app.
    """

    def __init__(self, directory, engine=None, store=None, network=None, app=sample_server):
        self.directory = directory
        self.engine = engine
        self.network = network or Loopback()
        self._store = store or (Rows if engine else NoDatabase)
        self._app = app
        self._cleanup = ExitStack()
        directory.mkdir(exist_ok=True)
        self._secret = directory / "peer.secret"
        self._secret.touch(0o600)
        self._secret.write_text(secrets.token_hex(32))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._cleanup.close()

    def add(self, count, databases=None):
        """Adds nodes without data, and returns them. Their seeds are the earlier nodes.

        Each gets a new database, unless the caller lends it one of `databases`.
        """
        for index in range(count):
            number = len(self) + 1
            name = f"n{number}"
            db = databases[index] if databases else self._create_database(name)
            network = self.network.attach(name, number)
            node = Node(name, self.directory / name, network, db, self._store, self._app)
            self._cleanup.enter_context(node.cleanup)
            seeds = [f"{earlier.address}:{earlier.peer}" for earlier in self]
            node.settings["peer"].update(secret_file=str(self._secret), seeds=seeds)
            self.append(node)
        parallel(lambda node: node.store.prepare(), self[-count:])
        return self[-count:]

    def _create_database(self, name):
        if not self.engine:
            return None
        db = engines.create(self.engine, self.directory / f"{name}-db")
        self._cleanup.callback(db.close)
        return db

    def start(self, *statements, nodes=3, **settings):
        """Runs the statements on the first database, starts that node, then joins the others."""
        first = self[0]
        first.store.seed(statements)
        first.start(**settings)
        wait(lambda: first.get("/readyz").expect(200))
        first.settings["peer"]["seeds"] = [f"{node.address}:{node.peer}" for node in self[1:nodes]]
        for node in self[1:nodes]:
            node.start(**settings)
        self.wait_ready(self[:nodes])
        if first.store.awaits_standbys:
            self.wait_redundant(self[:nodes])

    def configure(self, table, **values):
        for node in self:
            node.settings.setdefault(table, {}).update(values)

    def without(self, host):
        return [other for other in self if other is not host]

    def wait_ready(self, nodes=None):
        nodes = nodes or self
        # Among five hosts under load, a few requests often miss one.
        requests = 6 if self.network.is_shared else 20

        def ready():
            for node in nodes:
                node.get("/readyz").expect(200)
                health = node.settings["app"].get("health", "/health")
                if node.app_runs_on_writer:
                    for replica in map(node.replica, nodes):
                        assert replica["state"] == "ready", replica
                    response = node.request(node.proxy, health)
                    assert response.expect(200).node == node.status()["writer"]
                else:
                    for replica in map(node.replica, nodes if node.db else []):
                        assert replica["state"] == "ready" and replica["serving"], replica
                    assert node.rotation(health, requests) >= {other.name for other in nodes}

        wait(ready)

    def wait_redundant(self, hosts=None, witnesses=()):
        """Waits until all are ready, and each sees as many voters and standbys as there can be."""
        hosts = hosts or self
        members = len(hosts) + len(witnesses)
        voters = min(5, members if members % 2 else members - 1)
        standbys = min(2, len(hosts) - 1)

        def redundant():
            for host in hosts:
                # Agents from before the fenced writer do not report it.
                if failover := host.status().get("failover"):
                    assert len(failover["voters"]) == voters, (host.name, failover)
                    assert len(failover["standbys"]) == standbys, (host.name, failover)
                    assert failover["witnesses"] == [witness.name for witness in witnesses]

        self.wait_ready(hosts)
        wait(redundant)

    def wait_problem(self, word):
        """Waits until the first host lists, for any node, a problem that mentions the word."""

        def reported():
            problems = [each for node in self[0].status()["nodes"] for each in node["problems"]]
            texts = [f"{each['message']}\n{each['next']}" for each in problems if each["next"]]
            assert any(word in text.replace(str(self.directory), "") for text in texts), problems

        wait(reported)

    def roles(self):
        """Waits until the running agents agree on one of them; returns it, then the others."""
        running = [node for node in self if node.agent.running]

        def agreed():
            writers = {node.status()["writer"] for node in running}
            assert writers in [{node.name} for node in running]
            return sorted(running, key=lambda node: node.name not in writers)

        return wait(agreed)

    def hand_over(self, successor):
        """If the app moves with the writer, this also waits until it serves again."""
        successor.cli("database writer", successor.name)
        wait(lambda: self.roles()[0] is successor)
        if successor.app_runs_on_writer:
            self.wait_redundant()

    @contextmanager
    def dropping(self, *directions):
        """Silently loses the packets of each (source, target)."""
        for source, target in directions:
            source.network.route(target.network, UNKNOWN_MAC)
        yield
        for source, target in directions:
            source.network.route(target.network, target.network.mac)

    def isolating(self, host):
        """Cuts a host off. Its own clients still reach it."""
        return self.dropping(*(pair for pair in permutations(self, 2) if host in pair))

    def wait_rows(self, query, expected, nodes=None):
        def arrived():
            # A server that restarts meanwhile listens on another port.
            for node in nodes or self:
                assert sorted(node.own().db.sql(query)) == sorted(expected), node.name

        wait(arrived)

    def wait_items(self, nodes=None, **amounts):
        self.wait_rows("SELECT name, amount FROM items", amounts.items(), nodes)

    def wait_identical(self):
        def identical():
            expected = self[0].db.rows()
            assert expected
            for node in self[1:]:
                assert node.db.rows() == expected, node.name

        wait(identical)

    def wait_dump(self, expected, hosts=None):
        def arrived(host):
            actual = engines.dump(host.own().db)
            difference = unified_diff(expected, actual, "expected", host.name, n=0)
            assert not (lines := list(difference)), "\n".join(lines)

        for host in hosts or self:
            wait(arrived, host)

    def clients(self, hosts=None):
        """The clients for a `History`: each host's proxy, and a client of its relay."""
        return [each for host in hosts or self for each in (host, SqlClient(host))]

    def check(self, history, hosts=None):
        history.check([host.own() for host in hosts or self])


@contextmanager
def hosts_of(directory, engine=None, store=None, count=3):
    """Nodes that are not started yet, each in a namespace of its own and with sql_app.py."""
    require_root()
    with closing(Switch()) as switch, Cluster(directory, engine, store, switch, sql_app) as hosts:
        hosts.add(count)
        yield hosts
