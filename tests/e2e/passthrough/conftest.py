"""The fixtures of the tests of `--public=passthrough`."""

import pytest

from passthrough.twins import Site
from public.sites import MOUNTS, SYSTEM


@pytest.fixture
def mounts():
    return MOUNTS


@pytest.fixture
def site_behind(boot, directory):
    """Boots `count` hosts for a cluster, and their twin."""
    return lambda front, count, system=SYSTEM: Site(directory, boot(count + 1, system), front)
