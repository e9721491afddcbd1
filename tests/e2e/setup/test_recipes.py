"""The WordPress recipe on Debian's package, and the Chinese copy of Basic Server's recipe.

The other recipes run in soak_recipes.py.
"""

import json
import secrets
from functools import partial
from urllib.parse import urlsplit

import pytest

from harness.steps.recipes import (
    CHINESE,
    PASSWORD,
    Browser,
    destroyed,
    follow,
    load,
    own,
    read_recipe,
    verify,
    wait_job,
)
from harness.support import run, wait

WORDPRESS_SETTINGS = f"""<?php
define('DB_PASSWORD', '{PASSWORD}');
define('DISABLE_WP_CRON', true);
// A run that dies with its host keeps the lock until it expires, by default after a minute.
define('WP_CRON_LOCK_TIMEOUT', 20);
define('AUTOMATIC_UPDATER_DISABLED', true);
define('WP_HTTP_BLOCK_EXTERNAL', true);
"""
# It stands for Apache's `Alias /wp-content`.
ROUTER = """<?php
if (!str_starts_with($_SERVER['REQUEST_URI'], '/wp-content/uploads/')) return false;
if (!@readfile('/var/lib/wordpress' . $_SERVER['REQUEST_URI'])) http_response_code(404);
"""
PLUGIN = """<?php
add_filter('pre_wp_mail', '__return_true');
add_action('remind', fn($title) => wp_insert_post(['post_title' => $title]));
"""


def test_the_chinese_recipe_has_the_same_settings():
    assert read_recipe("JobFirst 配置示例", CHINESE / "recipe.md") == read_recipe("Basic Server")


@pytest.mark.engines("mariadb")
@pytest.mark.soak
def test_wordpress(managed, directory):
    hosts, (first, second, third), site = managed, managed, "blog.example.org"
    content, etc = "/var/lib/wordpress/wp-content", directory / "etc"
    etc.mkdir()
    (etc / "config-default.php").write_text(WORDPRESS_SETTINGS)
    (etc / "router.php").write_text(ROUTER)
    server = "env PHP_CLI_SERVER_WORKERS=3 php -q -S 127.0.0.1:8080 -t /usr/share/wordpress"
    for host in hosts:
        follow(host, "WordPress", command=[*server.split(), "/etc/wordpress/router.php"])
        run("cp", "-a", content, own(host, "wordpress"))
        own(host, "run/mysqld")
        mounts = {"/etc/wordpress": etc, "/var/lib/wordpress": own(host, "wordpress")}
        host.mount(mounts | {"/run": own(host, "run")})
    (own(first, "wordpress/wp-content/mu-plugins") / "test.php").write_text(PLUGIN)

    def php(host, code, before=""):
        code = f"{before} require '/usr/share/wordpress/wp-load.php'; {code}"
        return host.inside("env", f"HTTP_HOST={site}", "php", "-r", code)

    first.store.create(
        "CREATE DATABASE wordpress",
        f"GRANT ALL ON wordpress.* TO wordpress@localhost IDENTIFIED BY '{PASSWORD}'",
    )
    with first.store.by_hand(f"--socket={own(first, 'run/mysqld')}/mysqld.sock"):
        install = f"wp_install('Blog', 'ann', 'ann@example.org', false, '', '{PASSWORD}');"
        constants = f"define('WP_INSTALLING', true); define('WP_SITEURL', 'http://{site}');"
        php(first, f"require ABSPATH . 'wp-admin/includes/upgrade.php'; {install}", constants)
    run("chown", "-R", "-h", "www-data:", own(first, "wordpress/wp-content"))
    for host in hosts:
        url = host.settings["database"]["url"]
        host.settings["database"]["url"] = url.replace("/app", "/wordpress")
    hosts.start()

    browser, files = Browser(site), {}
    browser.submit(second, "/wp-login.php", log="ann", pwd=PASSWORD).expect(302)
    nonce = browser.send(third, "/wp-admin/admin-ajax.php?action=rest-nonce").expect(200)
    browser.headers["X-WP-Nonce"], api = nonce.text, "/?rest_route=/wp/v2"

    def create(host, title, status="publish"):
        return browser.send(host, f"{api}/posts", {"title": title, "status": status})

    def upload(host, name):
        headers = {"Content-Type": "text/plain", "Content-Disposition": f"inline; filename={name}"}
        text = secrets.token_hex(50_000)
        uploaded = browser.send(host, f"{api}/media", text, headers).expect(201)
        files[urlsplit(json.loads(uploaded.text)["source_url"]).path] = text

    def check(among):
        """Asks each server directly and once, so that a stale node cannot go unnoticed."""
        for host in among:
            get = partial(browser.send, host, port=host.app_port)
            for path, text in files.items():
                assert get(path).expect(200).text == text
            get("/wp-admin/profile.php").expect(200)
            assert "edited walrus" in get("/?s=walrus").expect(200).text

    def titles():
        return third.db.column("SELECT post_title FROM wordpress.wp_posts")

    def schedule(title):
        php(third, f"wp_schedule_single_event(time(), 'remind', ['{title}']);")
        wait(lambda: title in titles())

    post = json.loads(create(first, "draft").expect(201).text)["id"]
    browser.send(second, f"{api}/posts/{post}", {"title": "edited walrus"}).expect(200)
    for host in hosts:
        upload(host, f"{host.name}.txt")
        check(hosts)
    schedule("before")
    php(second, "$wpdb->query('ALTER TABLE wp_posts ADD stars INT') or exit(1);")

    # Publishing rewrites WordPress's list of events without a lock, which can repeat or lose one.
    with load([second], partial(create, status="draft")) as confirmed:
        upload(first, "last.txt")
        with destroyed(hosts, first, first.store.data_dir, own(first, "wordpress/wp-content")):
            successor, _ = hosts.roles()
            wait(lambda: create(third, "resumed").expect(201))
            upload(third, "meanwhile.txt")
            check([second, third])
            schedule("after")
            wait_job(successor, "cron")
    check(hosts)
    upload(first, "back.txt")
    check(hosts)
    assert set(confirmed) <= set(titles())
    assert titles().count("before") == titles().count("after") == 1
    assert first.own().db.sql("SELECT stars FROM wordpress.wp_posts")
    verify(hosts)
