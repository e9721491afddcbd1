"""The dashboard's view of links, on two real clusters."""

import re

import pytest
from playwright.sync_api import expect

from harness.cluster import Cluster
from harness.steps.dashboard import authors, put, start_one
from harness.support import request, wait

DOCUMENT = "/v1/data/users/ann"


@pytest.fixture
def others(directory):
    """A second cluster that is not started yet."""
    with Cluster(directory / "others") as nodes:
        nodes.add(1)
        nodes.configure("node", cluster="west")
        yield nodes


@pytest.mark.soak
def test_pausing_a_switchover_and_a_forced_promotion(agents, others, ui):
    agents.configure("node", cluster="east")
    east, west = start_one(agents), start_one(others)
    row = ui.row("dr")
    ui.open(east, "links")
    ui.sees("No linked clusters")
    ui.inspect("links-empty")
    token = east.cli("link invite dr --collections users").strip()
    expect(row).to_contain_text("invited")
    expect(row.get_by_role("button")).to_have_count(0)
    west.cli("link add -", input=token)
    expect(row).to_contain_text(re.compile("west.*connected.*primary.*n1.*1 of 1 serving"))
    expect(row.get_by_role("button")).to_have_text(["Pause"])

    ui.open(west, "links")
    expect(row).to_contain_text(re.compile("east.*connected.*standby"))
    ui.inspect("links")
    ui.act("Pause", why="maintenance")
    expect(row).to_contain_text("an operator paused it")
    put(east, DOCUMENT, {"city": "Wuhan"})
    ui.act("Resume")
    wait(lambda: west.get(DOCUMENT).expect(200))

    ui.button("Make primary").click()
    expect(ui.dialog).to_contain_text(re.compile(r"Recovery point\d{4}-.*no write is lost"))
    ui.inspect("links-switchover")
    ui.confirm("Make primary")
    assert not west.get("/v1/links/dr").json()["forced"]
    put(west, DOCUMENT, {"city": "Xi'an"})
    request(east.api, DOCUMENT, {}, method="PUT").expect(503)
    assert "dashboard" in authors(west)

    # A dialog that promised a handover closes when the primary is lost.
    wait(lambda: east.get("/v1/links/dr").json()["recovery_point"] is not None)
    ui.open(east, "links")
    ui.button("Make primary").click()
    expect(ui.dialog).to_be_visible()
    west.kill()
    expect(row).to_contain_text("disconnected")
    expect(ui.dialog).to_be_hidden()
    expect(row).not_to_contain_text("serving")
    ui.inspect("links-disconnected")

    ui.button("中文").click()
    ui.page.set_viewport_size({"width": 375, "height": 800})
    expect(row).to_contain_text(re.compile("已断开.*备用集群"))
    ui.inspect("links-phone")
    ui.button("强制升为主集群").click()
    expect(ui.dialog).to_contain_text(re.compile(r"恢复点\d{4}-.*无法交接"))
    ui.inspect("links-force")
    ui.confirm("强制升为主集群")
    assert east.get("/v1/links/dr").json()["forced"]
    put(east, DOCUMENT, {"city": "Dali"})

    assert ui.errors == []
    ui.page.route("**/v1/links", lambda route: route.fulfill(status=500, json={"detail": "broken"}))
    expect(ui.page.get_by_role("alert")).to_contain_text("broken")
    expect(row.locator("[data-label=本集群角色]")).to_have_text("主集群")
    ui.accept_errors("status of 500")
