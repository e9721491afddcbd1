"""Alerts, with mock receivers and a real Alertmanager."""

import base64
import hmac
import itertools
import json
import time
from urllib.parse import parse_qsl, urlsplit

import pytest

from harness.servers.mail import MailServer
from harness.servers.receivers import Receiver, put
from harness.steps.observing import wait_finding
from harness.support import Process, free_ports, request, wait

ALWAYS = {"metric": "endpoints", "above": 0}
# Debian's build reads its templates from a fixed path. It gets empty ones, in a private mount.
WITH_TEMPLATES = """
mount -t tmpfs tmpfs /usr/share
for name in default email; do
    install -D /dev/null /usr/share/prometheus/alertmanager/$name.tmpl
done
exec "$@"
"""


@pytest.fixture
def receiver(agents):
    agents.configure("alerts", interval="200ms", resolve_after="1s", **{"for": "400ms"})
    with Receiver() as server:
        yield server


@pytest.fixture
def alertmanager(directory, receiver):
    """Forwards every alert to the receiver. Yields its port."""
    port, config = free_ports(), directory / "alertmanager.yml"
    route = {"receiver": "r", "group_by": ["..."], "group_wait": "0s", "group_interval": "1s"}
    target = {"name": "r", "webhook_configs": [{"url": f"{receiver.url}/forwarded"}]}
    config.write_text(json.dumps({"route": route, "receivers": [target]}))
    process = Process(directory / "alertmanager.log")
    process.start(
        *("unshare", "--map-root-user", "--mount", "sh", "-ec", WITH_TEMPLATES, "sh"),
        "prometheus-alertmanager",
        f"--config.file={config}",
        f"--storage.path={directory / 'alertmanager'}",
        f"--web.listen-address=127.0.0.1:{port}",
        "--cluster.listen-address=",
    )
    try:
        wait(lambda: request(port, "/-/ready").expect(200))
        yield port
    finally:
        process.kill()


def received(receiver, path):
    return [alert for call in receiver.calls if call.path == path for alert in call.json["alerts"]]


def states(receiver, name, node=None):
    alerts = received(receiver, "/")
    return [each["state"] for each in alerts if (each["name"], each.get("node")) == (name, node)]


def alert(node, name):
    return wait(
        lambda: {each["name"]: each for each in node.get("/v1/alerts").json()["alerts"]}[name]
    )


@pytest.mark.soak
def test_a_blocked_sink_fires_and_resolves_once_although_the_notifier_dies(
    agents, receiver, alertmanager
):
    def forwarded():
        alerts = received(receiver, "/forwarded")
        return [each["status"] for each in alerts if each["labels"]["alertname"] == "sink-failing"]

    agents.configure("alerts", resolve_after="3s")
    agents.configure("alert_receivers.hook", url=receiver.url)
    agents.configure(
        "alert_receivers.am", url=f"http://127.0.0.1:{alertmanager}", format="alertmanager"
    )
    agents.configure(
        "sinks.user-service", url=receiver.url, source="collection:users", retry_interval="20ms"
    )
    receiver.script = lambda call: 503 if "sync" in call.path else 200
    agents.start()
    put(agents[0], 1, username="ann")
    wait(lambda: forwarded() == states(receiver, "sink-failing") == ["firing"])

    (name,) = {each["node"] for each in agents[0].get("/v1/alerts").json()["receivers"]}
    notifier, survivor, _ = sorted(agents, key=lambda node: node.name != name)
    # Once this write is everywhere, so is the earlier record of the notification.
    request(notifier.api, "/v1/data/other/1?acks=all&timeout=60s", {}, method="PUT").expect(200)
    notifier.agent.kill()
    wait(lambda: states(receiver, "member-failed", name) == ["firing"])
    wait(lambda: len(wait_finding(survivor, "member-failed")["reported_by"]) == 2)
    assert f"no result from {name}" in survivor.cli("alerts", code=None)
    assert alert(survivor, "sink-failing")["subject"] == "user-service"
    assert forwarded() == ["firing"]

    receiver.script = lambda call: 200
    wait(lambda: forwarded() == states(receiver, "sink-failing") == ["firing", "resolved"])
    notifier.start()
    wait(lambda: states(receiver, "member-failed", name) == ["firing", "resolved"])
    assert states(receiver, "sink-failing") == ["firing", "resolved"]


