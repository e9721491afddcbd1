"""A cluster admits nobody whom the one server kept out. Run by `scripts/soak passthrough`."""

import re
from dataclasses import dataclass, replace

import pytest

from harness.steps.systemd import PROXY, detect, set_up, wait_writer
from harness.support import parallel, wait
from lifecycle.steps import CONFIG
from passthrough.fronts import APP, CADDY, KEYS, NGINX_FILE, NGINX_SHOP, SIMPLE_NGINX
from passthrough.twins import EDGE_SYSTEM, findings, kernel_rules
from passthrough.visitors import DROPPED_AFTER, OFFICE, STRANGER, Request
from public.internet import NAME
from public.journey import PASSTHROUGH
from public.sites import join, wait_settled

OPEN_PROXY = f"--proxy-listen 0.0.0.0:{PROXY}"


@dataclass(frozen=True)
class Firewall:
    """Scripts. Port 80 is for the office alone, and only by IPv4."""

    enable: str
    reload: str
    ban: str
    unban: str


FIREWALLS = {
    "ufw": Firewall(
        f"""ufw logging off; ufw allow 443,2222/tcp; ufw allow from 10.0.0.0/24 to any port 9400
        ufw allow proto tcp from {OFFICE} to any port 80; ufw --force enable""",
        "ufw reload",
        f"ufw prepend deny from {STRANGER}",
        f"ufw delete deny from {STRANGER}",
    ),
    "nftables": Firewall(
        f"""echo 'flush ruleset
        table inet filter {{ set banned {{ type ipv4_addr; }}; chain input {{
            type filter hook input priority 0; policy drop
            ct state vmap {{ established: accept, related: accept, invalid: drop }}
            iif lo accept; ip saddr @banned drop
            meta l4proto ipv6-icmp accept; tcp dport {{ 443, 2222 }} accept
            ip saddr 10.0.0.0/24 th dport 9400 accept; ip saddr {OFFICE} tcp dport 80 accept
        }}; }}' >/etc/nftables.conf; systemctl start nftables""",
        "systemctl reload nftables",
        f"nft add element inet filter banned {{ {STRANGER} }}",
        f"nft delete element inet filter banned {{ {STRANGER} }}",
    ),
}
FOR_THE_OFFICE = replace(
    SIMPLE_NGINX,
    cases={
        **SIMPLE_NGINX.cases,
        "address without TLS": (Request("/headers", port=80, source=OFFICE), 200),
    },
)
IPV4_NGINX = replace(
    SIMPLE_NGINX,
    files={NGINX_FILE: f"server {{\n    listen 443 ssl;\n    {NGINX_SHOP}\n}}\n"},
    cases={},
)
GUARDING_CADDY = replace(
    CADDY,
    files={
        "/etc/caddy/Caddyfile": f"""{NAME} {{
    tls {KEYS}/shop.pem {KEYS}/shop.key
    respond /admin 403
    reverse_proxy {APP}
}}
"""
    },
    cases={"admin": (Request("/admin"), 403)},
)
IPV4_RULE = f"iptables -A INPUT -i eth0 -p tcp --dport 443 ! -s {OFFICE} -j REJECT"
CLOSED_SITES = [
    pytest.param(GUARDING_CADDY, "true", id="caddy"),
    pytest.param(IPV4_NGINX, IPV4_RULE, id="iptables"),
]


