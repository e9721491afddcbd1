"""A plain server becomes a cluster, is changed, and becomes a plain server again."""

import pytest

from apps import order_shop
from harness.support import SCRIPTS, wait
from harness.together.snapshots import snapshot
from harness.together.visitor import visitor
from lifecycle.steps import (
    COUNT,
    assert_no_site,
    assert_plain_server_has,
    configure,
    place_orders,
    servers,
    uninstall_writer,
)

INVOICES = "/srv/invoices"
SCANS = "/srv/scans"


@pytest.mark.soak
@pytest.mark.ci_engine("postgres")
def test_a_server_becomes_a_cluster_and_comes_back(engine, directory):
    with servers(directory, engine, 2) as stack:
        first, second = stack.hosts
        place_orders(first, "a", port=order_shop.PORT)
        address = f"http://127.0.0.1:{order_shop.PORT}"
        first.sh(f"basic-agent doctor --snapshot /run/facts --app-url {address}")
        facts = first.sh("cat /run/facts")
        assert "shop.service" in facts and "shop:secret" not in facts
        before = snapshot(first)
        with visitor(first, order_shop.PORT) as visits:
            stack.form_cluster()
        print(f"init: the site was down for {visits.longest_gap():.1f} s")
        place_orders(second, "b")

        if engine in COUNT:
            assert [host.sh(COUNT[engine]) for host in stack.hosts] == ["2\n", "2\n"]
            stranger = COUNT[engine].replace("postgres -- psql", "nobody -- psql -U postgres")
            stranger = stranger.replace("mariadb", "runuser -u nobody -- mariadb -u root")
            for host in stack.hosts:
                assert host.sh(f"{stranger} >&2 || echo refused") == "refused\n"

        with visitor(second) as visits:
            second.sh("systemctl restart basic-agent")
            stack.wait_well()
        assert visits.failures == []
        assert "0.0.0.0:9402 is held by this agent" in second.agent("doctor").text

        first.sh(f"install -d -o shop -m 700 {INVOICES}; echo 1 >{INVOICES}/first")
        first.sh(f"install -d -o shop -m 755 {SCANS}")
        second.sh(f"install -d -o shop -m 700 {SCANS}; touch {SCANS}/only-here")
        assert "writer has no files" in configure(second, f"--add app.directories={SCANS}", 1)
        second.sh(f"rm {SCANS}/only-here")
        with visitor(first) as at_first, visitor(second) as at_second:
            configure(first, f"--add app.directories={INVOICES} --add app.directories={SCANS}")
        assert at_first.failures + at_second.failures == []
        wait(second.sh, f"grep 1 {INVOICES}/first")
        assert second.sh(f"stat -c '%U %a' {INVOICES} {SCANS}") == "shop 700\nshop 755\n"
        assert stack.roles()[0] is first
        stack.wait_well()

        # The manual's backups without a bucket.
        second.sh("mkdir /srv/backups; umask 077; openssl rand -hex 32 >/etc/backup.key")
        configure(
            second, "--local --set backup.dir=/srv/backups --set backup.key_file=/etc/backup.key"
        )
        wait(second.sh, "ls /srv/backups/*.backup")
        stack.wait_well()

        second.write("/run/prerm", (SCRIPTS / "deploy/debian/prerm").read_text())
        assert "basic-agent uninstall" in second.sh("! sh /run/prerm remove 2>&1")
        summary = first.sh("script -qec 'basic-agent status' /dev/null")
        # Two nodes rightly ask for a witness, in findings with a paragraph each.
        rest = [it for it in summary.replace("\r", "").split("\n\n") if "(redundancy)" not in it]
        assert len("\n".join(rest).splitlines()) <= 12 and "gossip" not in summary, summary
        assert "gossip" in first.sh("basic-agent status")

        print(second.agent("uninstall --yes").expect())
        second.sh("sh /run/prerm remove")
        assert_no_site(second)
        place_orders(first, "c")
        uninstall_writer(first, before)
        assert_plain_server_has(first, {"a", "b", "c"})
