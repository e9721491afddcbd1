"""`uninstall` in every role, and under faults. Run by `scripts/soak lifecycle`.

RELEASED_AGENT names the binary of the release e855312c, and PRE_JOURNAL_RELEASED_AGENT that of
542483ad, whose set-up keeps no journal.
"""

import os
import shutil

import pytest

from apps import order_shop
from harness.steps.systemd import detect
from harness.support import wait
from harness.together.snapshots import files, snapshot
from harness.together.stack import token
from lifecycle.steps import (
    CONFIG,
    assert_as_before,
    assert_no_site,
    assert_plain_server_has,
    configure,
    place_orders,
    servers,
    uninstall_writer,
)


def reboot(host):
    host.shut_down()
    host.boot()


def test_a_joined_host_that_is_the_writer_becomes_the_plain_server(engine, directory):
    with servers(directory, engine, 3) as stack:
        first, second, third = stack.hosts
        before = snapshot(second)
        stack.form_cluster()
        place_orders(first, "a")
        assert "is the writer" in second.agent("uninstall --yes --as writer").expect(1)
        first.agent(f"handover {second.name}").expect()
        place_orders(third, "b")
        stack.wait_well()
        uninstall_writer(second, before)
        assert_plain_server_has(second, {"a", "b"})

        for host in first, third:
            print(host.agent("uninstall --yes").expect())
            assert_no_site(host)
        for host in first, second:
            reboot(host)
        assert_plain_server_has(second, {"a", "b"})
        assert_no_site(first)


def test_a_host_that_was_removed_while_it_was_off_can_be_uninstalled(engine, directory):
    with servers(directory, engine, 3) as stack:
        first, _, third = stack.hosts
        stack.form_cluster()
        third.shut_down()
        first.agent(f"remove {third.name} --yes").expect()
        third.boot()
        # It learns of its removal, and stops. From then on it refuses to start.
        wait(lambda: "removed from the cluster" in third.journal("--unit=basic-agent"))
        third.sh("systemctl restart basic-agent || true")
        wait(third.sh, "systemctl is-failed basic-agent")
        print(third.agent("uninstall --yes").expect())
        assert_no_site(third)


def test_a_standby_that_cannot_tell_its_cluster_exits_with_1(engine, directory):
    with servers(directory, engine, 2) as stack:
        first, second = stack.hosts
        stack.form_cluster()
        first.destroy()
        said = second.agent("uninstall --yes --as standby").expect(1)
        assert "still counts on this node" in said and "is uninstalled" in said
        assert_no_site(second)


def test_init_takes_up_the_kept_settings(engine, directory):
    with servers(directory, engine, 2) as stack:
        first, second = stack.hosts
        stack.form_cluster()
        stack.back_up()
        job = "--set jobs.tidy.schedule=@daily --set jobs.tidy.command=/bin/true"
        configure(first, f"{job} --set jobs.tidy.user=root")
        place_orders(first, "a")
        for host in second, first:
            print(host.agent("uninstall --yes").expect())
        place_orders(first, "b", port=order_shop.PORT)

        first.sh("sed -i 's/^[*] [*]/7 4/' /etc/cron.d/shop-mail")
        first.sh("chmod 750 /var/lib/shop")
        second.sh("rm -r /var/lib/shop")
        print(first.start(detect(first, "init")).expect())
        taken = second.agent(
            f"join - --detect --service --yes --advertise {first.address}:9400", token(first)
        )
        assert "Nothing was changed" in taken.expect(1)
        print(stack.join(second, first).expect())
        stack.wait_well()
        for host in stack.hosts:
            text = host.sh(f"cat {CONFIG}")
            assert "[jobs.tidy]" in text and "7 4 * * *" in text and "* * * * *" not in text
            assert host.sh("stat -c %a /var/lib/shop") == "750\n"
        first.agent("backup drill").expect()
        first.agent(f"handover {second.name}").expect()
        place_orders(second, "c")
        assert_plain_server_has(second, {"a", "b", "c"})


def mount_release(host, variable):
    shutil.copy(os.environ[variable], host.path(f"/var/{variable}"))
    host.sh(f"mount --bind /var/{variable} /usr/bin/basic-agent")


@pytest.mark.parametrize("release", ["PRE_JOURNAL_RELEASED_AGENT", "RELEASED_AGENT"])
def test_a_cluster_that_a_release_has_set_up(engine, directory, release):
    with servers(directory, engine, 2) as stack:
        first, second = stack.hosts
        before = snapshot(first)
        for host in stack.hosts:
            mount_release(host, release)
        stack.form_cluster()
        place_orders(second, "a")
        if release != "RELEASED_AGENT":
            # An older release upgrades through the last one.
            for host in second, first:
                host.sh("umount --lazy /usr/bin/basic-agent")
                mount_release(host, "RELEASED_AGENT")
                host.sh("systemctl restart basic-agent")
                stack.wait_well(is_upgrading=True)
        for host in second, first:
            host.sh("umount --lazy /usr/bin/basic-agent; systemctl restart basic-agent")
            stack.wait_well(is_upgrading=host is not first)
        if stack.roles()[0] is not first:
            first.agent(f"handover {first.name}").expect()
        print(second.agent("uninstall --yes").expect())
        assert_no_site(second)
        uninstall_writer(first, before)
        assert_plain_server_has(first, {"a"})


def test_a_stopped_agent_leaves_the_role_to_the_operator(engine, directory):
    with servers(directory, engine, 2) as stack:
        first, second = stack.hosts
        before = snapshot(first)
        stack.form_cluster()
        place_orders(first, "a")
        second.destroy()
        first.sh("systemctl stop basic-agent")
        unchanged = files(first)
        assert "--as standby" in first.agent("uninstall --yes").expect(1)
        assert "--lose-writes" in first.agent("uninstall --yes --as writer").expect(1)
        assert files(first) == unchanged
        uninstall_writer(first, before, "--as writer --lose-writes")
        assert_plain_server_has(first, {"a"})


@pytest.mark.parametrize("fault", ["kill", "power"])
def test_an_interrupted_uninstall_is_finished(engine, directory, fault):
    with servers(directory, engine, 1) as stack:
        [host] = stack.hosts
        before = snapshot(host)
        stack.form_cluster()
        place_orders(host, "a")
        command = host.start("basic-agent uninstall --yes")
        wait(lambda: not host.processes("agent"))
        if fault == "kill":
            assert command.kill()
        else:
            host.destroy()
            host.boot()
            print(host.agent("uninstall --yes").expect())
        assert_plain_server_has(host, {"a"})
        wait(assert_as_before, host, before, command.text)
