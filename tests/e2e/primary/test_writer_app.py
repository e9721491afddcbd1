"""Apps and jobs that run only on the writer, and SQLite by pages. See also soak_writer_app.py."""

import json
import random
import shutil
import signal
import sqlite3
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from harness import faults
from harness.cluster import hosts_of
from harness.faults.pages import BALLAST, inflict, kill_in_checkpoint, kill_in_vacuum
from harness.faults.primary import freeze_agent, kill_agent, kill_host
from harness.nodes import ITEMS
from harness.steps.history import SCHEMA, History
from harness.steps.journal import Journal
from harness.stores import Pages
from harness.support import BINARIES, FAKETIME, Process, holds, request, wait

DAY = 24 * 3600
pytestmark = [pytest.mark.engines("sqlite"), pytest.mark.usefixtures("engine")]


@pytest.fixture
def hosts(directory):
    with hosts_of(directory, "sqlite", Pages) as hosts:
        yield hosts


@pytest.mark.engines("postgres", "mariadb")
@pytest.mark.ci_engine("postgres")
def test_a_handover_lets_requests_in_flight_use_the_server(managed):
    """They connect after the handover has begun, and are then silent for a while."""
    for host in managed:
        host.settings["app"].update(run_on="writer", command=host.app_command)
    managed.start(*ITEMS)
    client, second, third = managed.roles()

    def has_request():
        return any(each["in_flight"] for each in client.get("/v1/proxy").json()["endpoints"])

    def hand_over(successor):
        insert = f"INSERT INTO items (name, amount) VALUES ('{successor.name}', 1)"
        with ThreadPoolExecutor() as pool:
            response = pool.submit(client.post, insert, headers={"Pause": "1"})
            wait(lambda: response.done() or has_request())
            managed.hand_over(successor)
            response.result().expect(200)

    # The request enters at the writer's proxy first, and then at a standby's.
    hand_over(second)
    managed.wait_redundant()
    managed.wait_ready()
    hand_over(third)


