"""A directory added to a running cluster gets the writer's files, in any order of restarts."""

import sqlite3
import sys
from contextlib import closing

import pytest

from apps import file_app
from harness.cluster import hosts_of
from harness.stores import Pages
from harness.support import request, wait

pytestmark = [pytest.mark.engines("sqlite"), pytest.mark.usefixtures("engine")]
WRITERS = {"edited": "paid", "new": "new", "same": "same"}
OUTDATED = {"edited": "draft", "deleted": "draft", "same": "same"}


@pytest.fixture
def hosts(directory):
    with hosts_of(directory, "sqlite", Pages) as hosts:
        for host in hosts:
            host.store.drop_database()
            host.files = host.config.with_name("uploads")
            host.files.mkdir()
            app = [sys.executable, file_app.__file__, host.app_port, host.files]
            host.settings["app"]["command"] = list(map(str, app))
        hosts.start()
        for host, files in zip(hosts.roles(), [WRITERS, OUTDATED, OUTDATED], strict=True):
            for name, text in files.items():
                (host.files / name).write_text(text)
        yield hosts


def contents(directory):
    return {path.name: path.read_text() for path in directory.iterdir()}


def visit(host, *arguments, **options):
    with host.network:
        return request(host.proxy, *arguments, **options)


def add_directory(host):
    host.settings["app"]["directories"] = [str(host.files)]
    host.write_config()


def restart(hosts, host):
    add_directory(host)
    host.stop()
    host.start()
    hosts.wait_redundant()


def ranks(host):
    return {each["node"]: each["rank"] for each in host.get("/v1/safety").json()["candidates"]}


def check(hosts, standbys, expected):
    wait(lambda: [contents(host.files) for host in hosts] == [expected] * 3)
    for host in standbys:
        aside = contents(host.data / "directories/uploads/set-aside")
        assert aside == {"edited": "draft", "deleted": "draft"}
    wait(hosts[0].cli, "directories verify")


def test_no_visitor_sees_the_copy_of_a_standby_that_restarts_first(hosts):
    writer, *standbys = hosts.roles()
    for host in standbys:
        restart(hosts, host)
    add_directory(writer)
    writer.stop()
    wait(lambda: hosts.roles()[0] in standbys)
    # The role must not pass on to the other standby, for which visitors would wait once more.
    stand_in, other = hosts.roles()
    wait(lambda: ranks(stand_in)[other.name] == "last-resort")
    writer.start()
    assert wait(lambda: visit(standbys[0], "/edited").expect(200)).text == "paid"
    check(hosts, standbys, WRITERS)


def test_the_changes_of_a_stand_in_count_if_the_writer_restarts_first(hosts):
    writer, *standbys = hosts.roles()
    restart(hosts, writer)
    stand_in = hosts.roles()[0]
    assert stand_in in standbys
    wait(lambda: visit(stand_in, "/later", "later", method="PUT").expect(200))
    visit(stand_in, "/same", method="DELETE").expect(200)
    for host in sorted(standbys, key=lambda host: host is stand_in):
        restart(hosts, host)
    check(hosts, standbys, {"edited": "paid", "new": "new", "later": "later"})


def test_the_writers_files_win_if_it_stops_first_and_starts_last(hosts):
    writer, *standbys = hosts.roles()
    for host in [writer, *standbys]:
        host.stop()
    for host in [*standbys, writer]:
        add_directory(host)
        host.start()
        wait(host.get, "/v1/status")
    check(hosts, standbys, WRITERS)


def test_the_writers_files_win_in_a_directory_that_returns(hosts):
    writer, *standbys = hosts.roles()
    for host in [*standbys, writer]:
        restart(hosts, host)
    wait(lambda: [contents(host.files) for host in hosts] == [WRITERS] * 3)
    for host in hosts:
        del host.settings["app"]["directories"]
        host.stop()
        host.start()
        hosts.wait_redundant()

    writer, *standbys = hosts.roles()
    for host in standbys:
        (host.files / "edited").write_text("outdated")
        (host.files / "new").unlink()
    for host in [*standbys, writer]:
        restart(hosts, host)
    wait(lambda: [contents(host.files) for host in hosts] == [WRITERS] * 3)
    wait(writer.cli, "directories verify")


def test_the_writers_databases_win(hosts):
    writer, *standbys = hosts.roles()

    def run(host, name, *statements):
        with closing(sqlite3.connect(host.files / name, isolation_level=None)) as connection:
            return [connection.execute(each).fetchall() for each in statements][-1]

    def create(host, name, state):
        run(host, name, "PRAGMA journal_mode = WAL", f"CREATE TABLE bills AS SELECT '{state}'")

    create(writer, "bills.db", "paid")
    for host in standbys:
        create(host, "bills.db", "draft")
        create(host, "deleted.db", "draft")
    for host in [*standbys, writer]:
        restart(hosts, host)
    for host in hosts:
        wait(lambda h=host: run(h, "bills.db", "SELECT * FROM bills") == [("paid",)])
        wait(lambda h=host: not (h.files / "deleted.db").exists())
    for host in standbys:
        assert (host.data / "directories/uploads/set-aside/deleted.db").exists()
