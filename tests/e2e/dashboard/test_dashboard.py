"""The dashboard in Chromium, on real clusters. Any console error or axe finding fails a test."""

import json
import re
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import quote

import pytest
from playwright.sync_api import expect

from harness.nodes import ITEMS
from harness.servers.receivers import Receiver, put_many, wait_sink
from harness.steps.dashboard import authors, put, start_one, target
from harness.support import REPOSITORY, request, wait

MARKUP = "<b id=injected>粗</b>"
CRATES = ("agent/crates", "balancer/src", "sync")
FILE = "/v1/config/web/app.yaml"


@pytest.fixture
def serve():
    """Starts servers that are stopped after the test."""
    with ExitStack() as stack:
        yield lambda: stack.enter_context(Receiver())


def start_with_rejecting_sink(agents, service):
    service.script = lambda call: 422
    agents.configure("sinks.search", url=f"{service.url}/changes", source="collection:users")
    agents.start(nodes=2)
    wait_sink(agents[0], "search", state="active")


def refused(ui, label, reason):
    ui.button(label, ui.dialog).click()
    expect(ui.dialog.get_by_role("alert")).to_contain_text(reason)


def test_the_bundle_is_small_cached_and_self_contained(agents, ui):
    node, responses = start_one(agents), []
    ui.page.on("response", lambda response: responses.append(response))
    for view, empty in {
        "": "1 active",
        "database": "No database is configured",
        "sinks": "No sinks are configured",
        "backups": "No scheduled backups",
        "nodes?id=n9": "not a member",
        "data": "No documents",
        "config": "No shared files",
    }.items():
        ui.open(node, view)
        ui.sees(empty)
    ui.inspect("empty")
    assert all(each.url.startswith(f"http://127.0.0.1:{node.api}/") for each in responses)
    files = [each.headers for each in responses if "/v1/" not in each.url]
    assert {headers["content-encoding"] for headers in files} == {"gzip"}
    size = sum(int(headers["content-length"]) for headers in files)
    print(f"transferred: {size / 1000:.0f} KB (target 300 KB)")
    assert size <= 300_000

    page = request(node.api, "/", headers={"Accept-Encoding": "gzip;q=0"}).expect(200)
    policy = page.headers["Content-Security-Policy"]
    assert "<title>" in page.text and "default-src 'none'" in policy and "unsafe" not in policy
    request(node.api, "/", headers={"If-None-Match": page.headers["ETag"]}).expect(304)
    assert "preact" in node.get("/assets/licenses.txt").text


def test_signing_in_follows_roles_tenants_and_revocation(agents, ui):
    node = agents[0]
    node.settings["api"]["auth"] = "always"
    start_one(agents)

    def create(words, **options):
        return json.loads(node.cli(f"access create {words} --json", **options))["token"]

    admin = create("ops --role admin")
    ui.open(node, "nodes")
    ui.sees("Sign in")
    ui.inspect("sign-in")
    ui.sign_in(create("viewer --role read --token -", input=admin))
    expect(ui.row("n1")).to_be_visible()
    expect(ui.button("Drain")).to_have_count(0)
    ui.button("Sign out").click()

    ui.sign_in(create("shop --role write --tenant shop --token -", input=admin))
    expect(ui.page.locator("nav a")).to_have_text(["Documents", "Configuration"])
    ui.button("New document").click()
    ui.confirm("Save", collection="orders", key="o1")
    assert ui.errors == []
    node.cli("access revoke shop --token -", input=admin)
    ui.sees("wrong, expired or revoked")
    with ui.page.expect_response("**/access/self"):
        ui.sign_in("错误")
    ui.sees("wrong, expired or revoked")

    ui.sign_in(admin)
    ui.act("Set weight", "n1", weight="7")
    for choice, shown in ("ip-hash", "ip-hash"), ("", "round-robin"):
        ui.button("Change strategy").click()
        ui.dialog.get_by_label("Strategy").select_option(choice)
        ui.confirm("Change strategy")
        ui.sees(f"Strategy: {shown}.")
    ui.open(node, "activity?tab=audit")
    expect(ui.row("weight")).to_contain_text("ops")
    ui.link("Documents").click()
    ui.page.get_by_label("Tenant").select_option("shop")
    expect(ui.link("o1")).to_be_visible()
    ui.accept_errors("status of 401")


