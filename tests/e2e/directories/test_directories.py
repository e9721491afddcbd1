"""An app's directory is replicated: held responses, a refill, the trash and backups."""

import json
import os
import re
import shutil
import signal
import sys

import pytest

from harness.steps import directories
from harness.support import APPS, NGINX, request, run, wait

WEBDAV = """
daemon off; master_process off; pid nginx.pid; error_log stderr; events {}
http {
    access_log off;
    client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp;
    uwsgi_temp_path tmp; scgi_temp_path tmp;
    server {
        listen LISTEN; root uploads; dav_methods PUT;
        location /health { return 200; }
    }
}
"""


def contents(node):
    files = (path for path in node.files.rglob("*") if path.is_file())
    return {str(path.relative_to(node.files)): path.read_text() for path in files}


def test_files_follow_their_responses_and_survive_a_wipe(agents, directory):
    directories.start(agents)
    first, _, last = agents
    (first.files / "adopted").write_text("was here before")
    agents.start()
    expected = {"adopted": "was here before"}
    for number in range(12):
        proxy, path = agents[number % 3].proxy, f"{number % 4}/{number}.txt"
        uploaded = request(proxy, f"/{path}", f"upload {number}", method="PUT").expect(200)
        assert "Basic-Replication" not in uploaded.headers
        assert request(proxy, "/visit").text == str(number + 1)
        expected |= {path: f"upload {number}", "visit": str(number + 1)}
        assert [contents(node) for node in agents] == [expected] * 3
    for count in "1", "2", "3":
        assert request(first.proxy, "/long-visit").text == count
        expected["long-visit"] = count
        assert [contents(node) for node in agents] == [expected] * 3

    backup = directory / "all.backup"
    first.cli("backup --output", backup)
    request(first.proxy, "/adopted", method="DELETE").expect(200)
    assert not any((node.files / "adopted").exists() for node in agents)
    trash = json.loads(first.cli("directories trash adopted --json"))["nodes"]
    [kept, _] = [version["id"] for node in trash for version in node["versions"]]
    last.cli("directories trash --restore", kept)
    wait(lambda: [contents(node) for node in agents] == [expected] * 3)

    request(first.proxy, "/0/0.txt", "overwritten", method="PUT").expect(200)
    first.cli("restore --as-new", backup)
    wait(lambda: [contents(node) for node in agents] == [expected] * 3)

    last.agent.kill(signal.SIGTERM)
    shutil.rmtree(last.files)
    last.start()
    wait(lambda: last.get("/readyz").expect(200))
    assert [contents(node) for node in agents] == [expected] * 3
    assert "same files" in last.cli("directories verify")
    assert "directories-put-back" in first.cli("audit")
    assert 'basic_agent_directory_files{directory="uploads"} 15' in last.get("/metrics").text

    run("sh", "-c", f"rm -r {first.files}/*")
    wait(lambda: [contents(node) for node in agents] == [{}] * 3)
    deletion = wait(lambda: re.search(r"trash --restore (\d+)", str(first.findings())))[1]
    last.agent.kill(signal.SIGTERM)
    assert "may have more" in first.cli("directories trash --restore", deletion, code=1)
    last.start()
    wait(lambda: [contents(node) for node in agents] == [expected] * 3)
    first.cli("directories trash --discard", deletion)
    assert "trash --restore" not in str(first.findings())

    (first.files / "app.db").write_bytes(b"SQLite format 3\0")
    wait(lambda: "app.db" in first.cli("status", code=None))
    assert "not replicated" in last.cli("directories")

    # A large log that stays open is on the other nodes as soon as a line is acknowledged.
    for node in agents:
        request(node.app_port, "/log", "x" * (9 << 20), method="POST").expect(200)
    for number in range(9):
        line = f"line {number}\n"
        logged = request(first.proxy, "/log", line, method="POST").expect(200)
        assert "Basic-Replication" not in logged.headers
        [server] = (node for node in agents if node.name == logged.node)
        for node in agents:
            assert (node.files / f"log-{server.app_port}").read_text().endswith(line)


