"""The package and the agent refuse a host with `--public=proxy`, and name the way out."""

import tarfile

import pytest

from compatibility.proxy_mode import ADVICE, DROP_IN, SETTINGS, move_to_passthrough
from harness.nodes import AGENT
from harness.support import REPOSITORY, SCRIPTS, run

SERVER = "server = 'nginx'"


def unpack_settings(root, release, host):
    with tarfile.open(REPOSITORY / f"tests/fixtures/{release}/services/{host}.tar.gz") as archive:
        for name in SETTINGS, DROP_IN:
            (root / name).parent.mkdir(parents=True)
            (root / name).write_bytes(archive.extractfile(name).read())


def preinst(root, code):
    script = SCRIPTS / "deploy/debian/preinst"
    return run(script, "upgrade", "0.2.0-1", code=code, env={"DPKG_ROOT": str(root)})


@pytest.mark.parametrize("release", ["cab6fb7e", "e855312c"])
@pytest.mark.parametrize("host", ["nginx-n1", "apache2-n1", "caddy-n1"])
def test_a_recorded_host_is_refused_until_it_has_passthrough(tmp_path, release, host):
    unpack_settings(tmp_path, release, host)
    assert ADVICE in preinst(tmp_path, 1)
    assert ADVICE in run(AGENT, "run", "--config", tmp_path / SETTINGS, code=None)
    move_to_passthrough(tmp_path)
    preinst(tmp_path, 0)


def test_the_package_accepts_a_new_host_and_one_with_passthrough(tmp_path):
    preinst(tmp_path, 0)
    unpack_settings(tmp_path, "e855312c", "mirror-n1")
    preinst(tmp_path, 0)


@pytest.mark.parametrize(
    ("text", "code"),
    [
        (f"[public]\n{SERVER}\npassthrough = [ ]", 1),
        (f"[ public ] # ours\r\n{SERVER}\r\n# passthrough = [80]\r\n", 1),
        (f"public.{SERVER}", 1),
        (f"[public]\npassthrough = [\n  80,\n]\n{SERVER}", 0),
        (f"[public]\nports = [80]\n# {SERVER}\n[other]\n{SERVER}", 0),
    ],
)
def test_the_package_reads_settings_that_were_edited_by_hand(tmp_path, text, code):
    (tmp_path / SETTINGS).parent.mkdir(parents=True)
    (tmp_path / SETTINGS).write_text(text)
    preinst(tmp_path, code)
