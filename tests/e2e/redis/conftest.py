"""Fixtures of the Redis tests."""

import signal

import pytest

from harness.support import parallel


@pytest.fixture
def agents(agents):
    yield agents
    # The server of a killed agent would write to its directory while that is deleted.
    parallel(lambda node: node.agent.kill(signal.SIGTERM), agents)
