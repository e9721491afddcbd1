"""What a set-up may change on a host, for a comparison before `init` and after `uninstall`."""

from harness.together.hosts import Host

# This machine's own /etc shows through, and the chaos suite keeps its namespaces' files there.
FIND = "find /etc /var/spool/cron /usr/local/bin -xdev -path /etc/netns -prune -o"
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
    lines = host.sh(rf"{FIND} -printf '%p\t%y %m %u:%g %l\n'").splitlines()
    state = dict(line.split("\t") for line in lines)
    for line in host.sh(f"{FIND} -type f -exec md5sum --zero {{}} +").split("\0")[:-1]:
        digest, path = line.split(maxsplit=1)
        state[path] += digest
    return state


def snapshot(host: Host) -> dict[str, str]:
    """The files, the active units, the ports and the database's accounts of a plain server."""
    units = [line.split()[0] for line in host.sh(UNITS).splitlines()]
    state = {unit: "active" for unit in units if not unit.startswith(SHORT_LIVED)}
    state |= {line.split()[4]: "open" for line in host.sh(PORTS).splitlines()}
    state |= dict.fromkeys(host.sh(ACCOUNTS[host.engine]).split(), "account")
    return files(host) | state


def unnamed(before: dict[str, str], after: dict[str, str], said: str) -> dict[str, object]:
    """The differences that neither a command's notes name, nor its plan as a deletion."""
    notes = "".join(line for line in said.splitlines() if line.startswith("note: "))
    deleted = {key for key in before.keys() - after.keys() if f"- delete {key}\n" in said}
    differing = {key for key, _ in before.items() ^ after.items()} - deleted
    return {key: (before.get(key), after.get(key)) for key in differing if key not in notes}
