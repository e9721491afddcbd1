"""Compose projects as a team would have them on one server.

In each, POST /NAME stores NAME, and GET /all lists the stored names by kind of store. The files
spell out Docker's default `stop_grace_period`, because Debian's podman would kill at once.
"""

from dataclasses import dataclass

SERVE = """
class Handler(http.server.BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass
    def do_GET(self):
        name, status = self.path[1:], 200
        try:
            if self.command == "POST":
                store(name)
            body = json.dumps(stored() if name == "all" else os.environ.get("VERSION", "ok"))
        except Exception as error:
            status, body = 500, repr(error)
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())
    do_POST = do_GET
print("serving", flush=True)
http.server.ThreadingHTTPServer(("", 8000), Handler).serve_forever()
"""
SHOP_APP = """
import contextlib, http.server, json, os, signal, sys, time, psycopg2, redis
signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
cache = redis.Redis.from_url(os.environ["REDIS_URL"])
def sql(text, *values):
    with contextlib.closing(psycopg2.connect(os.environ["DATABASE_URL"])) as link, link:
        cursor = link.cursor()
        cursor.execute(text, values)
        return [row[0] for row in cursor] if cursor.description else None
def store(name):
    sql("insert into orders values (%s)", name)
    cache.sadd("keys", name)
    open("/uploads/" + name, "w").close()
def stored():
    keys = [key.decode() for key in cache.smembers("keys")]
    return {"rows": sql("select name from orders"), "keys": keys, "files": os.listdir("/uploads")}
while sys.argv[1] == "worker":
    with open("/var/log/shop/ticks", "a") as ticks:
        print(time.time(), file=ticks)
    time.sleep(0.1)
while True:
    with contextlib.suppress(psycopg2.Error):
        sql("create table if not exists orders (name text primary key)")
        break
    time.sleep(0.3)
"""
SHOP_FILE = """
x-app: &app
  image: localhost/shop:1
  restart: unless-stopped
  stop_grace_period: 10s
  environment:
    DATABASE_URL: postgres://shop:${PASSWORD}@db:5432/shop
    REDIS_URL: redis://:${PASSWORD}@redis:6379
  volumes: ["./app.py:/app.py:ro", "uploads:/uploads", "../ticks:/var/log/shop"]
  depends_on: [db, redis]
services:
  web: {<<: *app, command: python3 /app.py web, ports: ["8080:8000"]}
  worker: {<<: *app, command: python3 /app.py worker}
  db:
    image: localhost/postgres
    restart: unless-stopped
    stop_grace_period: 10s
    command: postgres -c max_connections=77
    environment: {POSTGRES_USER: shop, POSTGRES_PASSWORD: "${PASSWORD}", POSTGRES_DB: shop}
    volumes: ["db:/var/lib/postgresql/data"]
  redis:
    image: localhost/redis
    restart: unless-stopped
    stop_grace_period: 10s
    command: [sh, -c, 'exec redis-server --requirepass "$$REDIS_PASSWORD"']
    environment: {REDIS_PASSWORD: "${PASSWORD}"}
    volumes: ["redis:/data"]
volumes: {db: {}, redis: {}, uploads: {}}
"""
NOTES_APP = """
import http.server, json, os, signal, sqlite3, threading
signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
link = sqlite3.connect("/data/notes", isolation_level=None, check_same_thread=False, timeout=10)
lock = threading.Lock()
link.execute("pragma journal_mode = wal")
link.execute("create table if not exists notes (name text)")
def store(name):
    with lock:
        link.execute("insert into notes values (?)", [name])
def stored():
    with lock:
        return {"rows": [name for name, in link.execute("select name from notes")]}
"""
NOTES_FILE = """
services:
  web:
    image: localhost/shop:1
    restart: always
    stop_grace_period: 10s
    command: python3 /app.py
    ports: ["8080:8000"]
    volumes: ["./app.py:/app.py:ro", "data:/data"]
volumes: {data: {}}
"""
WORDPRESS_ROUTER = """<?php
$name = substr(parse_url($_SERVER['REQUEST_URI'], PHP_URL_PATH), 1);
if ($name === '' && isset($_GET['p'])) return false;
define('WP_INSTALLING', true);
require '/usr/share/wordpress/wp-load.php';
require_once ABSPATH . 'wp-admin/includes/upgrade.php';
function wp_new_blog_notification() {}
add_filter('pre_http_request', fn () => new WP_Error('offline'));
if (!is_blog_installed()) wp_install('Shop', 'ann', 'ann@example.org', false, '', 'secret');
$uploads = WP_CONTENT_DIR . '/uploads';
$store = fn () => wp_insert_post(['post_title' => $name]) && touch("$uploads/$name");
if ($_SERVER['REQUEST_METHOD'] === 'POST' && !$store()) http_response_code(500);
$rows = fn () => $wpdb->get_col("SELECT post_title FROM $wpdb->posts");
$version = getenv('VERSION') ?: 'ok';
echo json_encode($name === 'all' ? ['rows' => $rows(), 'files' => scandir($uploads)] : $version);
"""
WORDPRESS_SETTINGS = """<?php
define('DB_NAME', 'wordpress');
define('DB_USER', 'wordpress');
define('DB_PASSWORD', getenv('PASSWORD'));
define('DB_HOST', 'db');
define('WP_CONTENT_DIR', '/var/lib/wordpress/wp-content');
define('WP_HTTP_BLOCK_EXTERNAL', true);
define('DISABLE_WP_CRON', true);
"""
WORDPRESS_FILE = """
services:
  web:
    image: localhost/shop:1
    restart: always
    stop_signal: SIGINT
    stop_grace_period: 10s
    command: php -S 0.0.0.0:8000 -t /usr/share/wordpress /router.php
    environment: {PASSWORD: "${PASSWORD}"}
    volumes:
      - ./router.php:/router.php:ro
      - ./settings.php:/etc/wordpress/config-default.php:ro
      - ./uploads:/var/lib/wordpress/wp-content/uploads
    depends_on: [db]
  db:
    image: localhost/mariadb
    restart: always
    stop_grace_period: 30s
    command: --character-set-server=utf8mb4
    environment:
      MARIADB_ROOT_PASSWORD: root-${PASSWORD}
      MARIADB_DATABASE: wordpress
      MARIADB_USER: wordpress
      MARIADB_PASSWORD: ${PASSWORD}
    volumes: ["./mysql:/var/lib/mysql"]
"""
LEDGER_APP = """
import contextlib, http.server, json, os, signal, psycopg2, pymysql
signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
login = {"user": "shop", "password": os.environ["PASSWORD"], "connect_timeout": 5}
SERVERS = {
    "mariadb": lambda: pymysql.connect(host="db", database="shop", **login),
    "postgres": lambda: psycopg2.connect(host="scores", database="scores", **login),
}
def sql(server, text, *values):
    with contextlib.closing(SERVERS[server]()) as link:
        cursor = link.cursor()
        cursor.execute(text, values)
        rows = [row[0] for row in cursor] if cursor.description else None
        link.commit()
        return rows
def store(name):
    for server in SERVERS:
        sql(server, "create table if not exists marks (name varchar(20) primary key)")
        if name not in sql(server, "select name from marks"):
            sql(server, "insert into marks values (%s)", name)
def stored():
    return {server: sql(server, "select name from marks") for server in SERVERS}
"""
LEDGER_FILE = """
services:
  web:
    image: localhost/sql-clients
    stop_grace_period: 10s
    command: python3 /app.py
    environment: {PASSWORD: "${PASSWORD}"}
    ports: ["8080:8000"]
    volumes: ["./app.py:/app.py:ro"]
    depends_on: [db, scores]
  db:
    image: localhost/mariadb
    stop_grace_period: 30s
    environment:
      MARIADB_ROOT_PASSWORD: root-${PASSWORD}
      MARIADB_DATABASE: shop
      MARIADB_USER: shop
      MARIADB_PASSWORD: ${PASSWORD}
    volumes: ["db:/var/lib/mysql"]
  scores:
    image: localhost/postgres
    stop_grace_period: 10s
    environment: {POSTGRES_USER: shop, POSTGRES_PASSWORD: "${PASSWORD}", POSTGRES_DB: scores}
    volumes: ["scores:/var/lib/postgresql/data"]
volumes: {db: {}, scores: {}}
"""


