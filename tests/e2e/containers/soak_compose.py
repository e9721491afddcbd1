"""Unchanged Compose projects on three hosts with Docker. Run by `scripts/soak containers`."""

import itertools
import re
import statistics
import time
from contextlib import suppress

import pytest

from containers.docker import SHARED, docker_hosts
from containers.hosts import APP, PROXY
from containers.projects import PROJECTS
from containers.steps import INIT, set_up, start_alone, wait_settled, writer_of
from harness.servers.bucket import Bucket
from harness.steps.backups import restorable_moment
from harness.support import parallel, repeating, wait


@pytest.fixture
def boot(directory):
    with docker_hosts(directory) as boot:
        yield boot


class Visitors:
    """Stores names through the proxy of any host that is up, and remembers those that got 200."""

    def __init__(self, hosts):
        self.hosts, self.stored, self.failures = hosts, {"old"}, 0
        self.numbers = itertools.count()

    def visit(self):
        name = f"order{next(self.numbers)}"
        host = next(it for it in self.hosts if it.container.running)
        time.sleep(0.1)
        with suppress(Exception):
            host.request(PROXY, f"/{name}", "").expect(200)
            return self.stored.add(name)
        self.failures += 1
        return False

    def assert_nothing_lost(self, host, is_recovered=False):
        """A backup has Redis only as of its last snapshot."""
        stored = set(self.stored)
        for kind, names in wait(lambda: host.request(PROXY, "/all").expect(200).json()).items():
            expected = {"old"} if is_recovered and kind == "keys" else stored
            assert expected - set(names) == set(), kind


def assert_one_worker(hosts):
    """The hosts' workers have taken turns."""
    ticks = sorted(
        (float(line), host.name)
        for host in hosts
        for line in host.path("ticks/ticks").read_text().split()
    )
    turns = [list(own) for _, own in itertools.groupby(ticks, lambda tick: tick[1])]
    assert all(len(turn) > 3 for turn in turns), [(it[0], len(it)) for it in turns]


def page_time(host, port):
    def once():
        began = time.perf_counter()
        host.request(port, "/all").expect(200)
        return time.perf_counter() - began

    return statistics.median(once() for _ in range(100))


def test_the_hosts_are_isolated(boot):
    first, second = boot(2)
    first.sh("docker volume create own")
    assert second.sh("docker volume ls --quiet") == ""
    assert first.sh("ip route show default") == ""
    settings = "net/ipv4/ip_forward kernel/panic vm/swappiness fs/file-max"
    assert first.sh(f"cd /proc/sys; find {settings} -writable") == "net/ipv4/ip_forward\n"


@pytest.mark.parametrize("name", PROJECTS)
def test_a_project_lives_on_three_hosts(boot, name):
    project = PROJECTS[name]
    hosts = boot(3)
    store, key = f"{SHARED}/backups", f"{SHARED}/backup.key"
    hosts[0].write(key, "k" * 32, 0o600)
    backup = {"dir": store, "key_file": key, "continuous": "true"}
    set_up(hosts, project, " ".join(f"--set backup.{it}={value}" for it, value in backup.items()))
    for host in hosts:
        host.write("ticks/ticks", "")
    visitors = Visitors(hosts)

    with repeating(visitors.visit) as progress:
        lost = writer_of(hosts)
        lost.destroy()
        progress()
        lost.boot()
        lost.start_agent()
        writer = wait_settled(hosts, project)
        assert writer is not lost
        visitors.assert_nothing_lost(lost)

        for words in ("up -d", "pull --ignore-pull-failures", "logs", "restart", "down", "up -d"):
            for host in (lost, writer):
                host.compose(words)
                progress()
                writer = wait_settled(hosts, project)
        assert "serving" in writer.sh("basic-agent logs --source app") or name == "wordpress"
        for host in (lost, writer):
            host.stop_engine()
            progress()
            wait(lambda host=host: "container-unavailable" in str(host.findings()))
            host.start_engine()
            writer = wait_settled(hosts, project)
        if project.query:
            assert all(int(it.compose(f"exec -T db {project.query}")) > 10 for it in hosts)
            refusal = writer.compose(f"exec -T web {project.wrong_login}", code=None)
            assert re.search("password authentication failed|Access denied", refusal), refusal

        assert "localhost/shop:3" in writer.sh("basic-agent deploy 3", code=1)
        writer = wait_settled(hosts, project)
        failures = visitors.failures
        writer.sh("basic-agent deploy 2")
        writer = wait_settled(hosts, project)
        assert visitors.failures == failures
        assert writer.request(PROXY, "/version").json() == "2"
        assert writer.sh("basic-agent exec -- printenv VERSION") == "2\n"
    visitors.assert_nothing_lost(writer)
    assert_one_worker(hosts)

    restorable_moment(writer)
    parallel(lambda host: host.destroy(), hosts)
    [new] = boot(1)
    project.install(new)
    new.sh(
        f"basic-agent init --recover {store} --key-file {key} --yes --advertise {new.address}:9400"
    )
    new.start_agent()
    visitors.assert_nothing_lost(new, is_recovered=True)


