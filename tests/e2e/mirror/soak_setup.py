"""One command on each host makes a cluster of one server. Run by `scripts/soak mirror`."""

import re

from harness.steps.systemd import set_up, wait_writer
from harness.support import run, wait
from mirror.servers import (
    GALLERY,
    STORAGE,
    STORE,
    apt,
    files,
    findings,
    get,
    install_gallery,
    install_local_package,
    install_shop,
    install_shop_with_servers,
    setup,
    wait_equal,
    wait_settled,
)

# Caddy rejects this file unless the variable is set.
CADDYFILE = """{
    email {$NAME}
}
:80 {
    header Greeting {$NAME}
    reverse_proxy 127.0.0.1:8080
}
"""


def test_an_empty_host_becomes_the_server(hosts):
    first, second, third = cluster = hosts(3)
    install_gallery(first)
    install_local_package(first, "thumbnails")
    first.write("/etc/systemd/system/snap-certbot-7.mount", "[Mount]\n")
    token = set_up(first, "basic-agent setup --yes")
    missing = re.findall(r"\((\w+)\.md\)", first.sh("cat /run/said"))
    assert missing == ["address", "backup", "alerts"]

    assert "snap install certbot" in second.sh(f"! {setup(second, token=token)} 2>&1")
    second.sh("test ! -e /etc/apache2")
    first.sh("rm /etc/systemd/system/snap-certbot-7.mount")
    for host in second, third:
        set_up(host, f"echo {token} | basic-agent setup - --yes")
        host.sh("test ! -e /usr/sbin/policy-rc.d; locale -a | grep de_DE; date | grep JST")
        host.sh("dpkg --status thumbnails")
        assert "Start" not in host.sh("journalctl -u apache2")
        assert host.sh("systemctl show -P UnitFileState apache2") == "disabled\n"
    wait_settled(cluster, "state-not-replicated")

    trees = f"{GALLERY} /etc/apache2 /etc/php"
    get(first, "/?note&update")
    first.write("/etc/apache2/conf-available/old.conf", f"Alias /old {GALLERY}/albums\n")
    first.sh("a2enconf old; systemctl reload apache2")
    wait_equal(cluster, trees)
    first.destroy()
    writer = wait_writer([second, third], "apache2")
    pages = [wait(get, writer, path) for path in ("/", "/plugins/new.php", "/old/old.jpg")]
    assert pages == ["1", "plugin", "photo"]


def test_a_server_with_a_database_is_reproduced_and_deployed(hosts):
    first, second = cluster = hosts(2)
    install_shop_with_servers(first)
    apt(second, "purge 'postgresql*'")
    first.write(
        "/srv/shop/update",
        '#!/bin/sh\ncd /srv/shop/current; echo "$1" >VERSION; hostname >built.js\n',
    )
    first.sh("chmod +x /srv/shop/update")
    deploy = "--set deploy.update=/srv/shop/update --set deploy.user=root --set deploy.observe=1s"
    set_up(second, setup(second, token=set_up(first, setup(first, deploy))))
    second.sh("grep 'max_connections = 123' /etc/postgresql/17/main/postgresql.conf")
    wait_settled(cluster)

    first.write("/etc/nginx/conf.d/more.conf", "nonsense;\n")
    assert "nonsense" in first.sh(f"! basic-agent handover {second.name} 2>&1")
    assert "nonsense" in findings(first, "mirror-failed")
    second.sh("test ! -e /etc/nginx/conf.d/more.conf")
    first.write("/etc/nginx/conf.d/more.conf", "server { listen 127.0.0.1:81; return 200 more; }\n")
    first.sh(f"systemctl reload nginx; basic-agent handover {second.name}")
    assert [wait(get, second, path) for path in (":81/", "/orders")] == ["more", "42"]

    for version in "v2", "v3":
        wait_settled(cluster)
        first.sh(f"basic-agent deploy {version}")
        wait_equal(cluster, "/srv/shop")
    writer = wait_writer(cluster, "shop")
    assert get(writer, "/") == "v3 first"
    [standby] = set(cluster) - {writer}
    standby.sh(
        f"basic-agent uninstall --yes; test ! -e {STORE}/objects; test ! -e /run/motd.d/basic-agent"
    )


def test_a_backup_brings_the_server_back_on_an_empty_host(hosts):
    first, new = hosts(2)
    install_shop_with_servers(first)
    first.sh("mkdir /srv/backups; umask 77; openssl rand -hex 32 >/etc/backup.key")
    backup = "dir=/srv/backups", "key_file=/etc/backup.key", "continuous=true"
    set_up(first, setup(first, " ".join(f"--set backup.{each}" for each in backup)))
    new.write("/etc/recovery.key", first.sh("cat /etc/backup.key"))
    new.sh("chmod 600 /etc/recovery.key")
    wait(first.sh, "ls /srv/backups/*.backup")
    wait(first.sh, "ls /srv/backups/*/mirror/*")
    first.sh("echo v2 >/srv/shop/current/VERSION")
    wait(lambda: len(first.sh("ls /srv/backups/*/mirror/*").split()) > 1)
    trees = "/srv/shop /etc/shop.env /etc/nginx"
    before = files(first, trees)
    first.destroy()
    run("cp", "-a", first.disk / "machine/srv/backups", new.disk / "machine/srv")

    recover = setup(new, "--recover /srv/backups --key-file /etc/recovery.key")
    assert "--with-secrets" in new.sh(f"! {recover} --rehearse 2>&1")
    set_up(new, recover)
    assert [wait(get, new, path) for path in ("/", "/orders")] == ["v2 first", "42"]
    assert files(new, trees) == before