@pytest.mark.soak
def test_draining_a_killed_node_and_a_lost_connection(agents, serve, ui):
    first, second, third = agents
    del first.settings["gossip"]  # Measure the default failure detector.
    webhook = serve()
    agents.configure("alert_receivers.on-call", url=webhook.url)
    agents.start()
    ui.open(first, "nodes")
    drain = ui.button("Drain", ui.row("n2"))
    drain.press("Enter")
    ui.inspect("drain")
    ui.page.keyboard.press("Escape")
    expect(drain).to_be_focused()
    drain.press("Enter")
    expect(ui.dialog).to_be_visible()
    ui.page.keyboard.type("kernel upgrade\n")
    wait(lambda: second.rotation() == {"n1", "n3"})
    ui.act("Undrain", "n2")
    agents.wait_ready()

    latency = ui.row("n3").locator("[data-label=Latency]")
    expect(latency).to_have_text(re.compile(r"\d.m?s"))
    ui.link("n3").click()
    expect(ui.stat("Version")).to_have_text(third.get("/v1/status").json()["version"])
    expect(ui.stat("Host CPU")).to_have_text(re.compile(r"^\d+% CPUs: [1-9]"))
    expect(ui.stat("Free disk space")).to_have_text(re.compile(r"\d .iB / \d.* .iB"))
    expect(ui.card("App").locator(".badge")).to_have_text("healthy")
    expect(ui.card("Recent events")).to_contain_text("n3 joined")
    ui.inspect("node")

    ui.link("Overview").click()
    expect(ui.link("n3 active")).to_be_visible()
    expect(ui.degraded().filter(has_text="Nodes ready")).to_have_count(0)
    with target("a killed node shows as failed", 3):
        third.kill()
        wait(ui.link("n3 failed").is_visible)
    ui.sees("member-failed")
    ui.inspect("failed")
    expect(ui.degraded()).to_contain_text(["Nodes ready"])
    ui.link("n3 failed").click()
    ui.sees("The agent of n3 is down")
    expect(ui.card("App").locator(".badge")).to_have_text("unknown")
    expect(ui.card("Recent events")).to_contain_text("n3 failed")
    ui.button("中文").click()
    expect(ui.card("诊断")).to_contain_text(
        re.compile(
            "原因它的 Agent 或主机已停止.*处理建议请检查 127.0.0.1 上.*basic-agent remove n3"
        )
    )
    ui.inspect("node-failed")
    ui.button("English").click()
    ui.link("All nodes").click()
    expect(latency).to_have_text("–")

    count = ui.menu("alerts").locator(".count.bad")
    ui.menu("alerts").click()
    ui.sees("Silences")
    wait(lambda: int(count.inner_text()) == ui.page.locator(".finding").count())
    ui.button("Silence", ui.page.locator(".finding", has_text="member-failed")).click()
    ui.confirm("Silence", why="replacing the disk")
    ui.sees("silenced")
    expect(count).to_have_count(0)
    ui.inspect("silenced")
    ui.act("End silence")
    ui.sees("No silences")
    assert authors(first) == {"dashboard"}
    ui.act("Send a test")
    assert webhook.calls
    ui.link("Rules").click()
    ui.sees("disk-full")
    ui.link("Logs").click()
    ui.sees("no response from n3")

    assert ui.errors == []
    first.agent.kill()
    ui.sees("Disconnected")
    ui.inspect("disconnected")
    first.start()
    ui.sees("Live from n1")
    ui.accept_errors("net::ERR_")


