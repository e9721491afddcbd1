"""Runs the recipes of the manual, with their settings read from it.

Each host has its own network without a route out, and its own files at the recipes' paths.
"""

import http.client
import re
import secrets
import shutil
import tomllib
from contextlib import contextmanager
from functools import partial
from http.cookies import SimpleCookie
from urllib.parse import urlencode, urlsplit

from harness.support import REPOSITORY, repeating, run, wait

MANUAL = REPOSITORY / "agent/docs/extras/recipes.md"
CHINESE = REPOSITORY / "agent/docs/zh"
PASSWORD = "correct-horse-1"
OFTEN = "*/2 * * * * *"


def read_recipe(title, page=MANUAL):
    """The first settings below a heading."""
    block = re.search(rf"^#+ {title}\n.*?```toml\n(.*?)```", page.read_text(), re.M | re.S)
    return tomllib.loads(block[1])


def follow(host, title, **replacements):
    """Applies a recipe, except for the ports and the test's own database server."""
    recipe = read_recipe(title)
    host.settings["app"] = {"probes_down": 5} | recipe["app"] | replacements
    host.app_port = urlsplit(recipe["app"]["url"]).port
    for key, value in recipe["database"].items():
        if host.db.process is None or key not in ("url", "password_file", "data_dir"):
            host.settings["database"][key] = value
    for name, job in recipe.get("jobs", {}).items():
        host.settings[f"jobs.{name}"] = job | {"schedule": OFTEN}
    for name, service in recipe.get("services", {}).items():
        host.settings[f"services.{name}"] = service
    if "strategy" in recipe.get("proxy", {}):
        host.settings["proxy"]["strategy"] = recipe["proxy"]["strategy"]
    for path, route in recipe.get("routes", {}).items():
        host.settings[f'routes."{path}"'] = route


def own(host, name):
    path = host.config.parent / name
    path.mkdir(parents=True, exist_ok=True)
    return path


def empty(directory):
    run("find", directory, "-mindepth", "1", "-delete")


@contextmanager
def destroyed(hosts, victim, *directories):
    """Kills a host and erases its data. Afterwards it rejoins, with no command."""
    victim.kill()
    shutil.rmtree(victim.data)
    for directory in directories:
        empty(directory)
    yield
    victim.start()
    hosts.wait_redundant()


@contextmanager
def load(hosts, create):
    """Calls `create(host, title)` for each host. Yields the titles that it confirmed."""
    confirmed = []

    def step(host):
        title = secrets.token_hex(8)
        try:
            response = create(host, title)
        except (OSError, http.client.HTTPException):
            return False
        if response.status == 201:
            confirmed.append(title)
        return response.status == 201

    with repeating(*(partial(step, host) for host in hosts)):
        yield confirmed


def wait_job(host, name):
    """Waits until the job has succeeded on this host, and checks that no due time ran twice."""

    def succeeded():
        [job] = [job for job in host.get("/v1/jobs").json()["jobs"] if job["name"] == name]
        assert (host.name, "succeeded") in [(r["node"], r["outcome"]) for r in job["runs"][:2]], job
        return [each["due"] for each in job["runs"]]

    due = wait(succeeded)
    assert len(due) == len(set(due))


def verify(hosts):
    wait(hosts[0].cli, "database verify")
    wait(hosts[0].cli, "directories verify")


class Browser:
    def __init__(self, site):
        self.cookies = SimpleCookie()
        self.headers = {"Host": site}

    def send(self, host, path, body=None, headers=None, port=None, **options):
        cookie = "; ".join(f"{name}={each.coded_value}" for name, each in self.cookies.items())
        headers = self.headers | {"Cookie": cookie} | (headers or {})
        response = host.request(port or host.proxy, path, body, headers, **options)
        for each in response.headers.get_all("Set-Cookie", []):
            self.cookies.load(each)
        return response

    def submit(self, host, path, **form):
        kind = {"Content-Type": "application/x-www-form-urlencoded"}
        return self.send(host, path, urlencode(form), kind)
