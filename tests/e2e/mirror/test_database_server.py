"""A server with MariaDB or PostgreSQL: its usual unit, and the SQLite files beside it."""

from harness.steps.systemd import wait_writer
from harness.support import wait
from mirror import scribe
from mirror.database_servers import MARIADB, POSTGRES, use_usual_unit
from mirror.servers import wait_settled

DATABASE = "/var/www/book/data/site.db"


def test_sqlite_beside_a_database_server_keeps_its_commits_through_a_power_cut(hosts):
    first, *others = everything = hosts(3)
    scribe.install(first)
    scribe.cluster(everything, POSTGRES.install(first))
    wait_settled(everything)
    assert "sqlite.files" not in first.sh("basic-agent status")

    scribe.create_database(first, DATABASE, 2)
    wait_settled(everything)
    assert "1 host may fail without losing a commit" in first.sh("basic-agent status")
    expected = ["first", "second", *(f"note-{number}" for number in range(20))]
    assert all([scribe.store(first, DATABASE, text) for text in expected[2:]])
    first.destroy()
    writer = wait_writer(others, "shop")
    wait(scribe.store, writer, DATABASE, "after")
    assert scribe.notes(writer, DATABASE) == [*expected, "after"]

    first.boot()
    wait(first.sh, f"rm {DATABASE}.saved-*")
    scribe.wait_sqlite_standbys(writer, 2)
    wait_settled(everything)
    assert "not the writer" in first.sh("! basic-agent exec -- true 2>&1")
    writer.sh(f"basic-agent handover {first.name}")
    assert scribe.store(first, DATABASE, "back")
    assert scribe.notes(first, DATABASE) == [*expected, "after", "back"]
    first.sh("basic-agent database --name sqlite.files verify")


def test_the_usual_unit_restarts_mariadb_on_all_hosts_with_the_edited_settings(hosts):
    use_usual_unit(hosts, MARIADB)
