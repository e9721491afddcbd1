"""Clusters in network namespaces of their own, and the slow network between them."""

from contextlib import nullcontext

from harness.cluster import Cluster
from harness.networks import Namespace


class Site(Cluster):
    """A named cluster. Within `with site:`, this thread and its children use the site's network."""

    def __init__(self, name, directory, databases, isolated=False):
        directory.mkdir()
        super().__init__(directory, databases)
        self.configure("node", cluster=name)
        self.isolated, self.network = isolated, Namespace() if isolated else nullcontext()

    def __enter__(self):
        self.network.__enter__()
        return self

    def __exit__(self, *_):
        self.network.__exit__()

    def close(self):
        for node in self:
            node.kill()
            if node.db and node.db.process:
                node.db.kill()
        if self.isolated:
            self.network.close()