def test_the_first_backup_has_the_mirror_as_soon_as_it_is_listed(hosts):
    first, new = hosts(2)
    install_shop_with_servers(first)
    first.sh(f"mkdir {STORAGE}/backups; umask 077; openssl rand -hex 32 >/etc/backup.key")
    new.write("/etc/recovery.key", first.sh("cat /etc/backup.key"))
    new.sh("chmod 600 /etc/recovery.key")
    backup = f"--set backup.dir={STORAGE}/backups --set backup.key_file=/etc/backup.key"
    set_up(first, setup(first, backup))
    wait(first.sh, f"ls {STORAGE}/backups/*.backup")
    first.destroy()

    recover = setup(new, f"--recover {STORAGE}/backups --key-file /etc/recovery.key")
    assert "no code and settings" not in new.sh(f"{recover} 2>&1")
    assert [wait(get, new, path) for path in ("/", "/orders")] == ["v1 first", "42"]


def test_a_standby_site_follows_the_code_and_the_settings(hosts):
    first, site = both = hosts(2)
    install_shop_with_servers(first)
    first.sh(f"mkdir {STORAGE}/backups; umask 077; openssl rand -hex 32 >/etc/backup.key")
    backup = f"dir={STORAGE}/backups", "key_file=/etc/backup.key", "continuous=true"
    set_up(first, setup(first, " ".join(f"--set backup.{each}" for each in backup)))
    site.write("/etc/recovery.key", first.sh("cat /etc/backup.key"))
    site.sh("chmod 600 /etc/recovery.key")
    wait(first.sh, f"ls {STORAGE}/backups/*.backup")
    wait(first.sh, f"ls {STORAGE}/backups/*/mirror/*")
    set_up(site, setup(site, f"--recover {STORAGE}/backups --key-file /etc/recovery.key --follow"))

    install_local_package(first, "thumbnails")
    first.sh("echo v2 >/srv/shop/current/VERSION; sed -i s/first/second/ /etc/shop.env")
    wait_equal(both, "/srv/shop /etc/shop.env /etc/nginx")
    wait(site.sh, "dpkg --status thumbnails")
    assert "Start" not in site.sh("journalctl -u shop")
    first.destroy()
    site.sh("basic-agent backup promote")
    assert [wait(get, site, path) for path in ("/", "/orders")] == ["v2 second", "42"]

    # The host has never had these servers enabled.
    site.sh("basic-agent uninstall --yes")
    site.shut_down()
    site.boot()
    assert wait(get, site, "/orders") == "42"


def test_a_package_that_a_standby_cannot_get_is_not_forgotten_when_the_writer_moves(hosts):
    first, second = cluster = hosts(2)
    install_shop(first)
    install_local_package(first, "thumbnails")
    token = set_up(first, setup(first, "--app http://127.0.0.1:8080 --database none"))
    second.sh("apt-get -qq update")
    install_local_package(second, "thumbnails")
    set_up(second, setup(second, token=token))
    wait_settled(cluster)

    second.sh("mv /etc/apt/sources.list /run")
    apt(first, "install nginx")
    wait(lambda: "apt cannot provide these packages: nginx" in findings(first, "mirror-failed"))
    first.sh(f"basic-agent handover {second.name}")
    second.sh("dpkg --purge thumbnails")
    wait(first.sh, "! dpkg --status thumbnails")
    assert "nginx" in findings(first, "mirror-failed")
    first.sh("test -e /usr/sbin/nginx")
    second.sh("! dpkg --status thumbnails")


def test_a_pool_of_php_gets_its_account_or_stays_on_the_writer(hosts):
    first, second = hosts(2)
    install_shop(first)
    apt(first, "install php-fpm")

    def add_pool(name):
        first.sh(f"useradd -r {name}")
        pool = f"[{name}]\nuser={name}\nlisten=/run/php/{name}\npm=static\npm.max_children=1\n"
        first.write(f"/etc/php/8.4/fpm/pool.d/{name}.conf", pool)

    add_pool("blog")
    token = set_up(first, setup(first, "--app http://127.0.0.1:8080 --database none"))
    set_up(second, setup(second, token=token))
    second.sh("id blog")
    add_pool("wiki")
    wait_equal([first, second], "/etc/php")
    second.sh("id wiki")
    first.sh(
        "sed s/wiki/unknown/ /etc/php/8.4/fpm/pool.d/wiki.conf >/etc/php/8.4/fpm/pool.d/z.conf"
    )
    wait(lambda: "user 'unknown'" in findings(first, "mirror-failed"))
    second.sh("php-fpm8.4 --test")


