"""A planned move to a standby site and back, with the commands that the product prints."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.support import parallel, wait
from harness.together.hosts import Host
from harness.together.stack import Stack, shop_stack, write_secret
from harness.together.traffic import everything


def place_orders(host: Host, *orders: str) -> None:
    wait(lambda: host.request("/everything").expect(200))
    for order in orders:
        host.request(f"/orders/{order}", order * 200).expect(201)


def promote(site: Host, orders: set[str]) -> None:
    assert "stopped cleanly" in site.agent("backup promote").expect()
    stored = wait(everything, site)
    assert stored["row"] == stored["key"] == stored["file"] == orders


def make_standby_site(stack: Stack, replaced: Host) -> None:
    finding = wait(lambda: next(it for it in replaced.findings() if "has stopped" in it["fact"]))
    [words] = re.findall(r"`basic-agent (init --recover [^`]+)`", finding["next"])
    assert replaced.request("/orders/late", "late").status == 0
    assert not [kind for kind in ("app", "worker", "database") if replaced.processes(kind)]
    write_secret(replaced, "/var/recovery.key", stack.recovery_key)
    words = words.replace("RECOVERY_KEY", "/var/recovery.key") + " --yes"
    assert "agent still runs" in replaced.agent(words).expect(1)
    replaced.sh("systemctl stop basic-agent")
    replaced.agent(words).expect()


@pytest.fixture
def stack(engine: str, directory: Path) -> Iterator[Stack]:
    with shop_stack(directory, engine, spares=1, deploy=False) as stack:
        yield stack
        for host in stack.hosts + stack.spares:
            (directory / f"{host.name}.journal").write_text(host.journal())


def test_a_site_moves_and_returns_without_losing_an_order(stack: Stack) -> None:
    first, second, _ = stack.hosts
    [site] = stack.spares
    stack.recover(site, "--follow").expect()
    place_orders(second, "a", "b")
    parallel(lambda host: host.sh("systemctl stop basic-agent"), stack.hosts)
    promote(site, {"a", "b"})

    parallel(lambda host: host.sh("systemctl start basic-agent"), stack.hosts)
    make_standby_site(stack, first)
    second.sh("systemctl stop basic-agent")
    token = re.findall(r"ba1\.\S+", site.agent("token").expect())[0]
    second.agent("join - --detect --force --service --yes", token).expect()
    place_orders(second, "c")
    # One after the other, so that the last writer is one that has just taken over.
    for host in site, second:
        host.sh("systemctl stop basic-agent")
    promote(first, {"a", "b", "c"})
