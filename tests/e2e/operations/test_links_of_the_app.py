"""A root agent beside an app that has an account of its own. Add seeds with LINK_SEEDS=1,2,3."""

import ctypes
import os
import pwd
import random
import shutil
import sqlite3
import struct
import time
from contextlib import closing, contextmanager, suppress
from functools import partial
from pathlib import Path

import pytest

from harness.networks import require_root
from harness.support import background, parallel, run, wait

APP = pwd.getpwnam("www-data")
AS_APP = ("setpriv", f"--reuid={APP.pw_uid}", f"--regid={APP.pw_gid}", "--clear-groups")
PYTHON = "/usr/bin/python3"
SEEDS = os.environ.get("LINK_SEEDS", "1").split(",")
MARKER = "MARKER=of-root\n"
LIBC = ctypes.CDLL(None, use_errno=True)
FOLDERS = ("uploads", "conf", "logs", "backups", "var")
FILES = ("conf/site.txt", "conf/app.env", "conf/app.pid", "logs/app.log", "logs/access.log")
DATABASE = "var/shop.db"
# The app's own work fails while a link is in its way.
WORK = """
import contextlib, itertools, pathlib, sqlite3, time
for n in itertools.count():
    with contextlib.suppress(OSError):
        pathlib.Path(f"uploads/{n % 20}.txt").write_text(str(n))
    with contextlib.suppress(OSError), open("logs/app.log", "a") as log:
        print(n, file=log)
    with contextlib.suppress(sqlite3.Error):
        with contextlib.closing(sqlite3.connect("var/shop.db")) as db, db:
            db.execute("INSERT INTO notes VALUES (?)", [n])
    time.sleep(0.05)
"""


def fill(top, text):
    for name in FOLDERS:
        (top / name).mkdir(parents=True)
    for name in FILES:
        (top / name).write_text(text)


def create_database(top, text):
    with closing(sqlite3.connect(top / DATABASE)) as db, db:
        db.execute("CREATE TABLE notes (text)")
        db.execute("INSERT INTO notes VALUES (?)", [text])


def give_to_app(path):
    run("chown", "-hR", f"{APP.pw_uid}:{APP.pw_gid}", path)


def install_app(node):
    require_root()
    node.home = node.directory / "home"
    fill(node.home, "")
    give_to_app(node.home)
    node.settings["app"].update(
        health="/",
        user=APP.pw_name,
        working_dir=str(node.home),
        environment_file=str(node.home / "conf/app.env"),
        command=[PYTHON, "-m", "http.server", "--bind", "127.0.0.1", str(node.app_port)],
    )


def share_file(node, name, **settings):
    path = node.home / "conf" / name
    settings.update(path=str(path), observe="0s", drain=False)
    node.settings[f'files."shop/{name}"'] = settings
    return path


def publish(node, name, text, options="", code=0):
    draft = node.directory / "draft"
    draft.write_text(text)
    return node.cli(f"config set shop/{name} {options}", draft, code=code)


def exchange(first, second):
    here, atomically = -100, 2
    assert LIBC.renameat2(here, bytes(first), here, bytes(second), atomically) == 0


@contextmanager
def linked(node, name, top):
    """Puts the app's link to the same name below `top` in the place of a file or folder."""
    spare = node.directory / "spare"
    spare.symlink_to(top / name)
    os.lchown(spare, APP.pw_uid, APP.pw_gid)
    exchange(node.home / name, spare)
    yield
    exchange(node.home / name, spare)
    spare.unlink()


@contextmanager
def watching(top):
    """Yields a function that returns what was read, listed or changed below `top` since then."""
    access, modify, attributes, move, create, delete = 0x1, 0x2, 0x4, 0xC0, 0x100, 0x200
    mask = access | modify | attributes | move | create | delete
    with open(LIBC.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC), "rb", buffering=0) as queue:
        folders = [top, *(top / name for name in FOLDERS)]
        watches = {LIBC.inotify_add_watch(queue.fileno(), bytes(it), mask): it for it in folders}

        def events():
            found = []
            data = queue.read(1 << 16)
            while data:
                watch, kind, _, length = struct.unpack_from("iIII", data)
                name = data[16 : 16 + length].rstrip(b"\0").decode()
                found.append(f"{watches[watch] / name} {kind:#x}")
                data = data[16 + length :]
            return found

        yield events


