"""Made-up projects with the shapes of popular ones, each taken as far as its plan.

Run by `scripts/soak containers`. Their second ports are not covered.
"""

import json
import re
from dataclasses import dataclass, field, replace

import pytest

from containers.docker import DATA, docker_hosts
from containers.hosts import APP, PROXY
from containers.projects import PROJECTS
from containers.steps import INIT, set_up, start_alone, wait_settled
from harness.steps import systemd
from harness.support import wait

PLAN = INIT.replace(" --yes", "")
ALWAYS = {"stop_signal": "SIGKILL", "image": "localhost/python"}
IDLE = ALWAYS | {"command": "sleep 600"}
WEB = ALWAYS | {"command": "python3 -m http.server 8000 -d /usr/share"}
PUBLISHED = {"ports": ["8080:8000"]}
DATABASE = {
    "image": "localhost/postgres",
    "stop_signal": "SIGINT",
    "environment": {"POSTGRES_USER": "shop", "POSTGRES_PASSWORD": "a", "POSTGRES_DB": "shop"},
    "volumes": ["db:/var/lib/postgresql/data"],
}
COMPLETED = {"condition": "service_completed_successfully"}
ONCE = ALWAYS | {"command": "true"}
BUILT = {"stop_signal": "SIGKILL", "build": ".", "command": WEB["command"]}


def front(name, *volumes):
    """A copy of Python under the name of a web server."""
    script = f"cp /usr/bin/python3 /usr/bin/{name}; exec {name} -m http.server 8000 -d /usr/share"
    return ALWAYS | PUBLISHED | {"command": ["sh", "-c", script], "volumes": list(volumes)}


@dataclass
class Shape:
    services: dict
    # The volumes, and the directories of the project, that the plan must replicate.
    replicated: tuple = ()
    says: tuple = ()
    never_says: tuple = ()
    files: dict = field(default_factory=dict)
    is_refused: bool = False
    start: str = "docker compose up -d"


