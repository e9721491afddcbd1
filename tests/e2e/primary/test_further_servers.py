"""A second database server, of the other engine, beside that of `[database]`."""

import shutil
from contextlib import closing
from functools import partial

import pytest

from harness.servers.bucket import Bucket
from harness.steps.backups import restorable_moment, restore
from harness.steps.drills import drill
from harness.steps.further import (
    NAME,
    ROWS,
    add_further,
    further_status,
    marking,
    marks,
    other_engine,
    wait_together,
)
from harness.steps.sites import keep_uploads, recover_beside, standby_report, start_as_set_up
from harness.support import wait

pytestmark = [pytest.mark.engines("postgres", "mariadb"), pytest.mark.ci_engine("mariadb")]


@pytest.fixture
def hosts(managed, engine):
    add_further(managed, other_engine(engine))
    return managed


@pytest.fixture
def bucket(hosts):
    outside = hosts.network.attach("storage", 254)
    with outside:
        bucket = Bucket(address=outside.address)
    with closing(bucket):
        yield bucket


def test_both_writers_move_together_and_lose_no_row(hosts):
    hosts.start(ROWS)
    first, second, third = hosts
    assert wait_together(hosts) is first
    status = first.cli("status", code=None)
    assert f"database {NAME}: writer n1; in-sync standbys: n2, n3" in status
    assert f'databases_is_writer{{database="{NAME}"}} 1' in first.get("/metrics").text
    assert first.cli("database --name missing status", code=None).count("no such database") == 1

    rows, further_rows = set(), set()
    with (
        marking([host.db for host in (first, third)], rows) as progress,
        marking([host.further for host in (first, third)], further_rows) as further_progress,
    ):
        further_progress()
        first.cli("handover n2")
        assert further_status(second)["writer"] == "n2"
        wait_together(hosts)
        further_progress()
        second.kill()
        wait_together([first, third])
        progress()
        further_progress()

    second.start()
    writer = wait_together(hosts)
    assert marks(writer.db) >= rows and marks(writer.further) >= further_rows
    wait(writer.cli, f"database --name {NAME} verify")


@pytest.mark.soak
def test_a_server_that_cannot_start_stops_no_other(hosts):
    hosts.start(ROWS)
    first, *others = hosts
    wait_together(hosts)
    first.further.sql("INSERT INTO marks VALUES ('before')")
    broken = others[0]
    broken.stop()
    settings = broken.settings[f"databases.{NAME}"]
    command, settings["command"] = settings["command"], ["/nonexistent/server"]
    broken.start()
    hosts.wait_redundant()

    def reported():
        [finding] = [it for it in broken.findings() if "nonexistent" in it["cause"]]
        assert f"the database {NAME} on {broken.name}" in finding["fact"]

    wait(reported)
    assert f"the database {NAME} is not in sync" in first.cli("handover n2", code=1)
    first.db.sql("INSERT INTO marks VALUES ('meanwhile')")

    # The first server's role goes there regardless, and the other one follows once it can.
    hosts.hand_over(broken)
    assert further_status(first)["writer"] == first.name
    assert wait(marks, broken.further) == {"before"}
    broken.stop()
    settings["command"] = command
    broken.start()
    assert marks(wait_together(hosts).further) == {"before"}


@pytest.mark.soak
def test_a_witness_votes_for_every_server(hosts):
    first, second, witness = hosts
    del witness.settings[f"databases.{NAME}"]
    hosts.start(ROWS, nodes=2)
    witness.start_witness()
    hosts.wait_redundant([first, second], [witness])
    wait(lambda: further_status(first)["failover"]["witnesses"] == [witness.name])
    wait(lambda: len(further_status(second)["failover"]["voters"]) == 3)
    wait_together([first, second]).further.sql("INSERT INTO marks VALUES ('before')")
    first.kill()
    wait(second.further.sql, "INSERT INTO marks VALUES ('after')")
    assert marks(second.further) == {"before", "after"}


