"""The site works beside a host's other rules, and no visitor gets around the agent."""

import re
from pathlib import Path

from harness.steps.systemd import wait_writer
from harness.support import parallel, wait
from passthrough.fronts import SIMPLE_NGINX
from passthrough.twins import findings, kernel_rules
from passthrough.visitors import OFFICE, REFUSED, STRANGER, STRANGER_V6, Request, ipv6_of
from public.internet import NAME
from public.sites import wait_settled

VPN, VPN_V6 = "100.64.0.7", "fd7a:115c:a1e0::7"
# eth0 stands for the VPN's interface. The rules are those of Tailscale, of wg-quick, of a WireGuard
# installer's source NAT, of a guide that turns connection tracking off for the site, and of a
# router that marks connections and hides their hops.
NEIGHBORS = """nft -f - <<'RULES'
table inet neighbors {
    chain input { type filter hook input priority 0
        iifname != eth0 ip saddr 100.64.0.0/10 drop
        iifname != eth0 ip6 saddr fd7a:115c:a1e0::/48 drop
    }
    chain raw { type filter hook prerouting priority raw
        iifname != eth0 ip saddr 100.64.0.0/10 fib saddr type != local drop
        tcp dport 443 notrack
    }
    chain raw_output { type filter hook output priority raw
        tcp dport 443 notrack; tcp sport 443 notrack
    }
    chain mangle { type filter hook prerouting priority mangle
        ct state new ct mark set 1; meta mark set ct mark
    }
    chain hops { type filter hook postrouting priority mangle
        ip ttl set 64; meta l4proto tcp ip6 hoplimit set 64
    }
    chain nat { type nat hook postrouting priority srcnat; tcp dport { 80, 443 } masquerade; }
}
RULES"""
SETTINGS = {"conf/all/src_valid_mark": "1", "ip_local_port_range": "1024 65000"}
# It sends the responses to the agent's connections into the void.
FOREIGN_RULE = "priority 1 fwmark 0x9400 blackhole"
MAILER = "[Service]\nExecStart=/usr/bin/sleep infinity\n[Install]\nWantedBy=multi-user.target\n"
LOCAL = f"curl -ksS --max-time 20 --resolve {NAME}:443:{{}} https://{NAME}/headers"


def add_neighbors(site, host):
    gateway = site.visitors.network.address
    host.network.ip(f"route add {VPN} via {gateway}", f"route add {VPN_V6} via {ipv6_of(gateway)}")
    with host.network:
        for name, value in SETTINGS.items():
            Path("/proc/sys/net/ipv4", name).write_text(value)
    host.sh(NEIGHBORS)


def send(site, host, source=STRANGER):
    return site.visitors.send(host, Request("/headers", source=source), timeout=5)


def closed_lifetimes(site, writer):
    """Makes a visit. Returns for how many seconds the kernel still tracks those that are over."""
    send(site, writer, VPN)
    found = re.findall(rf"(\d+) TIME_WAIT src={VPN} ", writer.sh("cat /proc/net/nf_conntrack"))
    return [int(seconds) for seconds in found] or False


def test_visitors_get_through_beside_a_vpn_and_never_around_the_agent(site_behind):
    site = site_behind(SIMPLE_NGINX, 2)
    first, second = site.hosts
    site.visitors.network.ip(f"address add {VPN} dev lo", f"address add {VPN_V6} dev lo nodad")
    parallel(lambda host: add_neighbors(site, host), [*site.hosts, site.twin])

    # A set-up that would shut the visitors out undoes itself.
    plain_rules = kernel_rules(first)
    first.write("/etc/systemd/system/mailer.service", MAILER)
    first.sh(f"systemctl enable --now cron mailer; ip rule add {FOREIGN_RULE}")
    refusal = first.sh(site.init_command(), code=1)
    assert "not to a visitor from another address" in refusal
    assert re.findall(r"routing rule `(\d+): from all fwmark 0x9400 blackhole", refusal) == ["1"]
    assert refusal.count("cause:") == 1
    first.sh(f"ip rule delete {FOREIGN_RULE}")
    assert kernel_rules(first) == plain_rules
    assert "basic-agent" not in first.sh("cat /etc/pam.d/cron; systemctl cat mailer")
    wait(first.sh, "systemctl is-active mailer")
    first.sh("systemctl disable --now cron mailer")

    site.form_cluster()
    site.assert_same_responses()
    site.assert_same_ports()
    for host in site.hosts:
        for source in VPN, VPN_V6:
            assert source in send(site, host, source).text
            assert send(site, host, source) == send(site, site.twin, source)
        for address in "127.0.0.1", "[::1]":
            assert host.sh(LOCAL.format(address)) == site.twin.sh(LOCAL.format(address))
        # Most of these come from ports that used to be the agent's.
        for _ in range(20):
            assert host.address in host.sh(LOCAL.format(host.address))
        assert host.sh("ip rule show protocol kernel").count("lookup 9400") == 2

    # Closed connections must not fill a small host's table.
    assert max(wait(closed_lifetimes, site, first)) <= 10

    # An allow list on the writer holds at the standby.
    hook = "type filter hook input priority 0"
    chain = f"{hook}; iif lo accept; ip saddr {OFFICE} accept; tcp dport 443 reject"
    site.assert_ban_holds(
        f"nft 'table inet office {{ chain input {{ {chain}; }}; }}'",
        "nft delete table inet office",
    )

    for hook, test in ("prerouting", ""), ("input", f"ip daddr {first.address}"):
        chain = f"type filter hook {hook} priority raw; iif eth0 ip saddr {STRANGER} {test} drop"
        site.assert_ban_holds(
            f"nft 'table inet bans {{ chain bans {{ {chain}; }}; }}'", "nft delete table inet bans"
        )

    # A writer that visitors cannot reach gives its role up, and says why.
    first.sh(f"ip rule add {FOREIGN_RULE}")
    wait(lambda: wait_writer(site.hosts, "shop") == second)
    assert "does not reach its server" in findings(first, "passthrough-inactive")[0]["cause"]
    second.sh(f"ip rule add {FOREIGN_RULE}")
    wait(lambda: "OUTAGE" in second.sh("basic-agent status", None))
    for host in site.hosts:
        host.sh(f"ip rule delete {FOREIGN_RULE}")
    wait_settled(site.hosts)

    # A host refuses visitors while its agent is frozen, and no longer.
    [standby] = set(site.hosts) - {wait_writer(site.hosts, "shop")}
    agent = standby.sh("systemctl show -P MainPID basic-agent").strip()
    standby.sh(f"kill -STOP {agent}")
    wait(lambda: send(site, standby).status == REFUSED)
    standby.sh(f"kill -CONT {agent}")
    wait(lambda: send(site, standby).status == 200)
    assert standby.sh("systemctl show -P MainPID basic-agent").strip() == agent

    # Without its agent, it refuses them too, also after a boot has cleared the kernel's rules.
    standby.sh("systemctl stop basic-agent")
    boot = "nft flush ruleset; systemctl daemon-reload; systemctl start basic-agent-ports"
    for command in "true", boot:
        standby.sh(command)
        for source in STRANGER, STRANGER_V6:
            assert send(site, standby, source).status == REFUSED
        standby.sh(LOCAL.format("127.0.0.1"), code=7)
    assert "basic-agent-ports" in standby.sh("systemctl show -P Wants multi-user.target")
