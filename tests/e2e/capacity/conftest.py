"""The fixtures of the comparisons between a site's cost on a cluster and on one plain host."""

import os

import pytest

from public.sites import MOUNTS


@pytest.fixture
def mounts():
    return MOUNTS | {"/mnt/libraries": os.environ["PYTHONPATH"]}