def test_the_app_and_the_jobs_run_on_one_node_at_a_time(hosts, directory):
    journal, (first, second, third) = Journal(directory), hosts
    server = shutil.copy(BINARIES / "sample-server", directory)
    for host in hosts:
        host.store.drop_database()
        app = journal.exclusive("app", host, server, f"--port={host.app_port}")
        host.settings["app"].update(command=app, user="nobody", stop_timeout="30s")
        host.settings["app"]["dismiss"] = [str(journal.path)]
        # Unless it may stop, only SIGKILL ends the worker.
        worker = journal.script("trap '[ -e stubborn ] || exit' TERM; while :; do sleep 0.2; done")
        host.settings["jobs.worker"] = {"command": journal.exclusive("worker", host, *worker)}
        host.settings["jobs.tick"] = {
            "command": journal.script(f"echo {host.name} >>ticks"),
            "schedule": "*/2 * * * * *",
        }
        host.settings["jobs.report"] = {
            "command": journal.script("echo reporting; [ -e repaired ] || exit 7"),
            "schedule": "0 0 29 2 *",
            "time_zone": "Asia/Shanghai",
        }

    def wait_running_on(*sequence):
        expected = [f"{host.name} nobody" for host in sequence]
        wait(lambda: journal.lines("ticks")[-1] == sequence[-1].name)
        wait(lambda: min(len(journal.lines(name)) for name in ("app", "worker")) >= len(expected))
        assert journal.lines("overlaps") == []
        assert journal.lines("app") == journal.lines("worker") == expected
        assert journal.is_running("app") and journal.is_running("worker")

    def no_findings():
        for host in hosts:
            # These describe the machine that runs the test.
            ignored = ("stalled", "disk-nearly-full", "file-limit", "file-limit-low")
            assert [each for each in host.findings() if each["code"] not in ignored] == []

    hosts.start()
    wait_running_on(first)
    wait(no_findings)
    assert first.cli("database writer --check") == ""
    assert second.cli("database writer --check", code=1) == ""
    assert "basic_agent_is_writer 1" in first.get("/metrics").text

    assert third.cli("jobs run report") == f"started on {first.name}\n"
    [finding] = wait(lambda: [f for f in first.findings() if "job report" in str(f)] or False)
    assert finding["code"] == finding["kind"] == "job-failed" and "code 7" in finding["cause"]
    assert f"the job report failed (reported by {first.name})" in third.cli("status", code=None)
    assert "basic_agent_jobs_failing 1" in first.get("/metrics").text
    wait(lambda: "failed (code 7)" in third.cli("jobs history report"))
    wait(lambda: "reporting" in third.cli("logs --all --source job:report"))
    assert "running already" in third.cli("jobs run worker", code=1)
    assert "no such job" in third.cli("jobs run missing", code=1)
    (journal.path / "repaired").touch()
    third.cli("jobs run report")
    wait(lambda: [run["outcome"] for run in third.runs("report")] == ["succeeded", "failed"])
    wait(no_findings)

    hosts.hand_over(second)
    wait_running_on(first, second)
    second.cli("database writer --check")
    first.cli("database writer --check", code=1)
    assert "Asia/Shanghai" in first.cli("jobs")

    def once_per_due_time():
        runs = json.loads(third.cli("jobs history tick --json"))["runs"][::-1]
        assert [run["due"] for run in runs] == sorted({run["due"] for run in runs})
        finished = [run["node"] for run in runs if run["outcome"] == "succeeded"]
        ticks = journal.lines("ticks")
        assert finished[-1] == second.name and first.name in finished
        # A run that the handover interrupted may have left its line. The history has 20 runs.
        assert len(finished) <= len(ticks) and (len(ticks) <= len(runs) or len(runs) == 20)

    wait(once_per_due_time)

    (journal.path / "stubborn").touch()
    sequence = [first, second]
    for fault in (freeze_agent, kill_agent):
        victim = sequence[-1]
        with fault(hosts, victim, None):
            others = {host.name: host for host in hosts.without(victim)}
            observer = hosts.without(victim)[0]
            sequence.append(wait(lambda o=observer, n=others: n[o.status()["writer"]]))
            wait_running_on(*sequence)
        hosts.wait_redundant()
        wait_running_on(*sequence)


def test_a_worker_stops_while_its_voter_waits_for_the_disk(hosts, directory):
    journal, (first, second, _) = Journal(directory), hosts
    for host in hosts:
        worker = journal.exclusive("worker", host, "sleep", "600")
        host.settings["jobs.worker"] = {"command": worker}
    hosts.start(*ITEMS)
    wait(lambda: journal.is_running("worker"))
    tasks = Path(f"/proc/{first.agent.child.pid}/task").iterdir()
    [voter] = [task for task in tasks if (task / "comm").read_text() == "voter\n"]
    tracer = Process(directory / "strace.log")
    try:
        hang = ("-e", "trace=fsync", "-e", "inject=fsync:delay_enter=300s")
        tracer.start("strace", *hang, "-p", voter.name)
        wait(lambda: "attached" in tracer.log.read_text())
        # The voter has to store this change.
        with second.network, suppress(TimeoutError):
            request(second.api, "/v1/writer", {"node": second.name}, method="PUT", timeout=1)
        wait(lambda: "fsync(" in tracer.log.read_text())
        with hosts.isolating(first):
            wait(lambda: len(journal.lines("worker")) > 1)
            assert journal.lines("overlaps") == []
    finally:
        tracer.kill()


@pytest.mark.soak
def test_sqlite_survives_kills_of_its_writer(hosts):
    history = History()
    hosts.start(*SCHEMA, BALLAST)
    with history.clients(hosts):
        hosts.hand_over(hosts[1])
    history.check_no_failure()
    assert [host.store.saved() for host in hosts] == [[], [], []]
    plan = [(kill_host, 0), (kill_in_checkpoint, 0), (kill_in_vacuum, 0)]
    inflict(hosts, history, random.Random(1), plan)