@pytest.mark.soak
def test_every_kind_of_backup_has_both_servers(hosts, bucket, directory):
    host = hosts[0]
    key, credentials, recovery_key = (directory / name for name in ("key", "aws", "recovery"))
    for file in (key, credentials, recovery_key):
        file.touch(0o600)
    key.write_text("k" * 32)
    credentials.write_text("aws_access_key_id = first\naws_secret_access_key = secret\n")
    storage = {"endpoint": bucket.url, "key_file": str(key), "credentials_file": str(credentials)}
    hosts.configure("backup", url="s3://bucket/shop", continuous=True, **storage)
    keep_uploads(hosts)
    hosts.start(ROWS, nodes=1)

    def mark(name):
        for db in (host.db, host.further):
            wait(marks, db)
            db.sql(f"INSERT INTO marks VALUES ('{name}')")

    def both():
        return [marks(host.db), marks(host.further)]

    # The bucket's address exists only in the hosts' network.
    restore_here = host.network(partial(restore, host))

    mark("saved")
    host.cli("backup --output", directory / "both.backup")
    mark("logged")
    moment = restorable_moment(host)
    mark("mistake")

    drilled = str(drill(host))
    assert f"database {NAME}: loaded into" in drilled and f"database {NAME}: replayed in" in drilled

    restore_here("--at", moment, "--to", directory / "then")
    dump = (directory / "then" / "databases" / NAME / "database.sql").read_text()
    assert "logged" in dump and "mistake" not in dump
    table = host.settings.pop(f"databases.{NAME}")
    host.write_config()
    remarks = restore_here("--at", moment, "--to", directory / "first", code=1)
    assert f"not restored: the database {NAME}: this node's settings do not name it" in remarks
    host.settings[f"databases.{NAME}"] = table
    host.write_config()
    restore_here("--at", moment, "--yes")
    wait(lambda: both() == [{"saved", "logged"}] * 2)
    assert "would skip the database" in restore_here(directory / "both.backup", code=1)
    restore_here(directory / "both.backup", "--as-new", "--delete-newer")
    assert both() == [{"saved"}] * 2

    mark("last")
    restorable_moment(host)
    recovery_key.write_text(host.cli("backup recovery-key"))
    host.kill()
    host.config.unlink()
    for lost in (host.data, host.store.data_dir, host.further.directory / "data"):
        shutil.rmtree(lost)
    recover_beside(host, "s3://bucket/shop", recovery_key, "--follow")
    start_as_set_up(host)
    wait(lambda: standby_report(host)["moment"] is not None)
    assert "promoted" in host.cli("backup promote --force")
    wait(lambda: both() == [{"saved", "last"}] * 2)


@pytest.mark.soak
def test_a_restore_to_a_time_before_a_server_was_added_leaves_that_server(hosts, directory):
    host = hosts[0]
    hosts.configure("backup", dir=str(directory / "backups"), continuous=True)
    table = host.settings.pop(f"databases.{NAME}")
    hosts.start(ROWS, nodes=1)
    moment = restorable_moment(host)
    host.cli("backup --output", earlier := directory / "earlier.backup")
    host.stop()
    host.settings[f"databases.{NAME}"] = table
    host.start()
    for db in (host.db, host.further):
        wait(marks, db)
        db.sql("INSERT INTO marks VALUES ('later')")
    restorable_moment(host)

    with host.network:
        assert f"lacks the database {NAME}" in restore(host, "--at", moment, "--yes", code=1)
        refusal = restore(host, earlier, "--as-new", "--delete-newer", code=1)
        assert f"lacks the database {NAME}" in refusal
        assert marks(host.db) == {"later"}
        remarks = restore(host, "--at", moment, "--yes", "--accept-missing-data")
    assert f"not restored: the database {NAME}: its backup begins after that time" in remarks
    wait(lambda: (marks(host.db), marks(host.further)) == (set(), {"later"}))


@pytest.mark.soak
def test_a_recovery_refuses_a_newest_backup_that_lacks_a_server(hosts, directory):
    host = hosts[0]
    key, store = directory / "key", directory / "backups"
    key.touch(0o600)
    key.write_text("k" * 32)
    hosts.configure("backup", dir=str(store), key_file=str(key))
    host.settings[f"databases.{NAME}"]["command"] = ["/nonexistent/server"]
    keep_uploads(hosts)
    hosts.start(ROWS, nodes=1)
    wait(lambda: host.get("/v1/backups").json()["files"][0])
    host.kill()
    host.config.unlink()
    assert f"lacks the database {NAME}" in recover_beside(host, store, key, code=1)
