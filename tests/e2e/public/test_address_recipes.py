"""scripts/deploy/follow_address.py, against mocks of the providers' APIs."""

import sys
from contextlib import ExitStack
from itertools import pairwise

import pytest

from harness.servers.providers import (
    ADDRESSES,
    SERVERS,
    TOKEN,
    Agent,
    Cloudflare,
    DigitalOcean,
    Hetzner,
)
from harness.support import SCRIPTS, TIMEOUT, Process, wait

COMMAND = [sys.executable, "-I", str(SCRIPTS / "deploy/follow_address.py")]


class Program(Process):
    def wait_said(self, text):
        wait(lambda: text in self.log.read_text())

    def error(self):
        """Waits for the program to fail, and returns its last line."""
        assert self.child.wait(TIMEOUT) == 1
        line = self.log.read_text().splitlines()[-1]
        assert line.startswith("error: "), self.tail(20)
        return line


def on(*providers):
    return pytest.mark.parametrize("provider", providers, indirect=True)


@pytest.fixture(params=[Hetzner, DigitalOcean, Cloudflare])
def provider(request):
    with request.param() as provider:
        yield provider


@pytest.fixture
def agent():
    with Agent() as agent:
        yield agent


@pytest.fixture
def start(provider, agent, tmp_path):
    """Starts the program on n2, with further variables."""
    program = Program(tmp_path / "program.log")

    def start(**variables):
        defaults = {"ADDRESS_AGENT_URL": agent.url, "ADDRESS_INTERVAL": "0.05"}
        program.start(*COMMAND, env=provider.variables() | defaults | variables)
        return program

    yield start
    program.kill()
    print(program.tail(40))
    assert TOKEN not in program.log.read_text()
    assert TOKEN not in str(agent.calls)


def test_the_address_moves_once_and_drift_is_repaired(provider, start):
    start().wait_said("the address leads to n2")
    provider.wait_nodes("n2")
    provider.wait_calls(3)
    assert provider.changes() == [provider.move]

    with provider.lock:
        provider.point_to("n3")
    provider.wait_nodes("n2")
    assert provider.changes() == [provider.move] * 2


@on(Hetzner, DigitalOcean)
def test_an_unassigned_address_is_assigned_again_after_a_failed_action(provider, start):
    provider.server = None
    provider.failing_actions = 1
    start(ADDRESS_INTERVAL="600")
    provider.wait_nodes("n2")
    assert provider.changes() == [provider.move] * 2


@pytest.mark.parametrize(
    ("provider", "fault"),
    [
        (Hetzner, (423, Hetzner.error("locked", "an action is already running"))),
        (DigitalOcean, (422, DigitalOcean.error("", "Droplet already has a pending event."))),
        (Cloudflare, (200, b"<html>")),
    ],
    indirect=["provider"],
)
def test_a_busy_or_broken_provider_is_retried_with_backoff(provider, start, fault):
    provider.faults = [fault, (502, b"<html>Bad Gateway</html>")]
    start()
    provider.wait_nodes("n2")
    assert provider.changes() == [provider.move] * 3
    times = [call.time for call in provider.calls if call.method != "GET"]
    first, second = (later - earlier for earlier, later in pairwise(times))
    assert first >= 0.25 and second >= 0.5


@on(DigitalOcean)
def test_a_rate_limit_is_waited_out(provider, start):
    limit = provider.error("too_many_requests", "API rate limit exceeded.")
    provider.faults = [(429, limit, {"Retry-After": "1"})]
    start()
    provider.wait_nodes("n2")
    _, limited, retried, *_ = provider.calls
    assert retried.time - limited.time >= 1


@on(DigitalOcean)
def test_a_pending_action_of_the_previous_writer_is_awaited_and_undone(provider, start):
    provider.point_to("n2")
    provider.pending = SERVERS["n1"]
    start(ADDRESS_INTERVAL="600").wait_said("the address leads to n2")
    assert provider.targets() == [102]
    assert [call.method for call in provider.calls[:3]] == ["GET", "GET", "POST"]


@on(Hetzner)
def test_an_outage_that_lasts_ends_the_program(provider, start):
    provider.faults = [(503, provider.error("unavailable", "try again"))] * 100
    error = start(ADDRESS_RETRY_TIMEOUT="0.5").error()
    assert "giving up" in error and "503" in error


def test_a_bad_token_ends_the_program_at_once(provider, start):
    error = start(ADDRESS_TOKEN="wrong-horse-8").error()
    assert "401; check ADDRESS_TOKEN" in error and "wrong-horse-8" not in error
    assert len(provider.calls) == 1


def test_an_unknown_address_ends_the_program_at_once(provider, start):
    assert "404; check" in start(**provider.unknown).error()
    assert len(provider.calls) == 1


@on(Hetzner)
def test_an_unknown_server_ends_the_program(provider, start):
    assert "404; check" in start(ADDRESS_NODES="n2=999").error()
    provider.wait_nodes("n1")


@on(Hetzner)
def test_a_redirect_does_not_get_the_token(provider, start):
    with Hetzner() as other:
        provider.faults = [(302, b"", {"Location": other.url})]
        assert "302" in start().error()
        assert other.calls == []


