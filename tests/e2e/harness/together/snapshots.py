"""What a set-up may change on a host, for a comparison before `init` and after `uninstall`."""

from harness.together.hosts import Host

FILES = r"""find /etc /var/spool/cron /usr/local/bin -xdev \
    -type f -printf '%p\t%m %u:%g ' -exec sh -c 'md5sum <"$0"' {} \; \
    -o -printf '%p\t%y %m %u:%g %l\n'"""
UNITS = "systemctl list-units --plain --no-legend --state=active --type=service,timer,socket"
# These run only now and then.
SHORT_LIVED = ("shop-report.service", "systemd-")
PORTS = "ss --no-header --listening --numeric --tcp --udp"
ACCOUNTS = {
    "postgres": "cd /; runuser -u postgres -- psql -Atc 'SELECT rolname FROM pg_roles'",
    "mariadb": "mariadb -Ne 'SELECT CONCAT(user, \"@\", host) FROM mysql.user'",
    "sqlite": "true",
}


def files(host: Host) -> dict[str, str]:
    """The settings, the unit files and the crontabs, by path."""
    return dict(line.split("\t") for line in host.sh(FILES).splitlines())


def snapshot(host: Host) -> dict[str, str]:
    """The files, the active units, the ports and the database's accounts of a plain server."""
    units = [line.split()[0] for line in host.sh(UNITS).splitlines()]
    state = {unit: "active" for unit in units if not unit.startswith(SHORT_LIVED)}
    state |= {line.split()[4]: "open" for line in host.sh(PORTS).splitlines()}
    state |= dict.fromkeys(host.sh(ACCOUNTS[host.engine]).split(), "account")
    return files(host) | state


def unnamed(before: dict[str, str], after: dict[str, str], said: str) -> dict[str, object]:
    """The differences that a command's notes do not name."""
    notes = "".join(line for line in said.splitlines() if line.startswith("note: "))
    differing = {key for key, _ in before.items() ^ after.items()}
    return {key: (before.get(key), after.get(key)) for key in differing if key not in notes}
