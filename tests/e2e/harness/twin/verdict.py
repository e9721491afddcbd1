"""Compares the cluster with its twin, without IO. Each check yields its violations."""

import itertools
import math
from collections import defaultdict
from collections.abc import Iterable, Iterator

from harness.twin.record import (
    ALLOWANCE,
    DETECTION,
    INTERVAL,
    PROMPT,
    Limits,
    Reason,
    Record,
    Reply,
    Sample,
    Visit,
)

# An exemption outlasts its fault by this many seconds, in which the host's programs start.
STARTUP = 10
# An agent may report a change this long before visitors see it, as while the app starts.
LEAD = 5
# These differ between any two responses, or describe only one connection.
VARYING_HEADERS = ("date", "connection")
# The proxy adds headers whose names begin with these.
AGENT_HEADERS = ("basic-", "x-request-id")


def violations(record: Record, limits: Limits) -> list[str]:
    if not record.visits or not record.samples:
        return ["the round has no visits, or no agent has responded"]
    found = [*_responses(record)]
    if not limits.is_overloaded:
        found += [*_service(record, limits.allowance), *_exemptions(record), *_outages(record)]
    if limits.is_planned:
        found += _failures(record)
    if record.lost:
        found.append(f"{len(record.lost)} acknowledged writes are lost: {record.lost[:10]}")
    if (changes := writer_changes(record)) > limits.writer_changes:
        found.append(f"changes of the writer: {changes}, and the limit is {limits.writer_changes}")
    if (seconds := longest_wait(record)) > limits.wait:
        found.append(f"a visitor waited {seconds:.1f} s, and the limit is {limits.wait} s")
    return found


def summary(record: Record) -> str:
    downtimes = [_downtimes(visits) for visits in _series(record).values()]
    excessive = [(cluster, twin) for cluster, twin in downtimes if cluster > twin + ALLOWANCE]
    cluster, twin = max(excessive or downtimes, default=(0, 0))
    return (
        f"{cluster:.0f} s without service (twin {twin:.0f} s), "
        f"longest wait {longest_wait(record):.1f} s, writer changes {writer_changes(record)}"
    )


def writer_changes(record: Record) -> int:
    """The most that any one agent has seen. Agents learn of a change at different times."""
    seen = defaultdict(list)
    for sample in record.samples:
        if sample.writer:
            seen[sample.host].append(sample.writer)
    counts = (sum(old != new for old, new in itertools.pairwise(names)) for names in seen.values())
    return max(counts, default=0)


def longest_wait(record: Record) -> float:
    """From a request to the cluster until its success, or that of the next one that succeeds."""
    longest = 0.0
    for visits in _series(record).values():
        served = following = math.inf
        for visit in reversed(visits):
            ended = visit.began + visit.cluster.seconds
            # A wait ends with the series, and at the gap that an exemption leaves in it.
            if visit.cluster.is_success or following - visit.began > STARTUP:
                served = ended
            following = visit.began
            longest = max(longest, served - visit.began)
    return longest


def _responses(record: Record) -> Iterator[str]:
    """Server errors are left to `_service`."""
    # A fault does not reach both sites in the same instant, so any status of the twin is right.
    statuses = {(visit.kind, visit.twin.status) for visit in record.visits}
    differences = {}
    for visit in record.visits:
        cluster, twin = visit.cluster, visit.twin
        if not 0 < cluster.status < 500:
            continue
        if cluster.status != twin.status:
            if (visit.kind, cluster.status) not in statuses:
                differences[visit.kind] = f"status: {cluster.status} and {twin.status}"
        elif cluster.body != twin.body:
            differences[visit.kind] = f"body: {cluster.body!r:.80} and {twin.body!r:.80}"
        elif headers := _headers(cluster) ^ _headers(twin):
            differences[visit.kind] = f"headers: {sorted(headers)}"
    for kind, difference in differences.items():
        yield f"{kind}: the cluster and the twin differ in the {difference}"


def _failures(record: Record) -> Iterator[str]:
    if failed := [visit for visit in record.visits if not visit.cluster.is_success]:
        first = min(failed, key=lambda visit: visit.began)
        yield f"{len(failed)} requests failed, first {first.kind} at {first.host}: {first.cluster}"


