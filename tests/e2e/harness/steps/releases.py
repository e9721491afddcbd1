"""A shop whose releases `deploy` installs, and visitors who use it meanwhile."""

import itertools
import json
import sys
from contextlib import contextmanager
from functools import partial

from harness.support import APPS, repeating, wait

SCHEMA = ("CREATE TABLE orders (name TEXT)", "CREATE TABLE migrations (version TEXT)")
UPDATE = """#!/bin/sh -e
[ "$1" != bad-update ] || { echo "no such tag" >&2; exit 7; }
while [ -e "../hold-$1" ]; do sleep 0.1; done
echo "VERSION = '$1'" >release.py
"""
REPORT = "cp release.py ../reported; while [ -e ../hold-report ]; do sleep 0.1; done"


class Shop:
    """With SQLite the app runs on the writer, and otherwise on all nodes."""

    def __init__(self, hosts, settings=None):
        self.hosts, self.orders, self.failures = hosts, [], []
        self._numbers = itertools.count()
        for host in hosts:
            code, update = host.directory / "shop", host.directory / "update"
            code.mkdir()
            (code / "release.py").write_text("VERSION = 'v1'\n")
            update.write_text(UPDATE)
            update.chmod(0o755)
            variables = host.directory / "shop.env"
            variables.write_text("KEY=first\n")
            variables.chmod(0o600)
            app = [sys.executable, str(APPS / "released_app.py"), host.db.url, str(host.app_port)]
            host.settings["app"].update(
                command=app, working_dir=str(code), environment_file=str(variables)
            )
            host.settings['files."agent/app.env"'] = {
                "path": str(variables),
                "restart": True,
                "observe": "200ms",
            }
            host.settings["jobs.report"] = {
                "command": ["sh", "-c", REPORT],
                "schedule": "0 0 29 2 *",
            }
            host.settings["deploy"] = {
                "update": [str(update)],
                "migrate": [*app, "migrate"],
                "observe": "2s",
            }
        for table, values in (settings or {}).items():
            hosts.configure(table, **values)
        hosts.start(*SCHEMA)

    def visit(self, host):
        name = f"order-{next(self._numbers)}"
        written = host.post(name)
        if written.status == 200:
            self.orders.append(name)
        self.failures += [each for each in (written, host.read()) if each.status != 200]

    @contextmanager
    def visitors(self, *hosts):
        with repeating(*(partial(self.visit, host) for host in hosts)) as progress:
            yield progress

    def installed(self, host):
        return (host.directory / "shop/release.py").read_text().split("'")[1]

    def wait_version(self, version, key="first", hosts=None):
        hosts = hosts or self.hosts

        def serves():
            assert [self.installed(host) for host in hosts] == [version] * len(hosts)
            served = {host.read().expect(200).text for host in hosts for _ in range(6)}
            assert served == {f"{version} {key}"}

        wait(serves)
        self.hosts.wait_ready(hosts)

    def history(self, host):
        return json.loads(host.cli("deploy --list --json"))["items"]

    def rows(self, table):
        return [value for (value,) in self.hosts.roles()[0].db.sql(f"SELECT * FROM {table}")]
