"""Recorded hosts in the mode `--public=proxy`, which releases up to 0.2.0 had."""

import re
from pathlib import Path

SETTINGS = "etc/basic-agent/basic-agent.toml"
DROP_IN = "etc/systemd/system/basic-agent.service.d/10-setup.conf"
WEB_TREES = ["etc/nginx", "etc/apache2", "etc/caddy", "etc/letsencrypt/cli.ini"]
ADVICE = "sudo basic-agent configure --public=passthrough"
# They take back what the mode has changed in the recorded sites.
SITE_EDITS = {
    r"(?m)^(.*# basic-agent (has|forwards) ports 80 and 443|http-01-port|https-port).*\n": "",
    r"127\.0\.0\.2:94(?=80|43)": "[::]:94",
    r"127\.0\.0\.1:94(?=80|43)": "94",
    r"\b9480\b": "80",
    r"\b9443\b": "443",
    r"\$agent_": "$",
    r"return 403 '';": "return 444;",
    r"_params\.basic-agent": "_params",
}
SETTINGS_EDITS = {
    r'(?m)^(ports = \["(80|2222)|https?_port = ).*\n': "",
    r"127\.0\.0\.1:9443": "127.0.0.1:443",
}


def edit(file: Path, edits: dict[str, str]) -> None:
    text = before = file.read_text(errors="surrogateescape")
    for pattern, replacement in edits.items():
        text = re.sub(pattern, replacement, text)
    if text != before:
        file.write_text(text, errors="surrogateescape")


def move_to_passthrough(root: Path) -> None:
    """Gives the files below `root` what 0.2.0's `configure --public=passthrough` leaves.

    That release's binary takes too long to build. `public/soak_released.py` runs the real command.
    """
    for tree in WEB_TREES:
        for file in [root / tree, *(root / tree).rglob("*")]:
            if file.is_symlink() or not file.is_file():
                continue
            if file.name == "basic-agent.conf" or file.suffix == ".basic-agent":
                file.unlink()
            else:
                edit(file, SITE_EDITS)
    of_app = '"2222", ' * ('ports = ["2222"]' in (root / SETTINGS).read_text())
    table = f'[public]\npassthrough = [{of_app}"80", "443"]\nweb_ports = ["80", "443"]'
    edit(root / SETTINGS, SETTINGS_EDITS | {r"(?m)^\[public\]$": table})
    with (root / DROP_IN).open("a") as drop_in:
        drop_in.write("\n[Service]\nCapabilityBoundingSet=CAP_NET_RAW\n")
