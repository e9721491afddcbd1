"""Celery, RQ and PHP's sessions through twenty planned handovers, for `scripts/soak redis`.

QUEUE_PACKAGES names a directory with Celery and RQ. The workers and PHP have default settings.
"""

import itertools
import os
import sys
from collections import Counter
from contextlib import ExitStack
from functools import partial

from harness import faults
from harness.caches import add_redis, hand_over, roles
from harness.support import Process, free_ports, repeating, request, wait, wait_no_findings

HANDOVERS = 20
BACKLOG_MAX = 5
PAGE = """<?php if ($_SERVER['REQUEST_URI'] == '/health') exit('ok');
session_start(); $_SESSION['n'] = ($_SESSION['n'] ?? 0) + 1; usleep(20000); echo $_SESSION['n'];"""
TASKS = """
import os
from celery import Celery

URL = os.environ["REDIS_URL"]
app = Celery("tasks", broker=URL + "/1", backend=URL + "/2")

def record(name):
    with open(os.environ["DONE"], "a") as file:
        file.write(name + "\\n")

@app.task
def work(name):
    record(name)
    return name
"""
# Waiting for Celery's result subscribes to it.
PRODUCER = """
import redis, rq, tasks
from wsgiref.simple_server import make_server

queue = rq.Queue(connection=redis.from_url(tasks.URL))

def application(environ, respond):
    kind, name = environ["PATH_INFO"].split("/")[1:]
    if kind == "rq":
        queue.enqueue("tasks.record", name)
    else:
        assert tasks.work.delay(name).get(timeout=30) == name
    respond("200 OK", [])
    return [b""]

make_server("127.0.0.1", int(tasks.os.environ["PORT"]), application).serve_forever()
"""


def test_planned_handovers_fail_no_request_and_lose_no_task(agents, directory):
    add_redis(agents)
    page = directory / "site/index.php"
    page.parent.mkdir()
    page.write_text(PAGE)
    (directory / "tasks.py").write_text(TASKS)
    (directory / "producer.py").write_text(PRODUCER)
    done = directory / "done"
    done.touch()
    for node in agents:
        sessions = (
            f"-dsession.save_handler=redis -dsession.save_path=tcp://127.0.0.1:{node.redis.port}"
        )
        php = f"env PHP_CLI_SERVER_WORKERS=2 php {sessions} -S 127.0.0.1:{node.app_port}".split()
        node.settings["app"].update(health="/health", command=[*php, str(page)])
    agents.start()
    roles(agents)
    first, second, third = agents
    port = free_ports()
    numbers, views, queued = itertools.count(), Counter(), []

    def start(name, node, *arguments):
        variables = {
            "PYTHONPATH": os.pathsep.join([os.environ["QUEUE_PACKAGES"], str(directory)]),
            "REDIS_URL": f"redis://127.0.0.1:{node.redis.port}",
            "RQ_REDIS_URL": f"redis://127.0.0.1:{node.redis.port}",
            "DONE": str(done),
            "PORT": str(port),
        }
        process = Process(directory / f"{name}.log")
        stack.callback(process.kill)
        process.start(sys.executable, *arguments, env=variables)
        return process

    def view(node):
        cookie = {"Cookie": f"PHPSESSID={node.name:0>26}"}
        views[node.name] += 1
        assert request(node.proxy, "/", headers=cookie).expect(200).text == str(views[node.name])

    def enqueue(kind):
        # RQ forks for each job, so it cannot keep up.
        if kind == "rq" and len(queued) > len(done.read_text().split()) + BACKLOG_MAX:
            return
        name = f"{kind}-{next(numbers)}"
        request(port, f"/{kind}/{name}").expect(200)
        queued.append(name)

    with ExitStack() as stack:
        programs = [
            start("celery", first, "-m", "celery", "-A", "tasks", "worker", "-c", 2, "-l", "INFO"),
            start("rq", second, "-m", "rq.cli", "worker"),
            start("producer", third, "-m", "producer"),
        ]
        wait(lambda: "ready." in programs[0].log.read_text())
        wait(enqueue, "celery")
        term = first.redis.status()["failover"]["term"]
        actions = [partial(view, node) for node in agents]
        with repeating(*actions, partial(enqueue, "celery"), partial(enqueue, "rq")) as progress:
            for _ in range(HANDOVERS):
                hand_over(agents, roles(agents)[1 + len(queued) % 2])
                progress()
        wait(lambda: set(queued) <= set(done.read_text().split()))
        assert all(program.running for program in programs)
        for program in programs:
            output = program.log.read_text()
            assert "Traceback" not in output and "lost" not in output, output[-3000:]
    assert sorted(done.read_text().split()) == sorted(queued)
    assert first.redis.status()["failover"]["term"] == term + HANDOVERS
    wait_no_findings(first.api)
    faults.log(f"{views.total()} page views and {len(queued)} tasks")
