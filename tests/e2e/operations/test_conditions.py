"""What the probes conclude about an app on the writer, and what `status` and `handover` say."""

import re
import sys
import time

import pytest

from harness.support import APPS, cluster_findings, repeating, request, wait, wait_no_findings

FILES = """sessions check-fails check-hangs broken maintenance installer moved target-fails
    start-hangs"""


@pytest.fixture
def site(agents):
    for node in agents:
        command = [sys.executable, str(APPS / "probed_app.py"), str(node.app_port)]
        app = node.settings["app"]
        app.update(command=command, working_dir=str(node.directory), run_on="writer")
        app.update(probe_interval="200ms", probe_timeout="1s", probes_down=2, start_timeout="6s")
        app.update(dismiss=[str(node.directory / name) for name in FILES.split()])
        node.start()
        wait(lambda node=node: node.get("/readyz").expect(200))
    wait(lambda: len(record(agents[0])["failover"]["standbys"]) == len(agents) - 1)
    wait(lambda: request(agents[0].proxy, "/page").expect(200).node == agents[0].name)
    return agents


def record(node):
    return node.get("/v1/writer").json()


def term(node):
    return record(node)["failover"]["term"]


def kinds(node):
    return [finding["kind"] for finding in cluster_findings(node.api)]


def conditions(node):
    candidates = node.get("/v1/safety").json()["candidates"]
    return {condition["kind"] for each in candidates for condition in each["conditions"]}


def knows_front_page(node):
    return "front page usually responds" in node.agent.log.read_text()


def switch(nodes, fault, is_on):
    for node in nodes:
        flag = node.directory / fault
        flag.touch() if is_on else flag.unlink()


def test_the_writer_moves_only_if_another_host_may_do_better(site):
    first, _, third = site
    before = term(first)
    with repeating(lambda: request(third.proxy, "/page").expect(200)):
        switch(site, "check-fails", True)
        wait(lambda: "health-check-failing" in kinds(first))
        wait(lambda: "site: visitors get their pages" in third.cli("status", code=None))
        switch(site, "check-fails", False)
        wait_no_findings(first.api)
    assert (first.directory / "sessions").read_text().split().count("/health") <= 2
    assert '/health HTTP/1.1" 200' not in first.cli("logs --source stdout")

    # One abandoned probe a second would occupy all workers within this time.
    switch(site, "check-hangs", True)
    deadline = time.monotonic() + 8
    while time.monotonic() < deadline:
        request(third.proxy, "/page", timeout=5).expect(200)
        time.sleep(0.1)
    switch(site, "check-hangs", False)
    assert term(first) == before

    switch(site, "broken", True)
    wait(lambda: "shared-symptom" in conditions(first))
    wait(lambda: first.cli("status", code=None).startswith("site: OUTAGE"))
    assert kinds(first)[0] == "site-down"
    switch(site, "broken", False)
    wait_no_findings(first.api)
    assert term(first) == before + 1

    third.cli("drain n1")
    wait(lambda: "n1 is not preferred" in first.cli("status", code=None))
    refusal = first.cli("handover n1", code=1)
    assert "n1 cannot become the writer: an operator has drained it" in refusal


def test_a_symptom_that_was_shared_does_not_excuse_a_later_time_as_the_writer(site):
    first = site[0]
    switch(site, "broken", True)
    wait(lambda: "shared-symptom" in conditions(first))
    switch(site, "broken", False)
    wait_no_findings(first.api)
    [tried] = [node for node in site if node.name == record(first)["writer"]]
    first.cli(f"handover {first.name}")
    wait(lambda: tried.name in record(first)["failover"]["standbys"])
    wait(lambda: request(first.proxy, "/page").expect(200).node == first.name)
    switch([tried], "broken", True)
    first.cli(f"handover {tried.name}")
    wait(lambda: request(first.proxy, "/page").expect(200).node != tried.name)


def test_an_outage_lasts_until_the_app_has_started(site):
    first, *standbys = site

    def safety():
        return first.get("/v1/safety").json()

    switch(site, "start-hangs", True)
    for node in standbys:
        node.kill()
    wait(lambda: safety()["site"] == "down")
    wait(lambda: request(first.proxy, "/").expect(503))
    for node in standbys:
        node.start()
    wait(lambda: bool(re.match(r"the app on n\d is ", safety()["outage"])))
    switch(site, "start-hangs", False)
    wait(lambda: safety()["site"] == "serving")


@pytest.fixture
def always_moved(agents):
    switch(agents, "moved", True)


def test_a_page_that_fails_behind_the_usual_redirect_is_an_outage(always_moved, site):
    first = site[0]
    wait(knows_front_page, first)
    switch(site, "target-fails", True)
    wait(lambda: first.cli("status", code=None).startswith("site: OUTAGE"))
    switch(site, "target-fails", False)
    wait_no_findings(first.api)


def test_a_writer_that_shows_its_installer_is_replaced(site):
    first, _, third = site
    wait(knows_front_page, first)
    switch([first], "installer", True)
    wait(lambda: request(third.proxy, "/").expect(200).node != first.name)
    wait(lambda: "redirects to /install" in third.cli("handover n1", code=1))


def test_a_change_that_the_operator_makes_on_all_hosts_leaves_them_fit(site):
    first, _, third = site
    before = term(first)

    def wait_only_the_writer_has_the_symptom():
        wait(lambda: "shared-symptom" in conditions(first))
        wait(lambda: not {"app-failed-here", "app-cannot-start"} & conditions(first))

    wait(knows_front_page, first)
    switch(site, "maintenance", True)
    wait_only_the_writer_has_the_symptom()
    assert request(third.proxy, "/page").expect(503).headers["Retry-After"] == "60"
    switch(site, "maintenance", False)
    wait_no_findings(first.api)
    assert term(first) == before + 1

    # These nodes' apps have different URLs, so each node learns its own front page.
    wait(lambda: any(map(knows_front_page, site[1:])))
    switch(site, "moved", True)
    wait(lambda: "page-diverted" in conditions(first))
    third.cli("handover n1")
    wait_only_the_writer_has_the_symptom()
    request(third.proxy, "/page").expect(200)
    assert term(first) == before + 2