SHAPES = {
    # A photo library, whose database's image writes its settings when it starts.
    "entry-script": Shape(
        {"web": WEB | PUBLISHED, "db": DATABASE},
        start="docker compose up -d; docker compose exec -T db touch /etc/postgresql.conf",
        says=("has written its server's settings",),
        is_refused=True,
    ),
    # A rootless Git server, with its keys in a directory of the project.
    "keys-below-etc": Shape(
        {"web": WEB | PUBLISHED | {"volumes": ["./data:/var/lib/git", "./config:/etc/git"]}},
        replicated=("config", "data"),
        files={"config/app.ini": "SECRET = 1"},
    ),
    # A generated Django project: one build under two names, and Traefik's certificates.
    "two-names-for-one-build": Shape(
        {
            "traefik": front("traefik", "acme:/etc/traefik/acme") | {"depends_on": ["django"]},
            "django": BUILT | {"image": "localhost/django", "volumes": ["media:/app/media"]},
            "celery": BUILT | {"image": "localhost/celery"},
            "db": DATABASE,
        },
        replicated=("acme", "media"),
        says=("celery is built like django",),
        files={"Dockerfile": "FROM localhost/python"},
        start="docker build -qt localhost/django -t localhost/celery .; docker compose up -d",
    ),
    # A file server behind a generated proxy, whose companion shares its volumes.
    "proxy-with-companion": Shape(
        {
            "proxy": front(
                "nginx",
                "certs:/etc/nginx/certs",
                "vhosts:/etc/nginx/vhost.d",
                "/run/docker.sock:/tmp/docker.sock",
            ),
            "acme": IDLE | {"volumes_from": ["proxy"], "volumes": ["account:/etc/acme.sh"]},
            "web": WEB | {"volumes": ["site:/var/www/html", "logs:/var/log/site"]},
        },
        replicated=("account", "certs", "site", "vhosts"),
        says=("web:/var/log/site  (it holds logs)", "proxy:/tmp/docker.sock"),
    ),
    # A blog with optional analytics, whose one-off service has the app's image.
    "profile-that-is-off": Shape(
        {
            "caddy": front("caddy", "caddy_data:/data") | {"depends_on": ["web"]},
            "web": WEB | {"volumes": ["./content:/var/lib/blog/content"]},
            "sync": ONCE | {"profiles": ["analytics"]},
            "report": IDLE | {"profiles": ["analytics"], "depends_on": {"sync": COMPLETED}},
        },
        replicated=("caddy_data", "content"),
        says=("the service sync is not running",),
        never_says=("the command of sync",),
    ),
    # An API template with a real migration, and its proxy in another project.
    "proxy-in-another-project": Shape(
        {
            "web": WEB | PUBLISHED | {"networks": ["edge"], "depends_on": {"prestart": COMPLETED}},
            "prestart": ONCE,
        },
        says=("the command of prestart", "open       traefik"),
        start="docker run -d --stop-signal KILL --name traefik --network edge localhost/python "
        "sleep 600; docker compose up -d",
    ),
    # A social network, with a second service that listens, and uploads inside its public files.
    "streaming-service": Shape(
        {
            "web": WEB | PUBLISHED | {"volumes": ["./public/system:/social/public/system"]},
            "streaming": WEB | {"ports": ["4000:8000"]},
            "db": DATABASE,
        },
        replicated=("system",),
        says=("the container streaming, on the writer",),
    ),
    # A workflow tool behind Caddy, with its data in a hidden directory.
    "caddy-and-hidden-data": Shape(
        {
            "caddy": front("caddy", "caddy_data:/data", "./Caddyfile:/etc/caddy/Caddyfile"),
            "web": WEB | {"volumes": ["flows:/home/node/.flows", "${PWD}/local-files:/files"]},
        },
        replicated=("caddy_data", "flows", "local-files"),
        says=("caddy:/etc/caddy/Caddyfile",),
        files={"Caddyfile": ""},
    ),
    # A feed reader behind Caddy, which has the host's own certificates.
    "caddy-and-host-directory": Shape(
        {
            "caddy": front("caddy", "caddy_config:/config", "/etc/ssl:/certificates"),
            "web": WEB,
            "db": DATABASE,
        },
        replicated=("caddy_config",),
        says=("open       caddy:/certificates",),
    ),
    "code-in-a-mount": Shape(
        {"web": WEB | PUBLISHED | {"volumes": ["./store:/app"]}},
        replicated=("media",),
        files={"store/orders/__init__.py": "", "store/media/a.png": ""},
    ),
    "mount-from-the-shell": Shape(
        {"web": WEB | PUBLISHED | {"volumes": ["${PHOTOS:-./photos}:/photos"]}},
        says=("has /srv/disk at /photos",),
        is_refused=True,
        start="PHOTOS=/srv/disk docker compose up -d",
    ),
    "only-a-proxy": Shape(
        {"proxy": front("nginx") | {"networks": ["edge"]}},
        says=("has only a web server", "blog"),
        is_refused=True,
        start="docker run -d --stop-signal KILL --name blog --network edge localhost/python "
        "sleep 600; docker compose up -d",
    ),
    "database-in-another-project": Shape(
        {"web": WEB | PUBLISHED | {"networks": ["edge"]}},
        says=("the container sessions, which runs redis-server",),
        is_refused=True,
        start="docker run -d --name sessions --network edge localhost/redis; docker compose up -d",
    ),
}


@pytest.fixture
def boot(directory):
    with docker_hosts(directory) as boot:
        yield boot


def plan_of(host, shape):
    mounts = [it for service in shape.services.values() for it in service.get("volumes", ())]
    volumes = {it.split(":")[0]: {} for it in mounts if it[0].isalpha()}
    networks = {"edge": {"external": True}}
    project = {"services": shape.services, "volumes": volumes, "networks": networks}
    for name, text in {"compose.yaml": json.dumps(project), **shape.files}.items():
        host.write(f"shop/{name}", text)
    host.sh(f"cd shop; {shape.start}")
    wait(lambda: host.request(APP, "/").expect(200))
    if "db" in shape.services:
        wait(host.compose, "exec -T db pg_isready -h 127.0.0.1")
    said = host.sh(f"{PLAN} 2>&1", code=1)
    host.sh("docker rm -f $(docker ps -aq); docker volume prune -af; rm -rf shop")
    return said