@pytest.mark.parametrize(
    ("app_protocol", "kind"),
    [("", "text/plain"), ("http2", "text/plain"), ("http2", "application/grpc")],
    ids=["http1_app", "http2_app", "grpc"],
)
def test_responses_to_http2_clients_are_held(agents, app_protocol, kind):
    first, second = nodes = agents[:2]
    for node in nodes:
        home, listen = node.config.parent, f"127.0.0.1:{node.app_port} {app_protocol}"
        directories.replicate(node)
        (home / "nginx.conf").write_text(WEBDAV.replace("LISTEN", listen))
        node.app.start(NGINX, "-p", home, "-c", "nginx.conf", "-e", "stderr")
        node.settings["app"]["http2"] = bool(app_protocol)
    agents.start(nodes=2)

    def upload(name):
        url = f"http://127.0.0.1:{first.proxy}/{name}"
        options = ["--noproxy", "*", "--http2-prior-knowledge", "-H", f"Content-Type: {kind}"]
        head = run("curl", *options, "-siXPUT", "-d", name, url)
        assert head.startswith("HTTP/2 201"), head
        return head

    # A node that has just joined gets few requests at first.
    served, names = set(), map(str, range(200))
    while len(served) < len(nodes):
        head = upload(name := next(names))
        assert [(node.files / name).read_text() for node in nodes] == [name, name]
        assert "basic-replication" not in head
        served.add(re.search(r"basic-node: (\w+)", head)[1])

    second.agent.kill()
    wait(lambda: first.rotation("/health") == {first.name})
    assert "basic-replication: pending" in upload("alone")


def test_an_unreplicated_path_is_reported(agents):
    if os.geteuid() != 0:
        pytest.skip("a small disk and an unreadable file need root")
    directories.start(agents)
    roomy, cramped, different = agents
    small = directories.confine(cramped, disk="1m", watches=2)
    agents.start()
    # A new node would not be admitted with these settings.
    different.stop()
    different.settings["app"]["directories"] = {"other": str(different.files)}
    different.start()
    agents.wait_ready()

    def wait_finding(node, *words):
        def reported():
            findings = node.get("/v1/findings").json()["findings"]
            assert any(all(word in str(each) for word in words) for each in findings), findings

        wait(reported)

    wait_finding(roomy, "n3: it has no directory named uploads")
    (roomy.files / "large").write_bytes(os.urandom(2 << 20))
    (roomy.files / "small").write_text("fits")
    wait_finding(cramped, "uploads/large", "No space left")
    wait(lambda: (small() / "small").read_text() == "fits")
    (roomy.files / "large").write_text("fits now")

    (small() / "a/b/c").mkdir(parents=True)
    wait_finding(cramped, "uploads/a/b", "max_user_watches")
    (small() / "a/b/c/unwatched").write_text("found by a scan")
    (small() / "secret").touch(0)
    (small() / "secret").write_text("readable later")
    wait_finding(cramped, "uploads/secret", "Permission denied")
    os.chmod(small() / "secret", 0o600)
    expected = {"large": "fits now", "small": "fits", "secret": "readable later"}
    wait(lambda: contents(roomy) == expected | {"a/b/c/unwatched": "found by a scan"})
    wait(lambda: (small() / "large").read_text() == "fits now")


def test_a_response_waits_for_a_file_without_a_watch(agents):
    if os.geteuid() != 0:
        pytest.skip("a limit of inotify watches needs root")
    cramped, other = agents[:2]
    for node in cramped, other:
        directories.replicate(node)
    small = directories.confine(cramped, disk="1m", watches=1)
    # The app is told the path later, because only the agent's namespace has that disk.
    view = cramped.files.with_name("view")
    cramped.app.start(sys.executable, APPS / "file_app.py", cramped.app_port, view)
    other.app.start(sys.executable, APPS / "file_app.py", other.app_port, other.files)
    agents.start(nodes=2)
    view.symlink_to(small())
    (small() / "a/b").mkdir(parents=True)
    wait(lambda: "max_user_watches" in str(cramped.findings()))

    served, names = 0, map(str, range(200))
    while served < 3:
        name = next(names)
        response = request(cramped.proxy, f"/a/b/{name}", name, method="PUT").expect(200)
        if response.node == cramped.name:
            served += 1
            assert (other.files / "a/b" / name).read_text() == name
            assert "Basic-Replication" not in response.headers
