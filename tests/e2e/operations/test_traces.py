"""Traces, decoded by opentelemetry-proto."""

import secrets
import threading

import pytest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from harness.servers.receivers import Receiver, put, wait_sink
from harness.steps.observing import metric, wait_finding
from harness.support import TIMEOUT, parallel, request, wait

PARENT = "b7ad6b7169203331"


@pytest.fixture
def collector():
    with Receiver() as server:
        yield server


def traced(flags="01"):
    trace = secrets.token_hex(16)
    return trace, {"traceparent": f"00-{trace}-{PARENT}-{flags}", "tracestate": "a=b"}


def attributes(item):
    return {each.key: each.value.string_value or each.value.int_value for each in item.attributes}


def spans(collector):
    """Yields each span with its node."""
    for call in collector.calls:
        if call.path == "/v1/traces":
            for group in ExportTraceServiceRequest.FromString(call.body).resource_spans:
                for span in group.scope_spans[0].spans:
                    assert 0 < span.start_time_unix_nano <= span.end_time_unix_nano
                    yield attributes(group.resource)["service.instance.id"], span


def wait_span(collector, trace, name, node=None):
    def exported():
        (span,) = (
            span
            for origin, span in spans(collector)
            if (span.trace_id.hex(), span.name, origin) == (trace, name, node or origin)
        )
        return span

    return wait(exported)


def forwarded(node, headers):
    return request(node.proxy, "/echo?token=hidden", b"body", headers).text


def test_the_proxy_continues_or_begins_a_trace(agents, collector):
    never, always, _ = agents
    never.settings["traces"] = {"endpoint": collector.url, "sample": 0.0}
    always.settings["traces"] = {"endpoint": collector.url, "sample": 1.0}
    agents.start(nodes=2)
    assert "traceparent" not in forwarded(never, {})
    unsampled, headers = traced("00")
    assert headers["traceparent"] in forwarded(always, headers)

    trace, headers = traced()
    seen = forwarded(never, headers | {"X-Sample-Status": "500"})
    span = wait_span(collector, trace, "POST", "n1")
    assert f"00-{trace}-{span.span_id.hex()}-01" in seen and "a=b" in seen and PARENT not in seen
    assert (span.parent_span_id.hex(), span.status.code) == (PARENT, span.status.STATUS_CODE_ERROR)
    assert attributes(span).items() >= {("url.path", "/echo"), ("http.response.status_code", 500)}

    response = request(always.proxy, "/echo", b"body", headers | {"traceparent": "broken"})
    assert "broken" not in response.text and "a=b" not in response.text
    assert response.json()["body"]["length"] == 4
    assert not wait_span(collector, response.headers["X-Request-Id"], "POST").parent_span_id
    assert unsampled not in {span.trace_id.hex() for _, span in spans(collector)}


def test_a_document_from_write_to_delivery(agents, collector):
    agents.configure("traces", endpoint=collector.url, sample=0.0, context_wait="2s")
    sink = {"url": collector.url, "source": "collection:users"}
    agents.configure("sinks.user-service", **sink)
    agents.configure("sinks.batched", **sink, format="cloudevents", mode="batch", interval="2s")
    agents.start()
    collector.after(put, agents[0], 0)
    traces = {}
    for key, node in enumerate(agents * 3, 1):
        trace, headers = traced()
        traces[trace] = node
        request(node.api, f"/v1/data/users/{key}", {}, headers, "PUT").expect(200)
    for trace, node in traces.items():
        write = wait_span(collector, trace, "write", node.name)
        for other in set(agents) - {node}:
            assert (
                wait_span(collector, trace, "replicate", other.name).parent_span_id == write.span_id
            )
        delivery = wait_span(collector, trace, "deliver user-service")
        assert delivery.parent_span_id == write.span_id
        sent = [call.headers.get("traceparent") for call in collector.calls]
        assert f"00-{trace}-{delivery.span_id.hex()}-01" in sent

    def linked():
        batches = [span for _, span in spans(collector) if span.name == "deliver batched"]
        causes = {each.trace_id.hex() for span in batches for each in span.links or [span]}
        assert causes == set(traces)
        assert any(span.links for span in batches)

    wait(linked)


@pytest.mark.ci_engine("sqlite")
def test_a_registration_from_proxy_to_delivery(cluster, collector):
    cluster.configure("traces", endpoint=collector.url, sample=0.0, context_wait="2s")
    cluster.configure("sinks.user-service", url=collector.url)
    cluster.start(nodes=2)
    wait_sink(cluster[0], state="active")
    for node in cluster[:2]:
        trace, headers = traced()
        user = {"username": node.name, "email": f"{node.name}@example.org", "password": "secret"}
        request(node.proxy, "/api/v1/auth/register", user, headers).expect(200)
        root = wait_span(collector, trace, "POST", node.name)
        for name in ("replicate", "deliver user-service"):
            assert wait_span(collector, trace, name).parent_span_id == root.span_id


@pytest.mark.soak
def test_a_dead_collector_costs_only_spans(agents, collector):
    node, alive = agents[0], threading.Event()
    collector.script = lambda call: 200 if alive.wait(TIMEOUT) else 503
    agents.configure("traces", endpoint=collector.url, sample=1.0)
    agents.start(nodes=1)
    parallel(lambda _: request(node.proxy, "/whoami").expect(200), range(4700))
    assert metric(node, "trace_spans_dropped") > 0
    assert "did not respond" in wait_finding(node, "traces-lost")["cause"]
    alive.set()
    wait(lambda: metric(node, "trace_spans_exported") > 0)
    wait(lambda: "traces-lost" not in node.get("/v1/findings").text)
