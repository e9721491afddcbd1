"""What must hold without any fault while the app runs on all hosts, and an interrupted restart."""

import itertools
import os
import signal
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from apps.order_shop import UPLOADS
from harness.support import repeating, wait
from harness.together.hosts import Host
from harness.together.stack import Stack, shop_stack
from harness.together.traffic import everything

pytestmark = pytest.mark.soak


@pytest.fixture(scope="module")
def stack(root: Path) -> Iterator[Stack]:
    directory = root / "planned"
    with shop_stack(directory, "postgres", 3, "all", backup=False, deploy=False) as stack:
        yield stack


def extend_unit(host: Host, name: str, text: str) -> None:
    path = f"/etc/systemd/system/{name}.service.d/test.conf"
    host.start(f"install -D -m 644 /dev/stdin {path}", text).expect()
    host.sh("systemctl daemon-reload")


def test_a_task_never_arrives_before_its_file(stack: Stack) -> None:
    writer, standby, _ = stack.roles()
    orders = {f"photo{number}" for number in range(30)}
    # Straight to the standby's app, because its proxy prefers the writer's.
    for order in orders:
        standby.request(f"/orders/{order}", order * 200, port=8080).expect(201)
    wait(lambda: everything(writer)["task"] >= orders)
    assert not everything(writer)["early"]


def test_queries_stop_waiting_for_a_large_log_and_the_agent_names_it(stack: Stack) -> None:
    _, standby, _ = stack.roles()
    log = standby.path(UPLOADS) / "app.log"
    log.write_bytes(os.urandom(20 << 20))
    numbers = itertools.count()

    def write_line() -> None:
        with log.open("a") as file:
            file.write("a line\n")

    def is_named_after_an_order() -> bool:
        standby.request(f"/orders/logged{next(numbers)}", "text", port=8080, timeout=60).expect(201)
        return "file=uploads/app.log" in standby.journal()

    with repeating(write_line):
        wait(is_named_after_an_order)
    log.unlink()


def test_a_node_returns_to_the_rotation_if_its_restart_loses_its_agent(stack: Stack) -> None:
    _, restarted, coordinator = stack.roles()

    def has_weight_zero() -> bool:
        return "member-weight-zero" in {each.get("kind") for each in restarted.findings()}

    # On all hosts, or the agents report that their apps differ.
    for host in stack.hosts:
        extend_unit(host, "shop", "[Service]\nExecStartPre=sleep 5\n")
    command = coordinator.start(f"basic-agent restart {restarted.name}")
    wait(has_weight_zero)
    os.kill(coordinator.processes("agent")[0], signal.SIGKILL)
    assert command.wait().code != 0
    stack.wait_well()


def test_a_shutdown_of_the_host_finishes_the_requests_in_flight(stack: Stack) -> None:
    writer, standby, third = stack.roles()
    # Many tutorials' units have this, so the agent's own unit cannot be ordered after them.
    extend_unit(writer, "shop-worker", "[Unit]\nAfter=multi-user.target\n")
    for host in standby, third:
        standby.agent(f"weight {host.name} 0").expect()
    wait(lambda: standby.request("/slow/0", "").json() == writer.name)
    began = time.time()
    with ThreadPoolExecutor() as pool:
        request = pool.submit(standby.request, "/slow/3", "", timeout=60)
        wait(lambda: any(run.seen > began for run in stack.heartbeats.runs("slow")))
        writer.shut_down()
        assert request.result().expect(200).json() == writer.name
