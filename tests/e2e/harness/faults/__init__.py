"""Faults of a cluster of hosts. Each lasts for a `with` block, and is healed at its end."""

import os
import random
import shutil
import signal
import time
from contextlib import contextmanager, suppress

from harness.support import TIMEOUT, parallel, run


def log(event):
    print(time.strftime("%T", time.gmtime()), event)


def send(pids, how):
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, how)


def freeze(pids):
    """Stops processes and their descendants, and returns them all.

    A process group is not enough, since each backend of PostgreSQL has its own.
    """
    if not pids:
        return []
    send(pids, signal.SIGSTOP)
    children = run("pgrep", "--parent", ",".join(map(str, pids)), code=None)
    return pids + freeze([int(pid) for pid in children.split()])


def _crash(*processes):
    send(freeze([process.child.pid for process in processes]), signal.SIGKILL)
    for process in processes:
        process.child.wait(TIMEOUT)


@contextmanager
def _frozen(process):
    pids = freeze([process.child.pid])
    try:
        yield
    finally:
        send(pids, signal.SIGCONT)


def cut(hosts, victim, rng):
    return hosts.isolating(victim)


def cut_outgoing(hosts, victim, rng):
    return hosts.dropping(*((victim, other) for other in hosts.without(victim)))


def cut_incoming(hosts, victim, rng):
    return hosts.dropping(*((other, victim) for other in hosts.without(victim)))


def cut_pair(hosts, victim, rng):
    other = rng.choice(hosts.without(victim))
    return hosts.dropping((victim, other), (other, victim))


@contextmanager
def flap(hosts, victim, rng):
    for _ in range(3):
        with hosts.isolating(victim):
            time.sleep(rng.uniform(0.3, 2))
        time.sleep(rng.uniform(0.1, 0.7))
    with hosts.isolating(victim):
        yield


def freeze_agent(hosts, victim, rng):
    return _frozen(victim.agent)


def freeze_database(hosts, victim, rng):
    return _frozen(victim.db.process)


@contextmanager
def kill_agent(hosts, victim, rng):
    _crash(victim.agent)
    yield
    victim.start()


@contextmanager
def kill_database(hosts, victim, rng):
    _crash(victim.db.process)
    yield
    victim.db.start()


@contextmanager
def wipe_agent(hosts, victim, rng):
    with kill_agent(hosts, victim, rng):
        shutil.rmtree(victim.data)
        yield


@contextmanager
def wipe_host(hosts, victim, rng):
    with wipe_agent(hosts, victim, rng):
        _crash(victim.app)
        victim.db.wipe()
        yield


@contextmanager
def power_cut(hosts, victim, rng):
    """Kills every process at once. What they wrote without syncing it survives."""

    def boot(host):
        if host.db.process:
            host.db.start()
        host.start()

    _crash(*(each for host in hosts for each in (host.agent, host.app, host.db.process) if each))
    yield
    parallel(boot, hosts)


OF_NETWORK = [cut, cut_outgoing, cut_incoming, cut_pair, flap]
OF_AGENT = [freeze_agent, kill_agent, wipe_agent, wipe_host]
OF_SERVER = [freeze_database, kill_database]
# These faults take out only one host, so the others must go on writing.
OF_ONE_HOST = [cut, *OF_AGENT, *OF_SERVER]


def deal(seed, engine):
    """The faults for one engine. SQLite, MariaDB and PostgreSQL together get each kind once."""
    rng = random.Random(seed)
    common = [*OF_NETWORK, *OF_AGENT, power_cut]
    rng.shuffle(common)
    deck = common + rng.sample(OF_SERVER, len(OF_SERVER))
    # The faults of a server come last, so that SQLite gets none of them.
    hand = deck[{"sqlite": 0, "mariadb": 1, "mysql": 1, "postgres": 2}[engine] :: 3]
    return rng.sample(hand, len(hand))
