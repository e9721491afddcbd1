"""Sends generated requests to every operation in /openapi.json: no 5xx, no schema violation.

OPENAPI_SEED and OPENAPI_EXAMPLES (per operation and mode) widen the search.
"""

import itertools
import os
import re
from collections import Counter

import hypothesis
import pytest
import requests
import schemathesis
from schemathesis.checks import not_a_server_error
from schemathesis.specs.openapi.checks import content_type_conformance, response_schema_conformance

from harness.support import REPOSITORY, wait

SEED = int(os.environ.get("OPENAPI_SEED", 1))
EXAMPLES = int(os.environ.get("OPENAPI_EXAMPLES", 8))
CHECKS = [not_a_server_error, content_type_conformance, response_schema_conformance]
# Every other request names things that exist and has no options, to get past validation.
EXISTING = {"collection": "users", "key": "u1", "id": "s1", "name": "one"}
# Writes fill the lists that reads return.
ORDER = ["put", "patch", "post", "get", "head", "delete"]


@schemathesis.serializer("application/vnd.basic-agent.backup")
def backup(_, value):
    return value if isinstance(value, bytes) else str(value).encode(errors="replace")


def pin(value, port):
    """Points every address at the test's own server, and shortens every wait."""
    if isinstance(value, list):
        return [pin(each, port) for each in value]
    if not isinstance(value, dict):
        return value
    pins = {
        "url|uri|webhook|endpoint": f"http://127.0.0.1:{port}",
        "address|seed": f"127.0.0.1:{port}",
        "host": "127.0.0.1",
        "(^|_)port$": port,
        "(timeout|wait)_ms": 50,
        "timeout|wait": "50ms",
        # The agents' own settings, which include URLs, are in a namespace too.
        "namespace": "generated",
    }
    return {
        key: next((to for name, to in pins.items() if re.search(name, key)), pin(each, port))
        for key, each in value.items()
    }


def confine(case, node, port):
    """Keeps a generated request from making the agent dial out or stop."""
    # A struct can also be sent as an array or as raw bytes, where `pin` would see no names.
    if isinstance(case.body, list | bytes):
        case.body = case.body[:0]
    case.body, case.query = pin(case.body, port), pin(case.query, port)
    parameters = pin(case.path_parameters or {}, port).items()
    case.path_parameters = {key: "s1" if node.name in str(to) else to for key, to in parameters}


def close_stream(response, **_):
    """An event stream never ends, so only its head is checked."""
    if response.headers.get("Content-Type", "").startswith("text/event-stream"):
        response.close()
        response._content = b""


def send(case, node):
    with requests.Session() as session:
        session.trust_env = False
        session.hooks["response"].append(close_stream)
        url = f"http://127.0.0.1:{node.api}"
        response = case.call(base_url=url, session=session, timeout=60, allow_redirects=False)
    case.validate_response(response, checks=CHECKS)
    if response.status_code >= 400:
        assert re.fullmatch("[a-z-]+", response.json()["code"])
    else:
        assert str(response.status_code) in case.operation.definition.raw["responses"]
    return response.status_code


def populate(schema, node, port):
    """Sends the valid bodies that generation is unlikely to find."""
    put = {"op": "put", "collection": "users", "key": "u2", "value": None}
    archive = node.data.parent / "backup"
    node.cli("backup -o", archive)
    for path, body in {
        "/v1/members": {"id": "s1", "address": f"127.0.0.1:{port}"},
        "/v1/sync/tasks": {"task_id": "s1", "data_type": "user", "data": {"id": "u1"}},
        "/v1/data:batch": {"operations": [put]},
        "/v1/restore": archive.read_bytes(),
    }.items():
        assert send(schema[path]["POST"].Case(body=body), node) < 300


def exercise(operation, mode, node, port):
    cases = []

    @hypothesis.seed(SEED)
    @hypothesis.settings(
        max_examples=EXAMPLES,
        database=None,
        deadline=None,
        phases=[hypothesis.Phase.generate],
        suppress_health_check=list(hypothesis.HealthCheck),
    )
    @hypothesis.given(operation.as_strategy(generation_mode=mode))
    def generate(case):
        cases.append(case)

    generate()
    for case, plain in zip(cases, itertools.cycle([True, False])):
        if plain:
            named = (case.path_parameters or {}).items()
            case.path_parameters = {key: EXISTING.get(key, value) for key, value in named}
            case.query, case.headers = {}, {}
        confine(case, node, port)
        yield send(case, node)


@pytest.mark.soak
@pytest.mark.one_engine
def test_every_operation_conforms(cluster, monkeypatch):
    monkeypatch.chdir(cluster.directory)
    cluster.start(nodes=1)
    node, server = cluster[:2]
    server.start_app()
    schema = schemathesis.openapi.from_dict(node.get("/openapi.json").json())
    schema.validate()
    populate(schema, node, server.app_port)
    operations = [result.ok() for result in schema.get_all_operations()]
    operations.sort(key=lambda each: ORDER.index(each.method.lower()))
    # A restore may delete what was written, and uninstalling takes the node out of service.
    operations.sort(key=lambda each: ("uninstall" in each.path, "restore" in each.path))
    failures, succeeded = [], 0
    for operation in operations:
        modes = [schemathesis.GenerationMode.POSITIVE]
        if any(
            body.definition.get("schema") for body in operation.body if "json" in body.media_type
        ):
            modes.append(schemathesis.GenerationMode.NEGATIVE)
        statuses = Counter()
        try:
            for mode in modes:
                statuses.update(exercise(operation, mode, node, server.app_port))
        except (Exception, BaseExceptionGroup) as failure:
            failure.add_note(operation.label)
            failures.append(failure)
        print(operation.label, dict(statuses))
        succeeded += any(status < 300 for status in statuses)
    if failures:
        raise BaseExceptionGroup(f"OPENAPI_SEED={SEED}", failures)
    assert succeeded > len(operations) / 2

    leave = schema["/v1/members/{id}"]["DELETE"].Case(path_parameters={"id": node.name})
    assert send(leave, node) == 202
    wait(lambda: not node.agent.running)


def test_schema_names_are_unique():
    """utoipa silently keeps one of two schemas with the same name."""
    name = re.compile(r"derive\([^)]*ToSchema.*?(?:\bas = |struct |enum )([\w:]+)", re.S)
    files = REPOSITORY.glob("agent/crates/**/*.rs")
    names = Counter(each for file in files for each in name.findall(file.read_text()))
    assert names and not [each for each, count in names.items() if count > 1]
