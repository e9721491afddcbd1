"""What `record_services.py` and `test_fixtures_services.py` share."""

import json
import re

from public.internet import NAME

JOURNAL = "/var/lib/basic-agent.journal"
DATABASE_DISK = "/var/lib/shop"
CRONTAB = "/etc/cron.d/shop"
MIRRORED_FILE = "/srv/shop/notes.txt"
REPORT_SCRIPT = "/usr/local/bin/report"
SCANS = "/var/local/scans"


def mount_database_disk(machine):
    """The agent stores its database's inode number, which a new tmpfs can produce again."""
    machine.sh(f"mkdir {DATABASE_DISK}; mount -t tmpfs -o mode=755 tmpfs {DATABASE_DISK}")


def api(machine, route):
    return json.loads(machine.sh(f"curl -fsS http://127.0.0.1:9401{route}"))


def inventory(machine):
    return {entry["place"]: entry for entry in api(machine, "/v1/inspection")["inventory"]}


def snapshots(machine):
    """The ids of the mirror's snapshots on a host."""
    return re.findall(r"^[0-9a-f]{8,}", machine.sh("basic-agent mirror --list"), re.M)


def visit(machine):
    """What the public ports serve. The certificate will expire, so it is compared, not verified."""
    curl = f"curl -fsSk --max-time 10 --connect-to ::{machine.address}:"
    handshake = f"openssl s_client -connect {machine.address}:443 -servername {NAME}"
    return {
        "orders": json.loads(machine.sh(f"{curl} https://{NAME}/orders")),
        "redirect": machine.sh(f"{curl} -o /dev/null -w '%{{redirect_url}}' http://{NAME}/cart"),
        "certificate": machine.sh(f"{handshake} | openssl x509 -noout -serial").strip(),
    }


def digests(machine, paths):
    """The digest of each file in or below the paths that exist."""
    lines = machine.sh(f"find {' '.join(paths)} -type f -exec md5sum {{}} + || true").splitlines()
    return {path: digest for digest, path in (line.split(maxsplit=1) for line in lines)}
