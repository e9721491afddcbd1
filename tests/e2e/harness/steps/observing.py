"""Reads a node's metrics and findings."""

import re
from contextlib import suppress

import pytest

from harness.support import wait


def metric(node, name):
    return float(
        re.search(rf"^(?:basic_agent_)?{name}\S* (.+)", node.get("/metrics").text, re.M)[1]
    )


def wait_finding(node, code):
    def found():
        return {each["code"]: each for each in node.get("/v1/findings").json()["findings"]}[code]

    return wait(found)


def wait_status(node, text):
    def says():
        status = node.cli("status", code=None)
        assert text in status, status
        return status

    return wait(says)


def wait_refusal(host, *patterns):
    """Waits until the agent exits with a message, or reports a problem with a next step."""

    def refused():
        if host.agent.running:
            problems = host.replica()["problems"]
            texts = [f"{each['message']}\n{each['next']}" for each in problems if each["next"]]
            host.get("/readyz").expect(503)
        else:
            assert host.agent.child.returncode > 0
            texts = [host.agent.tail(15)]
        # The directory is named after the test.
        texts = [text.replace(str(host.config.parents[1]), "") for text in texts]
        found = [text for text in texts if all(re.search(each, text, re.I) for each in patterns)]
        assert found, f"nothing mentions {patterns}: {texts}"
        return found[0]

    def settled():
        # `get` fails the test if the agent exits just then.
        with suppress(pytest.fail.Exception):
            return refused()
        return False

    print(wait(settled))