@pytest.mark.soak
def test_markup_stays_text_in_both_languages_themes_and_sizes(agents, serve, ui):
    node, log = agents[0], agents.directory / "server.log"
    log.touch()
    agents[1].settings["log"] = {"files": [str(log)]}
    node.settings["node"]["labels"] = {"note": MARKUP}
    start_with_rejecting_sink(agents, serve())
    key = quote(MARKUP, safe="")
    put(node, f"/v1/data/users/{key}", {"name": MARKUP, "id": 1})
    put(node, f"{FILE}?message={key}", f"title: {MARKUP}\n".encode())
    request(node.api, "/v1/members/n2/drain", {"why": MARKUP}).expect(200)
    ui.open(node, "logs")
    expect(ui.page.get_by_role("log")).to_be_visible()
    log.write_text(f"ERROR {MARKUP} \x1b[2J \u202e reversed /order/42?ref=a(b\n")
    ui.sees("reversed")
    assert not re.search("[\x1b\u202e]", ui.page.get_by_role("log").inner_text())

    def tour(look):
        for view, text in {
            "nodes": MARKUP,
            "nodes?id=n2": MARKUP,
            f"data?collection=users&key={key}": MARKUP,
            "config": MARKUP,
            "sinks": MARKUP,
            "logs": MARKUP,
            "activity": MARKUP,
            "alerts": "n2",
            "charts": "p99",
            "overview": MARKUP,
        }.items():
            ui.open(node, view)
            name = view.split("?")[0]
            expect(ui.page.locator("[aria-current=page]")).to_have_attribute("href", f"#/{name}")
            ui.sees(text)
            ui.inspect(f"{look}-{view.split('=')[0]}")

    tour("desktop")
    ui.button("Dark theme").click()
    ui.button("中文").click()
    ui.page.set_viewport_size({"width": 375, "height": 800})
    ui.page.reload()
    ui.sees("概览")
    tour("phone")

    ui.button("菜单").click()
    ui.button("English").click()
    ui.link("Logs").click()
    ui.page.get_by_label("Node").select_option("n2")
    ui.page.get_by_role("searchbox").fill("/ORDER/42?ref=a(b")
    expect(ui.page.locator("samp")).to_have_text([re.compile("reversed")])
    ui.page.get_by_role("searchbox").fill("REVERSE[D]")
    ui.sees("Nothing matches")
    ui.page.get_by_label("Search syntax").select_option("regex")
    expect(ui.page.locator("samp")).to_have_text([re.compile("reversed")])


def test_dead_letters_are_retried_or_discarded(agents, serve, ui):
    service = serve()
    start_with_rejecting_sink(agents, service)
    put_many(agents[0], ["apple", "pear", "plum"])
    wait_sink(agents[0], "search", dead_letters=3)
    service.script, service.calls = lambda call: 200, []
    ui.open(agents[0], "sinks")
    ui.act("Retry", "apple")
    wait(lambda: b"apple" in service.calls[0].body)
    ui.act("Discard", "pear")
    ui.act("Retry all")
    ui.sees("No dead letters")
    wait(lambda: any(b"plum" in call.body for call in service.calls))
    assert not any(b"pear" in call.body for call in service.calls)
    assert authors(agents[0]) == {"dashboard"}


def test_editing_a_document_keeps_digits_and_concurrent_changes(agents, ui):
    node, path = start_one(agents), "/v1/data/users/u1"
    document = {"id": 2**63 - 1, "note": 'a, "b": {c}\\', "tags": [[], {}], "role": "guest"}
    put(node, path, document)
    ui.open(node, "data")
    ui.link("u1").click()
    ui.button("Edit").click()
    text = ui.dialog.get_by_label("Content").input_value()
    assert text == json.dumps(document, indent=2)
    ui.type(text.replace("guest", "owner"))
    for _ in range(3):  # A page cannot prevent a repeated Esc.
        with ui.page.expect_event("dialog") as question:
            ui.page.once("dialog", lambda dialog: dialog.dismiss())
            ui.page.keyboard.press("Escape")
        assert question.value.message == "Discard your changes?"
        expect(ui.dialog).to_be_visible()
    ui.confirm("Save")
    assert node.get(path).json() == document | {"role": "owner"}

    ui.button("Edit").click()
    put(node, path, {"role": "concurrent"})
    ui.sees("concurrent")
    refused(ui, "Save", "Someone has changed this")
    ui.inspect("stale-document")
    ui.confirm("Cancel")

    ui.button("New document").click()
    for key, reason in {
        "u1": "This key already exists",
        ".": "cannot use",
        " ": "spaces only",
        "..": "cannot use",
    }.items():
        ui.dialog.get_by_label("Key").fill(key)
        refused(ui, "Save", reason)
    ui.page.once("dialog", lambda dialog: dialog.accept())
    ui.page.keyboard.press("Escape")
    expect(ui.dialog).to_be_hidden()

    ui.button("Delete").click()
    put(node, path, {"role": "unseen"})
    ui.sees("unseen")
    refused(ui, "Delete", "Someone has changed this")
    ui.confirm("Cancel")
    put(node, "/v1/data/users/%20", {})
    ui.act("Delete")
    node.get(path).expect(404)
    expect(ui.link('" "')).to_be_visible()
    ui.accept_errors("status of (412|404)")


