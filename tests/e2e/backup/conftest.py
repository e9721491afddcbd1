"""Fixtures of the backup tests."""

from contextlib import closing

import pytest

from harness.cluster import hosts_of
from harness.servers.seaweedfs import Proxy, SeaweedFS
from harness.steps.offsite import Site
from harness.stores import primary_store


@pytest.fixture
def primary(engine, directory):
    """Three hosts for the primary topology on any engine."""
    with hosts_of(directory, engine, primary_store(engine)) as hosts:
        yield hosts


@pytest.fixture(scope="module")
def storage(root, request):
    with closing(SeaweedFS(root / f"seaweedfs-{request.module.__name__}")) as storage:
        yield storage


@pytest.fixture
def site(storage, directory):
    with closing(Proxy(storage)) as proxy:
        yield Site(storage, proxy, directory)
