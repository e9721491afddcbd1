"""A backup that 0.2.0 has taken in the removed mode `--public=proxy` is recovered.

NEWEST_RELEASED_AGENT names that release's binary. `scripts/soak database-upgrade` runs this.
"""

import os
from pathlib import Path

import pytest

from harness.support import wait
from public.backups import back_up, copy_backups, recover
from public.sites import MOUNTS, Apache, Caddy, Nginx, live_site, orders, place_order


@pytest.fixture
def mounts():
    return MOUNTS | {"/mnt/released": Path(os.environ["NEWEST_RELEASED_AGENT"])}


@pytest.mark.parametrize("site", [Nginx(), Apache(), Caddy()], ids=lambda it: it.unit)
def test_the_web_server_gets_its_ports_back(boot, directory, site):
    with live_site(boot, directory, site, 2) as (internet, (first, second)):
        first.sh("install /mnt/released /usr/bin/basic-agent")
        back_up(first, second)
        assert "basic-agent" in first.sh("ss -Hltnp sport = :443")
        first.sh("systemctl stop basic-agent")
        copy_backups(first, second)

        assert "removed mode" in recover(second, "")
        assert wait(orders, internet, second) == {"before"}
        assert site.unit in second.sh("ss -Hltnp sport = :443")
        second.sh("nft list table inet basic_agent")
        place_order(internet, "after", second)
        moved = f"grep -rswlE '9480|9443' /etc/{site.unit} /etc/letsencrypt/renewal || true"
        assert second.sh(moved) == ""
