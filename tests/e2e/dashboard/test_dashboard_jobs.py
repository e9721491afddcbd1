"""The dashboard's views of the writer, its jobs and the backups."""

import re

import pytest
from playwright.sync_api import expect

from harness.support import wait


@pytest.mark.soak
def test_the_writer_its_jobs_and_another_nodes_backups(agents, ui):
    node, standby, _ = agents
    backups = agents.directory / "backups"
    backups.mkdir()
    agents.configure("app", run_on="writer")
    agents.configure("jobs.report", command=["sh", "-c", "exit 7"], schedule="0 0 29 2 *")
    agents.configure("jobs.queue", command=["sleep", "3600"])
    standby.settings["backup"] = {"dir": str(backups), "interval": "1s", "keep": 2}
    node.start()
    wait(lambda: node.get("/v1/writer").json()["is_writer"])
    standby.start()
    ui.open(node, "jobs")
    expect(ui.stat("Writer")).to_have_text("n1")
    expect(ui.stat("In-sync standbys")).to_have_text("n2")
    expect(ui.row("Always")).to_contain_text("running")
    expect(ui.button("Run now", ui.row("Always"))).to_be_disabled()
    ui.act("Run now", "0 0 29 2 *", why="backlog")
    expect(ui.row("0 0 29 2 *")).to_contain_text("failed")
    expect(ui.row("report").last.locator("[data-label='Exit code']")).to_contain_text("7")
    ui.inspect("jobs")
    assert "backlog" in node.get("/v1/audit").text

    ui.link("Overview").click()
    expect(ui.stat("Jobs")).to_have_text("2 (1 running, 1 failed)")
    expect(ui.stat("Nodes ready")).to_have_text("2 / 2 1 serving, 1 standing by")
    expect(ui.degraded()).to_have_text(["Jobs"])
    expect(ui.card("Is my data safe?")).to_contain_text(re.compile("Latest backup.*In a directory"))
    ui.inspect("writer")

    ui.link("Backups").click()
    expect(ui.card("Schedules")).to_contain_text(
        re.compile(f"n2succeeded{re.escape(str(backups))}")
    )
    expect(ui.card("Backups kept")).to_contain_text(re.compile(r"n2-\w+\.backup.*Nothing"))
    backups.rename(agents.directory / "moved")
    backups.write_text("not a directory")
    expect(ui.card("Schedules").locator(".badge")).to_have_text("failed")
    expect(ui.degraded()).to_contain_text(["Failing schedules"])
    ui.inspect("backups")

    standby.kill()
    ui.link("Overview").click()
    expect(ui.stat("In-sync standbys")).to_have_text("None")
    expect(ui.degraded()).to_contain_text(["Nodes ready", "In-sync standbys"])
