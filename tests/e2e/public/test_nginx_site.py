"""A site behind nginx, with a certificate from certbot, keeps its address."""

import pytest

from public.journey import there_and_back
from public.sites import MOUNTS, Nginx, live_site


@pytest.fixture
def mounts():
    return MOUNTS


@pytest.mark.soak
def test_the_site_keeps_its_address(boot, directory):
    site = Nginx()
    with live_site(boot, directory, site, 3) as (internet, machines):
        there_and_back(site, internet, machines)