@pytest.mark.parametrize(
    ("provider", "name", "value", "expected"),
    [
        (Hetzner, "TOKEN", "", "ADDRESS_TOKEN is not set"),
        (Hetzner, "TOKEN", f"{TOKEN}\nx", "ADDRESS_TOKEN must be"),
        (Hetzner, "URL", "ftp://127.0.0.1", "ADDRESS_URL must be an https URL"),
        (Hetzner, "TARGET", "all", "needs DNS records"),
        (Hetzner, "NODES", "n1=101", "no value for this node, n2"),
        (Hetzner, "NODES", "n1=101,n2=102", "the value of n1 must be"),
        (Hetzner, "NODES", "n1=101 n2=101", "the same value"),
        (Cloudflare, "NODES", "n1=192.0.2.1,2001:db8::1 n2=192.0.2.2", "the same IP versions"),
        (Cloudflare, "NAME", "ww.example.test", "ww.example.test has no A record"),
    ],
    indirect=["provider"],
)
def test_a_wrong_setting_is_named_and_changes_nothing(provider, start, name, value, expected):
    assert expected in start(**{f"ADDRESS_{name}": value}).error()
    assert provider.changes() == []


@on(Cloudflare)
def test_the_writer_gets_the_only_a_and_aaaa_record_and_other_records_stay(provider, start):
    provider.point_to("n1", "n3")
    provider.add(type="AAAA", content="2001:db8::1")
    provider.add(type="TXT", content="text")
    provider.add(name="mail.example.test", content="192.0.2.25")
    provider.is_filtering = False
    nodes = "n1=192.0.2.1,2001:db8::1 n2=192.0.2.2,2001:DB8:0::2"
    start(ADDRESS_NODES=nodes).wait_said("the address leads to n2")
    provider.wait_calls(4)
    assert provider.targets() == ["192.0.2.2"] and not provider.was_empty
    assert provider.targets("AAAA") == ["2001:db8::2"]
    assert provider.targets("TXT") == ["text"]
    assert provider.targets(name="mail.example.test") == ["192.0.2.25"]
    assert [method for method, _, _ in provider.changes()] == ["PATCH", "DELETE", "PATCH"]


@on(Cloudflare)
def test_the_record_of_a_failed_node_is_removed_and_put_back_but_never_the_last(
    provider, agent, start
):
    provider.records["1"].update(ttl=120, proxied=True)
    start(ADDRESS_TARGET="all")
    provider.wait_nodes("n1", "n2", "n3")
    agent.states.update(n1="failed", n3="suspect")
    provider.wait_nodes("n2", "n3")
    agent.states.update(n1="catching-up", n2="draining", n3="left")
    provider.wait_nodes("n2")
    agent.states.update(n1="active", n3="active")
    provider.wait_nodes("n1", "n2", "n3")
    assert not provider.was_empty
    assert {(it["ttl"], it["proxied"]) for it in provider.find()} == {(120, True)}


def add_service(node, name, provider, **variables):
    """The variables are the same on all nodes, but for the API's port."""
    variables = provider.variables() | variables
    variables["ADDRESS_AGENT_URL"] = f"http://127.0.0.1:{node.api}"
    file = node.directory / f"{name}.env"
    file.touch(0o600)
    file.write_text("".join(f"{key}={value}\n" for key, value in variables.items()))
    node.settings[f"services.{name}"] = {"command": COMMAND, "environment_file": str(file)}


def wait_writer(nodes):
    """Waits until these nodes agree on one of them as the writer, and all three nodes vote."""

    def agreed():
        views = [node.get("/v1/writer").json() for node in nodes]
        assert all(len(view["failover"]["voters"]) == 3 for view in views), views
        [writer] = [node for node in nodes if {it["writer"] for it in views} == {node.name}]
        return writer

    return wait(agreed)


def test_the_address_follows_the_writer_when_its_host_dies(agents):
    with ExitStack() as cleanup:
        floating, records = (cleanup.enter_context(each()) for each in (Hetzner, Cloudflare))
        floating.server = None
        for node in agents:
            add_service(node, "address", floating)
            add_service(node, "records", records, ADDRESS_TARGET="all", ADDRESS_INTERVAL="0.2")
        agents.start()
        first = wait_writer(agents)
        others = agents.without(first)
        floating.wait_nodes(first.name)
        records.wait_nodes(*ADDRESSES)

        first.kill()
        second = wait_writer(others)
        floating.wait_nodes(second.name)
        records.wait_nodes(*(node.name for node in others))

        first.start()
        records.wait_nodes(*ADDRESSES)
        moves = [body["server"] for _, _, body in floating.changes()]
        assert moves == [SERVERS[first.name], SERVERS[second.name]]
        assert not records.was_empty
        assert not [node.name for node in agents if TOKEN in node.agent.log.read_text()]


@on(Hetzner)
def test_status_reports_a_bad_token(provider, agents):
    node = agents[0]
    add_service(node, "address", provider, ADDRESS_TOKEN="wrong-horse-8")
    node.start()
    wait(lambda: "service-failing" in [each["kind"] for each in node.findings()])
    status = node.cli("status", code=None)
    logs = node.cli("logs", "--source", "service:address")
    assert "is failing" in status, status
    assert "check ADDRESS_TOKEN" in logs
    assert "wrong-horse-8" not in status + logs