def _service(record: Record, allowance: float) -> Iterator[str]:
    excesses = defaultdict(list)
    for (kind, host), visits in sorted(_series(record).items()):
        cluster, twin = _downtimes(visits)
        if cluster > twin + allowance:
            excesses[kind].append(f"{cluster:.1f} s at {host} (twin {twin:.1f} s)")
    for kind, texts in excesses.items():
        yield f"{kind}: no service for {', '.join(texts)}"


def _exemptions(record: Record) -> Iterator[str]:
    for exemption in record.exemptions:
        first = exemption.began + exemption.detection
        slow = [
            visit
            for visit in record.visits
            if visit.host == exemption.host and first <= visit.began < exemption.ended - PROMPT
            if visit.twin.is_prompt and not visit.cluster.is_prompt
        ]
        if slow and exemption.reason in (Reason.NO_AGENT, Reason.NO_MAJORITY):
            yield (
                f"{exemption.host} {exemption.reason.value}, and {len(slow)} requests did not "
                f"fail at once, such as {slow[0].kind}: {slow[0].cluster}"
            )


def _outages(record: Record) -> Iterator[str]:
    pages = [visit for visit in record.visits if visit.kind != "static"]
    first = min(visit.began for visit in record.visits) + DETECTION
    last = max(visit.began for visit in record.visits)
    samples = [sample for sample in record.samples if first <= sample.time <= last]
    if silent := [each for each in samples if not each.outage and _is_down(pages, each)]:
        hosts = sorted({sample.host for sample in silent})
        yield f"visitors got no page, and {hosts} reported no outage in {len(silent)} polls"
    carts = [visit for visit in pages if visit.kind == "cart" and not _is_exempt(record, visit)]
    claims = (each for each in samples if each.outage and not _fails_anywhere(carts, each))
    if wrong := [each for each in claims if _is_up(pages, each)]:
        yield f"visitors got their pages, and {wrong[0].host} reported: {wrong[0].outage}"


def _is_down(pages: list[Visit], sample: Sample) -> bool:
    """No address has served any page around that time."""
    ends = (visit.began + visit.cluster.seconds for visit in pages if visit.cluster.is_success)
    return not any(_is_around(sample, end) for end in ends)


def _fails_anywhere(pages: list[Visit], sample: Sample) -> bool:
    """An outage of Redis fails only the pages that use it, and a short one only a few."""
    return any(_is_around(sample, visit.began) and not visit.cluster.is_success for visit in pages)


def _is_up(pages: list[Visit], sample: Sample) -> bool:
    """The agent's own address has served every read around that time."""
    reads = (visit for visit in pages if visit.host == sample.host and visit.kind == "read")
    replies = [visit.cluster for visit in reads if _is_around(sample, visit.began)]
    return bool(replies) and all(reply.is_success and reply.is_prompt for reply in replies)


def _is_around(sample: Sample, time: float) -> bool:
    return sample.time - DETECTION <= time <= sample.time + LEAD


def _series(record: Record) -> dict[tuple[str, str], list[Visit]]:
    """The visits that are not exempt, by kind and host, in the order of time."""
    series = defaultdict(list)
    for visit in sorted(record.visits, key=lambda visit: visit.began):
        if not _is_exempt(record, visit):
            series[visit.kind, visit.host].append(visit)
    return series


def _is_exempt(record: Record, visit: Visit) -> bool:
    ended = visit.began + visit.cluster.seconds
    return any(
        exemption.began <= ended and visit.began <= exemption.ended + STARTUP
        for exemption in record.exemptions
        if exemption.host == visit.host
        if not (exemption.reason is Reason.NO_MAJORITY and visit.kind == "static")
    )


def _downtimes(visits: list[Visit]) -> tuple[float, float]:
    """Of the cluster, and of the twin."""
    cluster = _downtime((visit.began, visit.cluster) for visit in visits)
    return cluster, _downtime((visit.began, visit.twin) for visit in visits)


def _downtime(replies: Iterable[tuple[float, Reply]]) -> float:
    """A failure counts until the next request, and a slow success for its whole wait."""
    total = 0.0
    counted_until = -math.inf
    for began, reply in replies:
        if not (reply.is_success and reply.is_prompt):
            ended = began + (reply.seconds if reply.is_success else INTERVAL)
            total += max(0, ended - max(began, counted_until))
            counted_until = max(counted_until, ended)
    return total


def _headers(reply: Reply) -> set[tuple[str, str]]:
    return {
        (name, value)
        for name, value in reply.headers.items()
        if name not in VARYING_HEADERS and not name.startswith(AGENT_HEADERS)
    }
