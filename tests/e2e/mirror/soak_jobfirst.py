"""Types the Chinese pages' commands on one server and on empty hosts. Run by `scripts/soak mirror`.

The stack has JobFirst's shape: seven programs, MariaDB, PostgreSQL, Redis and nginx. Visitors write
to all of its stores throughout. The times are printed, and not asserted.
"""

import re
import time
import tomllib
from contextlib import closing, contextmanager

import pytest

from harness.steps.manual import CONFIRMATIONS, OPERATOR, Page, add_operator, give, type_in
from harness.steps.recipes import CHINESE, read_recipe
from harness.steps.systemd import report
from harness.support import parallel, wait
from harness.together.stack import CREDENTIALS, OUTSIDE, Members, QuietBucket
from mirror import jobfirst
from mirror.jobfirst import GO_PROGRAMS, RESUMES
from mirror.servers import STORAGE, apt, get, wait_settled

RELEASES = f"{STORAGE}/releases"
# The pages test a new host in a step of its own.
WITHOUT_TEST = CONFIRMATIONS | {"Type yes to test:": "no"}


@pytest.fixture
def outside(switch):
    return switch.attach("outside", OUTSIDE)


@pytest.fixture
def bucket(outside):
    with outside:
        bucket = QuietBucket(address=outside.address)
    with closing(bucket):
        yield bucket


@pytest.fixture
def visitors(outside):
    with closing(jobfirst.Visitors(outside)) as visitors:
        yield visitors


def page(name):
    return Page(f"agent/docs/zh/{name}")


def type_block(host, name, words, replacements=None):
    """Types a whole shell block of a page, because some have loops and here-documents."""
    blocks = re.findall(r"^```sh\n(.*?)^```", (CHINESE / name).read_text(), re.M | re.S)
    [block] = [block for block in blocks if words in block]
    for placeholder, value in (replacements or {}).items():
        assert placeholder in block
        block = block.replace(placeholder, value)
    return type_in(host, block)


@contextmanager
def timed(what):
    began = time.monotonic()
    yield
    print(f"JobFirst: {what} took {time.monotonic() - began:.0f} s")


def replies_for(printed):
    """The operator pastes the token that a command has printed."""
    return WITHOUT_TEST | {"Paste the join token": re.findall(r"\bba1\.\S+", printed)[-1]}


def make_empty(host):
    """The test's system comes with servers, which a new host lacks."""
    apt(host, "purge 'postgresql*' 'mariadb*' 'redis*'")
    add_operator(host)


def wait_well(cluster):
    """Returns the writer, once it is that of both servers and all other hosts are in sync."""

    def writer():
        Members(cluster).delete_saved_copies()
        status = report(cluster[0], "database --name ai status")
        assert status["writer"] == report(cluster[0], "database status")["writer"]
        assert len(status["failover"]["standbys"]) == len(cluster) - 1
        return next(host for host in cluster if host.name == status["writer"])

    wait(writer)
    wait_settled(cluster)
    return wait(writer)


def programs(host, visitors):
    """What the programs of one host say of themselves. Its own port is not passed through."""

    # A request that fails may have stored its id, so each attempt has a new one.
    def ask():
        return host.request(f"/api/v1/marks/{visitors.new_id()}", "", port=8080).expect(200).json()

    return wait(ask)


def releases(cluster, visitors):
    """The release of each host, on which all of its Go programs must agree."""
    found = []
    for host in cluster:
        said = programs(host, visitors)
        [release] = {said[name]["release"] for name in GO_PROGRAMS}
        found.append(release)
    return found


