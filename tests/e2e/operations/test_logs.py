"""The log store and the traffic series."""

import json
import random
from urllib.parse import urlencode

import pytest

from harness.nodes import AGENT
from harness.steps.observing import metric, wait_finding
from harness.support import Process, repeating, request, wait


@pytest.fixture(autouse=True)
def log_files(agents):
    for node in agents:
        node.file = node.config.with_name("web.log")
        node.file.touch()
        node.settings["log"] = {"files": [str(node.file)]}


def append(path, data):
    with path.open("ab") as file:
        file.write(data if isinstance(data, bytes) else data.encode())


def search(node, /, **query):
    return node.get("/v1/logs?" + urlencode({"source": "app"} | query))


def texts(node, /, **query):
    return [line["text"] for line in search(node, **query).json()["lines"]]


def wait_texts(node, expected, **query):
    def stored():
        assert texts(node, **query) == expected

    wait(stored)


def test_search_and_follow_across_the_cluster(agents, directory):
    agents.start()
    first, second, third = agents
    follower = Process(directory / "follow.log")
    follower.start(AGENT, "logs", "--all", "-f", "--grep", "^order", "--config", first.config)
    lines = [f"order {number} {'ERROR' if number == 4 else 'ok'}" for number in range(6)]
    try:
        for number, line in enumerate(lines):
            append(agents[-number % 3].file, f"{line}\n")
            wait(lambda text: text in follower.tail(1), line)
        assert [line.split(": ")[1] for line in follower.log.read_text().splitlines()] == lines
    finally:
        follower.kill()
    page = json.loads(second.cli("logs --all --since 10m --grep ^order --limit 4 --json"))
    assert [line["text"] for line in page["lines"]] == lines[2:] and page["more"]
    assert texts(first, all="true", until=page["lines"][0]["time"]) == lines[:2]
    assert texts(first, all="true", level="warn") == [lines[4]]
    assert texts(first, node="n2") == lines[2::3]
    assert texts(first, source="agent", grep="started node=n1")
    search(first, node="n9").expect(404)

    third.agent.kill()
    output = first.cli("logs --all --source web.log", code=None)
    assert "no result from n3" in output and lines[5] in output


@pytest.mark.parametrize("suffix", ["", "*"], ids=["name", "wildcard"])
def test_rotation_and_restart_neither_lose_nor_repeat_lines(agents, suffix):
    node, expected = agents[0], []
    node.settings["log"]["files"] = [f"{node.file}{suffix}"]
    node.file.with_suffix(".log.9.gz").write_text("compressed\n")
    agents.start(nodes=1)

    def arrives(*lines):
        expected.extend(lines)
        wait_texts(node, expected)

    append(node.file, "\ufeffone\r\ntw")
    arrives("one")
    rotated = node.file.rename(node.file.with_suffix(".log.1"))
    append(rotated, "o\n")
    arrives("two")
    append(node.file, "three\n")
    arrives("three")
    node.file.write_text("truncated, and longer than before\n")
    arrives("truncated, and longer than before")

    offset = f'"offset":{node.file.stat().st_size}'
    wait(lambda: offset in (node.data / "logs/positions.json").read_text())
    node.agent.kill()
    append(node.file, "while down\n")
    node.file.rename(node.file.with_suffix(".log.2"))
    append(node.file, "rotated while down\n")
    node.start()
    arrives("while down", "rotated while down")


def test_secrets_escapes_and_broken_lines(agents):
    node = agents[0]
    node.settings["log"]["redact"] = "1[3-9][0-9]{9}"
    node.settings["log"]["files"].append(str(node.file.with_name("absent.log")))
    agents.start(nodes=1)
    token = json.loads(node.cli("access create ci --role read --json"))["token"]
    lines = {
        b'{"password":"hunter2","phone":13800000000}': '{"password":"***","phone":***}',
        f"using {token}".encode(): "using ***",
        b"<b>\x1b[31mred\x1b[0m\x1b[2J\rforged": r"<b>red\u{1b}[2J\rforged",
        b"bad \xff\xfe bytes": "bad \ufffd\ufffd bytes",
        b"x" * 10_000_000: "x" * 16_384 + " [truncated]",
        b"after": "after",
    }
    append(node.file, b"\n".join(lines) + b"\n")
    wait_texts(node, list(lines.values()))
    assert "\x1b" not in node.cli("logs")
    assert not any(b"hunter2" in file.read_bytes() for file in node.data.glob("logs/*/*"))
    assert metric(node, "log_lines_truncated") == metric(node, "log_lines_invalid") == 1
    assert "absent.log" in wait_finding(node, "log-file-unreadable")["fact"]
    for query in ({"grep": "("}, {"grep": "(a{999}){999}"}, {"after": "x"}, {"since": "x"}):
        search(node, **query).expect(400)
    assert node.cli("logs --grep (", code=None) == "error: invalid grep pattern: unclosed group\n"


def test_a_flood_and_a_costly_pattern_are_bounded(agents):
    node = agents[0]
    node.settings["log"]["store_max"] = "2MiB"
    agents.start(nodes=1)
    bits = random.Random(1).getrandbits
    with repeating(lambda: request(node.proxy, "/whoami").expect(200)):
        append(node.file, "".join(f"{bits(4000):b}\n" for _ in range(2000)) + "end\n")
        wait_texts(node, ["end"], limit=1)
        page = search(node, grep="1(?:[01][01]?){1900}[^01]").json()
    assert "timed out" in page["unreachable"][0]["error"]
    wait(lambda: metric(node, "log_searches_failed") == 1)
    assert sum(file.stat().st_size for file in node.data.glob("logs/*/*")) <= 2 << 20
    assert texts(node, source="agent", grep="started node=n1")


def test_series_show_each_nodes_traffic(agents):
    agents.start(nodes=2)
    slow_error = {"X-Sample-Status": "500", "X-Sample-Delay": "300ms"}
    request(agents[1].proxy, "/echo", b"", slow_error).expect(500)

    def peak(values):
        return max(value for value in values if value is not None)

    def sampled():
        series = agents[0].get("/v1/series").json()
        assert series["step"] * len(series["total"]["requests"]) == 3600
        assert peak(series["nodes"]["n2"]["errors"]) > 0
        assert peak(series["nodes"]["n2"]["latency_p99_ms"]) >= 250
        assert peak(series["nodes"]["n1"]["requests"]) > 0

    wait(sampled)
    assert metric(agents[1], "traffic_error_ratio") > 0
