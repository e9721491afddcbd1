"""Further sites, an existing cluster, and standbys that lack something.

Run by `scripts/soak public`, as root.
"""

import json
from types import SimpleNamespace

import pytest

from harness.steps.backups import restorable_moment
from harness.steps.systemd import detect, drop_in, set_up
from harness.support import wait
from lifecycle.steps import CONFIG
from public.backups import STORE, api, back_up, copy_backups, recover
from public.internet import OTHER_NAME
from public.journey import assert_same_everywhere, form_cluster, observe, renew, there_and_back
from public.sites import (
    GREETER,
    LIBRARY,
    MOUNTS,
    Apache,
    ApacheProxy,
    Caddy,
    Nginx,
    certbot,
    join,
    live_site,
    orders,
    place_order,
    wait_settled,
    web_files,
    writer_of,
)

SITE_FILE = "/etc/nginx/sites-enabled/shop"
EDIT = "# the last edit"
# What breaks a standby, what repairs it, and what the test must name.
DEFECTS = {
    "library": (f"mv {LIBRARY} /srv/kept", f"mv /srv/kept {LIBRARY}", "shop_library"),
    "secret": ("mv /etc/shop/secret /srv/kept", "mv /srv/kept /etc/shop/secret", "No such file"),
    "permission": ("chmod 600 /etc/shop/secret", "chmod 644 /etc/shop/secret", "Permission denied"),
    "site": (f"mv {SITE_FILE} /srv/kept", f"mv /srv/kept {SITE_FILE}", "sites-"),
}


@pytest.fixture
def mounts():
    return MOUNTS


def finding(machine, kind):
    # The command exits with 1 if a finding is an error.
    findings = json.loads(machine.sh("basic-agent status --json || true"))["findings"]
    found = [it for it in findings if it["kind"] == kind]
    assert found, str(findings)
    return found[0]


@pytest.mark.parametrize(
    "site", [Apache(), ApacheProxy(), Caddy()], ids=lambda it: type(it).__name__
)
def test_the_site_keeps_its_address(boot, directory, site):
    with live_site(boot, directory, site, 3) as (internet, machines):
        there_and_back(site, internet, machines)


def test_an_existing_cluster_gets_the_ports_with_one_command(boot, directory):
    site = Nginx()
    with live_site(boot, directory, site, 2) as (internet, machines):
        first, second = machines
        before = observe(site, internet)
        set_up(first, detect(first, "init", "--app http://127.0.0.1:8080"))
        join(second, first)

        assert "configure --public" in wait(finding, first, "address-on-one-host")["next"]
        with internet.visiting("configure", may_fail=True):
            print(first.sh("basic-agent configure --public 2>&1"))
        wait_settled(machines)
        with internet.visiting("handover"):
            first.sh(f"basic-agent handover {second.name}")
            before["certificate"] = renew(internet, machines)
        assert_same_everywhere(site, internet, machines, before)
        for machine in machines:
            assert internet.get("/", machine, name=OTHER_NAME) == "the blog over https"

        first.sh(f"basic-agent handover {first.name}")
        news = 'server { listen 80; server_name news.test; return 200 "the news"; }'
        first.write("/etc/nginx/conf.d/news.conf", news)
        with internet.visiting("edit"):
            print(first.sh("basic-agent configure --public 2>&1"))
            wait_settled(machines)
        for writer in machines:
            first.sh(f"basic-agent handover {writer.name}")
            assert internet.get("/", name="news.test", secure=False) == "the news"


def test_the_test_names_what_a_standby_lacks(boot, directory):
    site = Nginx()
    with live_site(boot, directory, site, 2) as (internet, machines):
        first, second = machines
        form_cluster(site, internet, machines)
        for defect, (damage, repair, cause) in DEFECTS.items():
            second.sh(damage)
            with internet.visiting(defect):
                said = first.sh("basic-agent handover --test", code=1)
            print(said)
            assert cause in said and writer_of(machines) is first
            assert cause in wait(finding, second, "standby-unproven")["cause"]
            wait(lambda: "n2 has failed its test" in first.sh("basic-agent status", None))
            second.sh(repair)
        with internet.visiting("repaired"):
            first.sh("basic-agent handover --test")
        wait_settled(machines)


