"""With `--public=passthrough`, nginx's sites respond as on a plain server, and to nobody new."""

from harness.support import wait
from passthrough.fronts import NGINX
from passthrough.twins import file_stamps, kernel_rules
from passthrough.visitors import STRANGER
from public.sites import wait_settled


def test_the_sites_respond_as_their_twin_does(site_behind):
    site = site_behind(NGINX, 2)
    first, second = site.hosts
    files = file_stamps(first)
    plain_rules = [kernel_rules(host) for host in site.hosts]

    site.form_cluster()
    site.assert_same_responses()
    site.assert_same_ports()

    # As in ufw, the ban comes after the rule that accepts the loopback interface.
    chain = f"type filter hook input priority 0; iif lo accept; ip saddr {STRANGER} reject"
    site.assert_ban_holds(
        f"nft 'table inet bans {{ chain input {{ {chain}; }}; }}'", "nft delete table inet bans"
    )

    rules = kernel_rules(second)
    for removal in "nft flush ruleset", "ip rule delete lookup 9400; ip -6 route flush table 9400":
        second.sh(removal)
        wait(lambda: kernel_rules(second) == rules)

    with site.visiting("handover"):
        first.sh(f"basic-agent handover {second.name}")
    site.assert_same_responses()
    with site.visiting("restart"):
        second.sh("systemctl restart basic-agent")
        wait_settled(site.hosts)
    site.close_for_maintenance()

    first.sh(f"basic-agent handover {first.name}")
    for host in second, first:
        host.sh("basic-agent uninstall --yes")
    assert [kernel_rules(host) for host in site.hosts] == plain_rules
    assert file_stamps(first) == files
    wait(site.visitors.get, first)
    site.assert_same_responses(first)
    site.assert_same_ports(first)
