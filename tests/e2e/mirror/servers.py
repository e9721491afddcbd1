"""Two servers as their owners have installed them, and what the tests ask their hosts."""

import json

from harness.steps.systemd import wait_well
from harness.support import MACHINE_FINDINGS, wait

STORE = "/var/lib/basic-agent/mirror"
# All hosts of a test can write here.
STORAGE = "/mnt/storage"
GALLERY = "/var/www/gallery"
GALLERY_PAGE = """<?php
$db = new SQLite3('/var/lib/gallery/gallery.db');
$db->exec('create table if not exists notes (text)');
if (isset($_GET['note'])) $db->exec("insert into notes values ('note')");
if (isset($_GET['update'])) file_put_contents('plugins/new.php', '<?php echo "plugin";');
echo $db->querySingle('select count(*) from notes');
"""
SHOP = """import http.server, os, pathlib, subprocess
VERSION = pathlib.Path("VERSION").read_text().strip()
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        body = f"{VERSION} {os.environ['KEY']}".encode()
        if self.path == "/orders":
            query = ["psql", "-XAt", os.environ["DATABASE_URL"], "-c", "table orders"]
            body = subprocess.check_output(query).strip()
        if self.path == "/scan":
            pathlib.Path("/srv/shop/scans/1.pdf").write_text("scanned")
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
http.server.ThreadingHTTPServer(("127.0.0.1", 8080), Handler).serve_forever()
"""
SHOP_UNIT = """[Service]
User=shop
WorkingDirectory=/srv/shop/current
EnvironmentFile=/etc/shop.env
ExecStart=/srv/shop/venv/bin/python shop.py
[Install]
WantedBy=multi-user.target
"""
SHOP_SITE = """server {
    listen 80;
    access_log /var/log/shop/access.log;
    location / { proxy_pass http://127.0.0.1:8080; }
}
"""


def setup(host, words="", token=None):
    command = f"basic-agent setup {words} --yes --advertise {host.address}:9400"
    return f"echo {token} | {command} -" if token else command


def apt(host, words):
    host.sh(f"""apt-get -qq update
        DEBIAN_FRONTEND=noninteractive apt-get -qq --no-install-recommends {words}""")


def install_local_package(host, name):
    """No source has it."""
    control = f"Package: {name}\nVersion: 1.0\nSection: graphics\nArchitecture: all\n"
    host.write("/run/package/DEBIAN/control", control + "Maintainer: test\nDescription: test\n")
    host.sh("dpkg-deb --build /run/package; dpkg --install /run/package.deb")


def install_gallery(host):
    """A PHP app under Apache that updates itself, and has old photos beside its code."""
    apt(host, "install apache2 libapache2-mod-php php-sqlite3")
    host.write(f"{GALLERY}/index.php", GALLERY_PAGE)
    for folder in "albums", "plugins":
        host.write(f"{GALLERY}/{folder}/index.php", "<?php http_response_code(403);\n")
    host.write(f"{GALLERY}/albums/old.jpg", "photo")
    host.sh(f"""chown -R www-data: {GALLERY}; install -d -o www-data /var/lib/gallery
        find {GALLERY} -exec touch -d '200 days ago' {{}} +
        sed -i 's,/var/www/html,{GALLERY},' /etc/apache2/sites-available/000-default.conf
        ln -sf /usr/share/zoneinfo/Asia/Tokyo /etc/localtime
        echo de_DE ISO-8859-1 >>/etc/locale.gen; locale-gen
        systemctl restart apache2""")
    wait(get, host, "/")


def install_shop(host, variables=""):
    """A Python app in a virtual environment, with a link to its current release."""
    host.write("/srv/shop/releases/1/shop.py", SHOP)
    host.write("/srv/shop/releases/1/VERSION", "v1")
    host.write("/etc/shop.env", f"KEY=first\n{variables}\n")
    host.write("/etc/systemd/system/shop.service", SHOP_UNIT)
    host.sh("""useradd -r shop; chmod 600 /etc/shop.env; ln -s releases/1 /srv/shop/current
        python3 -m venv --without-pip /srv/shop/venv; systemctl enable --now shop""")
    wait(get, host, ":8080/")


def install_shop_with_servers(host):
    """The same behind nginx, with PostgreSQL."""
    apt(host, "install nginx")
    host.write("/etc/nginx/sites-available/default", SHOP_SITE)
    host.sh("""mkdir /var/log/shop; systemctl restart nginx
        pg_createcluster -o max_connections=123 17 main -- --no-sync
        systemctl daemon-reload; systemctl enable --now postgresql postgresql@17-main
        runuser -u postgres -- psql -c "create role shop login password 'pw'" \\
            -c 'create database shop owner shop'""")
    url = "postgres://shop:pw@127.0.0.1:5432/shop"
    host.sh(f"psql {url} -c 'create table orders as select 42'")
    install_shop(host, f"DATABASE_URL={url}")


def get(host, path):
    return host.sh(f"curl -fsS --max-time 20 'http://127.0.0.1{path}'")


def findings(host, kind):
    """The findings of one kind, as text."""
    found = json.loads(host.sh("basic-agent status --json || true"))["findings"]
    return "".join(json.dumps(each) for each in found if each["kind"] == kind)


def files(host, trees):
    """The names, owners, modes, links and contents in some trees."""
    listing = f"find {trees} -printf '%p %u:%g %m %l\\n' -type f -exec md5sum {{}} +"
    return set(host.sh(listing).splitlines())


def wait_equal(hosts, trees):
    def is_equal(host):
        assert not (differing := files(host, trees) ^ files(hosts[0], trees)), sorted(differing)[:9]

    for host in hosts[1:]:
        wait(is_equal, host)


def wait_settled(hosts, *expected):
    """Two nodes rightly ask for a witness."""
    redundancy = ["database-redundancy", "writer-redundancy"] * (len(hosts) < 3)
    wait_well(hosts, (*MACHINE_FINDINGS, *redundancy, *expected))
