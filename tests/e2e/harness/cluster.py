"""Nodes that form one cluster."""

import secrets

from harness.nodes import Node
from harness.support import request, wait


class Cluster(list):
    def __init__(self, directory, databases):
        self.directory = directory
        for number, database in enumerate(databases, 1):
            self.append(Node(f"n{number}", directory / f"n{number}", database))
        secret = directory / "peer.secret"
        secret.touch(0o600)
        secret.write_text(secrets.token_hex(32))
        for index, node in enumerate(self):
            seeds = [f"127.0.0.1:{earlier.peer}" for earlier in self[:index]]
            node.settings["peer"].update(secret_file=str(secret), seeds=seeds)

    def start(self, *statements, nodes=3, **settings):
        """Runs the statements on the first database, starts that node, then joins the others."""
        first = self[0]
        for statement in statements:
            first.db.sql(statement)
        first.start(**settings)
        wait(lambda: first.get("/readyz").expect(200))
        first.settings["peer"]["seeds"] = [f"{node.address}:{node.peer}" for node in self[1:nodes]]
        for node in self[1:nodes]:
            node.start(**settings)
        self.wait_ready(self[:nodes])

    def configure(self, table, **values):
        for node in self:
            node.settings.setdefault(table, {}).update(values)

    def wait_ready(self, nodes=None):
        nodes = nodes or self

        def ready():
            for node in nodes:
                node.get("/readyz").expect(200)
                for replica in map(node.replica, nodes if node.db else []):
                    assert replica["state"] == "ready" and replica["serving"], replica
                health = node.settings["app"].get("health", "/health")
                assert node.rotation(health) >= {other.name for other in nodes}

        wait(ready)

    def roles(self):
        """Waits until the running agents agree on one of them; returns it, then the others."""
        running = [node for node in self if node.agent.running]

        def agreed():
            writers = {node.status()["writer"] for node in running}
            assert writers in [{node.name} for node in running]
            return sorted(running, key=lambda node: node.name not in writers)

        return wait(agreed)

    def wait_rows(self, query, expected, nodes=None):
        def arrived():
            for node in nodes or self:
                assert sorted(node.db.sql(query)) == sorted(expected), node.name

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

    def diagnostics(self):
        for node in self:
            parts = [node.agent.tail(40), node.app.tail(10)]
            if node.db and node.db.process:
                parts.append(node.db.process.tail(10))
            try:
                parts.append(request(node.api, "/v1/database").text)
            except Exception as error:
                parts.append(f"no database status: {error}")
            yield node.name, "\n".join(parts)
