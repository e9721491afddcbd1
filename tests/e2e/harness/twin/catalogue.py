"""The named faults with their limits, and seeded pairs of them."""

import itertools
import random
from collections.abc import Callable
from dataclasses import dataclass
from enum import Flag, auto
from functools import partial

from harness.twin import app_faults as app
from harness.twin import disk_faults as disk
from harness.twin import host_faults as host
from harness.twin import network_faults as network
from harness.twin import operations, overload
from harness.twin.record import ALLOWANCE, Limits
from harness.twin.scene import Injection, Scene


class Uses(Flag):
    """Two faults that use the same thing make no pair."""

    HEALTH = auto()
    # One fault would undo or prevent the other.
    WRITER = auto()
    # Together they would leave no majority, or no successor. Neither declares that exemption.
    REDUNDANCY = auto()
    WRITER_HOST = WRITER | REDUNDANCY
    EVERYTHING = HEALTH | WRITER | REDUNDANCY


@dataclass(frozen=True)
class Fault:
    inject: Callable[[Scene], Injection]
    uses: Uses
    limits: Limits
    # The default is enough for an agent to react, and then for an outage to exceed the allowance.
    seconds: float = 22
    # These replace `limits` if the app runs on all hosts.
    limits_on_all: Limits | None = None

    def limits_for(self, run_on: str) -> Limits:
        return (self.limits_on_all or self.limits) if run_on == "all" else self.limits


STAYS = Limits(writer_changes=0)
MAY_MOVE = Limits(writer_changes=1)


def _recovers(seconds: float) -> Limits:
    return Limits(writer_changes=1, wait=seconds)


def _planned(
    operation: Callable[[Scene], Injection], pauses: int, writer_changes: int, trial: float = 0
) -> Fault:
    """A pause is a restart of the app or a handover, and has the allowance of one fault.

    Visitors wait for a `trial` that fails, and for the handovers before and after it.
    """
    limits = Limits(
        writer_changes,
        wait=2 * ALLOWANCE + trial if trial else ALLOWANCE,
        allowance=pauses * ALLOWANCE + trial,
        is_planned=True,
    )
    return Fault(operation, Uses.EVERYTHING, limits, seconds=2)


def _overloads(factor: float) -> dict[str, Fault]:
    busy = partial(overload.overloaded, factor=factor)
    failing = partial(overload.overloaded_writer_fails, factor=factor)
    stays, moves = (Limits(changes, is_overloaded=True) for changes in (0, 1))
    return {
        # It outlasts `busy_timeout`.
        f"load-{factor}x": Fault(busy, Uses.EVERYTHING, stays, 40),
        f"load-{factor}x-power-loss": Fault(failing, Uses.EVERYTHING, moves, 2),
    }


