"""Debian packages of the agent. The real one needs cargo-deb, which takes minutes to compile."""

import shutil
from pathlib import Path
from tempfile import TemporaryDirectory

from harness.nodes import AGENT
from harness.support import REPOSITORY, SCRIPTS, run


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
