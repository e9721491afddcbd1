"""The verdict on made-up rounds of one minute."""

from dataclasses import replace

import pytest

from harness.twin.catalogue import MAY_MOVE, STAYS, pairs, parse
from harness.twin.record import KINDS, Exemption, Limits, Reason, Record, Reply, Sample, Visit
from harness.twin.verdict import longest_wait, violations

HOSTS = ("n1", "n2")
SECONDS = range(60)
FAULT = range(10, 40)
PAGE = Reply(200, 0.1, "page")
ERROR = Reply(503, 0.1)
TIMEOUT = Reply(0, 10)


def round_with(cluster=PAGE, twin=PAGE, during=FAULT, hosts=HOSTS, kinds=KINDS, outage=()):
    """The visits that the arguments select get these replies, and all others their page."""
    record = Record()
    for second in SECONDS:
        for host in HOSTS:
            record.samples.append(Sample(second, host, "n1", "down" if second in outage else None))
            for kind in KINDS:
                is_selected = second in during and host in hosts and kind in kinds
                replies = (cluster, twin) if is_selected else (PAGE, PAGE)
                record.visits.append(Visit(second, host, kind, *replies))
    return record


def check(record, *expected, limits=STAYS):
    found = violations(record, limits)
    assert len(found) == len(expected), found
    for text, part in zip(found, expected, strict=True):
        assert part in text


def test_a_round_without_observations_fails():
    check(Record(), "no visits")


def test_each_address_and_kind_may_fail_ten_seconds_longer_than_the_twin():
    check(round_with(ERROR, during=range(10, 20)))
    check(round_with(ERROR, ERROR, kinds=["upload"]))
    record = round_with(ERROR, during=range(10, 21), hosts=["n2"], kinds=["upload"])
    check(record, "upload: no service for 11.0 s at n2")


def test_during_a_command_no_request_may_fail_even_if_the_twins_does():
    planned = replace(STAYS, is_planned=True)
    check(round_with(replace(PAGE, seconds=8), during=[10]), limits=planned)
    check(round_with(ERROR, ERROR, during=[10], kinds=["cart"]), "2 requests", limits=planned)


def test_scattered_failures_add_up():
    check(round_with(ERROR, during=SECONDS[::4], kinds=["cart"]), "15.0 s")


def test_overlapping_waits_count_once():
    slow = replace(PAGE, seconds=8)
    check(round_with(slow, during=range(10, 13), kinds=["order"]))
    check(round_with(slow, during=range(10, 14), kinds=["order"]), "11.0 s")


@pytest.mark.parametrize("part, value", [("status", 302), ("body", ""), ("headers", {"age": "1"})])
def test_one_different_response_fails(part, value):
    check(round_with(replace(PAGE, **{part: value}), during=[10], kinds=["read"]), part)


def test_a_lost_write_fails():
    check(replace(round_with(), lost=[("order", 7)]), "lost")


def test_an_outage_is_reported_if_and_only_if_visitors_get_no_page():
    check(round_with(ERROR, ERROR, outage=range(18, 48)))
    check(round_with(ERROR, ERROR, kinds=set(KINDS) - {"static"}), "reported no outage")
    check(round_with(ERROR, ERROR, outage=range(18, 55)), "got their pages")
    check(round_with(ERROR, ERROR, kinds=["upload"], outage=FAULT), "got their pages")
    check(round_with(ERROR, ERROR, kinds=["cart"], outage=FAULT))


def test_a_change_of_the_writer_counts_once_although_agents_see_it_at_different_times():
    record = round_with()
    for host, writer in [("n1", None), ("n1", "n2"), ("n2", "n1"), ("n2", "n2")]:
        record.samples.append(Sample(60, host, writer, None))
    check(record, limits=MAY_MOVE)
    check(record, "changes of the writer: 1")


@pytest.mark.parametrize(
    "reason, reply, expected",
    [
        (Reason.OFF, TIMEOUT, []),
        (Reason.NO_AGENT, ERROR, []),
        (Reason.NO_AGENT, TIMEOUT, ["did not fail at once"]),
        (Reason.NO_MAJORITY, ERROR, ["static: no service"]),
        (Reason.NO_MAJORITY, TIMEOUT, ["static: no service", "did not fail at once"]),
    ],
)
def test_an_exempt_host_still_has_duties(reason, reply, expected):
    record = round_with(reply, hosts=["n1"])
    record.exemptions.append(Exemption("n1", reason, FAULT.start, FAULT.stop))
    check(record, *expected)


def test_an_exemption_covers_no_other_host():
    record = round_with(ERROR, kinds=["read"])
    record.exemptions.append(Exemption("n1", Reason.OFF, FAULT.start, FAULT.stop))
    check(record, "read: no service for 30.0 s at n2")


def test_a_limit_on_the_wait_holds_although_the_twin_fails_too():
    record = round_with(ERROR, ERROR, outage=FAULT)
    assert longest_wait(record) == pytest.approx(30.1)
    check(record, "waited 30.1 s", limits=Limits(1, wait=15))


def test_a_seed_fixes_the_pairs():
    assert pairs("1", 5) == pairs("1", 9)[:5] != pairs("2", 5)
    assert [len(parse(plan)) for plan in pairs("1", 3)] == [2, 2, 2]
