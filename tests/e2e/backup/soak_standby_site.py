"""A site is destroyed under load, and its standby site serves. Run by `scripts/soak backup`."""

import time
from contextlib import closing
from datetime import datetime
from itertools import count

import pytest

from harness.servers.seaweedfs import Proxy
from harness.steps.backups import restorable_moment
from harness.steps.sites import (
    keep_uploads,
    recover_beside,
    standby_report,
    start_as_set_up,
    uploads,
)
from harness.support import repeating, wait

BEHIND_MAX = 10
PROMOTION_MAX = 30


@pytest.fixture
def bucket(primary, site):
    """The storage, on a host of its own."""
    network = primary.network.attach("storage", 254)
    with closing(Proxy(site.storage, address=network.address, network=network)) as site.proxy:
        yield site


class Load:
    """Adds rows and files through the writer, and notes when each was acknowledged."""

    def __init__(self, writer):
        self.writer = writer
        self.numbers = count()
        self.acknowledged = {}

    def add(self):
        number = next(self.numbers)
        writer = self.writer
        # A response waits only for the files that have changed since its request.
        headers = {"Upload": str(uploads(writer) / str(number))}
        try:
            insert = f"INSERT INTO entries VALUES ({number})"
            writer.post(insert, headers=headers, timeout=5).expect(200)
        except (AssertionError, OSError):
            return False
        self.acknowledged[number] = time.time()

    def before(self, moment):
        return {number for number, at in self.acknowledged.items() if at < moment}


def moment_of(host):
    return datetime.fromisoformat(standby_report(host)["moment"]).timestamp()


def test_the_standby_site_serves_after_the_other_is_destroyed(primary, engine, bucket):
    old = list(primary)
    keep_uploads(primary)
    bucket.configure(primary, continuous=True, interval="1day")
    primary.start("CREATE TABLE entries (id INT PRIMARY KEY)")
    restorable_moment(primary.roles()[0])
    wait(lambda: bucket.backups() or False)
    recovery_key = bucket.key.with_name("recovery.key")
    recovery_key.write_text(old[0].cli("backup recovery-key"))
    [standby] = primary.add(1)
    primary.remove(standby)
    recover_beside(standby, bucket.url, recovery_key, "--follow")
    start_as_set_up(standby)

    def wait_current():
        now = time.time()
        wait(lambda: moment_of(standby) > now)

    load = Load(primary.roles()[0])
    with repeating(lambda: not load.writer.agent.running or load.add()) as progress:
        wait_current()
        assert "still stores its log" in standby.cli("backup promote", code=1)
        lost = load.writer
        lost.kill()
        load.writer = primary.roles()[0]
        progress()
        wait_current()

        # The standby site's own restart loses nothing.
        standby.kill()
        start_as_set_up(standby)
        wait_current()
        behind = 0
        for _ in range(20):
            progress()
            behind = max(behind, time.time() - moment_of(standby))
        destroyed = time.time()
        for host in old:
            host.kill()

    began = time.time()
    said = standby.cli("backup promote")
    wait(lambda: standby.post("INSERT INTO entries VALUES (-1)").expect(200))
    promotion = time.time() - began
    moment = datetime.fromisoformat(said.split()[-1]).timestamp()
    print(
        f"\n{engine}: the standby site was at most {behind:.1f} s behind, "
        f"lost {destroyed - moment:.1f} s, and served after {promotion:.1f} s"
    )
    expected = load.before(moment)
    assert len(expected) >= 200
    assert expected <= {number for (number,) in standby.db.sql("SELECT id FROM entries")}
    assert all((uploads(standby) / str(number)).read_text() == str(number) for number in expected)
    assert max(behind, destroyed - moment) <= BEHIND_MAX
    assert promotion <= PROMOTION_MAX
    restorable_moment(standby)
