"""Takes a live site to a cluster and back, while a visitor keeps using the first host's address."""

import json

from harness.steps.systemd import detect, is_active, set_up
from harness.support import parallel, wait
from public.internet import NAME
from public.sites import (
    DEPLOY,
    GREETER,
    join,
    orders,
    place_order,
    wait_settled,
    web_files,
    writer_of,
)

PASSTHROUGH = "--public"


def observe(site, internet, host=None):
    """What a visitor can tell about the site, and the site about the visitor."""
    forged = {"X-Forwarded-For": "127.0.0.1", "X-Real-IP": "127.0.0.1"}
    status, headers, _ = internet.request("/cart?a=b", host, secure=False)
    seen = json.loads(internet.get("/headers", host))
    facts = {
        "certificate": internet.certificate(host),
        "redirect": (status, headers.get("location")),
        "admin": internet.request("/admin", host, headers=forged)[0],
        **{name: seen.get(name) for name in ("host", "port", "x-forwarded-proto", "x-real-ip")},
    }
    status, headers, _ = internet.request("/files/pictures", host)
    location = headers.get("location", "")
    facts["directory"] = (status, location.removeprefix(f"https://{NAME}"))
    if site.has_python_app:
        internet.assert_websocket_echoes(host)
        assert internet.http_version(host) == "2"
    return facts


def assert_same_everywhere(site, internet, machines, before):
    for machine in machines:
        now = observe(site, internet, machine)
        assert now == before, f"at {machine.name}: {now}\nbefore: {before}"
        if site.has_python_app:
            boot_id = writer_of(machines).sh("cat /proc/sys/kernel/random/boot_id").strip()
            assert internet.greeting(GREETER, machine) == boot_id


def renew(internet, machines):
    """Has the cluster run certbot's service before its time. Returns the new certificate."""
    old = internet.certificate()
    assert not [machine for machine in machines if is_active(machine, "certbot.timer")]
    machines[0].sh("basic-agent jobs run certbot")

    def new_everywhere():
        [new] = {internet.certificate(machine) for machine in machines}
        assert new != old
        return new

    new = wait(new_everywhere)
    # A handover would interrupt what certbot does after it has saved the certificate.
    wait(lambda: "running" not in machines[0].sh("basic-agent jobs --json"))
    return new


def upgrade(machine):
    """Does what the package does, and what it then asks for."""
    machine.sh("""cp /mnt/basic-agent /usr/bin/basic-agent.new
        mv /usr/bin/basic-agent.new /usr/bin/basic-agent
        sh /mnt/deploy/debian/postinst configure 0.1.0
        systemctl restart basic-agent""")


def form_cluster(site, internet, machines):
    """Returns what the visitor has seen before."""
    first, *others = machines
    before = observe(site, internet)
    with internet.visiting("init", may_fail=True):
        set_up(first, detect(first, "init", f"{PASSTHROUGH} {DEPLOY}"))
    with internet.visiting("join"):
        parallel(lambda machine: join(machine, first), others)
        wait_settled(machines)
    assert_same_everywhere(site, internet, machines, before)
    return before


def there_and_back(site, internet, machines):
    first, second, third = machines
    files = web_files(first)
    facts = form_cluster(site, internet, machines)
    assert web_files(first) == files
    with internet.visiting("handover"):
        first.sh(f"basic-agent handover {second.name}")
        place_order(internet, "moved")
    assert_same_everywhere(site, internet, machines, facts)

    if site.has_certbot:
        with internet.visiting("renewal"):
            facts["certificate"] = renew(internet, machines)
    with internet.visiting("deployment"):
        first.sh("basic-agent deploy v2")
    assert json.loads(internet.get("/"))["version"] == "v2"
    with internet.visiting("upgrade"):
        for machine in (writer_of(machines), first):
            upgrade(machine)
            wait_settled(machines)
    if site.has_python_app and site.has_certbot:
        third.sh(f"systemctl stop {site.unit}")
        wait(is_active, third, site.unit)
    with internet.visiting("test"):
        print(first.sh("basic-agent handover --test"))
        wait_settled(machines)
    assert "proven" in first.sh("basic-agent status", None)

    first.sh(f"basic-agent handover {third.name}")
    place_order(internet, "last")
    wait_settled(machines)
    third.destroy()
    for machine in (first, second):
        wait(internet.get, "/", machine)
    assert_same_everywhere(site, internet, [first, second], facts)

    with internet.visiting("shrinking"):
        first.sh(f"basic-agent remove {third.name} --yes")
        wait(first.sh, f"basic-agent handover {first.name}")
        second.sh("basic-agent uninstall --yes")
    with internet.visiting("uninstall", may_fail=True):
        print(first.sh("basic-agent uninstall --yes 2>&1"))
    assert web_files(first) == files, web_files(first) ^ files
    now = observe(site, internet)
    assert now == facts, f"{now}\nbefore: {facts}"
    assert orders(internet) == {"before", "moved", "last"}
    assert site.unit in first.sh("ss -Hltnp sport = :443")
    if site.has_certbot:
        renew_plainly(internet, first)

    facts = observe(site, internet)
    with internet.visiting("again", may_fail=True):
        set_up(first, detect(first, "init"))
    assert "basic-agent" not in first.sh("ss -Hltnp sport = :443")
    assert "tproxy" in first.sh("nft list ruleset")
    assert observe(site, internet) == facts


def renew_plainly(internet, machine):
    old = internet.certificate()
    machine.sh("""systemctl is-active certbot.timer; systemctl start certbot""")
    wait(lambda: internet.certificate() != old)