def test_a_failover_avoids_the_standby_that_has_failed_its_test(boot, directory):
    site = Nginx()
    with live_site(boot, directory, site, 3) as (internet, machines):
        first, second, third = machines
        form_cluster(site, internet, machines)
        # The comparison of the hosts' files does not see this defect.
        damage, repair, _ = DEFECTS["permission"]
        second.sh(damage)
        first.sh(f"basic-agent handover --test {second.name}", code=1)
        wait(second.sh, "basic-agent status | grep 'not preferred as the writer: it has failed'")
        first.destroy()
        wait(lambda: internet.request("/", third)[0] == 200)
        assert writer_of([third, second]) is third


def test_a_set_up_that_fails_leaves_the_site_as_it_was(boot, directory):
    site = Nginx()
    with live_site(boot, directory, site, 1) as (internet, [machine]):
        before, files = observe(site, internet), web_files(machine)
        block = "[Service]\nExecStartPre=/bin/false\n"
        machine.write("/etc/systemd/system/basic-agent.service.d/test.conf", block)
        machine.sh(f"systemctl daemon-reload; ! {detect(machine, 'init', '--public')}")
        assert web_files(machine) == files
        assert wait(observe, site, internet) == before


def test_a_web_server_that_cannot_start_is_reported_and_gets_no_role(boot, directory):
    site = Nginx()
    with live_site(boot, directory, site, 2) as (internet, machines):
        first, second = machines
        dump = "0 3 * * * root pg_dump blog >/var/backups/blog.sql\n"
        for machine in machines:
            machine.write("/etc/cron.d/dump", dump)
            # The app's port behind nginx is passed through too, and must cause no finding.
            drop_in(machine, "shop", f"Environment=GREETER_PORT={GREETER} LISTEN_ADDRESS=0.0.0.0")
        first.sh("systemctl enable --now cron; systemctl restart shop")
        wait(internet.get, "/")
        form_cluster(site, internet, machines)
        assert "/etc/cron.d/dump:1 dumps a database" in first.sh("cat /run/said")

        second.write("/etc/nginx/conf.d/broken.conf", "no_such_directive;")
        second.sh("systemctl stop nginx")
        assert "nginx -t" in wait(finding, second, "web-server-down")["next"]
        with internet.visiting("test"):
            assert "nginx.service fails to start" in first.sh("basic-agent handover --test", code=1)
        second.sh("rm /etc/nginx/conf.d/broken.conf")
        first.sh("basic-agent handover --test")
        wait_settled(machines)
        assert "Move it to the server" in second.sh("basic-agent uninstall --yes 2>&1")


def test_a_new_name_gets_its_redirect_and_outlasts_a_rollback(boot, directory):
    site, name, file = Nginx(), "news.test", "/etc/nginx/conf.d/news.conf"
    with live_site(boot, directory, site, 1) as (internet, [machine]):
        machine.sh("install -d /var/backups/shop; umask 77; openssl rand -hex 32 >/etc/backup.key")
        backup = {"dir": "/var/backups/shop", "key_file": "/etc/backup.key", "continuous": "true"}
        flags = " ".join(f"--set backup.{key}={value}" for key, value in backup.items())
        set_up(machine, detect(machine, "init", f"--public {flags}"))
        moment = restorable_moment(SimpleNamespace(get=lambda path: api(machine, path)))

        machine.write(file, f'server {{ listen 80; server_name {name}; return 200 "news"; }}')
        machine.sh("basic-agent configure --public --yes")
        certbot(machine, internet, "nginx", name)
        machine.sh("basic-agent configure --public --yes")
        wait(lambda: internet.request("/", name=name, secure=False)[0] == 301)

        place_order(internet, "mistake")
        said = machine.sh(f"basic-agent restore --at {moment} --yes 2>&1")
        assert "letsencrypt keeps its newer files" in said
        assert wait(orders, internet) == {"before"}
        machine.sh("nginx -t")
        assert internet.get("/", name=name) == "news"


def edit_site(machine):
    """Returns once the backups have new settings."""
    versions = f"ls {STORE}/continuous/settings"
    before = wait(machine.sh, versions)
    machine.sh(f"sed -i --follow-symlinks '1i {EDIT}' {SITE_FILE}")
    machine.sh("basic-agent configure --public --yes")
    wait(lambda: machine.sh(versions) != before)