def test_an_overwritten_database_is_copied_back_from_a_standby(hosts):
    writer, old = hosts[0], hosts.directory / "old.db"
    hosts.start(*ITEMS)
    writer.each(f"VACUUM INTO '{old}'")
    writer.each("UPDATE items SET amount = 9", "PRAGMA wal_checkpoint(TRUNCATE)")
    shutil.copyfile(old, writer.db.path)
    wait(lambda: len(writer.store.saved()) == 1)
    advice = writer.wait_problem("was undone", ".restore")
    hosts.wait_redundant()
    hosts.wait_items(hosts, apple=9, pear=9)
    writer.cli("database verify")

    # The advice makes the restore stick.
    [saved] = writer.store.saved()
    assert f'sqlite3 {writer.db.path} ".restore {saved}"' in advice
    hosts.hand_over(writer)
    with closing(sqlite3.connect(saved)) as source, closing(writer.db.connect()) as target:
        source.backup(target)
    hosts.wait_items(hosts, apple=1, pear=2)
    saved.unlink()
    wait(lambda: writer.replica()["problems"] == [])


def test_a_database_that_the_app_never_creates_is_reported(hosts):
    host = hosts[0]
    host.start(url=f"sqlite:{hosts.directory}/unused.db")
    wait(lambda: host.post(*ITEMS).expect(200))
    for amount in range(3):
        host.post(f"UPDATE items SET amount = {amount}").expect(200)
    host.wait_problem("unused.db has no tables")


def test_a_writer_that_is_cut_off_runs_no_due_time_that_its_successor_would_repeat(hosts):
    first, second, _ = hosts
    for host in hosts:
        job = {"command": ["true"], "schedule": "* * * * * *", "catch_up": True}
        host.settings["jobs.tick"] = job
    hosts.start(*ITEMS)
    wait(lambda: any(run["outcome"] == "succeeded" for run in first.runs("tick")))

    def history_after_failover():
        runs = second.runs("tick")
        assert runs[0]["node"] != first.name
        return runs

    with hosts.isolating(first):
        known = [run["due"] for run in wait(history_after_failover) if run["node"] == first.name]
        ran = [run["due"] for run in first.runs("tick") if run["outcome"] == "succeeded"]
    assert max(ran) in known


def test_a_due_time_without_a_writer_is_made_up_or_recorded_as_skipped(agents):
    node = agents[0]
    for name in "late", "skipped":
        job = {"command": ["true"], "schedule": "* * * * * *", "catch_up": name == "late"}
        node.settings[f"jobs.{name}"] = job

    def runs():
        return [job["runs"] for job in node.get("/v1/jobs").json()["jobs"]]

    node.start()
    wait(lambda: all(runs()))
    node.agent.kill()
    killed = datetime.now(UTC)
    node.start()

    def first_outcomes():
        # The new agent waits for the old one's lease, which is longer than the interval.
        after = [
            [run for run in job if datetime.fromisoformat(run["started"]) > killed]
            for job in runs()
        ]
        for *_, second, first in after:
            due = [datetime.fromisoformat(run["due"]) for run in (first, second)]
            assert (due[0] - killed).total_seconds() <= 1 < (due[1] - killed).total_seconds()
        return [job[-1]["outcome"] for job in after]

    wait(lambda: first_outcomes() == ["succeeded", "skipped"])


