"""Debian packages of the agent. The real one needs cargo-deb, which takes minutes to compile."""

import itertools
import shutil
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from harness.nodes import AGENT
from harness.support import REPOSITORY, SCRIPTS, repeating, run, wait

RUNNING_DIGEST = "cksum </proc/$(systemctl show -P MainPID basic-agent)/exe"


def build(tree, version, directory):
    run("chmod", "-R", "755", tree / "DEBIAN")
    (tree / "DEBIAN/control").write_text(
        f"Package: basic-agent\nVersion: {version}\nArchitecture: all\n"
        "Maintainer: Basic Agent contributors\nDescription: the binary under test\n"
    )
    directory.mkdir(exist_ok=True)
    run("dpkg-deb", "-Znone", "--build", tree, directory / f"basic-agent_{version}.deb")


def pack(directory, *versions):
    """Writes a package for each version, with the real one's files and the binary under test."""
    with TemporaryDirectory() as temporary:
        tree = Path(temporary, "package")
        stage = run(SCRIPTS / "package", "--binary", AGENT, "--stage").split()[-1]
        shutil.copytree(stage, tree / "usr")
        shutil.copytree(SCRIPTS / "deploy/debian", tree / "DEBIAN")
        for version in versions:
            build(tree, version, directory)


def pack_release(directory, version, commit, binary):
    """Writes a package with a release's binary, unit and maintainer scripts."""
    sources = {
        "DEBIAN/postinst": "debian/postinst",
        "DEBIAN/prerm": "debian/prerm",
        "usr/lib/systemd/system/basic-agent.service": "basic-agent.service",
    }
    with TemporaryDirectory() as temporary:
        tree = Path(temporary, "package")
        run("install", "-D", "--strip", binary, tree / "usr/bin/basic-agent")
        for path, source in sources.items():
            (tree / path).parent.mkdir(parents=True, exist_ok=True)
            text = run("git", "-C", REPOSITORY, "show", f"{commit}:scripts/deploy/{source}")
            (tree / path).write_text(text)
        build(tree, version, directory)


def apt_install(machine, package):
    machine.sh(f"DEBIAN_FRONTEND=noninteractive apt-get -qq install /mnt/{package}.deb")


def upgrade_under_writes(machines, send):
    """Upgrades the first host last. `send` places an order through another node, and must not fail.

    Returns the orders.
    """
    first, second, third = machines
    placed, numbers = set(), itertools.count()

    @contextmanager
    def ordering(machine):
        def order():
            name = f"order{next(numbers)}"
            send(machine, name)
            placed.add(name)

        with repeating(order):
            yield

    for machine, other in (third, second), (second, third), (first, second):
        released = machine.sh(RUNNING_DIGEST)
        with ordering(other):
            apt_install(machine, "current")
            machine.sh("systemctl restart basic-agent")
            wait(machine.sh, "curl -f 127.0.0.1:9401/readyz")
        assert machine.sh(RUNNING_DIGEST) != released
    print(f"upgrade: {len(placed)} orders, none failed")
    return placed