@pytest.mark.parametrize("name", FIREWALLS)
def test_a_firewall_keeps_its_effect(site_behind, name):
    firewall = FIREWALLS[name]
    site = site_behind(FOR_THE_OFFICE, 2, EDGE_SYSTEM)
    first, second = site.hosts
    parallel(lambda host: host.sh(firewall.enable), [first, site.twin])
    assert site.visitors.reachable(site.twin, [80]) == {(OFFICE, 80)}
    token = set_up(first, site.init_command())
    refusal = second.sh(detect(second, "join", token=token), code=1)
    assert re.findall(r"firewall limits port (\d+)", refusal) == ["80"], refusal
    second.sh(firewall.enable)
    join(second, first)
    wait_settled(site.hosts)
    site.assert_same_ports()
    site.assert_same_responses()

    for host in site.hosts:
        host.sh(firewall.reload)
        wait(host.sh, "nft list table inet basic_agent")
    site.assert_same_ports()
    site.assert_same_responses()

    site.assert_ban_holds(firewall.ban, firewall.unban)
    first.sh("ipset create f2b hash:ip timeout 600")
    first.sh("iptables -I INPUT -m set --match-set f2b src -j REJECT")
    site.assert_ban_holds(f"ipset add f2b {STRANGER}", f"ipset del f2b {STRANGER}")
    # This is fail2ban's rule. Only the writer's log has the client, so only that host gets it.
    first.sh(f"iptables -I INPUT -p tcp --dport 443 -s {STRANGER} -j REJECT")
    for host in site.hosts:
        with pytest.raises((AssertionError, OSError)):
            assert site.visitors.send(host, Request(), 2 * DROPPED_AFTER).status == 200
        site.visitors.get(host, source=OFFICE)


@pytest.mark.parametrize(("front", "rule"), CLOSED_SITES)
def test_bare_public_opens_no_port(site_behind, front, rule):
    site = site_behind(front, 1, EDGE_SYSTEM)
    for host in site.first, site.twin:
        host.sh(rule)
    site.form_cluster(f"{PASSTHROUGH} {OPEN_PROXY}")
    site.assert_same_ports()
    site.assert_statuses(site.first)


@pytest.mark.parametrize(("front", "rule"), CLOSED_SITES)
def test_status_names_what_closes_the_proxys_port(site_behind, front, rule):
    site = site_behind(front, 1, EDGE_SYSTEM)
    first = site.first
    for host in first, site.twin:
        host.sh(rule)
    site.form_cluster(f"{PASSTHROUGH} {OPEN_PROXY}")
    first.sh(f"""sed -i 's/127.0.0.1:{PROXY}/0.0.0.0:{PROXY}/' {CONFIG}
        systemctl restart basic-agent""")
    wait(lambda: (STRANGER, PROXY) in site.visitors.reachable(first, [PROXY]))

    for finding in wait(lambda: findings(first, "port-opened") or False):
        print(finding)
        first.sh("basic-agent status", code=1)
        [command] = re.findall(r"`sudo (basic-agent configure --\S+ p.*?)`", finding["next"])
        first.sh(f"{command} --yes")
    wait_settled(site.hosts)
    wait(site.visitors.get, first, "/", OFFICE)
    site.assert_same_ports()


def test_status_tells_when_the_firewall_shuts_all_visitors_out(site_behind):
    site = site_behind(SIMPLE_NGINX, 2, EDGE_SYSTEM)
    site.form_cluster()
    for host in site.hosts:
        host.sh("ufw logging off; ufw allow 22,2222/tcp; ufw allow 9400; ufw --force enable")
    wait(lambda: "OUTAGE" in site.first.sh("basic-agent status", None))
    for finding in wait(lambda: findings(site.first, "passthrough-inactive") or False):
        assert "firewall admits nobody" in finding["cause"]
    assert wait_writer(site.hosts, "shop") == site.first
    for host in site.hosts:
        host.sh("ufw allow 80,443/tcp")
    wait_settled(site.hosts)


def test_a_host_without_nftables_is_refused_or_reported(site_behind):
    site = site_behind(SIMPLE_NGINX, 1)
    first = site.first
    rules = kernel_rules(first)
    first.sh("mv /usr/sbin/nft /srv")
    assert "needs nftables" in first.sh(site.init_command(), code=1)
    first.sh("mv /srv/nft /usr/sbin; test ! -e /etc/basic-agent/basic-agent.toml")
    assert kernel_rules(first) == rules

    site.form_cluster()
    first.sh("mv /usr/sbin/nft /srv; /srv/nft flush ruleset")
    wait(lambda: bool(findings(first, "passthrough-inactive")))
    site.assert_same_responses()
    first.sh("mv /srv/nft /usr/sbin")
    wait_settled(site.hosts)
