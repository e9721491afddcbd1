"""What the tests of `configure` and `uninstall` share."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from apps import order_shop
from harness.support import wait
from harness.together.hosts import Host
from harness.together.snapshots import snapshot, unnamed
from harness.together.stack import Stack, plain_servers
from harness.together.visitor import visitor

CONFIG = "/etc/basic-agent/basic-agent.toml"
# How an administrator logs in by account, and counts the orders.
COUNT = {
    "postgres": "cd /; runuser -u postgres -- psql shop -Atc 'SELECT count(*) FROM orders'",
    "mariadb": "mariadb shop -Ne 'SELECT count(*) FROM orders'",
}


@contextmanager
def servers(directory: Path, engine: str, hosts: int) -> Iterator[Stack]:
    """Plain servers whose journals are kept."""
    with plain_servers(directory, engine, hosts) as stack:
        try:
            yield stack
        finally:
            for host in stack.hosts:
                (directory / f"{host.name}.journal").write_text(host.journal())


def place_orders(host: Host, *orders: str, port: int = 9402) -> None:
    wait(lambda: host.request("/everything", port=port).expect(200))
    for order in orders:
        host.request(f"/orders/{order}", order * 200, port=port).expect(201)


def assert_plain_server_has(host: Host, orders: set[str]) -> None:
    """The worker must run for the tasks to be done."""

    def has_all() -> None:
        parts = host.request("/everything", port=order_shop.PORT).expect(200).json()
        assert [set(parts[part]) for part in ("row", "key", "file", "task")] == [orders] * 4

    wait(has_all)


def uninstall_writer(host: Host, before: dict[str, str], flags: str = "") -> str:
    """Checks that the host is as it was, but for what the command names. Returns its output."""
    with visitor(host, order_shop.PORT) as visits:
        said = host.agent(f"uninstall --yes {flags}").expect()
        wait(lambda: host.request("/everything", port=order_shop.PORT).expect(200))
    print(f"{said}uninstall: the site was down for {visits.longest_gap():.1f} s")
    assert_as_before(host, before, said)
    return said


def assert_as_before(host: Host, before: dict[str, str], said: str) -> None:
    differences = unnamed(before, snapshot(host), said)
    assert not differences, str(differences)


def assert_no_site(host: Host) -> None:
    assert not [kind for kind in ("agent", "app", "worker") if host.processes(kind)]
    assert host.sh("grep -v '^#' /etc/cron.d/shop-mail || true") == ""


def configure(host: Host, flags: str, code: int = 0) -> str:
    said = host.agent(f"configure {flags}").expect(code)
    print(said)
    return said


def settings_of(stack: Stack) -> list[str]:
    return [host.sh(f"cat {CONFIG}") for host in stack.hosts]
