"""The mirror in a cluster that was installed by hand. Run by `scripts/soak mirror`."""

import pytest

from harness.steps.systemd import detect, init, set_up, wait_writer
from harness.support import holds, parallel, repeating, wait
from mirror.servers import (
    STORE,
    files,
    findings,
    get,
    install_shop,
    install_shop_with_servers,
    setup,
    wait_equal,
    wait_settled,
)

TREES = "/srv/shop /etc/shop.env /etc/systemd/system/shop.service*"


@pytest.fixture
def cluster(hosts):
    first, second, third = cluster = hosts(3)
    second.sh("useradd -r takes-the-apps-number")
    parallel(install_shop, cluster)
    token = set_up(first, init(first, 8080, "--database none --set app.mirror=false"))
    for host in second, third:
        set_up(host, detect(host, "join", token=token))
    wait_settled(cluster)
    second.write("/srv/shop/notes", "own")
    assert "/srv/shop/notes (added)" in first.sh("basic-agent configure --mirror --yes")
    assert second.sh(f"cat {STORE}/saved/*/srv/shop/notes") == "own"
    assert files(first, TREES) == files(second, TREES) == files(third, TREES)
    return cluster


def wait_page(host, text):
    wait(lambda: get(host, ":9402/") == text)


def test_changes_by_hand_reach_the_next_writer_and_can_be_taken_back(cluster):
    first, second, third = cluster
    assert f"writer, {first.name}" in wait(second.sh, "cat /run/motd.d/basic-agent")
    first.sh(f"""cd /srv/shop; cp -a releases/1 releases/2; echo v2 >releases/2/VERSION
        ln -sfn releases/2 current; echo KEY=second >/etc/shop.env
        install -d -o shop -m 700 own; cd own
        runuser -u shop -- sh -c 'ln -s /etc/shadow link; cp /bin/true tool; chmod 2755 tool'
        mkdir /etc/systemd/system/shop.service.d
        printf '[Service]\\nNice=3\\n' >/etc/systemd/system/shop.service.d/nice.conf
        basic-agent handover {second.name}; systemctl daemon-reload; chmod 755 tool""")
    wait_page(second, "v2 second")
    assert second.sh("systemctl show -P Nice shop") == "3\n"
    assert second.sh("stat -c %U:%a /srv/shop/own/*").split() == ["shop:777", "shop:755"]
    wait_equal(cluster, TREES)

    third.sh("echo v3 >/srv/shop/current/VERSION")
    wait(lambda: "VERSION (changed)" in findings(first, "mirror-diverged"))
    third.sh("basic-agent mirror --yes")
    wait_page(second, "v3 second")

    before = files(second, TREES)
    second.sh("rm -r /srv/shop/venv")
    wait(third.sh, "test ! -e /srv/shop/venv")
    assert second.name in third.sh("basic-agent mirror --list")
    third.sh("basic-agent mirror --rollback --yes")
    assert all(files(host, TREES) == before for host in cluster)
    wait_settled(cluster)


def test_neither_a_power_cut_nor_a_broken_release_spoils_a_standby(cluster):
    first, second, third = cluster
    # The helper is frozen once it has begun to write, so that the cut always meets it there.
    second.sh("""systemd-run sh -c 'until [ -e /srv/shop/many/xaaaa ]; do sleep 0.01; done
        systemctl kill --signal=STOP "basic-agent-mirror-*"; touch /run/frozen'""")
    first.sh("mkdir /srv/many; cd /srv/many; seq 5000 | split -a4 -l1; mv /srv/many /srv/shop")
    wait(second.sh, "test -e /run/frozen")
    assert len(second.sh("ls /srv/shop/many").split()) < 5000
    second.destroy()
    second.power_on()
    second.wait_booted()
    wait_equal(cluster, TREES)
    second.plug_in()
    wait_settled(cluster)

    first.sh("echo broken >/srv/shop/current/shop.py; systemctl restart shop")
    writer = wait_writer([second, third], "shop")
    wait_page(writer, "v1 first")
    wait(lambda: "shop.py (changed)" in findings(writer, "mirror-diverged"))
    holds(lambda: first.sh("grep broken /srv/shop/current/shop.py"), 2)
    first.sh("basic-agent mirror --rollback --yes; test -e /srv/shop/many")
    wait_equal(cluster, TREES)