def test_a_running_backup_cannot_be_cancelled(agents, ui):
    held = []
    ui.page.route("**/v1/backup", lambda route: held.append(route))
    ui.open(start_one(agents), "backups")
    ui.button("Back up").click()
    ui.button("Back up", ui.dialog).click()
    expect(ui.button("Cancel")).to_be_disabled()
    for _ in range(3):
        ui.page.keyboard.press("Escape")
        expect(ui.dialog).to_be_visible()
    with ui.page.expect_download():
        held[0].continue_()
    expect(ui.dialog).to_be_hidden()


@pytest.mark.soak
def test_a_file_is_reviewed_released_and_rolled_back(agents, ui):
    node, delivered = agents[0], agents.directory / "app.yaml"
    agents[1].settings['files."web/app.yaml"'] = {"path": str(delivered)}
    agents.start(nodes=2)

    def review(text):
        ui.type(text)
        ui.button("Review and publish").click()

    ui.open(node, "config")
    ui.button("New file").click()
    ui.page.get_by_label("File name").fill("app.yaml")
    ui.page.get_by_label("Namespace").fill("web")
    review("a: 1\nb: c: d\n")
    ui.sees("line 2, column 5")
    expect(ui.button("Publish")).to_be_disabled()
    ui.confirm("Cancel")
    review("workers: 1\n")
    ui.confirm("Publish", message="initial")

    original = f'\ufeff# 注释\r\ntitle: "{MARKUP}"\r\nworkers: 2\r\n'
    put(node, FILE, original.encode())
    ui.link("Content").click()
    ui.sees("workers: 2")
    ui.type(ui.page.get_by_label("Content").input_value().replace("2", "4"))
    ui.inspect("editor")
    ui.link("History").click()
    put(node, FILE, original.replace("2", "3").encode())
    ui.link("Content").click()
    ui.button("Review and publish").click()
    ui.sees("not based on the current version")
    ui.sees("-workers: 3+workers: 4")
    ui.page.get_by_label("Release to").select_option("nodes")
    ui.inspect("publish")
    ui.confirm("Publish", nodes="n2")
    wait(lambda: delivered.read_bytes().decode() == original.replace("2", "4"))
    assert "workers: 3" in node.get(FILE).text
    ui.link("Listeners").click()
    expect(ui.row("n2")).to_contain_text(re.compile("gray.*applied"))
    ui.inspect("listeners")
    ui.act("Widen", percent="100")
    ui.act("Promote")
    wait(lambda: "workers: 4" in node.get(FILE).text)

    ui.link("History").click()
    ui.button("Changes").first.click()
    ui.sees("-workers: 3+workers: 4")
    ui.confirm("Close")
    ui.button("Roll back", ui.row("initial")).click()
    ui.sees("-workers: 4+workers: 1")
    ui.confirm("Roll back")
    wait(lambda: delivered.read_text() == "workers: 1\n")
    put(node, f"{FILE}?nodes=n2", b"workers: 5\n")
    ui.act("Abort")
    ui.sees("aborted")
    ui.inspect("history")
    ui.link("Content").click()
    ui.button("Delete").click()
    put(node, FILE, b"workers: 6\n")
    ui.sees("workers: 6")
    refused(ui, "Delete", "Someone has changed this")
    ui.confirm("Cancel")
    ui.act("Delete")
    ui.sees("deleted")
    ui.link("All files").click()
    expect(ui.row("web/app.yaml")).to_contain_text("deleted")
    ui.link("web/app.yaml").click()
    ui.link("History").click()
    ui.act("Roll back", "initial")
    assert node.get(FILE).text == "workers: 1\n"

    put(node, "/v1/config/web/.env?secret=true", b"KEY=confidential\n")
    ui.link("All files").click()
    for text, found in ("App.yaml", "web/app.yaml"), ("web/.e", "web/.env"):
        ui.page.get_by_role("searchbox").fill(text)
        expect(ui.row("").get_by_role("link")).to_have_text([found])
    ui.link("web/.env").click()
    ui.button("Reveal").click()
    ui.sees("KEY=confidential")
    ui.accept_errors("status of (422|412|404)")