def test_each_shape_gets_its_plan(boot):
    [host] = boot(1)
    host.sh("docker network create edge")
    wrong = {}
    for name, shape in SHAPES.items():
        said = plan_of(host, shape)
        paths = re.findall(r"^  directory +(\S+)", said.replace("/_data ", " "), re.M)
        chosen = [it.rsplit("/", 1)[1].removeprefix("shop_") for it in paths]
        is_right = (
            ("no terminal to ask on" not in said) == shape.is_refused
            and tuple(sorted(chosen)) == shape.replicated
            and all(it in said for it in shape.says)
            and not any(it in said for it in shape.never_says)
        )
        if not is_right:
            wrong[name] = said
    assert not wrong, "\n".join(f"== {name}\n{said}" for name, said in wrong.items())


def test_a_project_with_a_random_root_password_is_taken_over_and_given_back(boot):
    [host] = boot(1)
    project = PROJECTS["wordpress"]
    start_alone(host, project)
    # The container that was told the password is gone, as after any update.
    text = project.files["docker-compose.yml"]
    text = text.replace(
        "MARIADB_ROOT_PASSWORD: root-${PASSWORD}", "MARIADB_RANDOM_ROOT_PASSWORD: 1"
    )
    host.write("shop/docker-compose.yml", text)
    host.compose("up -d")
    wait(lambda: host.request(APP, "/all").expect(200))
    systemd.install_agent(host)
    systemd.set_up(host, systemd.init(host, APP))
    host.request(PROXY, "/new", "").expect(200)

    assert "cannot drop" not in host.sh("basic-agent uninstall --yes 2>&1")
    assert {"old", "new"} <= set(wait(lambda: host.request(APP, "/all").json()["rows"]))
    accounts = host.compose("exec -T db mariadb -proot-secret -Ne 'select user from mysql.user'")
    assert "basic_agent" not in accounts and "wordpress" in accounts


def test_a_standby_takes_over_after_a_clean_up(boot):
    shop = PROJECTS["shop"]
    text = shop.files["compose.yaml"].replace("web: {<<: *app,", "web: {<<: *app, user: '1000',")
    create = "docker volume create --label com.docker.compose.project=shop shop_uploads"
    uploads = f"{DATA}/volumes/shop_uploads/_data"
    build = f"{create}; chown 1000 {uploads}"
    project = replace(shop, files=shop.files | {"compose.yaml": text}, build=build)
    first, *standbys = hosts = boot(3)
    set_up(hosts, project)
    image = "docker image inspect -f '{{.Id}}' localhost/shop:1"
    for host in standbys:
        before = host.sh(image)
        wait(host.sh, "ls basic-agent-data/spare-images/*.tar")
        said = host.sh("docker system prune -af; docker volume prune -af")
        assert "shop_uploads" in said and "untagged: localhost/shop:1" in said
        assert wait(host.sh, image) == before
        wait(host.sh, f"test $(stat -c %u {uploads}) = 1000; test -e {uploads}/old")
    wait_settled(hosts, project)
    first.destroy()
    wait(lambda: standbys[0].request(PROXY, "/after", "").expect(200))
    assert sorted(standbys[0].request(PROXY, "/all").json()["files"]) == ["after", "old"]


def test_a_write_outside_the_mounts_is_reported(boot):
    [host] = boot(1)
    start_alone(host, PROJECTS["notes"])
    host.sh(INIT)
    host.start_agent()
    wait(lambda: host.request(PROXY, "/all").expect(200))
    write = "exec -T web sh -c 'mkdir -p /srv/scans/2027; date >/srv/scans/2027/a.pdf'"
    # What a container writes in its first seconds, it writes at every start.
    wait(lambda: host.compose(write) == "" and "web:/srv/scans" in str(host.findings()))
    entries = host.get("/v1/inspection").json()["inventory"]
    classes = {it["place"]: it["class"] for it in entries}
    assert (classes["web:/data"], classes["web:/srv/scans"]) == ("replicated", "open")
