"""All hosts are lost, and a new one is recovered from the backup."""

import re
import time

from harness.together.polling import until
from harness.together.report import Level, Report, log, one_line, timestamp
from harness.together.stack import Stack
from harness.together.traffic import Traffic, everything, parts_of_an_order


def check_recovery(stack: Stack, traffic: Traffic, report: Report) -> None:
    """Ends the traffic and the cluster."""
    host = stack.hosts[0]
    traffic.close()
    acknowledged = {write.order for write in traffic.acknowledged()}
    until(lambda: not everything(host)["queued"])
    before = everything(host)
    installed = host.release(), host.secret()
    await_backup(stack)
    for each in stack.hosts:
        each.destroy()
    stack.heartbeats.members.clear()
    host.reinstall()

    command = stack.recover(host)
    said = re.sub(r"ba1\.\S+", "TOKEN", command.text)
    log(f"  ended with {command.code}: {one_line(said, 900)}")
    if command.code != 0:
        report.violation("the recovery has failed")
        return
    after = everything(host)
    # The command says how old its snapshot of Redis is.
    snapshot = re.search(r"Redis is as of (\S+)Z", command.text)
    newer = {it.order for it in traffic.writes if snapshot and timestamp(it.ended) >= snapshot[1]}
    for part in parts_of_an_order(host):
        if lost := (acknowledged & before[part]) - after[part]:
            level = Level.NOTE if part == "key" and lost <= newer else Level.VIOLATION
            examples = sorted(lost)[:5]
            report.add(level, f"the recovery lacks the {part} of {len(lost)} orders: {examples}")
    if (recovered := (host.release(), host.secret())) != installed:
        report.violation(f"the recovery has the release and secret {recovered}, not {installed}")


def await_backup(stack: Stack) -> None:
    """Waits for the log, and for the next snapshot of Redis. The recovery shows what is missing."""
    bucket = stack.bucket
    assert bucket
    now = timestamp(time.time() + 1)
    snapshots = set(bucket.names("/redis/"))
    writer = stack.roles()[0]
    until(lambda: (writer.api("/v1/safety").get("restorable_until") or "") >= now, interval=1)
    until(lambda: set(bucket.names("/redis/")) - snapshots)
