"""`configure` on real hosts, and under faults. Run by `scripts/soak lifecycle`."""

import re
from contextlib import ExitStack, contextmanager

import pytest

from apps import order_shop
from harness.support import wait
from harness.together.stack import DEPLOY, settings
from harness.together.visitor import visitor
from lifecycle.steps import CONFIG, configure, place_orders, servers, settings_of

MAILER = (
    "[Service]\nUser=shop\nExecStart=/bin/sleep infinity\n[Install]\nWantedBy=multi-user.target\n"
)
JOB = "--set jobs.tidy.schedule=@daily --set jobs.tidy.command=/bin/true --set jobs.tidy.user=root"


@contextmanager
def no_failed_request(hosts):
    with ExitStack() as cleanup:
        visits = [cleanup.enter_context(visitor(host)) for host in hosts]
        yield
    print(f"configure: requests waited up to {max(it.longest_gap() for it in visits):.1f} s")
    assert [failure for it in visits for failure in it.failures] == []


def add_mailer(host, text=MAILER):
    host.write("/etc/systemd/system/mailer.service", text)
    host.sh("systemctl daemon-reload")


@pytest.fixture
def stack(engine, directory):
    with servers(directory, engine, 3) as stack:
        stack.form_cluster({})
        yield stack


def test_deployments_and_a_service_take_one_command_each(stack):
    first, second, third = stack.hosts
    for host in first, third:
        host.sh(f"rm {order_shop.UPDATE[0]}")
    with no_failed_request(stack.hosts):
        configure(second, settings(DEPLOY))
    stack.wait_well()
    first.agent("deploy v1").expect()
    assert [host.release() for host in stack.hosts] == [["v1", "v1"]] * 3

    before = settings_of(stack)
    add_mailer(first)
    refusal = configure(first, "--set services.mailer.unit=mailer.service", 1)
    assert second.name in refusal and third.name in refusal
    assert settings_of(stack) == before
    for host in second, third:
        add_mailer(host)
    stack.wait_well()
    writer, *standbys = stack.roles()
    with no_failed_request(stack.hosts):
        configure(first, "--set services.mailer.unit=mailer.service")
    wait(writer.sh, "systemctl is-active mailer")
    assert [host.sh("systemctl is-active mailer || true") for host in standbys] == [
        "inactive\n"
    ] * 2
    stack.wait_well()


def test_a_slow_start_of_the_change_is_no_interruption(stack):
    # The nodes compare their settings meanwhile, which reads the record of the change.
    slow = '#!/bin/sh\nsleep 4\nexec /usr/bin/systemd-run "$@"\n'
    for host in stack.hosts:
        host.write("/usr/local/bin/systemd-run", slow)
        host.sh("chmod 755 /usr/local/bin/systemd-run")
    configure(stack.hosts[0], JOB)
    assert all("[jobs.tidy]" in host.sh(f"cat {CONFIG}") for host in stack.hosts)


def test_a_failure_takes_the_change_back_and_an_absent_node_follows(stack):
    first, second, third = stack.hosts
    before = settings_of(stack)
    # The writer comes last, and cannot replace its file.
    first.sh(f"mount --bind {CONFIG} {CONFIG}")
    # A job applies in place, and the other key restarts the agents.
    for flags in JOB, "--set api.watches_max=777":
        with no_failed_request(stack.hosts):
            assert "taken back" in configure(second, flags, 1)
        assert settings_of(stack) == before
    first.sh(f"umount {CONFIG}")
    stack.wait_well()

    third.shut_down()
    assert "follows when it returns" in configure(second, JOB)
    third.boot()
    wait(third.sh, f"grep jobs.tidy {CONFIG}")
    stack.wait_well()

    third.sh(f"sed -i s/@daily/@hourly/ {CONFIG}")
    finding = wait(lambda: next(it for it in first.findings() if "should be equal" in it["fact"]))
    [flags] = re.findall(r"`sudo basic-agent configure ([^`]+)`", finding["next"])
    configure(first, flags)
    assert "@hourly" not in third.sh(f"cat {CONFIG}")
    stack.wait_well()


def test_a_host_gets_another_address(stack):
    first, _, third = stack.hosts
    port = third.network
    port.ip(f"address del {port.address}/24 dev eth0", "address add 10.0.0.77/24 dev eth0")
    port.address = "10.0.0.77"
    for other in port.switch.ports:
        if other is not port:
            other.route(port, port.mac)
            port.route(other, other.mac)
    third.sh("systemctl restart --no-block basic-agent")
    said = wait(lambda: third.sh("basic-agent status 2>&1 | grep -B9 -A9 10.0.0.77"))
    assert "basic-agent remove" not in said
    [flags] = set(re.findall(r"basic-agent configure ([^`]+)`", said))
    configure(third, flags)
    stack.wait_well()
    first.agent(f"handover {third.name}").expect()
    place_orders(first, "a")


def test_a_single_node_holds_its_requests(engine, directory):
    with servers(directory, engine, 1) as stack:
        stack.form_cluster({})
        [host] = stack.hosts
        host.sh("install -d -o shop /srv/invoices")
        with no_failed_request(stack.hosts):
            configure(host, "--add app.directories=/srv/invoices")
            host.sh("systemctl restart basic-agent")
            stack.wait_well()


@pytest.mark.engines("postgres")
def test_a_change_or_a_deployment_loses_a_logical_slot_only_with_consent(engine, directory):
    def sql(host, statement):
        return host.sh(f'cd /; runuser -u postgres -- psql shop -Atc "{statement}"')

    with servers(directory, engine, 2) as stack:
        first = stack.hosts[0]
        for host in stack.hosts:
            host.sh("pg_conftool set wal_level logical; systemctl try-restart 'postgresql@*'")
        stack.form_cluster()
        first.sh("install -d -o shop /srv/invoices")
        for command in ("configure --add app.directories=/srv/invoices", "deploy v2"):
            stack.wait_well()
            sql(first, "SELECT pg_create_logical_replication_slot('search', 'pgoutput')")
            wait(first.sh, "basic-agent database writer --json | grep search")
            before = settings_of(stack)
            assert "--lose-slots" in first.agent(command).expect(1)
            assert settings_of(stack) == before
            assert "search" in sql(first, "SELECT slot_name FROM pg_replication_slots")
            first.agent(f"{command} --lose-slots").expect()
            drop = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots"
            sql(first, f"{drop} WHERE slot_name = 'search'")