def test_an_interrupted_set_up_resumes_and_follows_caddy_and_a_renewal(hosts):
    first, second = cluster = hosts(2)
    install_shop(first)
    apt(first, "install caddy")

    def configure_caddy(name):
        variables = f"[Service]\nEnvironment={name}={name.lower()}\n"
        first.write("/etc/systemd/system/caddy.service.d/own.conf", variables)
        first.write("/etc/caddy/Caddyfile", CADDYFILE.replace("NAME", name))
        first.sh("systemctl daemon-reload; systemctl restart caddy")
        wait(get, first, "/")

    configure_caddy("HELLO")
    first.write("/etc/letsencrypt/renewal/shop.conf", "dns_own_credentials = /etc/dns-token.ini\n")
    first.sh("umask 077; echo first >/etc/dns-token.ini")
    token = set_up(first, setup(first, "--database none --directory /etc/letsencrypt"))

    second.sh(f"systemd-run --unit interrupted sh -c '{setup(second, token=token)}'")
    wait(second.sh, "test -e /usr/sbin/policy-rc.d")
    second.sh("systemctl kill --signal KILL interrupted")
    set_up(second, setup(second, token=token))
    second.sh("test ! -e /usr/sbin/policy-rc.d")
    wait_settled(cluster)

    configure_caddy("WELCOME")
    first.sh("echo second >/etc/dns-token.ini")
    wait_equal(cluster, "/etc/caddy /etc/dns-token.ini")
    first.sh(f"basic-agent handover {second.name}")
    wait(second.sh, "curl -fsi http://127.0.0.1/ | grep 'Greeting: welcome'")


def test_a_recovery_fails_if_the_site_does_not_work(hosts):
    first, new = hosts(2)
    install_shop_with_servers(first)
    first.sh(f"mkdir {STORAGE}/backups; umask 077; openssl rand -hex 32 >/etc/backup.key")
    # The app needs something that no backup has.
    needs = "[Service]\nExecStartPre=test -e /run/licence\n"
    first.write("/etc/systemd/system/shop.service.d/licence.conf", needs)
    first.sh("touch /run/licence; systemctl daemon-reload")
    backup = f"--set backup.dir={STORAGE}/backups --set backup.key_file=/etc/backup.key"
    set_up(first, setup(first, f"{backup} --set backup.continuous=true"))
    new.write("/etc/recovery.key", first.sh("cat /etc/backup.key"))
    new.sh("chmod 600 /etc/recovery.key")
    wait(first.sh, f"ls {STORAGE}/backups/*.backup")
    wait(first.sh, f"ls {STORAGE}/backups/*/mirror/*")
    first.destroy()

    recover = setup(new, f"--recover {STORAGE}/backups --key-file /etc/recovery.key")
    assert "the site does not work" in new.sh(f"! {recover} 2>&1")
    new.sh("touch /run/licence")
    assert wait(get, new, "/orders") == "42"


def test_an_edit_of_a_shared_file_travels_and_a_broken_restart_withholds_nothing(hosts):
    first, second = cluster = hosts(2)
    install_shop_with_servers(first)
    first.write("/etc/nginx/conf.d/other.conf", "server { listen 81; return 200 other; }\n")
    first.sh("systemctl reload nginx")
    set_up(second, setup(second, token=set_up(first, setup(first))))
    wait_settled(cluster)
    first.sh("sed s/first/second/ /etc/shop.env >/run/new.env")
    first.sh("basic-agent config set agent/app.env /run/new.env")
    for host in cluster:
        wait(host.sh, "grep second /etc/shop.env")
    wait(lambda: get(first, "/") == "v1 second")
    wait_settled(cluster)

    first.sh("sed -i s/second/third/ /etc/shop.env; echo '#' >>/srv/shop/current/shop.py")
    first.sh("systemctl restart shop")
    process = first.sh("systemctl show -P MainPID shop")
    wait(second.sh, "grep third /etc/shop.env")
    wait_settled(cluster)
    assert first.sh("systemctl show -P MainPID shop") == process
    first.sh(f"sed -i s/third/fourth/ /etc/shop.env; basic-agent handover {second.name}")
    wait(lambda: get(second, "/") == "v1 fourth")

    # The process runs, and never listens. A plain nginx would go on serving its other site.
    second.sh("sed -i '1i import signal; signal.pause()' /srv/shop/current/shop.py")
    second.sh("systemctl restart shop")
    wait(lambda: "OUTAGE" in second.sh("basic-agent status || true"))
    assert first.sh(f"curl -fsS --max-time 15 http://{second.address}:81/") == "other"
    first.sh("! grep signal.pause /srv/shop/current/shop.py")
