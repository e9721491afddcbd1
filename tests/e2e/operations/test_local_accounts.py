"""The API's rules for the accounts of its host."""

import json
import pwd
import re
import tomllib

from harness.networks import require_root
from harness.nodes import AGENT
from harness.support import REPOSITORY, free_ports, run, wait

# Debian always has these accounts. The group of `daemon` stands for the administrators.
ADMIN, APP, OTHER = "daemon", "www-data", "nobody"


def status_for(user, node, line, *options):
    account = pwd.getpwnam(user)
    method, path = line.split()
    become = ["setpriv", f"--reuid={account.pw_uid}", f"--regid={account.pw_gid}", "--init-groups"]
    curl = ["curl", "-q", "-so", "/dev/null", "-w", "%{http_code}", "-X", method, *options]
    return int(run(*become, *curl, f"http://127.0.0.1:{node.api}{path}"))


def documented_rules():
    page = (REPOSITORY / "agent/docs/concepts/security.md").read_text()
    for requests, *allowed in re.findall(r"\| (`.*`) \| (yes|no) \| (yes|no) \| (yes|no) \|", page):
        for line in re.findall(r"`(.*?)`", requests):
            method, path = line.split()
            # The unknown parameter and the missing body keep permitted requests from acting.
            yield f"{method} {path.lower()}?unknown=1", [each == "yes" for each in allowed]


def test_each_account_can_do_what_the_manual_says(agents):
    require_root()
    node = agents[0]
    node.settings["api"].update(admin_group=ADMIN)
    node.settings["app"]["user"] = APP
    node.start()
    wait(lambda: node.get("/readyz").expect(200))
    rules = dict(documented_rules())
    assert len(rules) > 15
    for line, allowed in rules.items():
        statuses = [status_for(user, node, line) for user in ("root", ADMIN, APP, OTHER)]
        assert [status != 401 for status in statuses] == [True, *allowed], (line, statuses)

    node.cli("config set shop/key.txt --secret", node.config)
    reveal = "GET /v1/config/shop/key.txt?reveal=true"
    assert [status_for(user, node, reveal) for user in (ADMIN, APP)] == [200, 403]
    assert status_for("root", node, "GET /v1/audit", "-H", "X-Forwarded-For: 192.0.2.1") == 401


def test_other_accounts_do_not_see_the_apps_output_in_the_status(agents):
    require_root()
    node = agents[0]
    node.settings["app"]["command"] = ["sh", "-c", "echo $((6 * 7))-secret; exit 1"]
    node.start()
    wait(lambda: "42-secret" in node.get("/v1/status").text)
    url = f"http://127.0.0.1:{node.api}/v1/status"
    seen = run("setpriv", f"--reuid={OTHER}", "curl", "-q", "-sf", url)
    assert json.loads(seen)["findings"] and "42-secret" not in seen


def test_one_command_closes_all_nodes_and_the_audit_log_names_the_account(agents):
    require_root()
    first, second, _ = agents
    agents.configure("api", auth="remote")
    for node in (first, second):
        node.start()
        wait(lambda node=node: node.get("/readyz").expect(200))
    wait(lambda: first.get("/v1/status").json()["members"]["total"] == 2)
    token = ["--json", json.dumps({"name": "mine", "role": "read"})]
    assert status_for(OTHER, second, "POST /v1/access/tokens?by=root", *token) == 201
    assert second.get("/v1/audit").json()["items"][0]["by"] == OTHER

    assert first.cli("access close") == "closed: n1, n2\n"
    assert status_for(OTHER, second, "GET /v1/backup") == 401
    second.kill()
    # The write itself times out, if n1 has not yet noticed that n2 is gone.
    said = first.cli("access close", code=1)
    assert "not confirmed" in said or "did not confirm the write" in said
    second.start()
    assert wait(status_for, OTHER, second, "GET /v1/backup") == 401
    wait(first.cli, "access open")
    assert status_for(OTHER, second, "GET /v1/audit") == 200


def test_a_joining_node_is_as_closed_as_the_cluster(agents, directory):
    node = agents[0]
    node.settings["api"]["auth"] = "remote"
    node.start()
    wait(lambda: node.get("/readyz").expect(200))
    node.cli("access close")
    file = directory / "joined.toml"
    addresses = [f"--{name}=127.0.0.1:{free_ports()}" for name in ("advertise", "api-listen")]
    places = ["--config", file, "--data-dir", directory / "joined"]
    run(AGENT, "join", *addresses, *places, env={"BASIC_AGENT_JOIN_TOKEN": node.cli("token")})
    assert tomllib.loads(file.read_text())["api"]["auth"] == "accounts"


def test_a_setting_that_a_node_overrides_is_not_reported_as_applied(agents, directory):
    node = agents[0]
    node.start()
    wait(lambda: node.get("/readyz").expect(200))
    file = directory / "settings.toml"
    own = node.settings["app"]["probes_down"]
    for value, applied in [(own, 1), (own + 1, 0)]:
        file.write_text(f"[app]\nprobes_down = {value}\n")
        said = node.cli("config set agent/settings.toml", file, code=None)
        assert f"applied by {applied} of 1" in said
    assert "override [app] probes_down" in said
    del node.settings["app"]["probes_down"]
    node.write_config()
    node.cli("reload")
    wait(lambda: "override" not in node.cli("config listeners agent/settings.toml"))


def test_a_password_file_may_be_utf_16_and_is_reported_if_world_readable(agents, directory):
    node = agents[0]
    secret, token = directory / "secret", directory / "token"
    secret.write_text("0123456789abcdef" * 2 + "\r\n", encoding="utf-16")
    secret.chmod(0o600)
    token.write_text("for the sink")
    token.chmod(0o644)
    node.settings["peer"]["secret_file"] = str(secret)
    node.settings["alert_receivers.chat"] = {"url": "http://127.0.0.1:1", "secret_file": str(token)}
    node.start()
    wait(lambda: node.get("/readyz").expect(200))
    assert f"{token} holds a secret" in node.cli("status")
    token.chmod(0o640)
    assert "holds a secret" not in node.cli("status")