@pytest.mark.parametrize("seed", SEEDS)
def test_no_link_in_a_configured_path_leads_the_agent_to_roots_files(agents, directory, seed):
    choose = random.Random(seed)
    closed = directory / "closed"
    fill(closed, MARKER)
    create_database(closed, MARKER)
    (closed / "uploads/marker.txt").write_text(MARKER)
    closed.chmod(0o700)
    nodes = first, second = agents[:2]
    for node in nodes:
        install_app(node)
        # The work moves with the writer, as the app does.
        node.settings["app"]["command"][:0] = ["sh", "-c", '"$1" -c "$0" & exec "$@"', WORK]
        share_file(node, "site.txt")
        share_file(node, "reloaded.txt", pid_file=str(node.home / "conf/app.pid"))
        node.settings["app"].update(run_on="writer", directories=[str(node.home / "uploads")])
        node.settings["proxy"]["access_log"] = str(node.home / "logs/access.log")
        node.settings["log"] = {"files": [f"{node.home}/logs/app{it}.log" for it in ("", "*")]}
        node.settings["backup"] = {"dir": str(node.home / "backups"), "interval": "1s"}
        node.settings["database"] = {"topology": "primary", "url": f"sqlite:{node.home / DATABASE}"}
    create_database(first.home, "first")
    give_to_app(first.home)
    for node in nodes:
        node.start()
        wait(lambda node=node: node.get("/readyz").expect(200))

    def provoke(name):
        """Makes the agents use the path. Returns what they say."""
        said = ""
        if name in ("conf", "conf/site.txt", "conf/app.pid"):
            shared = "reloaded.txt" if name.endswith(".pid") else "site.txt"
            said = publish(first, shared, str(choose.random()), "--wait 2s", code=None)
        elif name == "conf/app.env":
            said = first.cli(
                "restart --force", first.get("/v1/database").json()["writer"], code=None
            )
        for node in nodes:
            with suppress(OSError):
                node.request(node.proxy, "/", timeout=1)
            said += node.get("/v1/status").text + node.agent.log.read_text()
        return said

    def flicker(node, name):
        pauses = random.Random(f"{seed} {node.name} {name}")
        for _ in range(50):
            with linked(node, name, closed):
                time.sleep(pauses.choice([0, 0, 0.001, 0.02]))
            time.sleep(pauses.choice([0, 0, 0.001, 0.02]))

    def is_refused(name):
        return f"/home/{name} is not followed" in provoke(name)

    names = [name for name in FOLDERS + FILES if name != "var"]
    choose.shuffle(names)
    with watching(closed) as events:
        wait(lambda: (second.home / "uploads/1.txt").exists() and (second.home / DATABASE).exists())
        # The database comes last, because a writer that loses it stops serving.
        for name in [*names, *choose.sample(["var", DATABASE], 2)]:
            with linked(first, name, closed), linked(second, name, closed):
                # A standby may replace the link to the database with a new copy.
                if name != DATABASE:
                    assert f"/home/{name} is not followed" in first.cli("doctor", code=1)
                wait(is_refused, name)
            steps = [partial(flicker, node, name) for node in nodes] + [partial(provoke, name)]
            parallel(lambda step: step(), steps)
            touched = events()
            assert not touched, "\n".join([name, *sorted(set(touched))])
        assert (closed / "conf/site.txt").read_text() == MARKER
        assert events(), "the test's own read must be seen"


def test_the_apps_variables_and_programs_take_effect_only_under_its_account(agents):
    node = agents[0]
    install_app(node)
    library = shutil.copy(next(Path("/usr/lib").glob("*/libanl.so.1")), node.home / "preloaded.so")
    (node.home / "conf/app.env").write_text(f"LD_PRELOAD={library}\nPATH={node.home}\n")
    # The app's PATH has no shell.
    node.settings["app"]["command"][:0] = ["sh", "-c", 'exec "$0" "$@"']
    hook = node.home / "hook"
    hook.write_text(f"#!/bin/sh\nid -un > {node.home}/hook-user\n")
    hook.chmod(0o755)
    secret = share_file(node, "mail.env", command=[str(hook)])
    pid_file = node.home / "conf/app.pid"
    share_file(node, "site.txt", pid_file=str(pid_file))
    node.start()
    wait(lambda: node.request(node.proxy, "/").expect(200))

    users = set()
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if str(library) in (process / "maps").read_text():
                users.add(process.stat().st_uid)
    assert users == {APP.pw_uid}

    publish(node, "mail.env", "KEY=secret\n", "--secret")
    assert (secret.stat().st_uid, secret.stat().st_mode & 0o777) == (APP.pw_uid, 0o600)
    assert (node.home / "hook-user").read_text() == f"{APP.pw_name}\n"

    with background(node.directory / "sleep.log", "sleep", "600") as of_root:
        pid_file.write_text(str(of_root.child.pid))
        assert "belongs to another account" in publish(node, "site.txt", "new", code=1)
        assert of_root.running


def test_a_copy_of_the_apps_folder_or_link_is_the_apps_with_the_same_mode(agents):
    nodes = first, second = agents[:2]
    for node in nodes:
        install_app(node)
        # The second node's directory and its parent are missing.
        node.uploads = node.home / "media/uploads"
        node.settings["app"]["directories"] = [str(node.uploads)]
    run(*AS_APP, "mkdir", "-p", "-m", "2770", first.uploads / "shared")
    run(*AS_APP, "ln", "-s", "/etc/hostname", first.uploads / "link")
    for node in nodes:
        node.wrap_agent("sh", "-c", 'umask 077; exec "$@"', "sh")
        node.start()

    def listing(node):
        return sorted(run("find", node.home / "media", "-printf", "%P %u %g %m\n").splitlines())

    wait(lambda: listing(second) == listing(first))