def test_a_project_reaches_the_database_that_a_dump_has_restored(boot):
    project = PROJECTS["shop"]
    [host] = boot(1)
    store, key = f"{SHARED}/dumps", f"{SHARED}/backup.key"
    host.write(key, "k" * 32, 0o600)
    start_alone(host, project)
    host.sh(f"{INIT} --set backup.dir={store} --set backup.key_file={key}")
    host.start_agent()
    wait(host.sh, f"ls {store}/*.backup")
    host.destroy()
    [new] = boot(1)
    project.install(new)
    new.sh(
        f"basic-agent init --recover {store} --key-file {key} --yes --advertise {new.address}:9400"
    )
    new.start_agent()
    Visitors([new]).assert_nothing_lost(new, is_recovered=True)


def test_a_page_takes_about_as_long_as_before(boot):
    """Prints the figure, and checks that the servers have kept the project's options."""
    [host] = boot(1)
    start_alone(host, PROJECTS["shop"])
    before = page_time(host, APP)
    host.sh(INIT)
    host.start_agent()
    wait(lambda: host.request(PROXY, "/all").expect(200))
    after = page_time(host, PROXY)
    print(f"a page took {before * 1000:.1f} ms, and takes {after * 1000:.1f} ms")
    assert host.compose("exec -T db psql -U shop -Atc 'show max_connections'") == "77\n"
    assert "NOAUTH" in host.compose("exec -T redis redis-cli ping", code=None)
    # The image trusts its own loopback address, which is now the host's.
    client = (
        "docker run --rm --network host localhost/postgres psql -w -h 127.0.0.1 -p 9432 -U shop"
    )
    assert "no password supplied" in host.sh(client, code=2)


def test_a_start_without_the_override_runs_no_second_server(boot):
    project = PROJECTS["shop"]
    hosts = boot(3)
    set_up(hosts, project)
    visitors = Visitors(hosts)
    with repeating(visitors.visit) as progress:
        for words in ("-f compose.yaml up -d", "down --volumes"):
            for host in hosts[:2]:
                host.compose(words, code=None)
                wait(lambda host=host: "container-repaired" in str(host.findings()))
                progress()
                wait_settled(hosts, project)
    visitors.assert_nothing_lost(hosts[0])
    hosts[0].sh("basic-agent database verify")


def test_backups_drills_and_a_new_image_of_the_database(boot, request):
    project = PROJECTS["shop"]
    [host] = boot(1)
    start_alone(host, project)
    host.sh(INIT)
    host.start_agent()
    with host.network:
        bucket = Bucket()
    request.addfinalizer(bucket.close)
    host.write("credentials", "aws_access_key_id = first\naws_secret_access_key = x\n", 0o600)
    flags = f"--endpoint {bucket.url} --credentials-file credentials"
    host.sh(f"basic-agent backup setup s3://bucket/shop {flags}")
    host.request(PROXY, "/kept", "").expect(200)
    moment = restorable_moment(host)
    host.request(PROXY, "/undone", "").expect(200)
    wait(host.sh, f"basic-agent restore --at {moment} --yes")
    assert sorted(wait(lambda: host.request(PROXY, "/all").json())["rows"]) == ["kept", "old"]

    def use_image(version):
        script = f"printf '#!/bin/sh\\necho postgres {version}' >/usr/local/bin/postgres"
        lines = f"RUN {script}; chmod +x /usr/local/bin/postgres" if version else "RUN touch /new"
        host.build("localhost/newer", "FROM localhost/postgres", lines)
        text = project.files["compose.yaml"].replace("localhost/postgres", "localhost/newer")
        host.write("shop/compose.yaml", text)
        host.compose("up -d")
        wait(lambda: "restart the agents one at a time" in str(host.findings()))
        host.stop_agent()
        host.start_agent()
        assert "kept" in wait(lambda: host.request(PROXY, "/all").json())["rows"]

    use_image("99.1")
    wait(lambda: "another major version" in str(host.findings()))
    use_image(None)
    host.sh("test -e basic-agent-data/images/db/root/new")
    assert "restart-required" not in str(host.findings())


IDLE = "stop_signal: SIGKILL, command: sleep 600"
BAD_INPUT = {
    f"events: {{image: localhost/clickhouse-server, {IDLE}}}": "the service events would lose",
    "other: {image: localhost/redis}": "replicates one such server",
    f"cache: {{image: localhost/base, {IDLE}, volumes: [/files]}}": "cache:/files is an anonymous",
    f"cache: {{image: localhost/base, {IDLE}, volumes: ['far:/files']}}": "a driver or options",
    "cms: {image: localhost/base, stop_signal: SIGKILL, "
    "command: sh -c 'mkdir /media/x; touch /media/x/a.png; sleep 600'}": "in the container cms",
}


def test_state_that_would_be_lost_is_refused_and_nothing_changes(boot):
    project = PROJECTS["shop"]
    [host] = boot(1)
    start_alone(host, project)
    host.build("localhost/clickhouse-server", "FROM localhost/base")
    volume = "far: {driver_opts: {type: tmpfs, device: tmpfs}}"
    for service, expected in BAD_INPUT.items():
        text = f"services: {{{service}}}\nvolumes: {{{volume}}}\n"
        host.write("shop/compose.override.yaml", text)
        host.compose("up -d --force-recreate --remove-orphans")
        wait(lambda: host.request(APP, "/all").expect(200))
        before = host.sh("docker ps --quiet; ls -A . shop")
        said = host.sh(INIT, code=1)
        assert expected in said and "Nothing was changed" in said, said
        assert host.sh("docker ps --quiet; ls -A . shop") == before