def test_thresholds_durations_silences_and_reload(agents, receiver):
    first, second, _ = agents
    # Whichever node ranks first, each notifies the receiver that only it has.
    first.settings["alert_receivers.all"] = {"url": receiver.url}
    second.settings["alert_receivers.pager"] = {"url": f"{receiver.url}/pager", "severity": "error"}
    agents.start(nodes=2)

    def reload(**rules):
        second.settings.update({f"alert_rules.{name}": rule for name, rule in rules.items()})
        second.write_config()
        second.cli("reload")

    reload(slow=ALWAYS | {"for": "1h"}, typo={"metric": "absent", "below": 1})
    assert alert(first, "slow")["state"] == "pending"
    silence = json.loads(first.cli("alerts silence slow --node n2 --why upgrade --json"))
    busy = {"metric": "endpoint_picked_total", "labels": {"node": "n1"}, "above": 0}
    reload(slow=ALWAYS, busy=busy | {"severity": "error"})
    wait(lambda: second.rotation() and states(receiver, "busy", "n2") == ["firing"])
    wait(lambda: "busy" in [each["name"] for each in received(receiver, "/pager")])
    assert "silenced: slow on n2" in second.cli("alerts") and not states(receiver, "slow", "n2")
    second.cli("alerts unsilence", silence["id"])
    wait(lambda: states(receiver, "slow", "n2") == ["firing"])
    reload(slow=ALWAYS | {"enabled": False})
    wait(lambda: states(receiver, "slow", "n2") == ["firing", "resolved"])
    assert {each["severity"] for each in received(receiver, "/pager")} == {"error"}
    assert "upgrade" in second.cli("audit")
    assert "absent is below 1 (0 series)" in second.cli("status --coverage")
    assert "no alert has this name" in first.cli("alerts silence slwo", code=None)
    for command in {rule["runbook"] for rule in first.get("/v1/alerts/rules").json()["rules"]}:
        first.cli(command.removeprefix("basic-agent"), "--help")


def test_a_silence_and_a_rule_of_one_kind_spare_the_others_of_its_group(agents, receiver):
    def sent():
        alerts = received(receiver, "/")
        decisions = [
            each for each in alerts if each["name"] in ("member-drained", "member-weight-zero")
        ]
        return [(each["kind"], each["severity"]) for each in decisions]

    first, second, _ = agents
    agents.configure("alert_receivers.hook", url=receiver.url)
    agents.configure("alert_rules.member-weight-zero", severity="error")
    agents.start()
    refusal = first.cli("alerts silence member-draned", code=None)
    assert 'did you mean "member-drained"?' in refusal
    silence = json.loads(first.cli("alerts silence member-drained --json"))
    first.cli("drain n2")
    wait(lambda: "silenced: member-drained on n2" in second.cli("alerts"))
    first.cli("weight n3 0")
    wait(lambda: sent() == [("member-weight-zero", "error")])
    assert "kind      member-drained" in first.cli("status", code=None)
    first.cli("alerts unsilence", silence["id"])
    wait(lambda: sent() == [("member-weight-zero", "error"), ("member-drained", "warning")])

    schemas = first.get("/openapi.json").json()["components"]["schemas"]
    for name in ("Finding", "Alert"):
        assert {"kind", "severity"} <= schemas[name]["properties"].keys()


