"""Shared files delivered to real nginx: reloads, the health gate and gray releases."""

import shutil
import signal

import pytest

from harness.support import repeating, request, wait

NGINX = shutil.which("nginx") or "/usr/sbin/nginx"
TABLE = 'files."web/site.conf"'
FILE = "/v1/config/web/site.conf"
MAIN = """
daemon off; pid nginx.pid; error_log stderr; events {}
http {
    access_log access.log;
    client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp;
    uwsgi_temp_path tmp; scgi_temp_path tmp;
    server { listen 127.0.0.1:PORT; include site.conf; }
}
"""


def site(text, status=200, health=200):
    return f"location / {{ return {status} {text}; }}\nlocation /health {{ return {health}; }}\n"


def publish(node, content, options="", name="site.conf", code=0):
    source = node.config.with_name("draft")
    source.write_text(content)
    return node.cli(f"config set web/{name} {options}", source, code=code)


def wait_served(nodes, *texts):
    wait(lambda: tuple(request(node.app_port, "/").text for node in nodes) == texts)


def newest(node):
    return node.get(FILE + "/history").json()["versions"][0]


@pytest.fixture
def nginx(agents):
    for node in agents:
        home = node.config.parent
        (home / "nginx.conf").write_text(MAIN.replace("PORT", str(node.app_port)))
        (home / "site.conf").write_text(site("v0"))
        command = [NGINX, "-p", str(home), "-c", "nginx.conf", "-e", "stderr"]
        node.app.start(*command)
        reload = {"signal": "HUP", "pid_file": str(home / "nginx.pid")}
        if node.name == "n2":
            reload = {"command": [*command, "-s", "reload"]}
        node.settings[TABLE] = reload | {
            "path": str(home / "site.conf"),
            "check": [*command, "-t"],
            "observe": "1s",
            "timeout": "3s",
        }
    return agents


@pytest.mark.soak
def test_changes_reach_every_node_and_broken_ones_fail_no_request(nginx):
    n1, n2, n3 = nginx
    nginx.start()
    with repeating(*(lambda node=node: request(node.proxy, "/").expect(200) for node in nginx)):
        publish(n2, site("v1"))
        wait_served(nginx, "v1", "v1", "v1")
        assert "unknown directive" in publish(n3, "nonsense on;", code=1)
        # Aborting the second falls back to the first, which must be tried and aborted too.
        publish(n3, site("broken", 500, 500), "--wait 0s")
        publish(n3, "more nonsense;", code=1)
        wait(lambda: "unhealthy" in n1.cli("config history web/site.conf"))
    assert {node.config.with_name("site.conf").read_text() for node in nginx} == {site("v1")}
    wait(lambda: "config-aborted" in n2.get("/v1/status").text)

    n3.agent.kill(signal.SIGTERM)
    n3.config.with_name("site.conf").write_text(site("edited"))
    publish(n1, site("v2"), "--wait 0s")
    publish(n1, site("v3"), "--wait 0s")
    publish(n1, site("v4"))

    def is_current():
        assert request(n1.proxy, "/").text == "v4"

    with repeating(is_current):
        n3.start()
        nginx.wait_ready()
    [kept] = nginx.directory.glob("*/.site.conf.edited")
    assert (kept.parent, kept.read_text()) == (n3.config.parent, site("edited"))
    assert "a local edit of" in n3.get("/v1/status").text
    kept.unlink()
    assert "a local edit of" not in n3.get("/v1/status").text


def test_a_new_nodes_own_file_is_no_local_edit(nginx):
    n1, n2, _ = nginx
    nginx.configure(TABLE, drain=False, observe="100ms")
    nginx.start(nodes=1)
    publish(n1, site("v1"))
    publish(n1, site("v2"))
    n2.start()
    wait_served([n1, n2], "v2", "v2")
    assert list(nginx.directory.glob("*/.site.conf.edited")) == []


def test_gray_release_is_promoted_or_aborted(nginx):
    n1, n2, n3 = nginx
    n3.settings["node"]["labels"] = {"tier": "canary"}
    nginx.configure(TABLE, drain=False, observe="100ms")
    nginx.configure("app", probe_interval="200ms")
    nginx.start()
    # The cluster has no earlier version, so the node returns to its own file.
    publish(n1, site("first"), "--nodes n2")
    wait_served(nginx, "v0", "first", "v0")
    n1.cli("config release web/site.conf --abort")
    wait_served(nginx, "v0", "v0", "v0")

    publish(n1, site("v1"))
    assert "n9" in publish(n1, site("v2"), "--nodes n9", code=None)
    publish(n1, site("v2"), "--labels tier=canary")
    wait_served(nginx, "v1", "v1", "v2")
    assert "promote or abort" in publish(n1, site("v3"), code=1)
    n1.cli("config release web/site.conf --nodes n2")
    assert "gray on n2, n3" in n1.cli("config release web/site.conf")
    wait_served(nginx, "v1", "v2", "v2")
    n1.cli("config release web/site.conf --promote")
    wait_served(nginx, "v2", "v2", "v2")

    publish(n1, site("v3"), "--percent 10")
    assert len(newest(n1)["nodes"]) == 1
    n1.cli("config release web/site.conf --abort")
    wait_served(nginx, "v2", "v2", "v2")

    # Passes the health check, but fails requests.
    publish(n1, site("errors", 500), "--nodes n2")
    with repeating(lambda: request(n1.proxy, "/")):
        wait(lambda: "were errors" in newest(n1)["reason"])
    wait_served(nginx, "v2", "v2", "v2")

    publish(n1, site("v4"), "--nodes n2")
    n2.app.kill()
    wait(lambda: "unhealthy" in newest(n1)["reason"])
    wait(lambda: n2.config.with_name("site.conf").read_text() == site("v2"))


def test_a_node_that_cannot_start_does_not_hold_up_a_release(nginx):
    n1, n2, _ = nginx
    nginx.configure(TABLE, timeout="1m", observe="100ms")
    nginx.start(nodes=2)
    publish(n2, site("v1"))
    n1.agent.kill()
    n1.settings[TABLE]["path"] = str(nginx.directory / "absent" / "site.conf")
    n1.start()
    wait(lambda: "cannot write" in n2.cli("config listeners web/site.conf"))
    publish(n2, site("v2"), "--wait 0s")
    wait_served([n2], "v2")


def test_failed_delivery_keeps_the_old_version(nginx):
    node = nginx[0]
    target = nginx.directory / "conf" / "app.conf"
    target.parent.mkdir()
    node.settings['files."web/app.conf"'] = {
        "path": str(target),
        "command": ["sh", "-c", f"if grep -q hang {target}; then sleep 600; fi"],
        "reload_url": f"http://127.0.0.1:{node.app_port}/reload",
        "timeout": "2s",
        "observe": "0s",
    }
    nginx.start(nodes=1)
    diff = publish(node, "good", "--secret", "app.conf")
    assert "+********" in diff and "-********" not in diff
    assert target.stat().st_mode & 0o777 == 0o600
    assert "POST /reload" in node.config.with_name("access.log").read_text()
    assert "did not exit within 2s" in publish(node, "hang", name="app.conf", code=1)
    assert target.read_text() == "good"

    shutil.rmtree(target.parent)
    assert f"cannot write {target}" in publish(node, "other", name="app.conf", code=1)
    node.agent.kill()
    node.start()
    wait(lambda: "config-not-applied" in node.get("/v1/status").text)
    node.get("/readyz").expect(503)
    target.parent.mkdir()
    wait(lambda: node.get("/readyz").expect(200))
    assert target.read_text() == "good"