def prepare_server(host):
    add_operator(host)
    jobfirst.install_servers(host)
    for release in "v43", "v42", "v41":
        jobfirst.build(host, release)
        type_block(host, "deploy.md", "tar --create", {"v41": release})
        host.sh(f"install -D -t {RELEASES} /home/{OPERATOR}/{release}.tar.gz")
    type_in(host, "mkdir old; echo logo >old/logo.png")
    type_block(host, "services.md", "useradd")
    type_block(host, "services.md", "/srv/configs")
    type_block(host, "services.md", "OLD_UPLOADS", {"OLD_UPLOADS": "old", "RESUMES": RESUMES})
    type_block(host, "services.md", "Description=Basic Server")
    type_block(host, "services.md", "Description=JobFirst")
    type_block(host, "services.md", "enable --now basic-server")
    type_block(host, "services.md", "AI_SOURCE", {"AI_SOURCE": jobfirst.AI_SOURCE})
    jobfirst.copy_driver(host)
    type_block(host, "services.md", "AI_MAIN", {"AI_MAIN": jobfirst.AI_MAIN})
    wait(get, host, "/api/v1/marks")
    assert type_block(host, "services.md", "http_code").count(" 200") == 7


def set_up(cluster, visitors):
    first, second, third = cluster
    visitors.add(first)
    visitors.wait_served([first])
    with timed("the set-up"):
        own = {"10.0.0.1": first.address, "RESUMES": RESUMES}
        # All hosts share one machine, so a slow response must not look like a failure.
        own["--run-on all"] = "--run-on all --set app.probe_timeout=5s"
        replies = replies_for(type_block(first, "setup.md", "setup --app", own))
        join = "sudo basic-agent setup -"
        assert join in page("setup.md").examples
        parallel(lambda host: type_in(host, join, replies), [second, third])
        type_block(second, "setup.md", "services.unified-auth.health")
        wait_well(cluster)
    assert "1 host may fail" in type_block(third, "setup.md", "basic-agent apps")
    visitors.add(second, third)
    visitors.wait_served(cluster)
    for host in cluster:
        assert_is_the_server(host, visitors)
        assert_has_the_recipe(host)
    assert "resume-service starts" in type_in(third, page("logs.md").example("service:"))
    assert type_block(first, "failover.md", "handover --test").count("is proven") == 2


def assert_is_the_server(host, visitors):
    assert get(host, "/") == jobfirst.FRONT_PAGE
    assert {each["zone"] for each in programs(host, visitors).values()} == {"CST"}
    host.sh("test -e /srv/jobfirst/company-service/uploads/logo.png")
    visitors.assert_nothing_lost(host)


def assert_has_the_recipe(host):
    settings = tomllib.loads(host.sh("cat /etc/basic-agent/basic-agent.toml"))
    # A joining host lists the directories by name, and their order has no meaning.
    settings["app"]["directories"].sort()
    recipe, further = (
        read_recipe(title, CHINESE / "recipe.md")
        for title in ("JobFirst 配置示例", "AI 服务和镜像")
    )
    assert settings["routes"] == recipe["routes"]
    # Behind a web server, the agent's URL for the app is that server's.
    recipe["app"]["url"] = "http://127.0.0.1:80"
    assert settings["app"].items() >= (recipe["app"] | further["app"]).items()
    for name, service in (recipe["services"] | further["services"]).items():
        assert settings["services"][name].items() >= service.items()
    assert "health" not in settings["services"]["ai-service"]
    # A joining host has another name for its copy of the password's file.
    for key in "url", "data_dir":
        assert settings["databases"]["ai"][key] == further["databases"]["ai"][key]


def release(cluster, visitors):
    first, _, third = cluster
    deploy = page("deploy.md")
    script = deploy.example("#!/bin/sh", {"https://example.org/jobfirst": f"file://{RELEASES}"})
    first.write("/usr/local/bin/update-jobfirst", script)
    type_block(first, "deploy.md", "--set deploy.update")
    type_block(first, "deploy.md", "deploy v41")
    assert releases(cluster, visitors) == ["v42"] * 3
    for decision, result in ("--rollback", "v42"), ("--continue", "v43"):
        wait_well(cluster)
        type_block(first, "deploy.md", "--pause")
        running = releases(cluster, visitors)
        assert sorted(running) == ["v42", "v42", "v43"]
        visitors.wait_releases("v42", "v43")
        type_block(first, "deploy.md", "weight n2", {"n2": cluster[running.index("v43")].name})
        type_in(third, deploy.mentioned(f"sudo basic-agent deploy {decision}"))
        assert releases(cluster, visitors) == [result] * 3
    wait_well(cluster)
    type_block(first, "deploy.md", "deploy --rollback")
    assert releases(cluster, visitors) == ["v42"] * 3
    visitors.assert_nothing_lost(first)


