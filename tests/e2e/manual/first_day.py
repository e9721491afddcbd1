"""The pages that turn a server into a proven cluster. Each function follows one page."""

from apps import django_shop
from apps.applications import PASSWORD, Client
from harness.steps.manual import CONFIRMATIONS, CTRL_C, OPERATOR, give, type_in, without_comment
from harness.steps.systemd import PROXY, is_active, wait_writer
from harness.support import parallel, wait
from manual.team import AUTHORITY_ROOT, DOMAIN, download, with_token


def set_up(team):
    readme = team.pages["README"]
    start = team.pages["getting-started"]
    page = team.pages["init-and-join"]
    assert setup_commands(readme) == setup_commands(start) != []
    team.hosts = first, second, third = team.new_hosts(3)
    download(first, 1, "target/dist")
    type_in(first, readme.example("apt install"))
    parallel(team.install_agent, [second, third])
    django_shop.start(first)
    wait(Client(first, django_shop.PORT).send, "POST", "/orders/single")
    team.orders.add("single")

    before = team.pages["before-you-start"]
    for words in "os-release", "timedatectl", "df -h":
        type_in(first, before.example(words))
    type_in(first, before.example("ping", {"-c 5": "-c 1"}))

    init = page.example("basic-agent init", {"10.0.0.1": first.address})
    interrupt(first, init)
    replies = with_token(type_in(first, init))
    type_in(second, page.example("basic-agent join"), replies)
    # A web server that serves the uploads as another account must reach them on every host.
    third.sh("chmod 700 /srv/shop /srv/shop/media; chown root: /srv/shop/media")
    type_in(third, page.example("basic-agent join"), replies)
    wait(lambda: third.sh("stat -c '%a %U' /srv/shop /srv/shop/media") == "755 shop\n755 shop\n")
    team.check("clustered")
    wait(type_in, first, readme.example("basic-agent status"))
    wait(type_in, second, start.example("basic-agent status"))
    said = type_in(third, start.example("database status"))
    assert all(host.name in said for host in team.hosts)


def setup_commands(page):
    return [each for each in page.examples if "basic-agent setup" in each]


def interrupt(host, init):
    """Presses Ctrl-C while the site is down. The prompt must not return before the site has."""
    said = type_in(host, init, CONFIRMATIONS | {"starting the service": CTRL_C}, code=130)
    assert "undone: stop and disable shop.service" in said
    assert said.endswith("the set-up is undone\n")
    assert is_active(host, "shop") and not is_active(host, "basic-agent")
    assert wait(Client(host, django_shop.PORT).send, "GET", "/state").json()["rows"] == ["single"]


def follow_the_writer(team):
    page = team.pages["address"]
    first, second, _ = team.hosts
    provider = team.mocks.provider
    type_in(first, page.example("sudo touch"))
    type_in(first, page.example("sudo chmod"))
    variables = page.example("=hetzner", {"your-token": provider.variables()["ADDRESS_TOKEN"]})
    variables += f"ADDRESS_URL={provider.variables()['ADDRESS_URL']}\n"
    team.edit(first, page.example("sudoedit"), variables)
    type_in(first, page.example("services.address.command"))
    type_in(first, page.example("handover n2"))
    provider.wait_nodes(second.name)
    logs = page.example("service:address")
    wait(lambda: page.mentioned("the address leads to n2") in type_in(first, logs))


def fail_over(team):
    page = team.pages["failover"]
    first, second, third = team.hosts
    type_in(third, page.example("the agent chooses the successor"))
    assert wait_writer(team.hosts, "shop") is not second
    type_in(third, page.example("n2 becomes the writer"))
    assert wait_writer(team.hosts, "shop") is second
    test = page.example("every standby in turn")
    assert without_comment(test) == team.pages["getting-started"].example("handover --test")
    assert type_in(first, test).count(" is proven") == 2
    said = type_in(first, page.example("basic-agent status"))
    assert "proven" in said and page.mentioned("1 host may fail without losing a commit") in said
    team.check("proven")


def deploy(team):
    page = team.pages["deploy"]
    first, second, third = team.hosts
    team.install_script(first)
    team.edit(first, page.mentioned("sudo basic-agent configure"), page.example("[deploy]"))
    type_in(first, page.example("deploy v42", {"v42": "v41"}))
    type_in(second, page.example("deploy v42"))
    team.expected |= {"version": "v42", "migrations": ["v41", "v42"]}
    team.check("deployed")
    said = type_in(third, page.mentioned("basic-agent logs --all --source deploy"))
    assert "Applying shop.v42" in said

    replies = {"Username": "admin", "Email": "", "Password:": PASSWORD, "(again):": PASSWORD}
    type_in(third, page.example("createsuperuser"), replies)
    team.expected["admins"] = ["admin"]

    type_in(first, page.example("maintenance on"))
    for host in team.hosts:
        Client(host, PROXY).send("GET", "/state", 503)
    type_in(first, page.example("deploy v43"))
    type_in(first, page.example("maintenance off"))
    team.expected |= {"version": "v43", "migrations": ["v41", "v42", "v43"]}

    give(second, "new.env", django_shop.ENVIRONMENT.format("new"))
    type_in(second, page.example("config set"))
    team.expected["key"] = "new"
    team.check("renamed")


def back_up(team):
    page = team.pages["backup"]
    host = team.hosts[1]
    credentials = page.example("aws_access_key_id", {"= ID": "= first", "SECRET": "secret"})
    give(host, "storage.credentials", credentials)
    endpoint = {"--region": f"--endpoint {team.bucket.url} --region"}
    type_in(host, page.example("install -m 600"))
    type_in(host, page.example("backup setup", endpoint))
    team.recovery_key = host.sh(f"cat /home/{OPERATOR}/recovery.key")
    team.check("backed-up")


def set_up_alerts(team):
    page = team.pages["alerts"]
    host = team.hosts[0]
    receiver = team.mocks.receiver
    host.sh("echo SEC-robot | install -m 600 /dev/stdin /etc/basic-agent/robot.secret")
    table = page.example("on-call]", {"https://oapi.dingtalk.com": receiver.url})
    team.edit(host, page.mentioned("sudo basic-agent configure"), table)
    type_in(team.hosts[2], page.example("alerts test"))
    assert "Basic Agent" in receiver.calls[-1].json["text"]["content"]


def add_https(team):
    page = team.pages["https"]
    private = {
        page.mentioned("acme_directory"): team.authority.url,
        page.mentioned("acme_ca_file"): AUTHORITY_ROOT,
    }
    flags = " ".join(f"--set proxy.{key}={value}" for key, value in private.items())
    type_in(team.hosts[0], f"sudo basic-agent configure {flags}")
    team.authority.point(DOMAIN, team.hosts[-1].address)
    type_in(team.hosts[0], page.example("certificates add", {"www.example.org": DOMAIN}))
    assert DOMAIN in type_in(team.hosts[-1], page.mentioned("basic-agent certificates"))
    team.check_https()
