"""The dashboard's view of the jobs."""

from playwright.sync_api import expect

from test_dashboard import browser, ui  # noqa: F401


def test_a_job_is_listed_and_run_on_demand(agents, ui):  # noqa: F811
    node = agents[0]
    node.settings["jobs.report"] = {"command": ["sh", "-c", "exit 7"], "schedule": "0 0 29 2 *"}
    node.settings["jobs.queue"] = {"command": ["sleep", "3600"]}
    agents.start(nodes=1)
    ui.open(node, "jobs")
    expect(ui.row("Always")).to_contain_text("running")
    expect(ui.button("Run now", ui.row("Always"))).to_be_disabled()
    ui.act("Run now", "0 0 29 2 *", why="backlog")
    expect(ui.row("0 0 29 2 *")).to_contain_text("failed")
    expect(ui.row("report").last.locator("[data-label='Exit code']")).to_contain_text("7")
    ui.inspect("jobs")
    assert "backlog" in node.get("/v1/audit").text
