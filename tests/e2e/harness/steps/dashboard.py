"""Drives the dashboard in Chromium."""

import os
import re
import time
from contextlib import contextmanager

from playwright.sync_api import expect

from harness.support import REPOSITORY, TIMEOUT, request

AXE = REPOSITORY / "agent/dashboard/node_modules/axe-core/axe.min.js"
VIOLATIONS = """async () => (await axe.run({resultTypes: ["violations"]})).violations
    .map(({id, nodes: [node]}) => `${id}: ${node.html} ${node.failureSummary}`)"""

expect.set_options(timeout=TIMEOUT * 1000)


@contextmanager
def target(name, seconds):
    """Prints a duration. Only `scripts/dashboard bench` enforces the limit."""
    start = time.monotonic()
    yield
    elapsed = time.monotonic() - start
    print(f"{name}: {elapsed:.2f} s (target {seconds} s)")
    assert elapsed <= seconds or "DASHBOARD_TIMED" not in os.environ


class Dashboard:
    def __init__(self, page):
        self.page = page
        self.errors = []
        self.accepted = "^$"
        self.dialog = page.get_by_role("dialog")
        page.set_default_timeout(TIMEOUT * 1000)
        page.on("pageerror", lambda error: self.errors.append(str(error)))
        page.on("console", self.record)

    def record(self, message):
        if message.type == "error":
            self.errors.append(f"{message.text} {message.location['url']}")

    def accept_errors(self, pattern):
        """Chromium logs every failed request, also one that a test provokes."""
        self.accepted = pattern

    def unexpected_errors(self):
        return [error for error in self.errors if not re.search(self.accepted, error)]

    def open(self, node, view=""):
        self.page.goto(f"http://127.0.0.1:{node.api}/#/{view}")

    def sign_in(self, token):
        self.page.get_by_label("Access token").fill(token)
        self.page.keyboard.press("Enter")

    def button(self, name, within=None):
        return (within or self.page).get_by_role("button", name=name, exact=True)

    def link(self, name):
        return self.page.get_by_role("link", name=name, exact=True)

    def menu(self, view):
        return self.page.locator(f"nav a[href='#/{view}']")

    def unused(self):
        """The menu's links under the heading for unused features."""
        return self.page.get_by_role("group", name="Not in use").get_by_role("link")

    def reading(self, label):
        """A value of the app's card or of the safety summary, with its notes."""
        return self.page.locator(f"section dt:text-is('{label}') + dd")

    def stat(self, label):
        """The value of a key figure."""
        name = self.page.get_by_text(label, exact=True)
        return self.page.locator(".stat", has=name).locator("dd")

    def degraded(self):
        """The names of the key figures that have a warning colour."""
        return self.page.locator(".stat:has(.warn, .bad) dt")

    def card(self, title):
        heading = self.page.get_by_role("heading", name=title, exact=True)
        return self.page.locator("section", has=heading)

    def row(self, text):
        return self.page.locator("tbody tr").filter(has_text=text)

    def sees(self, text):
        expect(self.page.locator("main")).to_contain_text(text)

    def type(self, text):
        self.page.locator("textarea:not([readonly])").fill(text)

    def confirm(self, label, /, **fields):
        for name, value in fields.items():
            self.dialog.locator(f"[name={name}]").fill(value)
        self.button(label, self.dialog).click()
        expect(self.dialog).to_be_hidden()

    def act(self, label, row=None, /, **fields):
        self.button(label, row and self.row(row)).first.click()
        self.confirm(label, **fields)

    def inspect(self, name):
        """Checks the screen with axe and for overflow, and saves it to $DASHBOARD_SCREENSHOTS."""
        expect(self.page.get_by_role("progressbar")).to_have_count(0)
        if directory := os.environ.get("DASHBOARD_SCREENSHOTS"):
            self.page.screenshot(path=f"{directory}/{name}.png")
        if self.page.evaluate("!window.axe"):
            self.page.evaluate(AXE.read_text())
        assert self.page.evaluate(VIOLATIONS) == [], name
        assert self.page.evaluate("document.documentElement.scrollWidth <= innerWidth"), name
        expect(self.page.locator("#injected")).to_have_count(0)


def put(node, path, body):
    response = request(node.api, path, body, method="PUT")
    assert response.status in (200, 201), response.text


def authors(node):
    return {entry["by"] for entry in node.get("/v1/audit").json()["items"]}


def start_one(agents):
    agents.start(nodes=1)
    return agents[0]