@pytest.mark.parametrize("symptom", ["same", "exit"])
def test_a_repair_follows_the_writer_once_the_site_has_failed_there_too(hosts, symptom):
    first, *others = cluster = hosts(2 if symptom == "same" else 3)
    install_shop_with_servers(first)
    if symptom == "exit":
        connect = 'subprocess.check_call(["psql", os.environ["DATABASE_URL"], "-c", ""])'
        first.sh(f"sed -i '1a {connect}' /srv/shop/current/shop.py; systemctl restart shop")
        wait(get, first, "/")
    token = set_up(first, setup(first, "--app-health /orders --set app.start_timeout=10s"))
    for host in others:
        set_up(host, setup(host, token=token))
    wait_settled(cluster)

    first.sh("""runuser -u postgres -- psql -c "alter role shop password 'new'" """)
    wait(first.sh, "! systemctl is-active shop")
    first.sh("sed -i s/:pw@/:mistyped@/ /etc/shop.env")
    wait(lambda: any(":mistyped@" in host.sh("cat /etc/shop.env") for host in others))
    first.sh("sed -i s/:mistyped@/:new@/ /etc/shop.env")
    wait(lambda: get(first, ":9402/orders") == "42")
    wait_equal(cluster, TREES)
    assert not findings(first, "mirror-diverged")


def test_a_broken_release_behind_the_web_servers_redirect_is_reported_and_not_copied(hosts):
    first, second = cluster = hosts(2)
    install_shop_with_servers(first)
    first.sh("""sed -i '/location/i location = / { return 302 /orders; }' \\
        /etc/nginx/sites-available/default; systemctl reload nginx""")
    set_up(second, setup(second, token=set_up(first, setup(first, "--app-health /"))))
    wait_settled(cluster)
    wait(first.sh, "journalctl -u basic-agent | grep 'front page usually responds'")

    first.sh("sed -i s/:pw@/:mistyped@/ /etc/shop.env; systemctl restart shop")
    wait(lambda: "OUTAGE" in second.sh("basic-agent status || true"))
    holds(lambda: ":pw@" in second.sh("cat /etc/shop.env"), 15)
    first.sh("sed -i s/:mistyped@/:pw@/ /etc/shop.env; systemctl restart shop")
    wait_settled(cluster)


def set_up_shop_with_servers(cluster):
    first, *others = cluster
    install_shop_with_servers(first)
    token = set_up(first, setup(first, "--app-health /orders --set app.start_timeout=10s"))
    for host in others:
        set_up(host, setup(host, token=token))
    wait_settled(cluster)


def fail_over_from_a_new_password(cluster, password):
    """Gives it only to the first host's settings. Returns the writer that works without it."""
    first, *others = cluster
    set_up_shop_with_servers(cluster)
    first.sh(f"sed -i s/:pw@/:{password}@/ /etc/shop.env; systemctl restart shop")
    writer = wait_writer(others, "shop")
    wait(lambda: "shop.env (changed)" in findings(first, "mirror-diverged"))
    return writer


def set_password(writer, password):
    writer.sh(f"""runuser -u postgres -- psql -c "alter role shop password '{password}'" """)


@pytest.mark.parametrize("pause", ["none", "until-proven"])
def test_a_password_may_reach_the_settings_before_the_database(hosts, pause):
    first, *others = cluster = hosts(3)
    writer = fail_over_from_a_new_password(cluster, "new")
    # After 30 s, a failure is the new writer's own, so the role moves once more.
    holds(lambda: get(first, ":9402/orders") == "42", 1 if pause == "none" else 35)
    set_password(writer, "new")
    wait(lambda: any(":new@" in host.sh("cat /etc/shop.env") for host in others))
    wait(lambda: get(first, ":9402/orders") == "42")
    wait_equal(cluster, TREES)
    wait(lambda: not findings(first, "mirror-diverged"))


def kill_agent(host):
    """Its unit starts it again."""
    host.sh("systemctl kill --kill-whom=main --signal=KILL basic-agent")


def cut_during_fetch(writer, holder, begin):
    """Adds 60 MB to the holder's changes, and cuts the link once the writer has a third."""
    holder.sh("mkdir /srv/many; cd /srv/many; head -c 60M /dev/urandom | split -b1M")
    writer.sh(f"""nft 'table inet cut {{ chain input {{ type filter hook input priority 0;
        ip saddr {holder.address} quota over 20 mbytes counter drop; }}; }}'""")
    holder.sh("mv /srv/many /srv/shop")
    begin()
    wait(lambda: "packets 0 " not in writer.sh("nft list table inet cut"))


