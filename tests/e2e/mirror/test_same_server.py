"""After a failover, the new writer differs from a plain twin only in what belongs to a host."""

import json
import os
import shlex
from fnmatch import fnmatch

import pytest

from harness.steps.systemd import set_up, wait_writer
from harness.support import holds, parallel, wait
from harness.together.polling import until
from mirror import scribe, team
from mirror.servers import (
    STORAGE,
    STORE,
    findings,
    get,
    install_local_package,
    install_shop,
    setup,
    wait_settled,
)

SEEDS = os.environ.get("DATABASE_SEEDS", "1").split(",")
CRON_TIMEOUT = 130
# It names no program, and is independent of the agent's own list.
MAY_DIFFER = """/etc/hostname /etc/hosts /etc/machine-id /etc/resolv.conf /etc/mtab /etc/.*
/etc/ld.so.cache /etc/passwd* /etc/shadow* /etc/group* /etc/gshadow* /etc/subuid* /etc/subgid*
/var/tmp/* /var/cache/* /var/log/journal/* /var/log/?tmp /var/log/lastlog /var/lib/systemd/*
/var/lib/dbus/* /var/lib/apt/* /var/lib/dpkg/* /var/.* */__pycache__/* *basic-agent*
/etc/systemd/system/*.wants/* */authorized_keys /var/spool/cron/crontabs/*""".split()
DESCRIBE = """
import grp, hashlib, json, os, pwd, subprocess, sys
def describe(path):
    if not os.path.lexists(path): return None
    if os.path.islink(path): return os.readlink(path)
    found = os.stat(path)
    users = {it.pw_uid: it.pw_name for it in pwd.getpwall()}
    content = b"" if path.startswith("/var/log/") else open(path, "rb").read()
    return [users.get(found.st_uid, "root"), found.st_mode, hashlib.sha1(content).hexdigest()]
server = {path: describe(path) for path in sys.argv[1:]}
passwords = dict(line.split(":")[:2] for line in open("/etc/shadow"))
for it in pwd.getpwall():
    groups = sorted(group.gr_name for group in grp.getgrall() if it.pw_name in group.gr_mem)
    server["account " + it.pw_name] = [it.pw_dir, it.pw_shell, passwords[it.pw_name], groups]
format = "-f=${db:Status-Abbrev}:${Package}:${Version}\\\\n"
for line in subprocess.check_output(["dpkg-query", "-W", format], text=True).splitlines():
    state, name, version = line.split(":", 2)
    server["package " + name] = [state, version]
print(json.dumps(server))
"""
# What a provider gives a new host. Its monitor is on no list.
PROVIDER = """
put /etc/netplan/50-cloud-init.yaml $(hostname); put /etc/ssh/ssh_host_ed25519_key $(hostname) 600
put /etc/fstab "# $(hostname)"
cd $(mktemp -d); chmod 755 .
put DEBIAN/control 'Package: monitor
Version: 1
Architecture: all
Maintainer: test
Description: made up'
put usr/lib/systemd/system/monitor.service '[Service]
ExecStart=/usr/bin/sleep infinity'
mkdir -p var/lib/monitor; dpkg-deb --build . /run/monitor.deb; dpkg --install /run/monitor.deb
hostname >/var/lib/monitor/identity; systemctl start monitor
"""
OWN_LOGIN = """
useradd -m -s /bin/bash -G sudo operator-$(hostname); put /usr/local/bin/own-$(hostname) own
put /root/.ssh/authorized_keys "ssh-ed25519 $(hostname)" 600
"""
IDENTITY = "cat /etc/netplan/* /etc/ssh/*_key /etc/fstab /etc/machine-id /var/lib/monitor/identity"


def act(hosts, script):
    parallel(lambda host: host.sh(team.PUT + script), hosts)


def describe(host, paths):
    return json.loads(host.sh(shlex.join(["python3", "-c", DESCRIBE, *paths])))


def assert_same(host, twin):
    """Compares all that has changed on the twin since its boot, and all that the team has named."""
    trees = "/etc /usr /var /opt /srv /home /root /data"
    changed = twin.sh(f"find {trees} -type f,l -cnewer /etc/hostname").splitlines()
    named = host.sh(f"find {trees} -type f,l -path '*/team-*' || true").splitlines()
    paths = [*changed, *named, "/etc/queue.sample", "/usr/bin/runtime", "/home/leaving"]
    paths = [it for it in paths if not any(fnmatch(it, own) for own in MAY_DIFFER)]
    paths.remove("/var/lib/monitor/identity")
    paths = [it for it in paths if not it.startswith(("/etc/netplan", "/etc/ssh", "/etc/fstab"))]
    wanted, found = describe(twin, paths), describe(host, paths)
    differing = {name: [value, found.get(name)] for name, value in wanted.items()}
    assert {name: pair for name, pair in differing.items() if pair[0] != pair[1]} == {}
    assert "account leaving" not in found and "package runtime" not in found


