"""Faults of hosts whose agents run the database servers."""

import shutil
import signal
import time
from contextlib import contextmanager

from harness import faults
from harness.support import TIMEOUT, Process, parallel


@contextmanager
def freeze_agent(hosts, victim, rng):
    """Stops only the agent. Its database server goes on running."""
    victim.agent.child.send_signal(signal.SIGSTOP)
    yield
    victim.agent.child.send_signal(signal.SIGCONT)


@contextmanager
def freeze_server(hosts, victim, rng):
    pids = faults.freeze([victim.store.server().pid])
    yield
    faults.send(pids, signal.SIGCONT)


@contextmanager
def kill_agent(hosts, victim, rng):
    """Only the agent gets the signal, as from the OOM killer."""
    victim.agent.child.kill()
    victim.agent.child.wait(TIMEOUT)
    yield
    victim.start()


@contextmanager
def kill_server(hosts, victim, rng):
    faults.send(faults.freeze([victim.store.server().pid]), signal.SIGKILL)
    yield


@contextmanager
def kill_host(hosts, victim, rng):
    victim.kill()
    yield
    victim.start()


@contextmanager
def wipe_host(hosts, victim, rng):
    with kill_host(hosts, victim, rng):
        shutil.rmtree(victim.data)
        shutil.rmtree(victim.db.directory)
        victim.store.prepare()
        yield


@contextmanager
def power_cut(hosts, victim, rng):
    lose_power(hosts)
    yield
    parallel(lambda host: host.start(), hosts)


def hang_disk(hosts, victim, rng):
    """No sync of any of the host's processes returns."""
    return delayed_syncs(victim, 300, hosts.directory / "strace.log")


@contextmanager
def delayed_syncs(victim, seconds, log):
    calls = "fsync,fdatasync"
    tracer = Process(log)
    options = ["-f", "-qq", f"--trace={calls}", f"--inject={calls}:delay_enter={seconds}s"]
    tracer.start("strace", *options, *(f"--attach={pid}" for pid in victim.network.pids()))
    try:
        yield
    finally:
        tracer.kill()


def lose_power(hosts):
    for host in hosts:
        host.signal_all(signal.SIGSTOP)
    for host in hosts:
        host.kill()


CRASHES = [kill_agent, kill_server, kill_host, wipe_host]
# These faults take out only one host, so the others must go on writing.
OF_ONE_HOST = [faults.cut, freeze_agent, freeze_server, hang_disk, *CRASHES]
FAULTS = [*faults.OF_NETWORK, freeze_agent, freeze_server, hang_disk, *CRASHES, power_cut]


def inflict(hosts, history, rng, plan):
    """Runs clients on all hosts through each (fault, role) of the plan; role 0 is the writer."""
    with history.clients(hosts.clients()) as progress:
        for fault, role in plan:
            hosts.wait_redundant()
            roles = hosts.roles()
            victim = roles[role]
            faults.log(f"{fault.__name__} of {victim.name}; the writer is {roles[0].name}")
            with fault(hosts, victim, rng):
                if fault in OF_ONE_HOST:
                    history.wait_acknowledged(hosts.clients(hosts.without(victim)))
                else:
                    time.sleep(rng.uniform(2, 5))
                faults.log("healing")
            progress()
    hosts.wait_redundant()
    hosts.check(history)
