"""Fixtures of the Redis tests."""

import signal

import pytest

from harness.cluster import hosts_of
from harness.launching import serve_empty_site
from harness.support import parallel


@pytest.fixture
def agents(agents):
    yield agents
    # The server of a killed agent would write to its directory while that is deleted.
    parallel(lambda node: node.agent.kill(signal.SIGTERM), agents)


@pytest.fixture
def bare(directory):
    """Three hosts without a database."""
    with hosts_of(directory) as hosts:
        for host in hosts:
            serve_empty_site(host)
        yield hosts
