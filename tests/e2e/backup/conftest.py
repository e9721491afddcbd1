"""Fixtures of the backup tests."""

from contextlib import closing

import pytest

from harness.servers.seaweedfs import Proxy, SeaweedFS
from harness.steps.offsite import Site
from harness.writer_app import writer_hosts


@pytest.fixture
def primary(engine, directory, request):
    if engine == "sqlite":
        with writer_hosts(directory) as hosts:
            yield hosts
    else:
        yield request.getfixturevalue("managed")


@pytest.fixture(scope="module")
def storage(root, request):
    with closing(SeaweedFS(root / f"seaweedfs-{request.module.__name__}")) as storage:
        yield storage


@pytest.fixture
def site(storage, directory):
    with closing(Proxy(storage)) as proxy:
        yield Site(storage, proxy, directory)
