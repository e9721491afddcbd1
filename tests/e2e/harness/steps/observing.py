"""Reads a node's metrics and findings."""

import re

from harness.support import wait


def metric(node, name):
    return float(
        re.search(rf"^(?:basic_agent_)?{name}\S* (.+)", node.get("/metrics").text, re.M)[1]
    )


def wait_finding(node, code):
    def found():
        return {each["code"]: each for each in node.get("/v1/findings").json()["findings"]}[code]

    return wait(found)