def test_a_recovery_has_the_last_edit_of_a_site(boot, directory):
    with live_site(boot, directory, Nginx(), 2) as (_, (first, second)):
        back_up(first, second)
        edit_site(first)
        copy_backups(first, second)
        # Production sends to the rehearsal's address, as it does to that of a former member.
        first.sh(f"sed -i '/^\\[peer\\]/a seeds = [\"{second.address}:9400\"]' {CONFIG}")
        first.sh("systemctl restart basic-agent")
        drop_in(second, "shop", f"Environment=GREETER_PORT={GREETER}", "ExecStartPre=/bin/sleep 5")
        recover(second, "--rehearse")
        assert second.sh("systemctl is-active shop") == "active\n"
        assert EDIT in second.sh(f"cat {SITE_FILE}")
        assert "rehearsal" in wait(finding, second, "strange-agent")["next"]


def test_a_recovery_fails_if_the_site_does_not_work(boot, directory):
    with live_site(boot, directory, Nginx(), 2) as (internet, (first, second)):
        back_up(first, second)
        first.sh("systemctl stop basic-agent")
        copy_backups(first, second)
        drop_in(second, "shop", "ExecStart=", "ExecStart=/bin/sleep infinity")
        assert "the node is ready" not in recover(second, "", code=1)
        drop_in(second, "shop", f"Environment=GREETER_PORT={GREETER}")
        second.sh("systemctl restart basic-agent")
        assert wait(orders, internet, second) == {"before"}


def test_an_outdated_standby_site_is_set_up_again(boot, directory):
    with live_site(boot, directory, Nginx(), 2) as (internet, (first, second)):
        back_up(first, second)
        copy_backups(first, second)
        recover(second, "--follow")
        wait(second.sh, "basic-agent status | grep 'it has the state of'")
        edit_site(first)
        copy_backups(first, second)
        assert "--force" in wait(finding, second, "standby-site-outdated")["next"]

        for machine, name in (first, "new"), (second, "own"):
            machine.sh(f"install -d -o shop /srv/scans; echo {name} >/srv/scans/{name}")
        first.sh("basic-agent configure --add app.directories=/srv/scans --yes")
        place_order(internet, "later")
        first.sh("systemctl stop basic-agent")
        copy_backups(first, second)
        assert "still runs" in recover(second, "--follow --force", code=1)
        second.sh("systemctl stop basic-agent")
        assert "has files of this host" in recover(second, "--follow --force", code=1)
        second.sh("rm /srv/scans/own")
        recover(second, "--follow --force")
        wait(second.sh, "basic-agent status | grep 'it has the state of'")
        assert "outdated" not in second.sh("basic-agent status", None)
        second.sh("basic-agent backup promote")
        assert wait(orders, internet, second) == {"before", "later"}
        assert EDIT in second.sh(f"cat {SITE_FILE}")
        assert second.sh("ls /srv/scans") == "new\n"


def test_the_test_notices_a_service_that_waits_for_its_restart(boot, directory):
    site = Nginx()
    with live_site(boot, directory, site, 2) as (internet, machines):
        first, second = machines
        form_cluster(site, internet, machines)
        start = "ExecStart=/bin/sh -c 'sleep 0.3; test ! -e /run/broken && exec sleep infinity'"
        unit = f"[Service]\n{start}\nRestart=on-failure\nRestartSec=4\n"
        for machine in machines:
            machine.write("/etc/systemd/system/mailer.service", unit)
            machine.sh("systemctl daemon-reload")
        first.sh("basic-agent configure --set services.mailer.unit=mailer.service --yes")
        wait_settled(machines)
        second.sh("touch /run/broken")
        assert "mailer" in first.sh("basic-agent handover --test", code=1)


def test_the_settings_of_php_are_copied(boot, directory):
    site = Apache()
    with live_site(boot, directory, site, 2) as (internet, machines):
        first, second = machines
        form_cluster(site, internet, machines)
        first.sh("echo upload_max_filesize = 32M | tee -a /etc/php/*/apache2/php.ini")
        wait(second.sh, "grep 'upload_max_filesize = 32M' /etc/php/*/apache2/php.ini")


def test_code_that_a_replicated_directory_leaves_out_is_copied(boot, directory):
    site = Apache()
    with live_site(boot, directory, site, 2) as (internet, machines):
        first, second = machines
        form_cluster(site, internet, machines)
        first.sh("install -d -o www-data /srv/config && echo '<?php' > /srv/config/connect.php")
        added = "--add app.directories=/srv/config --add app.ignore=/connect.php"
        first.sh(f"basic-agent configure {added}")
        first.sh("echo '// changed' >> /srv/config/connect.php")
        wait(second.sh, "grep changed /srv/config/connect.php")
