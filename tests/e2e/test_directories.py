"""An app's directory is replicated: held responses, a refill, the trash and backups."""

import json
import shutil
import signal

import file_app
from support import request, wait


def contents(node):
    files = (path for path in node.files.rglob("*") if path.is_file())
    return {str(path.relative_to(node.files)): path.read_text() for path in files}


def test_files_follow_their_responses_and_survive_a_wipe(agents, directory):
    file_app.start(agents)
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
    assert 'basic_agent_directory_files{directory="uploads"} 14' in last.get("/metrics").text

    (first.files / "app.db").write_bytes(b"SQLite format 3\0")
    wait(lambda: "app.db" in first.cli("status", code=None))
    assert "not replicated" in last.cli("directories")
