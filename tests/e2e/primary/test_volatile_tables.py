"""A planned move of the writer keeps unlogged and MEMORY tables, and loses no slot unasked."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from harness.support import parallel, wait

UNLOGGED = [
    'CREATE UNLOGGED TABLE "a job" (id SERIAL PRIMARY KEY, queue INT)',
    'CREATE UNLOGGED TABLE queues (id INT PRIMARY KEY, head INT REFERENCES "a job")',
    'ALTER TABLE "a job" ADD FOREIGN KEY (queue) REFERENCES queues',
    'INSERT INTO "a job" DEFAULT VALUES',
    "CREATE DATABASE cache",
]
ADD_JOB = 'INSERT INTO "a job" DEFAULT VALUES RETURNING id'
SHAPE = """SELECT (SELECT count(*) FROM pg_class WHERE relkind = 'r' AND relpersistence = 'u'),
    (SELECT count(*) FROM pg_constraint WHERE contype = 'f'),
    (SELECT count(*) FROM pg_db_role_setting WHERE setdatabase <> 0)"""


@pytest.mark.engines("postgres")
def test_unlogged_tables_survive_handovers_and_clean_stops(managed):
    managed.start(*UNLOGGED)
    first, second, third = managed.roles()
    first.db.sql("CREATE UNLOGGED TABLE pages AS SELECT 'home' AS name", database="cache")
    jobs = [1]

    def check(host):
        assert wait(host.db.column, 'SELECT id FROM "a job" ORDER BY id') == jobs
        assert host.db.sql("SELECT name FROM pages", database="cache") == [("home",)]
        assert host.db.sql(SHAPE) == [(2, 2, 0)]
        jobs.extend(host.db.column(ADD_JOB))

    # This transaction never ends, and has a lock that the copy needs.
    with closing(first.db.connect()) as idle:
        idle.execute('BEGIN; SELECT * FROM "a job"')
        third.cli("handover", second.name)
    check(first)
    managed.wait_redundant()
    second.stop()
    check(third)
    second.start()
    managed.wait_redundant()
    parallel(lambda host: host.stop(), managed)
    parallel(lambda host: host.start(), managed)
    check(second)


@pytest.mark.engines("postgres")
@pytest.mark.soak
def test_a_handover_waits_for_a_slow_copy_and_not_beyond_a_failed_one(managed):
    """The index is rebuilt with the table, and its function decides how that goes."""
    managed.start(
        "CREATE TABLE delay AS SELECT 0 AS divisor, 0 AS seconds",
        """CREATE FUNCTION slow(id int) RETURNS int IMMUTABLE LANGUAGE sql AS $$
            SELECT id / divisor FROM public.delay, pg_sleep(seconds) $$""",
        "UPDATE delay SET divisor = 1",
        "CREATE UNLOGGED TABLE jobs AS SELECT 7 AS id",
        "CREATE INDEX ON jobs (slow(id))",
        "UPDATE delay SET divisor = 0",
    )
    first, second, _ = managed.roles()
    with ThreadPoolExecutor(1) as pool:
        handover = pool.submit(second.cli, "handover", second.name)
        first.wait_problem("keeps its role", "division by zero")
        assert first.status()["writer"] == first.name
        wait(first.db.sql, "UPDATE delay SET divisor = 1, seconds = 12")
        wait(
            lambda: first.db.column("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'")[
                0
            ]
        )
        wait(first.db.sql, "UPDATE delay SET seconds = 0")
        handover.result()
    assert second.db.column("SELECT id FROM jobs") == [7]


@pytest.mark.engines("postgres")
def test_a_logical_slot_is_lost_only_with_consent_or_with_its_writer(managed):
    for host in managed:
        host.settings["database"]["command"].append("--wal-level=logical")
        host.settings["app"]["command"] = host.app_command
    managed.configure("deploy", update=["true"])
    managed.start()
    first, second, third = managed.roles()

    def create(slot):
        wait(first.db.sql, f"SELECT pg_create_logical_replication_slot('{slot}', 'pgoutput')")
        for host in managed:
            wait(lambda host=host: host.get("/v1/writer").json().get("logical_slots") == [slot])

    create("search")
    moves = "handover", "handover --test", f"database writer {second.name}", "deploy v2"
    for command in (*moves, f"remove {first.name} --yes"):
        refusal = third.cli(command, code=1)
        assert "miss changes: search" in refusal and "--lose-slots" in refusal, command
    assert "already" in third.cli("handover", first.name)
    third.cli("handover --lose-slots", second.name)
    second.wait_problem("has lost these logical replication slots", ": search\n")

    managed.wait_redundant()
    create("audit")
    second.stop()
    successor, _ = managed.roles()
    successor.wait_problem("has lost these logical replication slots", ": audit\n")


@pytest.mark.engines("mariadb", "mysql")
@pytest.mark.ci_engine("mariadb")
def test_memory_tables_survive_a_handover_to_a_server_that_has_restarted(managed):
    managed.start("CREATE TABLE jobs (id INT AUTO_INCREMENT PRIMARY KEY) ENGINE = MEMORY", nodes=2)
    first, second = managed.roles()
    first.db.sql("INSERT INTO jobs VALUES (1), (2), (3)", "DELETE FROM jobs WHERE id = 3")
    for successor in (second, first):
        successor.cli("handover", successor.name)
        assert sorted(successor.db.column("SELECT id FROM jobs")) == [1, 2]
        managed.wait_redundant(managed[:2])
    first.db.sql("INSERT INTO jobs VALUES (NULL)")
    assert sorted(first.db.column("SELECT id FROM jobs")) == [1, 2, 4]
    assert first.db.column("SHOW TABLES") == ["jobs"]