@pytest.mark.parametrize("killed", ["nobody", "writer", "holder"])
def test_withheld_changes_arrive_although_their_fetch_is_interrupted(hosts, killed):
    first, *_ = cluster = hosts(3)
    writer = fail_over_from_a_new_password(cluster, "new")
    cut_during_fetch(writer, first, lambda: set_password(writer, "new"))
    if killed != "nobody":
        kill_agent(writer if killed == "writer" else first)
    writer.sh("nft delete table inet cut")
    wait(lambda: get(first, ":9402/orders") == "42")
    wait_equal(cluster, TREES)


@pytest.mark.parametrize("moment", ["before-the-repair", "during-the-fetch"])
def test_a_repair_follows_the_writer_after_a_restart_of_the_former_one(hosts, moment):
    first, *others = cluster = hosts(3)
    set_up_shop_with_servers(cluster)
    set_password(first, "new")
    writer = wait_writer(others, "shop")
    repair = "sed -i s/:pw@/:new@/ /etc/shop.env"
    if moment == "before-the-repair":
        kill_agent(first)
        first.sh(repair)
    else:
        cut_during_fetch(writer, first, lambda: first.sh(repair))
        kill_agent(first)
        writer.sh("nft delete table inet cut")
    wait(lambda: get(first, ":9402/orders") == "42")
    wait_equal(cluster, TREES)


def test_one_rollback_takes_back_a_withheld_change_that_was_no_repair(hosts):
    first, *others = cluster = hosts(3)
    writer = fail_over_from_a_new_password(cluster, "mistyped")
    set_password(writer, "other")
    wait(lambda: ":mistyped@" in writer.sh("cat /etc/shop.env"))
    [standby] = [host for host in others if host is not writer]
    holds(lambda: ":pw@" in standby.sh("cat /etc/shop.env"), 5)
    set_password(writer, "pw")
    first.sh("basic-agent mirror --rollback --yes")
    assert all(":pw@" in host.sh("cat /etc/shop.env") for host in cluster)
    wait(lambda: get(first, ":9402/orders") == "42")


def test_a_standby_whose_link_is_cut_during_a_copy_keeps_the_previous_snapshot(cluster):
    first, second, third = cluster
    before = files(second, TREES)
    second.sh("""nft 'table inet cut { chain input { type filter hook input priority 0;
        iif != lo quota over 30 mbytes counter drop; }; }'""")
    first.sh("""mkdir /srv/many; cd /srv/many; head -c 60M /dev/urandom | split -b1M
        mv /srv/many /srv/shop; echo v2 >/srv/shop/current/VERSION""")
    wait_equal([first, third], TREES)
    wait(lambda: "packets 0 " not in second.sh("nft list table inet cut"))
    holds(lambda: files(second, TREES) == before, 5)
    second.sh("nft delete table inet cut")
    wait_equal(cluster, TREES)


def test_an_app_on_all_nodes_gets_changes_in_turn_and_only_by_command(hosts):
    first, second, third = cluster = hosts(3)
    install_shop(first)
    first.sh("mkdir /srv/shop/cache")
    flags = "--mirror --database none --run-on all --set app.start_timeout=10s"
    token = set_up(first, init(first, 8080, flags))
    for host in second, third:
        set_up(host, setup(host, token=token))
    wait_settled(cluster)

    def versions():
        return [get(host, ":8080/").split()[0] for host in cluster]

    with repeating(lambda: get(second, ":9402/"), lambda: get(third, ":9402/")):
        run = "systemctl show -P InvocationID shop"
        before = second.sh(run)
        first.sh("""echo page >/srv/shop/cache/front
            useradd -m -s /bin/bash -G sudo -p '$6$salt$hash' ann; echo note >/home/ann/note""")
        wait(second.sh, "runuser -u ann -- cat /home/ann/note")
        assert second.sh(run) == before

        first.sh(f"echo v2 >/srv/shop/current/VERSION; basic-agent restart {first.name}")
        wait(lambda: findings(first, "mirror-diverged").count("lacks changes of the writer") == 2)
        # A withdrawn access does not wait for the code.
        first.sh("userdel ann")
        wait(second.sh, "passwd --status ann | grep ' L '; ! id ann | grep sudo")
        assert second.sh("cat /srv/shop/current/VERSION") == "v1"
        first.sh("basic-agent mirror --yes")
        assert versions() == ["v2"] * 3
        second.sh("! id ann")
        wait_settled(cluster)

        first.sh("echo broken >/srv/shop/current/shop.py")
        said = first.sh("! basic-agent mirror --yes 2>&1")
        assert "has not come back" in said and "keeps its files" in said, said
        first.sh("basic-agent mirror --rollback --yes")
        assert versions() == ["v2"] * 3
    wait_settled(cluster)