def change_settings(cluster, visitors):
    def greetings(name):
        return [programs(host, visitors)[name]["greeting"] for host in cluster]

    writer = wait_well(cluster)
    give(writer, "new.env", f"{jobfirst.ENVIRONMENT}GREETING=gray\n")
    with timed("a gray change of .env"):
        type_block(writer, "deploy.md", "--promote", {"n2": cluster[1].name})
        wait(lambda: greetings("basic-server") == ["gray"] * 3)

    writer = wait_well(cluster)
    with timed("a change of the services' settings file"):
        writer.sh("echo GREETING: mirrored >>/srv/configs/jobfirst-core-config.yaml")
        restart = page("routine.md").mentioned("sudo basic-agent restart 节点名")
        type_in(writer, restart.replace("节点名", writer.name))
        type_block(writer, "routine.md", "basic-agent mirror")
        wait(lambda: greetings("job-service") == ["mirrored"] * 3)


def fail_over(cluster, visitors):
    """Cuts the writer's power, and returns that host."""
    lost = wait_well(cluster)
    left = Members(cluster).others(lost)
    visitors.wait_served(cluster)
    with timed("the recovery from a failover"):
        lost.destroy()
        visitors.wait_served(left)
    for host in left:
        visitors.assert_nothing_lost(host)
    return lost


def replace(cluster, lost, new, visitors):
    """Returns the hosts of the cluster."""
    left = Members(cluster).others(lost)
    routine, name = page("routine.md"), {"n2": lost.name}
    type_in(left[0], routine.example("remove n2", name))
    replies = replies_for(type_in(left[0], routine.example("basic-agent token")))
    with timed("the replacement of a host"):
        join = routine.example("setup - --id", {"n2": new.name})
        type_in(new, join, replies)
        wait_well([*left, new])
    visitors.add(new)
    test = routine.mentioned("sudo basic-agent handover --test n2")
    assert "is proven" in type_in(new, test.replace("n2", new.name))
    assert_is_current(new, visitors)
    return [*left, new]


def assert_is_current(host, visitors):
    assert_is_the_server(host, visitors)
    assert releases([host], visitors) == ["v42"]
    said = programs(host, visitors)
    assert [said[it]["greeting"] for it in ("basic-server", "job-service")] == ["gray", "mirrored"]


def move_to_standby_site(cluster, site, bucket, visitors):
    writer = wait_well(cluster)
    give(writer, "storage.credentials", CREDENTIALS)
    endpoint = {"--region": f"--endpoint {bucket.url} --region"}
    type_block(writer, "backup.md", "backup setup", endpoint)
    give(site, "recovery.key", writer.sh(f"cat /home/{OPERATOR}/recovery.key"))
    type_block(site, "standby-site.md", "--follow", {"10.1.0.1": site.address})
    wait(lambda: "warning:" not in type_block(site, "standby-site.md", "basic-agent status"))
    visitors.wait_served(cluster)
    for host in *Members(cluster).others(writer), writer:
        type_in(host, page("standby-site.md").mentioned("sudo systemctl stop basic-agent"))
    assert "stopped cleanly" in type_block(site, "standby-site.md", "backup promote")
    visitors.add(site)
    visitors.wait_served([site])
    assert_is_current(site, visitors)


def test_jobfirst_by_the_chinese_pages(hosts, bucket, visitors):
    first, second, third, new, site = everyone = hosts(5)
    parallel(lambda host: (prepare_server if host is first else make_empty)(host), everyone)
    cluster = [first, second, third]
    set_up(cluster, visitors)
    release(cluster, visitors)
    change_settings(cluster, visitors)
    lost = fail_over(cluster, visitors)
    cluster = replace(cluster, lost, new, visitors)
    move_to_standby_site(cluster, site, bucket, visitors)
    type_block(site, "uninstall.md", "basic-agent uninstall")
    visitors.wait_served([site])
    assert_is_current(site, visitors)
