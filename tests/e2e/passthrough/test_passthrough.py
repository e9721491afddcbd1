"""With `--public=passthrough`, nginx's sites respond as on a plain server, and to nobody new."""

import re
from concurrent.futures import ThreadPoolExecutor

from harness.support import holds, wait
from passthrough.fronts import NGINX
from passthrough.twins import file_stamps, kernel_rules
from passthrough.visitors import STRANGER, Request
from public.sites import wait_settled


def assert_one_attempt_waits(visitors, writer, standby):
    """A web server whose queue is full drops a SYN. A retry would only add to that queue."""

    def attempts():
        elements = writer.sh("nft list set inet busy attempts").partition("elements")[2]
        return len(re.findall(r"\d+", elements))

    writer.sh(f"""nft 'table inet busy {{
        set attempts {{ type inet_service; flags dynamic; }}
        chain output {{
            type filter hook output priority -500
            ip saddr {STRANGER} tcp flags syn add @attempts {{ tcp sport }} drop
        }}
    }}'""")
    with ThreadPoolExecutor(1) as pool:
        visit = pool.submit(visitors.send, standby, Request("/"), 30)
        wait(lambda: attempts() > 0)
        holds(lambda: attempts() == 1, 4)
        writer.sh("nft delete table inet busy")
        assert visit.result().status == 200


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

    assert_one_attempt_waits(site.visitors, first, second)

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
