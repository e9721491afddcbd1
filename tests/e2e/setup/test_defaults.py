"""Every way in gives the safe choices to a user who names no option, or refuses."""

import json
import os
import sqlite3
from contextlib import closing

import pytest

from harness import ways_in
from harness.networks import require_root
from harness.nodes import AGENT
from harness.steps.systemd import report, set_up
from harness.support import parallel, request, run, wait
from harness.ways_in import cluster_by, status_for_nobody, wait_fenced
from public.sites import MOUNTS, Nginx, live_site, orders, place_order, wait_settled

VIEWS = 30


@pytest.fixture
def mounts():
    return MOUNTS


def put(member, key):
    return request(member.api, f"/v1/data/notes/{key}?timeout=1s", {}, method="PUT")


@pytest.mark.parametrize("way", [*ways_in.OF_SEPARATE_AGENTS, ways_in.by_dev])
def test_a_cluster_without_options_is_closed_and_loses_nothing(directory, way):
    require_root()
    with cluster_by(way, directory) as members:
        writer = wait_fenced(members)
        for member in members:
            assert member.get("/v1/database").json()["mode"] == "primary"
            assert status_for_nobody(member, "/v1/backup") == 401

        def visit(member):
            for _ in range(VIEWS):
                request(member.proxy, "/page").expect(200)

        parallel(visit, members)
        assert [member.views() for member in members] == [3 * VIEWS] * 3

        standby, *others = sorted(members, key=lambda member: member.name == writer)
        assert put(standby, "copied").expect(200).json()["acks"] >= 1
        for member in others:
            member.crash()
        put(standby, "alone").expect(503)
        wait(lambda: standby.get("/v1/database").json()["failover"]["waiting_for"] != [])
        for words in ["remove", writer], ["database", "writer", standby.name]:
            assert "--lose-writes" in standby.cli(*words, "--yes", code=1)


def test_setup_without_options_is_closed_and_loses_nothing(boot, directory):
    with live_site(boot, directory, Nginx(), 2) as (internet, (first, second)):
        token = set_up(first, f"basic-agent setup --yes --advertise {first.address}:9400")
        assert "process list" in second.sh(f"basic-agent setup {token} --yes 2>&1", code=2)
        set_up(second, f"echo {token} | basic-agent setup - --yes")
        wait_settled([first, second])
        for host in first, second:
            assert "closed" in host.sh("runuser -u nobody -- basic-agent audit 2>&1", code=1)
            status = report(host, "database status")
            assert (status["mode"], status["failover"]["fenced"]) == ("primary", True)
        place_order(internet, "after", second)
        assert orders(internet, first) == {"before", "after"}
        written = first.sh("echo {} | basic-agent data put notes a --json")
        assert json.loads(written)["acks"] == 1

        first.destroy()
        [writer] = wait(
            lambda: report(second, "database status")["failover"]["waiting_for"] or False
        )
        assert "--lose-writes" in second.sh(f"basic-agent remove {writer} --yes 2>&1", code=1)


@pytest.mark.parametrize(
    ("words", "choice"),
    [
        ("init", "--database none"),
        ("init --directory .", "--database none"),
        ("dev -- true", "--database none"),
        ("init --database sqlite:app.db", '"per-node"'),
        ("run --database sqlite:app.db", '"per-node"'),
        ("init --database postgres://app@127.0.0.1:1/app", "--database-dir"),
        ("init --database postgres://app@db.invalid/app", '"shared"'),
    ],
)
def test_where_the_safe_choice_is_impossible_the_user_must_name_another(root, words, choice):
    directory = root / "refusals"
    directory.mkdir(exist_ok=True)
    with closing(sqlite3.connect(directory / "app.db")) as database:
        database.execute("CREATE TABLE IF NOT EXISTS pages (name TEXT PRIMARY KEY)")
    output = run("env", "-C", directory, AGENT, *words.split(), code=None)
    assert choice in output and os.listdir(directory) == ["app.db"], output


def test_a_joining_node_must_replicate_what_the_cluster_does(directory):
    def by_flags_with_uploads(members, _):
        first = members[0]
        (first.home / "uploads").mkdir()
        data = f"--database=sqlite:{first.database}", "--directory=uploads"
        first.set_up(None, *data, "--", *first.command)
        first.start()

    with cluster_by(by_flags_with_uploads, directory) as (first, second, _):
        token = run(AGENT, "token", f"--config={first.config}").strip()
        for flags, missing in [
            (["--database=none", "--directory=."], "replicates a database"),
            ([f"--database=sqlite:{second.database}"], "replicates directories"),
        ]:
            join = ["env", "-C", second.home, AGENT, "join", *flags, "--", *second.command]
            assert missing in run(*join, code=1, env={"BASIC_AGENT_JOIN_TOKEN": token})
            assert not second.config.exists()


def test_a_root_agent_refuses_a_job_without_a_user(directory):
    require_root()
    (directory / "basic-agent.toml").write_text('[jobs.report]\ncommand = ["true"]\n')
    assert "[jobs.report] user" in run("env", "-C", directory, AGENT, "run", code=2)