FAULTS = {
    # It outlasts the interval of the writer's checks of the database.
    "none": Fault(host.undisturbed, Uses.EVERYTHING, STAYS, 32),
    "health-fails": Fault(app.health_fails, Uses.HEALTH, MAY_MOVE),
    # It outlasts two of the agent's `start_timeout`.
    "health-fails-long": Fault(app.health_fails, Uses.EVERYTHING, MAY_MOVE, 265),
    # A slow check may count as `busy` at first, so this outlasts `busy_timeout`.
    "health-slow": Fault(app.health_slow, Uses.HEALTH, MAY_MOVE, 45),
    "table-locked": Fault(app.table_locked, Uses.WRITER_HOST, STAYS, app.LOCK_SECONDS),
    "app-hangs-behind-cache": Fault(
        app.hangs_behind_cache, Uses.WRITER | Uses.HEALTH, _recovers(55), 60
    ),
    "app-shows-installer": Fault(app.settings_missing, Uses.WRITER, _recovers(25), 30),
    "standby-pages-fail": Fault(app.standby_pages_fail, Uses.EVERYTHING, STAYS, 45),
    "standby-nginx-hangs": Fault(host.nginx_hangs_before_failover, Uses.WRITER_HOST, _recovers(15)),
    "standby-database-hangs": Fault(host.standby_database_hangs, Uses.REDUNDANCY, STAYS, 50),
    "standby-redis-hangs": Fault(host.standby_redis_hangs, Uses.REDUNDANCY, STAYS, 40),
    "writer-agent-hangs": Fault(host.agent_hangs, Uses.WRITER_HOST, MAY_MOVE, host.WATCHDOG + 18),
    "writer-agent-stopped": Fault(host.agent_stopped, Uses.WRITER_HOST, MAY_MOVE),
    "writer-settings-typo": Fault(host.settings_typo, Uses.WRITER_HOST, MAY_MOVE),
    "standby-store-corrupt": Fault(host.store_corrupt, Uses.REDUNDANCY, STAYS),
    "standbys-full": Fault(disk.standbys_full, Uses.REDUNDANCY, STAYS, 32),
    "standbys-full-import": Fault(disk.standbys_full_with_import, Uses.WRITER_HOST, STAYS),
    "all-full": Fault(disk.all_full, Uses.WRITER_HOST, MAY_MOVE),
    "writer-no-inodes": Fault(disk.no_inodes, Uses.WRITER, _recovers(25), 30),
    "writer-uploads-read-only": Fault(disk.uploads_read_only, Uses.WRITER, _recovers(25), 30),
    "writer-slow-fsync": Fault(disk.slow_fsync, Uses.WRITER, MAY_MOVE),
    "standby-slow-link": Fault(network.slow_standby, Uses.REDUNDANCY, STAYS),
    "writer-packet-loss": Fault(network.writer_loses_packets, Uses.WRITER_HOST, MAY_MOVE),
    "standby-mtu": Fault(network.standby_black_hole, Uses.REDUNDANCY, STAYS),
    "writer-mtu": Fault(network.writer_black_hole, Uses.WRITER_HOST, MAY_MOVE),
    "writer-no-udp": Fault(network.writer_without_udp, Uses.REDUNDANCY, MAY_MOVE),
    # An app that runs on all hosts waits for no lease, so a failover is as quick as the pause.
    "writer-paused-2s": Fault(host.writer_paused, Uses.WRITER_HOST, STAYS, 2, MAY_MOVE),
    "writer-paused-5s": Fault(host.writer_paused, Uses.WRITER_HOST, MAY_MOVE, 5),
    "standbys-paused-4s": Fault(host.standbys_paused, Uses.REDUNDANCY, STAYS, 4),
    "all-paused-5s": Fault(host.all_paused, Uses.WRITER_HOST, MAY_MOVE, 5),
    "standbys-off": Fault(host.standbys_off, Uses.REDUNDANCY, STAYS),
    "power-cut-writer-stays-off": Fault(
        host.only_standbys_return, Uses.WRITER_HOST, _recovers(60), 60
    ),
    "writer-power-loss": Fault(host.writer_off, Uses.WRITER_HOST, _recovers(15), 16),
    **_overloads(0.5),
    **_overloads(1),
    **_overloads(2),
    **_overloads(5),
    "load-1x-burst": Fault(
        partial(overload.overloaded_with_burst, factor=1),
        Uses.EVERYTHING,
        Limits(writer_changes=0, is_overloaded=True),
    ),
    "configure-in-place": _planned(operations.settings_in_place, pauses=0, writer_changes=0),
    "configure-wrong-health": _planned(operations.wrong_health_url, pauses=0, writer_changes=0),
    "configure-restart": _planned(operations.settings_with_restart, pauses=4, writer_changes=4),
    "configure-run-on": _planned(operations.other_placement, pauses=4, writer_changes=4),
    "restart-rolling": _planned(operations.rolling_restart, pauses=1, writer_changes=0),
    "config-rollback": _planned(operations.new_secret, pauses=2, writer_changes=0),
    # Either of these two may have to deploy a first version.
    "deploy-fails": _planned(operations.script_fails_on_last_node, pauses=3, writer_changes=3),
    "deploy-rollback": _planned(operations.deployment, pauses=3, writer_changes=3),
    "test-passes": _planned(operations.standbys_pass_test, pauses=3, writer_changes=3),
    "test-lacks-program": _planned(operations.standby_lacks_program, pauses=2, writer_changes=2),
    "test-fails": _planned(
        operations.standby_fails_test, pauses=4, writer_changes=4, trial=operations.TRIAL_TIMEOUT
    ),
}


def parse(plan: str) -> list[Fault]:
    """A round's plan is a fault's name, or names joined by `+`. The longest fault comes first."""
    names = plan.split("+")
    if unknown := set(names) - FAULTS.keys():
        raise ValueError(f"unknown faults {sorted(unknown)}; there are {', '.join(FAULTS)}")
    return sorted((FAULTS[name] for name in names), key=lambda fault: -fault.seconds)


def limits_of(faults: list[Fault], run_on: str) -> Limits:
    """A pair may leave no better host, so only the twin limits its waits."""
    if len(faults) == 1:
        return faults[0].limits_for(run_on)
    return Limits(sum(fault.limits_for(run_on).writer_changes for fault in faults))


def pairs(seed: str, count: int) -> list[str]:
    plans = [
        f"{first}+{second}"
        for first, second in itertools.combinations(FAULTS, 2)
        if not FAULTS[first].uses & FAULTS[second].uses
    ]
    random.Random(seed).shuffle(plans)
    return plans[:count]
