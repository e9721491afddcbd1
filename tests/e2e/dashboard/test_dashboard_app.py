"""The dashboard's overview and menu, on a cluster whose app runs only on the writer.

The tests share one cluster. The last one kills a host.
"""

import re

import pytest
from playwright.sync_api import expect

from harness.cluster import Cluster
from harness.steps.dashboard import put
from harness.steps.releases import Shop
from harness.stores import Pages
from harness.support import wait

PHONE = {"width": 375, "height": 667}


@pytest.fixture(scope="module")
def shop(root):
    with Cluster(root / "dashboard-app", "sqlite", Pages) as hosts:
        hosts.add(3)
        yield Shop(hosts, {"deploy": {"observe": "200ms", "migrate": []}})


def titles(ui):
    return ui.page.locator("main section h2")


@pytest.mark.soak
def test_a_healthy_cluster_leads_with_the_app(shop, ui):
    writer, standby, other = shop.hosts.roles()
    ui.open(other)
    ui.sees("No node reports a problem")
    expect(titles(ui).first).to_have_text("App")
    expect(ui.stat("Nodes ready")).to_have_text("3 / 3 1 serving, 2 standing by")
    expect(ui.reading("Hosts that may fail")).to_have_text(re.compile("^1No commit is lost"))
    expect(ui.reading("Services")).to_have_text(f"appready{writer.name}")
    expect(ui.reading("Certificates")).to_contain_text("no HTTPS")
    expect(ui.reading("Last proven failover")).to_have_text(re.compile("^NoneNever tested"))
    expect(ui.button("Roll back")).to_be_disabled()

    writer.cli("handover --test", standby.name)
    ui.page.reload()
    expect(ui.reading("Last proven failover")).to_contain_text(
        f"Passed on {standby.name}Never tested: {other.name}"
    )
    ui.inspect("app")

    with ui.page.expect_download() as download:
        ui.act("Back up")
    other.cli("backup verify", download.value.path())


def test_unused_features_share_a_heading_unless_their_request_fails(shop, ui):
    node = shop.hosts[0]
    ui.open(node, "sinks")
    ui.sees("No sinks are configured")
    expect(ui.unused()).to_have_text(
        ["Traffic split", "Links", "Documents", "Configuration", "Directories", "Sinks"]
    )

    put(node, "/v1/data/users/ann", {})
    broken = re.compile("/v1/(links|certificates|deployments|writer/proofs|apps)$")
    ui.page.route(broken, lambda route: route.fulfill(status=500, json={"detail": "broken"}))
    ui.link("Overview").click()
    ui.page.reload()
    expect(ui.unused()).to_have_text(["Traffic split", "Configuration", "Directories", "Sinks"])
    expect(ui.menu("links")).to_be_visible()
    expect(ui.card("App").locator("dd")).to_have_text(["Unknownbroken"] * 5)
    ui.accept_errors("status of 500")


def test_the_buttons_deploy_and_roll_back(shop, ui):
    def wait_deployed(version):
        expect(ui.reading("Last deployment")).to_contain_text(f"succeeded {version} by dashboard")
        expect(ui.reading("Version")).to_have_text(re.compile(f"^{version}"))
        assert [shop.installed(host) for host in shop.hosts] == [version] * 3

    shop.hosts.wait_redundant()
    ui.open(shop.hosts[0])
    ui.button("Deploy").click()
    ui.dialog.get_by_label("Version").fill("-v1")
    ui.button("Deploy", ui.dialog).click()
    expect(ui.dialog.get_by_role("alert")).to_contain_text("nothing was deployed")
    ui.inspect("deploy")
    ui.confirm("Deploy", version="v1")
    wait_deployed("v1")

    ui.button("Deploy").click()
    ui.dialog.get_by_label("Pause after the first node").check()
    ui.confirm("Deploy", version="v2")
    expect(ui.reading("Last deployment")).to_contain_text("paused v2")
    ui.act("Continue")
    wait_deployed("v2")

    ui.button("Roll back").click()
    expect(ui.dialog).to_contain_text("The nodes return to v1")
    ui.confirm("Roll back")
    wait_deployed("v1")
    expect(ui.button("Roll back")).to_be_disabled()
    ui.accept_errors("status of 400")


def test_a_dead_host_comes_first_on_a_phone_and_no_other_may_fail(shop, ui):
    shop.hosts.wait_redundant()
    writer, _, dead = shop.hosts.roles()
    ui.page.set_viewport_size(PHONE)
    ui.open(writer)
    dead.kill()
    wait(lambda: writer.get("/v1/safety").json()["redundancy"] == "manual")
    expect(ui.reading("Hosts that may fail")).to_have_text(
        re.compile(f"^0Already down: {dead.name}.*stop the site until an operator acts")
    )
    expect(ui.stat("Nodes ready")).to_have_text("2 / 3 1 serving, 1 standing by")
    expect(titles(ui).first).to_have_text("Needs attention")
    failure = ui.page.locator(".finding summary", has_text="member-failed").first
    expect(failure).to_be_in_viewport(ratio=1)
    ui.inspect("dead-host")
