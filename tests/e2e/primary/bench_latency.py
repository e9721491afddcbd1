"""Measures a Django page of 30 queries on hosts that are apart: run `scripts/bench latency`.

It compares `primary` with one plain server, and with `strategy = "round-robin"`. Each app has one
worker, and the clients use all proxies alike. All hosts share this machine's cores.

BENCH_LATENCY_MS  the round trip between two hosts (2.5)
BENCH_SECONDS     length of each run (5)
BENCH_CLIENTS     clients at saturation (24)
BENCH_ROUNDS      rounds, each of which runs every arrangement (3)
"""

import itertools
import os
import statistics
import time
from collections import Counter, defaultdict
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import pytest

from apps.django_app import Project
from harness.cluster import Cluster, hosts_of
from harness.engines import SERVERS
from harness.faults.delay import apart
from harness.nodes import Node
from harness.stores import ManagedServer
from harness.support import request, wait

LATENCY_MS = float(os.environ.get("BENCH_LATENCY_MS", 2.5))
SECONDS = float(os.environ.get("BENCH_SECONDS", 5))
CLIENTS = int(os.environ.get("BENCH_CLIENTS", 24))
ROUNDS = int(os.environ.get("BENCH_ROUNDS", 3))
WARM_UP_SECONDS = 2
ONE_SERVER, ROUND_ROBIN, DEFAULT = "one server", "round-robin", "default"

MODELS = """
from django.db import models
class Author(models.Model):
    name = models.CharField(max_length=50)
class Note(models.Model):
    author = models.ForeignKey(Author, models.CASCADE)
    text = models.TextField()
"""
# One query for the list and one for each author, as in most pages that nobody has tuned.
URLS = """
from django.http import HttpResponse
from django.template import Context, Template
from notes.models import Note
PAGE = Template("{% for note in notes %}<p>{{ note.author.name }}: {{ note.text }}{% endfor %}")
def page(request):
    return HttpResponse(PAGE.render(Context({"notes": Note.objects.order_by("id")})))
urlpatterns += [path("notes", page), path("health", lambda request: HttpResponse("up"))]
"""
SETTINGS = """
DEBUG, ALLOWED_HOSTS = False, ["*"]
DATABASES["default"]["CONN_MAX_AGE"] = None
"""
NOTES = 29
ROWS = [
    statement
    for number in range(1, NOTES + 1)
    for statement in (
        f"INSERT INTO notes_author (id, name) VALUES ({number}, 'author {number}')",
        f"INSERT INTO notes_note (author_id, text) VALUES ({number}, 'note {number}')",
    )
]

Entry = tuple[Node, int]


@dataclass
class Run:
    mean_ms: float
    median_ms: float
    p95_ms: float
    per_second: float
    nodes: Counter[str]


def load(entries: Sequence[Entry], clients: int, seconds: float) -> Run:
    """Each client sends its next request as soon as it has a response."""
    began = time.monotonic()

    def client(number: int) -> list[tuple[float, str]]:
        samples = []
        for host, port in itertools.islice(itertools.cycle(entries), number, None):
            with host.network:
                sent = time.monotonic()
                response = request(port, "/notes").expect(200)
                received = time.monotonic()
            assert response.text.count("<p>author") == NOTES
            if received > began + seconds:
                break
            samples.append(((received - sent) * 1000, response.node or host.name))
        return samples

    with ThreadPoolExecutor(clients) as pool:
        samples = list(itertools.chain.from_iterable(pool.map(client, range(clients))))
    times = sorted(ms for ms, _ in samples)
    assert times, f"no page took less than {seconds} s"
    return Run(
        mean_ms=statistics.mean(times),
        median_ms=statistics.median(times),
        p95_ms=times[len(times) * 95 // 100],
        per_second=len(times) / seconds,
        nodes=Counter(node for _, node in samples),
    )


def install(directory: Path, hosts: Sequence[Node]) -> Project:
    """Creates the project, and its data on each of these hosts."""
    project = Project(directory / "project", hosts[0].db)
    project.append("website/settings.py", SETTINGS)
    project.append("website/urls.py", URLS)
    project.append("notes/models.py", MODELS)
    for host in hosts:
        host.store.create()
        with host.store.by_hand() as db, host.network:
            project.migrate(host, "")
            db.sql(*ROWS)
    return project


def report(runs: dict[tuple[str, int], list[Run]]) -> None:
    def row(title: str, clients: int, field: str) -> None:
        print(title)
        base = [getattr(run, field) for run in runs[ONE_SERVER, clients]]
        for name in (ONE_SERVER, ROUND_ROBIN, DEFAULT):
            values = [getattr(run, field) for run in runs[name, clients]]
            ratio = statistics.median(a / b for a, b in zip(values, base, strict=True))
            each = " ".join(f"{value:7.1f}" for value in values)
            print(f"  {name:12} {each}   {ratio:5.2f}x")

    print(f"\n{LATENCY_MS} ms between hosts: each round, and the median ratio to one server")
    row("One client, mean ms", 1, "mean_ms")
    row("One client, median ms", 1, "median_ms")
    row("One client, p95 ms", 1, "p95_ms")
    row(f"{CLIENTS} clients, requests per second", CLIENTS, "per_second")
    for clients in (1, CLIENTS):
        nodes = sum((run.nodes for run in runs[DEFAULT, clients]), Counter[str]())
        print(f"Requests per node by default, {clients} at once:", dict(sorted(nodes.items())))


@pytest.mark.engines(*SERVERS)
def test_a_page_of_30_queries(managed: Cluster, engine: str, directory: Path) -> None:
    with (
        hosts_of(directory / "alone", engine, ManagedServer, count=1) as [alone],
        apart(managed, LATENCY_MS),
    ):
        project = install(directory, [managed[0], alone])
        alone.db.start()
        for host in (*managed, alone):
            with host.network:
                project.serve(host, threads=1)
                wait(request, host.app_port, "/health")
            # At saturation a probe waits in the one worker's queue, whatever the strategy.
            host.settings["app"].update(health="/health", probe_timeout="10s")
        managed.start()
        writer = managed.roles()[0]
        proxies = [(host, host.proxy) for host in managed]

        def arrange(name: str) -> list[Entry]:
            if name == ONE_SERVER:
                return [(alone, alone.app_port)]
            writer.cli("strategy", name)
            for host in managed:
                wait(
                    lambda it: bool(it.get("/v1/proxy").json()["decision"]) != (name == DEFAULT),
                    host,
                )
            return proxies

        runs: dict[tuple[str, int], list[Run]] = defaultdict(list)
        for _, name in itertools.product(range(ROUNDS), (ONE_SERVER, ROUND_ROBIN, DEFAULT)):
            entries = arrange(name)
            for clients in (CLIENTS, 1):
                load(entries, clients, WARM_UP_SECONDS)
                runs[name, clients].append(load(entries, clients, SECONDS))
        assert managed.roles()[0] is writer
        report(runs)