def root_keys(host):
    return set(host.sh("cut -d' ' -f2 /root/.ssh/authorized_keys").split())


def cron_runs(host):
    """The minutes in which root's crontab line has run there."""
    return host.sh("cat /var/tmp/cron-runs 2>/dev/null || true").split()


def timer_runs(host):
    return host.sh("cat /var/tmp/timer-runs 2>/dev/null || true").count("\n")


def snapshot(host):
    return json.loads(host.sh(f"cat {STORE}/state.json"))["history"][0]["index"]


@pytest.mark.parametrize("seed", SEEDS)
def test_the_successor_is_the_same_server_and_its_own_host(hosts, seed):
    first, second, third, twin = everything = hosts(4)
    others = [second, third]
    team.make_repository(twin)
    act(everything, PROVIDER)
    act(others, OWN_LOGIN)
    identities = [host.sh(IDENTITY) for host in others]
    parallel(install_shop, [first, twin])
    parallel(lambda host: install_local_package(host, "downloaded"), [first, twin])
    act([first, twin], team.BEFORE + team.random_changes(f"{seed} before", 30))

    flags = f"--app http://127.0.0.1:8080 --database none --set 'app.dismiss=[\"{STORAGE}\"]'"
    token = set_up(first, setup(first, flags))
    for host in others:
        set_up(host, setup(host, token=token))
        assert "keys and rights: deploy, leaving, " in host.sh("cat /run/said")
    wait_settled([first, *others])

    act([first, twin], team.SINCE + team.random_changes(f"{seed} since", 30))
    for host in others:
        wait(assert_same, host, twin)
        # The package's service is enabled after the files have arrived, and waits for the role.
        wait(host.sh, "systemctl is-enabled queue")
        assert host.sh("systemctl show -P ActiveEnterTimestampMonotonic queue") == "0\n"
    wait_settled([first, *others])
    idle = snapshot(first)
    holds(lambda: snapshot(first) == idle, 12)
    earlier = cron_runs(first)
    assert until(lambda: cron_runs(first) != earlier, CRON_TIMEOUT, 1)
    holds(lambda: cron_runs(second) + cron_runs(third) == [], 2)

    assert timer_runs(first) > 0 and timer_runs(second) + timer_runs(third) == 0

    first.destroy()
    writer = wait_writer(others, "shop")
    [standby] = set(others) - {writer}
    assert wait(get, writer, ":8080/") == "v1 first"
    wait(writer.sh, "systemctl is-active queue")
    act([writer, twin], "put /opt/after-the-failover 1")
    for host, identity in zip(others, identities, strict=True):
        wait(assert_same, host, twin)
        assert host.sh(IDENTITY) == identity
        assert root_keys(host) == {"team", host.name}
        assert host.sh("cat /home/editor/.ssh/authorized_keys") == "ssh-ed25519 editor\n"
        assert host.sh("getent group sudo | cut -d: -f4") == f"operator-{host.name}\n"
        assert host.sh("ls /usr/local/bin | grep own-") == f"own-{host.name}\n"
    assert not findings(writer, "mirror-diverged") + findings(writer, "mirror-failed")

    # The lost host returns. A change of an account there stays until an operator decides.
    first.boot()
    wait_settled([first, *others])
    first.sh("usermod --shell /bin/false deploy")
    wait(lambda: "the account deploy" in findings(writer, "mirror-diverged"))
    writer.sh("basic-agent mirror --yes")
    first.sh("getent passwd deploy | grep bash")

    # A rollback takes the code back, and neither a withdrawn access nor a stored file.
    writer.sh("echo v2 >/srv/shop/current/VERSION; systemctl restart shop")
    wait(standby.sh, "grep v2 /srv/shop/current/VERSION")
    writer.sh("userdel editor; echo paid >/data/invoice; install -d -o shop /srv/shop/scans")
    get(writer, ":8080/scan")
    wait(lambda: "/srv/shop/scans" in scribe.adopted(writer))
    wait(standby.sh, "test -e /data/invoice; ! id editor")
    assert "/srv/shop/scans stays as it is" in writer.sh(
        "echo unsent >/data/receipt; basic-agent mirror --rollback --yes"
    )
    assert wait(get, writer, ":8080/") == "v1 first"
    for host in others:
        wait(host.sh, "grep v1 /srv/shop/current/VERSION; cat /data/invoice /data/receipt")
        wait(host.sh, "grep scanned /srv/shop/scans/1.pdf")
        host.sh("! id editor")
    assert until(lambda: cron_runs(writer), CRON_TIMEOUT, 1)
    assert cron_runs(standby) == []
    former = timer_runs(first)
    holds(lambda: timer_runs(first) == former and timer_runs(standby) == 0, 6)
    assert timer_runs(writer) > 0
    writer.sh("systemctl disable --now report.timer; rm /etc/systemd/system/report.timer")
    wait(standby.sh, "! systemctl is-active report.timer")
    wait(standby.sh, "! ls /etc/systemd/system/report.service.d/*")
