"""The pages for the life of a cluster, and for its end. Each function follows one page or task."""

import json
import re

from apps import django_shop
from apps.applications import Client
from harness.steps.manual import OPERATOR, give, type_in
from harness.steps.systemd import PROXY, report, wait_writer
from harness.support import wait
from manual.team import download, problems, with_token

NEW_ADDRESS = "10.0.0.7"


def troubleshoot(team):
    page = team.pages["troubleshooting"]
    host = team.hosts[2]
    for words in "basic-agent status", "--level warn", "database status", "journalctl":
        type_in(host, page.example(words))
    doctor = page.example("basic-agent doctor")
    assert "starts at boot" in type_in(host, doctor)

    host.sh("systemctl disable basic-agent")
    for command in doctor, doctor.removeprefix("sudo "):
        said = type_in(host, command)
        assert "basic-agent.service is disabled" in said and "failure" not in said
    assert "run `sudo basic-agent doctor`" in said
    [repair] = re.findall(r"next .*(sudo systemctl .*)", said)
    type_in(host, repair)
    assert "starts at boot" in type_in(host, doctor)


def roll_back(team):
    page = team.pages["restore"]
    host = team.hosts[1]
    moment = team.wait_backed_up()
    Client(host, PROXY).send("DELETE", "/orders/single")
    Client(host, PROXY).send("POST", "/orders/mistake")
    type_in(host, page.example("backup list"))

    type_in(host, page.example("--to ./then", {"2026-03-01T14:30:00Z": moment}))
    then = f"/home/{OPERATOR}/then"
    dump = host.sh(f"cat {then}/database.*").splitlines()
    rows = {line.split("\t")[0] for line in dump}
    files = set(host.sh(f"find {then} -type f -printf '%f\\n'").split())
    for names in rows, files:
        assert names & {*team.orders, "mistake"} == team.orders
    assert "mistake" in Client(host, PROXY).send("GET", "/state").json()["rows"]
    restore_one_table(team, host, moment)
    Client(host, PROXY).send("POST", "/orders/second-mistake")

    type_in(host, page.example("10m ago", {"10m ago": moment}))
    # `status` warns of the replaced data until the operator deletes it.
    wait(lambda: "main.saved-" in json.dumps(problems(host)))
    wait(lambda: len(report(host, "database writer")["failover"]["standbys"]) == 2)
    for each in team.hosts:
        type_in(each, "sudo sh -c 'rm -rf /var/lib/postgresql/*/main.saved-*'")
    # This command must also work with the settings of `backup setup`.
    type_in(wait_writer(team.hosts, "shop"), "sudo basic-agent configure --public --yes")
    team.check("rolled-back")


def restore_one_table(team, host, moment):
    page = team.pages["routine"]
    time = moment.replace("T", " ").replace("Z", " UTC")
    host.sh(f"rm -r /home/{OPERATOR}/then")
    type_in(host, page.example("--to ./then", {"2026-03-01 14:30 UTC": time}))

    [team.spare] = team.new_hosts(1)
    team.spare.write(
        "/var/lib/postgresql/database.sql", host.sh(f"cat /home/{OPERATOR}/then/*.sql")
    )
    commands = [
        page.mentioned("createdb shop"),
        page.mentioned("psql shop < database.sql"),
        page.mentioned("psql shop -c 'COPY orders TO STDOUT' > orders.data"),
        "dropdb shop",
    ]
    team.spare.sh(f"runuser --login postgres <<'END'\n{' && '.join(commands)}\nEND")

    writer = wait_writer(team.hosts, "shop")
    give(writer, "orders.data", team.spare.sh("cat /var/lib/postgresql/orders.data"))
    type_in(writer, "sudo basic-agent database shell -- -c 'DELETE FROM orders'")
    load = "sudo basic-agent database shell -- -c 'COPY orders FROM STDIN' < orders.data"
    type_in(writer, page.mentioned(load))
    assert Client(host, PROXY).send("GET", "/state").json()["rows"] == sorted(team.orders)


def change_address(team):
    page = team.pages["routine"]
    host = team.writer_last()[0]
    host.network.ip(
        f"address del {host.address}/24 dev eth0", f"address add {NEW_ADDRESS}/24 dev eth0"
    )
    host.address = NEW_ADDRESS
    type_in(host, page.example(f"peer.advertise={NEW_ADDRESS}"))
    team.check("moved")
    said = type_in(host, page.example("basic-agent status"))
    assert page.mentioned("1 host may fail without losing a commit") in said
    assert host.name in type_in(host, page.example("database status"))


