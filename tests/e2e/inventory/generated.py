"""Makes up apps: services with random accounts, languages, layouts and places of data.

Nothing here knows about the agent.
"""

import shlex
from dataclasses import dataclass, field
from pathlib import PurePath

from harness.steps.systemd import SHOP
from harness.support import APPS, wait

SOURCE = (APPS / "writing_app.py").read_text()
PROGRAM_TREES = ("/srv", "/opt", "/var/lib", "/var/www", "/data/apps", "/usr/local/share")
DATA_TREES = ("/data/www", "/mnt/disk 2", "/var/opt", "/etc", "/u01", "/var/spool", "/usr/share")
WORDS = ("ledger", "résumés", "scans", "orders", "avatars", "store", "keys", "uploads", "outbox")
SHARDS = ("", "2027/01/", "a3/f0/", "ann/")
NAMES = ("a.pdf", "report.csv", "9f86d081", "梁.png", "notes.md")
# The words of `useradd`. Root needs none.
ACCOUNTS = {"root": None, "system": "--system", "person": "--create-home --shell /bin/bash"}


@dataclass
class Service:
    name: str
    port: int
    account: str
    user: str
    home: PurePath
    command: str = ""
    variables: list = field(default_factory=list)
    # The files that a release brings, with their text.
    code: dict = field(default_factory=dict)
    finishing: str = "true"


def python_package(service, rng):
    """The database has the name of the package, as in a Django project."""
    package = rng.choice((service.name, "data", "media"))
    service.code = {"manage.py": SOURCE, f"{package}/__init__.py": "", f"{package}/views.py": ""}
    service.command = "/usr/bin/python3 manage.py"
    service.variables.append(f"DB_NAME={package}")


def compiled(service, rng):
    """Each program is one executable without an extension. A copy of Python stands for it."""
    folder = rng.choice(("cmd/server", "internal/store", "files"))
    service.code = {f"{folder}/server": "", "tools/db/migrate": ""}
    service.finishing = "; ".join(f"install /usr/bin/python3 {it}" for it in service.code)
    service.command = f"{service.home}/{folder}/server /mnt/apps/writing_app.py"


def checkout(service, rng):
    """A repository below the directory that a variable names for data, as under pm2."""
    top = rng.choice(("source", "storage"))
    names = ("package.json", "db/schema.js", "node_modules/left/index.js")
    service.code = {f"{top}/server": f"#!/usr/bin/python3\n{SOURCE}"}
    service.code |= {f"{top}/{name}": "{}" for name in names}
    service.finishing = f"chmod +x {top}/server; cd {top}; git init -q; git add ."
    service.command = f"{service.home}/{top}/server"
    service.variables.append(f"DATA_DIR={service.home}")


LANGUAGES = (python_package, compiled, checkout)


class App:
    """One service for each kind of account and each language, in a random pairing."""

    def __init__(self, machine, rng):
        self.machine, self.rng = machine, rng
        self.services = []
        # Each file that a service has stored, with that service.
        self.written = {}
        pairs = zip(rng.sample([*ACCOUNTS], 3), rng.sample(LANGUAGES, 3), strict=True)
        for name, (account, language) in zip(("shop", "feed", "pay"), pairs, strict=True):
            tree = "/home" if account == "person" else rng.choice(PROGRAM_TREES)
            home = PurePath(tree, name, "app" if account == "person" else "")
            user = "root" if account == "root" else name
            service = Service(name, SHOP + len(self.services), account, user, home)
            language(service, rng)
            self.services.append(service)
            self._install(service)
        self.restart()

    def _install(self, service):
        if ACCOUNTS[service.account]:
            self.machine.sh(f"useradd {ACCOUNTS[service.account]} {service.user}")
        for name, text in service.code.items():
            self.machine.write(service.home / name, text)
        self.machine.sh(f"cd {service.home}; {service.finishing}")
        self.machine.sh(f"chown -R {service.user}: {service.home}")
        lines = ["[Unit]", "PartOf=shop.service" * (service.name != "shop"), "[Service]"]
        lines += [f"User={service.user}", f"WorkingDirectory={service.home}"]
        lines += [f"Environment={it}" for it in service.variables]
        lines += [f"ExecStart={service.command} {service.port}"]
        lines += ["[Install]", "WantedBy=multi-user.target", ""]
        self.machine.write(f"/etc/systemd/system/{service.name}.service", "\n".join(lines))
        self.machine.sh(f"systemctl enable {service.name}")

    def restart(self):
        self.machine.sh("systemctl restart shop feed pay")
        self.wait_serving()

    def wait_serving(self):
        for service in self.services:
            wait(self.machine.sh, f"curl -fsS http://127.0.0.1:{service.port}/")

    def code(self):
        return [service.home / name for service in self.services for name in service.code]

    def write_somewhere(self, service, way, is_in_program=False):
        """Stores a file in a directory that nothing has named so far."""
        rng = self.rng
        word = f"{rng.choice(WORDS)}{'-' + 'x' * len(self.written)}"
        top = service.home / "lib" if is_in_program else PurePath(rng.choice(DATA_TREES))
        top /= f"{service.name}{'x' * len(self.written)}"
        name = "notes.sqlite" if way == "as_database" else rng.choice(NAMES)
        file = top / word / f"{rng.choice(SHARDS)}{name}"
        self.machine.sh(f"install -d -o {service.user} {shlex.quote(str(top))}")
        self.write(service, way, file)
        self.written[file] = service

    def write(self, service, way, file):
        url = f"http://127.0.0.1:{service.port}/{way}"
        self.machine.sh(f"curl -fsS --data-raw {shlex.quote(str(file))} {url}")
