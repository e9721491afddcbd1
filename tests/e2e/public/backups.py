"""A backup of a live site on one host, and its recovery on another."""

from types import SimpleNamespace

from harness.steps.backups import restorable_moment
from harness.steps.systemd import detect, set_up
from harness.support import request, run, wait

STORE, KEY = "/var/backups/shop", "/etc/backup.key"


def api(machine, path):
    with machine.network:
        return request(9401, path)


def back_up(first, second):
    """Sets the first host up with a continuous backup, and gives the second its key."""
    first.sh(f"install -d {STORE}; umask 77; openssl rand -hex 32 >{KEY}")
    backup = {"dir": STORE, "key_file": KEY, "continuous": "true"}
    flags = " ".join(f"--set backup.{key}={value}" for key, value in backup.items())
    set_up(first, detect(first, "init", f"--public {flags}"))
    restorable_moment(SimpleNamespace(get=lambda path: api(first, path)))
    wait(first.sh, f"ls {STORE}/*.backup")
    second.write(KEY, first.sh(f"cat {KEY}"))
    second.sh(f"chmod 600 {KEY}")


def copy_backups(first, second):
    """The agent may rename a file during the copy."""
    source, target = f"/proc/{first.init()}/root{STORE}", f"/proc/{second.init()}/root/mnt"
    wait(run, "cp", "-au", source, target)


def recover(machine, flags, code=0):
    own = f"--key-file {KEY} --service --yes --advertise {machine.address}:9400"
    return machine.sh(f"basic-agent init --recover /mnt/shop {own} {flags} 2>&1", code)