def test_a_lost_run_is_reported_unless_the_job_is_due_again_soon(agents, directory):
    node, done = agents[0], directory / "done"
    command = ["sh", "-c", f"[ -e {done} ] || exec sleep 3600"]
    due = datetime.now(UTC) + timedelta(minutes=10)
    node.settings["jobs.rare"] = {"command": command, "schedule": "0 0 29 2 *"}
    node.settings["jobs.soon"] = {"command": command, "schedule": f"{due.minute} * * * *"}
    node.settings["jobs.soon"]["time_zone"] = "UTC"

    def missed():
        return [each["subject"] for each in node.findings() if each["kind"] == "job-missed"]

    node.start()
    for name in "rare", "soon":
        wait(node.cli, "jobs run", name)
    wait(lambda: all(node.runs(name) for name in ("rare", "soon")))
    assert missed() == []
    node.agent.kill()
    node.start()
    wait(lambda: missed() == ["job rare"])
    done.touch()
    node.cli("jobs run rare")
    wait(lambda: [run["outcome"] for run in node.runs("rare")] == ["succeeded", "interrupted"])
    assert missed() == []


def test_sqlite_adopt_backup_and_restore(hosts):
    writer, joiner, _ = hosts
    pair, items = hosts[:2], "SELECT name, amount FROM items ORDER BY name"
    joiner.db.sql(*ITEMS, "UPDATE items SET name = 'quince' WHERE name = 'pear'")
    hosts.start(*ITEMS, nodes=1)
    assert writer.db.sql("PRAGMA journal_mode") == [("wal",)]
    assert writer.db.column("SELECT name FROM sqlite_master WHERE name LIKE '%agent%'") == []
    joiner.start()
    joiner.wait_state("blocked")
    joiner.wait_problem("adopt")
    joiner.get("/readyz").expect(503)
    assert joiner.store.saved() == []
    joiner.cli("database adopt")
    hosts.wait_redundant(pair)
    hosts.wait_items(pair, apple=1, pear=2)
    [saved] = joiner.store.saved()
    joiner.wait_problem(saved.name.lower())
    with closing(sqlite3.connect(saved)) as connection:
        assert connection.execute(items).fetchall() == [("apple", 1), ("quince", 2)]

    backup = hosts.directory / "database.backup"
    joiner.cli("backup --output", backup)
    joiner.post("UPDATE items SET amount = 9", "CREATE TABLE newer (id INT)").expect(200)
    assert "only the writer" in joiner.cli("restore --as-new --delete-newer", backup, code=1)
    assert "--delete-newer" in writer.cli("restore --as-new", backup, code=1)
    assert joiner.each(items) == repr([("apple", 9), ("pear", 9)])
    writer.cli("restore --as-new --delete-newer", backup)
    assert joiner.each(items) == repr([("apple", 1), ("pear", 2)])
    hosts.wait_items(pair, apple=1, pear=2)
    assert "newer" not in joiner.db.dump()
    assert len(list(writer.data.glob("database/before-restore-*.sqlite"))) == 1
    joiner.cli("database verify")

    # The reads above have left no saved copy, but a write does.
    assert joiner.store.saved() == [saved]
    joiner.add_item("stray")
    hosts.wait_items(pair, apple=1, pear=2)
    with closing(sqlite3.connect(joiner.store.saved()[1])) as connection:
        assert ("stray", 0) in connection.execute(items).fetchall()

    before = {app["node"]: app["pid"] for app in writer.get("/v1/apps").json()["nodes"]}
    output = joiner.cli("restart --rolling", code=None)
    assert f"{joiner.name} is a standby" in output and f"app on {joiner.name}" not in output
    [app] = json.loads(joiner.cli("restart --json", writer.name, joiner.name))["nodes"]
    assert (app["node"], app["state"], app["serving"]) == (writer.name, "running", True)
    assert app["pid"] != before[writer.name]