def test_robots_signing_limits_and_errors_inside_a_200(agents, receiver, directory):
    node, secret = agents[0], directory / "robot.secret"
    secret.write_text("SECret\r\n")
    ding = {"url": f"{receiver.url}/ding?access_token=hidden", "secret_file": str(secret)}
    agents.configure("alert_receivers.ding", format="dingtalk", **ding)
    agents.configure(
        "alert_receivers.wecom", format="wecom", url=f"{receiver.url}/wecom?key=hidden"
    )
    names = [f"rule-{number:02}" for number in range(16)]
    node.settings.update({f"alert_rules.{name}": ALWAYS for name in names})
    codes, accepted = {"/ding": -1, "/wecom": 0}, {"/ding": "", "/wecom": ""}

    def robot(call):
        path = urlsplit(call.path).path
        if (code := codes[path]) == 0:
            accepted[path] += call.json["text"]["content"]
        return 200, json.dumps({"errcode": code, "errmsg": "busy\x1b[2J"}).encode()

    receiver.script = robot
    agents.start(nodes=1)
    assert "error -1: busy" in wait_finding(node, "alert-receiver-fails")["cause"]
    shown = node.cli("alerts") + node.cli("config show") + node.agent.log.read_text()
    assert "hidden" not in shown and "\x1b" not in shown
    codes["/ding"] = 0
    wait(lambda: {text.count(name) for text in accepted.values() for name in names} == {1})

    dings, wecoms = ([call for call in receiver.calls if path in call.path] for path in codes)
    for calls in (dings, wecoms):
        assert min(later.time - call.time for call, later in itertools.pairwise(calls)) >= 3
    assert max(len(call.json["text"]["content"].encode()) for call in wecoms) <= 2048
    for call in dings:
        query = dict(parse_qsl(urlsplit(call.path).query))
        digest = hmac.digest(b"SECret", f"{query['timestamp']}\nSECret".encode(), "sha256")
        assert (query["access_token"], base64.b64decode(query["sign"])) == ("hidden", digest)
        assert abs(int(query["timestamp"]) / 1000 - time.time()) < 3600
    node.cli("alerts test wecom")
    codes["/ding"] = 310000
    assert "310000" in node.cli("alerts test ding", code=1)


def test_slack_feishu_and_email(agents, receiver, directory):
    node, secret = agents[0], directory / "secret"
    secret.write_text("SECret\n")
    feishu = {"url": f"{receiver.url}/feishu", "secret_file": str(secret)}
    agents.configure("alert_receivers.feishu", format="feishu", **feishu)
    agents.configure("alert_receivers.slack", format="slack", url=f"{receiver.url}/slack")
    node.settings["alert_rules.busy"] = ALWAYS
    responses = {"/feishu": b'{"code": 0, "msg": "success"}', "/slack": b"ok"}
    receiver.script = lambda call: (200, responses[call.path])
    with MailServer("alerts@example.org", "SECret") as mails:
        mailing = {"from": "alerts@example.org", "to": ["a@example.org", "b@example.org"]}
        mailing |= {"server": f"127.0.0.1:{mails.port}", "secret_file": str(secret)}
        agents.configure("alert_receivers.mail", format="email", **mailing)
        agents.start(nodes=1)
        recipients, mail = wait(lambda: mails.received[0])
        assert recipients == mailing["to"] and mail["Message-ID"] and mail["Date"]
        assert mail["Subject"].startswith("[FIRING]") and "busy (warning" in mail.get_content()
        sent = wait(lambda: len(receiver.calls) > 1 and {it.path: it.json for it in receiver.calls})
        assert "[FIRING] busy" in sent["/slack"]["text"]
        body = sent["/feishu"]
        assert body["msg_type"] == "text" and "[FIRING] busy" in body["content"]["text"]
        digest = hmac.digest(f"{body['timestamp']}\nSECret".encode(), b"", "sha256")
        assert base64.b64decode(body["sign"]) == digest
        assert abs(int(body["timestamp"]) - time.time()) < 3600

        secret.write_text("wrong")
        responses["/feishu"] = b'{"code": 19021, "msg": "sign match fail"}'
        assert "19021" in node.cli("alerts test feishu", code=1)
        assert "535" in node.cli("alerts test mail", code=1)


def test_incomplete_settings_are_refused(agents):
    agents.configure("alert_receivers.mail", format="email")
    agents.configure("alert_rules.member-faild", enabled=False)
    agents.configure("alert_rules.errors", metric="traffic_error_ratio")
    agents.configure("alert_receivers.chat", format="wecom")
    agents[0].write_config()
    output = agents[0].cli("config check", code=2)
    assert 'did you mean "member-failed"?' in output
    lacking = "metric", "above or below", "url", "server, from and to"
    assert all(f"needs {what}" in output for what in lacking), output
