"""A second site beside a cluster: a standby site, or a rehearsal."""

import json

from harness.support import wait


def keep_uploads(hosts):
    """Gives each host a replicated directory."""
    for host in hosts:
        uploads(host).mkdir()
        host.settings["app"]["directories"] = {"uploads": str(uploads(host))}


def uploads(host):
    return host.directory / "uploads"


def back_up_continuously(hosts, directory):
    """Returns the directory of the backups, and the key file."""
    store = directory / "backups"
    key = directory / "backup.key"
    key.touch(0o600)
    key.write_text("k" * 32)
    hosts.configure("backup", dir=str(store), key_file=str(key), continuous=True)
    return store, key


def recover_beside(host, place, key, *flags, code=0, wrapper=()):
    """Runs `init --recover` with this host's own paths, because all hosts share one file system."""
    words = f"""init --yes --recover {place} --key-file {key} --config {host.config}
        --id {host.name} --data-dir {host.data} --peer-listen {host.address}:{host.peer}
        --api-listen 127.0.0.1:{host.api} --proxy-listen 127.0.0.1:{host.proxy}
        --app http://127.0.0.1:{host.app_port} --database {host.db.url}
        --directory uploads={uploads(host)}""".split()
    if data_dir := host.settings["database"].get("data_dir"):
        words += ["--database-dir", data_dir]
    command = host.settings["app"].get("command") or host.app_command
    return host.run(*wrapper, host.binary, *words, *flags, "--", *command, code=code)


def start_as_set_up(host):
    """Starts the agent with the file that `init` has written."""
    with host.network:
        host.agent.start(host.binary, "run", "--config", host.config)
    wait(lambda: host.get("/healthz").expect(200))


def standby_report(host):
    return host.get("/v1/backups/standby").expect(200).json()


def kinds(host):
    """The kinds of the findings."""
    findings = json.loads(host.cli("status --json", code=None))["findings"]
    return {finding.get("kind", finding["code"]) for finding in findings}
