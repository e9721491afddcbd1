"""PHP's file sessions on three nodes, with Apache and with PHP-FPM. `scripts/soak files`."""

import shutil
from contextlib import ExitStack
from inspect import cleandoc
from pathlib import Path

import pytest

from harness.steps import directories
from harness.support import Process, request, wait

REQUESTS = 60
MODULES = Path("/usr/lib/apache2/modules")
# The page is longer than PHP's output buffer, so its head is sent before the session is saved.
PAGE = """<?php session_start();
echo $_SESSION["n"] = ($_SESSION["n"] ?? 0) + 1, " ", session_save_path(), str_repeat(" ", 40000);
"""


def start_apache(node, site, _):
    config = node.config.with_name("apache.conf")
    config.write_text(f"""ServerName localhost
        Listen 127.0.0.1:{node.app_port}
        PidFile {config}.pid
        ErrorLog /dev/stderr
        User www-data
        Group www-data
        LoadModule mpm_prefork_module {MODULES}/mod_mpm_prefork.so
        LoadModule authz_core_module {MODULES}/mod_authz_core.so
        LoadModule php_module {max(MODULES.glob("libphp*.so"))}
        DocumentRoot {site}
        <Files count.php>
        SetHandler application/x-httpd-php
        </Files>
        php_admin_value session.save_path {node.files}
        """)
    node.app.start("/usr/sbin/apache2", "-f", config, "-DFOREGROUND")


def start_fpm(node, site, cleanup):
    home = node.config.parent
    pool = f"""[global]
        error_log = /dev/stderr
        [site]
        user = www-data
        listen = {home}/fpm.sock
        listen.owner = www-data
        pm = static
        pm.max_children = 2
        php_admin_value[session.save_path] = {node.files}"""
    (home / "fpm.conf").write_text(cleandoc(pool))
    (home / "nginx.conf").write_text(f"""daemon off; user www-data; pid {home}/nginx.pid;
        events {{}}
        http {{
            access_log off;
            server {{
                listen 127.0.0.1:{node.app_port};
                root {site};
                location = /count.php {{
                    include /etc/nginx/fastcgi.conf;
                    fastcgi_pass unix:{home}/fpm.sock;
                }}
            }}
        }}""")
    fpm = Process(home / "fpm.log")
    cleanup.callback(fpm.kill)
    fpm.start(max(Path("/usr/sbin").glob("php-fpm*")), "-F", "-y", home / "fpm.conf")
    wait((home / "fpm.sock").exists)
    node.app.start("/usr/sbin/nginx", "-e", "stderr", "-c", home / "nginx.conf")


@pytest.mark.parametrize("start_server", [start_apache, start_fpm], ids=["apache", "fpm"])
def test_a_session_counts_every_request(agents, directory, start_server):
    site = directory / "site"
    site.mkdir()
    (site / "count.php").write_text(PAGE)
    (site / "health").write_text("ok")
    with ExitStack() as cleanup:
        for node in agents:
            directories.replicate(node)
            shutil.chown(node.files, "www-data", "www-data")
            start_server(node, site, cleanup)
            wait(request, node.app_port, "/health")
        agents.start()

        def visit(number, session):
            cookie = {"Cookie": f"PHPSESSID={session}"}
            response = request(agents[number % 3].proxy, "/count.php", headers=cookie)
            return response.expect(200).text.split()

        wait(lambda: len({visit(number, "first")[1] for number in range(9)}) == 3)
        counts, paths = zip(*(visit(number, "second") for number in range(REQUESTS)), strict=True)
    assert list(map(int, counts)) == list(range(1, REQUESTS + 1))
    assert len(set(paths)) == 3
