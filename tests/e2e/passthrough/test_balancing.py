"""Which node serves a visitor, where the app runs on all of them."""

from collections import Counter
from contextlib import ExitStack, closing

from harness.steps.systemd import set_up
from harness.support import parallel, wait
from passthrough.fronts import APP, OWN_DATABASE, SIMPLE_NGINX
from passthrough.visitors import CDN, OFFICE, STRANGER, STRANGER_V6, Request, exchange
from public.journey import PASSTHROUGH
from public.sites import join


def test_visitors_stay_where_they_enter_unless_a_strategy_is_chosen(site_behind):
    site = site_behind(SIMPLE_NGINX, 2)
    first, second = site.hosts
    set_up(first, site.init_command(f"{PASSTHROUGH} --run-on all --database none {OWN_DATABASE}"))
    join(second, first)
    names = {wait(host.sh, f"curl -fsS http://{APP}/host"): host.name for host in site.hosts}

    def visit(entries, source=STRANGER):
        """Counts the serving hosts for each of the entries, which get their visitors in turn."""
        served = {entry: Counter() for entry in entries}
        for _ in range(30):
            for entry in entries:
                served[entry][names[site.visitors.get(entry, "/host", source)]] += 1
        return served

    def stay():
        return all(list(served) == [entry.name] for entry, served in visit(site.hosts).items())

    def choose(strategy):
        first.sh(f"basic-agent strategy {strategy}")
        parallel(lambda host: wait(host.sh, f"basic-agent proxy | grep {strategy}"), site.hosts)

    wait(lambda: len(visit([first])[first]) == 2)
    wait(stay)

    choose("round-robin")
    wait(lambda: all(set(served.values()) == {15} for served in visit(site.hosts).values()))
    first.sh(f"basic-agent weight {second.name} 200")
    wait(lambda: visit([first])[first] == {first.name: 10, second.name: 20})
    first.sh(f"basic-agent weight {second.name} 100")

    choose("least-connections")

    def open_connections_are_even():
        with ExitStack() as stack:
            opened = (site.visitors.open(second, Request()) for _ in range(10))
            links = (stack.enter_context(closing(connection)) for connection in opened)
            served = Counter(exchange(link, Request("/host")).text for link in links)
        return list(served.values()) == [5, 5]

    wait(open_connections_are_even)

    choose("ip-hash")
    for source in STRANGER, STRANGER_V6, OFFICE, CDN:
        assert len(sum(visit(site.hosts, source).values(), Counter())) == 1

    first.sh("basic-agent strategy default")
    wait(stay)