def test_a_schedule_follows_the_clock_and_repeats_no_due_time(agents, directory):
    node, clock = agents[0], directory / "clock"

    def set_clock(seconds):
        clock.with_name("next").write_text(f"{seconds:+}\n")
        clock.with_name("next").rename(clock)

    def wait_run(offset):
        """Waits for a new run at the shifted time. Returns all due times so far, oldest first."""
        earliest = time.time() + offset

        def has_run():
            [job] = node.get("/v1/jobs").json()["jobs"]
            due = [datetime.fromisoformat(run["due"]).timestamp() for run in job["runs"]]
            assert earliest <= due[0] <= time.time() + offset
            return due[::-1]

        return wait(has_run)

    set_clock(0)
    node.settings["jobs.tick"] = {"command": ["true"], "schedule": "* * * * * *"}
    node.start_app()
    node.write_config()
    variables = {
        "LD_PRELOAD": FAKETIME,
        "FAKETIME_TIMESTAMP_FILE": str(clock),
        "FAKETIME_NO_CACHE": "1",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
    }
    node.agent.start(node.binary, "run", "--config", node.config, env=variables)
    wait(lambda: node.get("/readyz").expect(200))
    before = wait_run(0)
    set_clock(-3)
    wait(lambda: "clock was set back" in node.agent.log.read_text())
    due = wait(lambda: (due := wait_run(-3))[-1] > before[-1] and due)
    assert due == sorted(set(due))

    # The day in between is not made up, and a clock that was wrong does not stop the job.
    set_clock(DAY)
    assert len([each for each in wait_run(DAY) if each > due[-1]]) < 15
    set_clock(60)
    wait_run(60)


def test_sqlite_files_return_from_a_standbys_backup(hosts):
    pair, backup = hosts[:2], hosts.directory / "all.backup"
    for host in pair:
        host.files = host.config.with_name("state")
        host.files.mkdir()
        host.settings["app"]["directories"] = [str(host.files)]
    writer, standby = pair

    def words(host, *statements):
        with closing(sqlite3.connect(host.files / "words.db", isolation_level=None)) as connection:
            return [connection.execute(statement).fetchall() for statement in statements][-1]

    words(writer, "CREATE TABLE words AS SELECT 'tea'")
    hosts.start(*ITEMS, nodes=2)
    wait(lambda: (standby.files / "words.db").exists())
    assert json.loads(standby.cli("backup --json --output", backup))["omitted"] == []

    for host in pair:
        host.kill()
        shutil.rmtree(host.data)
        shutil.rmtree(host.files)
        host.db.wipe()
    writer.settings["peer"]["seeds"] = []
    hosts.start(nodes=1)
    writer.cli("restore --all", backup)
    standby.start()
    hosts.wait_items(pair, apple=1, pear=2)
    wait(lambda: (standby.files / "words.db").exists())
    assert words(standby, "SELECT * FROM words") == [("tea",)]


@pytest.mark.soak
def test_a_removal_ends_the_wait_for_a_node_that_gossip_has_not_seen(agents):
    first, second, third = agents
    agents.configure("jobs.idle", command=["sleep", "3600"])

    def failover(node=first):
        return node.get("/v1/writer").json()["failover"]

    def wait_voters(count, nodes):
        wait(lambda: all(len(failover(node)["voters"]) == count for node in nodes))

    agents.start()
    wait_voters(3, agents)
    third.agent.kill(signal.SIGTERM)
    first.cli("remove", third.name, "--yes")
    shutil.rmtree(third.data)
    third.start()
    agents.wait_ready()
    wait_voters(3, agents)

    faults.send(faults.freeze([node.agent.child.pid for node in agents]), signal.SIGKILL)
    for node in agents:
        node.agent.child.wait()
    first.start()
    wait(first.cli, "remove", second.name)
    # Without its roster, this node knows only from the replicas that the third has rejoined.
    first.agent.kill()
    (first.data / "roster.json").unlink()
    first.start()
    wait(lambda: third.name in failover()["waiting_for"])
    holds(lambda: third.name in failover()["waiting_for"], 2)
    first.cli("remove", third.name, "--force")
    wait(lambda: failover()["voters"] == [first.name] and not failover()["waiting_for"])