def replace_host(team):
    page = team.pages["replace-host"]
    new = team.spare
    lost = wait_writer(team.hosts, "shop")
    lost.destroy()
    team.hosts.remove(lost)
    survivor = team.hosts[0]
    wait_writer(team.hosts, "shop")
    type_in(survivor, page.mentioned("basic-agent database writer"))
    type_in(survivor, page.example("remove", {"n2": lost.name}))
    add_witness(team, survivor)
    replies = with_token(type_in(survivor, page.example("basic-agent token")))
    team.install_agent(new)
    type_in(new, page.example("join", {"n2": lost.name}), replies)
    team.hosts.append(new)
    team.check("replaced")
    assert f"{lost.name} in cluster" in type_in(new, page.mentioned("basic-agent status"))


def add_witness(team, host):
    """Follows the hint that a cluster of two prints, and takes the witness out again."""
    [witness] = team.new_hosts(1, has_shop=False)
    team.install_agent(witness)
    hint = r"add a witness.*`(sudo basic-agent token)`.*`(sudo basic-agent join -[^`]*)`"
    [(token, join)] = wait(lambda: re.findall(hint, json.dumps(problems(host))))
    assert join == team.pages["failover"].example("--witness")
    type_in(witness, join, with_token(type_in(host, token)))
    wait(lambda: report(host, "database writer")["failover"]["witnesses"] == [witness.name])
    wait(lambda: "add a witness" not in json.dumps(problems(host)))
    assert "data: this node is a witness" in type_in(witness, "sudo basic-agent status", code=None)
    type_in(witness, team.pages["uninstall"].example("basic-agent uninstall"))
    assert "was uninstalled" in type_in(witness, "sudo basic-agent doctor")
    witness.destroy()


def upgrade(team):
    page = team.pages["rolling-upgrade"]
    type_in(team.hosts[0], page.mentioned("basic-agent backup"))
    type_in(team.hosts[0], "basic-agent backup verify *.backup")
    running = "readlink /proc/$(systemctl show -P MainPID basic-agent)/exe"
    for host in team.writer_last():
        download(host, 2)
        type_in(host, page.example("apt install"))
        assert host.sh(running) == "/usr/bin/basic-agent (deleted)\n"
        type_in(host, page.example("systemctl restart"))
        assert host.sh(running) == "/usr/bin/basic-agent\n"
        wait(type_in, host, page.example("/readyz"))
        team.wait_well()
        wait(type_in, host, page.example("basic-agent status"))
    team.check("upgraded")


def recover(team):
    team.wait_backed_up()
    for host in team.hosts:
        host.destroy()
    team.hosts = [host] = team.new_hosts(1)
    team.install_agent(host)
    team.install_script(host)
    give(host, "recovery.key", team.recovery_key)
    page = team.pages["restore"]
    said = type_in(host, page.example("init --recover", {"10.0.0.1": host.address}))

    wait(lambda: "the service address on" in json.dumps(problems(host)))
    [node] = re.findall(r"node (\S+) of cluster", said)
    assert node in type_in(host, page.mentioned("sudo basic-agent members"))
    [copy] = re.findall(r"file +(\S+address\.env) ", said)
    provider = team.mocks.provider
    provider.values = {node: provider.values["n1"]}
    provider.point_to("n2")
    host.sh(f"sed -i /^ADDRESS_NODES=/d {copy}")
    nodes = f"ADDRESS_NODES={provider.variables()['ADDRESS_NODES']}\n"
    team.edit(host, f"{page.mentioned('sudoedit')} {copy}", nodes)
    provider.wait_nodes(node)
    team.check("recovered")


def leave(team):
    page = team.pages["uninstall"]
    [host] = team.hosts
    said = type_in(host, page.example("basic-agent uninstall"))
    assert "this host is a plain server" in said
    assert type_in(host, page.example("is-active basic-agent"), code=3) == "inactive\n"
    type_in(host, page.example("is-active shop"))
    type_in(host, page.example("is-enabled shop"))
    type_in(host, page.mentioned("sudo apt remove basic-agent"), {"[Y/n]": "y"})

    shop = Client(host, django_shop.PORT)
    wait(shop.send, "POST", "/orders/plain")
    state = shop.send("GET", "/state").json()
    assert state["rows"] == state["files"] == sorted({*team.orders, "plain"})