@dataclass
class Project:
    # The first is the base of the app's image.
    images: list
    files: dict
    # The containers that run on every host, and those that run only on the writer.
    servers: set
    services: set
    # Counts the rows, in the database's container.
    query: str = ""
    # Logs in with a wrong password, in the app's container.
    wrong_login: str = ""
    variables: str = "PASSWORD=secret\n"
    # Builds an image of its own.
    build: str = ""

    def install(self, host):
        for name, text in {".env": self.variables, **self.files}.items():
            host.write(f"shop/{name}", text)
        host.write("ticks/ticks", "")
        host.sh("mkdir -p shop/uploads shop/mysql")
        for version in (1, 2):
            base = f"FROM localhost/{self.images[0]}"
            host.build(f"localhost/shop:{version}", base, f"ENV VERSION={version}")
        host.sh(self.build)


PROJECTS = {
    "shop": Project(
        ["python", "postgres", "redis"],
        {"app.py": SHOP_APP + SERVE, "compose.yaml": SHOP_FILE},
        servers={"db", "redis"},
        services={"web", "worker"},
        query="psql -U shop -Atc 'select count(*) from orders'",
        wrong_login="""python3 -c 'import psycopg2; psycopg2.connect("postgres://shop:no@db")'""",
    ),
    "wordpress": Project(
        ["wordpress", "mariadb"],
        {
            "router.php": WORDPRESS_ROUTER,
            "settings.php": WORDPRESS_SETTINGS,
            "docker-compose.yml": WORDPRESS_FILE,
            "docker-compose.override.yml": 'services: {web: {ports: ["8080:8000"]}}\n',
        },
        servers={"db"},
        services={"web"},
        query="mariadb -proot-secret -Ne 'select count(*) from wordpress.wp_posts'",
        wrong_login="""php -r 'new mysqli("db", "wordpress", "no");'""",
    ),
    "notes": Project(
        ["python"],
        {"app.py": NOTES_APP + SERVE, "compose.yaml": NOTES_FILE},
        servers=set(),
        services={"web"},
    ),
}
# It has two database servers. A repeated POST stores nothing twice.
LEDGER = Project(
    ["sql-clients", "postgres", "mariadb"],
    {"app.py": LEDGER_APP + SERVE, "compose.yaml": LEDGER_FILE},
    servers={"db", "scores"},
    services={"web"},
)