def test_traffic_is_shifted_and_switched(agents, ui):
    node = agents[0]
    agents[1].settings["node"]["labels"] = {"version": "2"}
    agents.start(nodes=2)
    ui.open(node, "migration")
    ui.act("Shift gradually", to="version=2", steps="10, 60, 100", seconds="600")
    ui.sees("New group10%")
    ui.act("Promote")
    ui.sees("New group60%")
    ui.inspect("traffic-split")
    for action, fields, serving in [
        ("Abort", {}, {"n1"}),
        ("Switch now", {"to": "n2"}, {"n2"}),
        ("Switch back", {}, {"n1"}),
        ("Remove split", {}, {"n1", "n2"}),
    ]:
        ui.act(action, **fields)
        wait(lambda expected: node.rotation() == expected, serving)


@pytest.mark.one_engine
def test_conflicts_are_resolved_and_the_writer_is_moved(cluster, ui):
    cluster.start(ITEMS[0], nodes=2)
    writer, replica = cluster.roles()
    replica.agent.kill()
    writer.db.write_first("INSERT INTO items VALUES (101, 'fig', 1), (102, 'plum', 1)")
    replica.db.sql("INSERT INTO items VALUES (201, 'fig', NULL), (202, 'plum', 2)")
    replica.start()
    wait(lambda: len(writer.conflicts()) == 2)
    ui.open(writer, "database")
    ui.sees("Tablesitems")
    expect(ui.row("withheld").locator("code").first).to_contain_text("database conflicts")
    ui.inspect("database")
    expect(ui.degraded()).to_contain_text(["Conflicts"])
    cells = ui.dialog.locator("tbody code")
    ui.button("Discard", ui.row("201")).click()
    expect(ui.dialog).to_contain_text("Another row has the same name.")
    expect(ui.dialog.locator("tr.warn th")).to_have_text(["nameclashes"])
    expect(cells).to_have_text(['"fig"', '"fig"', "NULL", "1", "201", "101"])
    ui.confirm("Discard")
    ui.button("Restore", ui.row("202")).click()
    expect(cells).to_have_text(['"plum"', '"plum"', "2", "1", "202", "102"])
    ui.inspect("conflict")
    ui.confirm("Restore", name="prune")
    cluster.wait_items([writer, replica], fig=1, plum=1, prune=2)
    ui.act("Make writer", replica.name)
    ui.sees(f"Writer{replica.name}")
    assert authors(writer) == {"dashboard"}
    ui.open(writer, f"nodes?id={replica.name}")
    expect(ui.card("Database")).to_contain_text(re.compile("ready.*Rolewriter"))

    ui.button("Drain").click()
    expect(ui.dialog).to_contain_text("This node is the writer")
    ui.confirm("Drain")
    ui.menu("database").click()
    ui.sees(f"Writer{writer.name}")
    expect(ui.row(replica.name).locator("[data-label=Serving]")).to_have_text("Yes")
    expect(ui.button("Make writer")).to_have_count(0)


def test_the_translated_findings_match_the_agents_sentences():
    """A sentence that is reworded in Rust would silently fall back to English."""
    root = REPOSITORY
    files = [file for part in CRATES for file in (root / part).rglob("*.rs")]
    source = re.sub(r"\\\n\s*", "", "".join(map(Path.read_text, files))).replace('\\"', '"')
    source = re.sub(r"(\{[\w:.?]*\})+", "{}", source)
    sentences = json.loads((root / "agent/dashboard/src/zh-findings.json").read_text())
    value = re.compile(r"\{\d\}")
    assert [text for text in sentences if f'"{value.sub("{}", text)}"' not in source] == []
    for english, chinese in sentences.items():
        assert sorted(value.findall(english)) == sorted(value.findall(chinese)), english


@pytest.mark.soak
def test_a_hundred_nodes_stay_usable(agents, serve, ui):
    node = start_one(agents)
    for number in range(2, 101):
        server = {"id": f"n{number}", "address": f"127.0.0.1:{serve().server_port}"}
        request(node.api, "/v1/members", server).expect(201)
    with target("the overview of 100 nodes loads", 1):
        ui.open(node)
        expect(ui.page.locator(".tiles a")).to_have_count(100)
    ui.inspect("hundred")
    with target("the table of 100 nodes opens", 1):
        ui.link("Nodes").click()
        expect(ui.row("")).to_have_count(100)
    ui.page.get_by_role("searchbox").fill("n73")
    expect(ui.row("")).to_have_count(1)
    ui.act("Drain")
    expect(ui.row("n73")).to_contain_text("draining")
