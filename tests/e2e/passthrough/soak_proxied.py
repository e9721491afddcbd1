"""`--public=proxy` changes no response in silence. Run by `scripts/soak passthrough`."""

from contextlib import closing

from harness.steps.systemd import is_active
from harness.support import MIB, wait
from passthrough.fronts import NGINX, NGINX_TLS, SIMPLE_NGINX
from passthrough.twins import file_stamps
from passthrough.visitors import Request
from public.journey import PASSTHROUGH, PROXIED
from public.sites import web_files

RULES = """realip_remote_addr http_via http_x_forwarded_for http_x_forwarded_proto ssl_protocol
    ssl_verify_client set_real_ip_from absolute_redirect =444 SERVER_PORT 8448""".split()
# No condition names the header, so only a request shows that the proxy changes the response.
SUBTLE_SITE = f"""server {{
    listen 443 ssl;
    server_name subtle.test;
    {NGINX_TLS}
    location / {{ root /srv/shop; try_files /VERSION$http_x_forwarded_for =404; }}
}}
"""
# The proxy's own timeouts are one minute by default.
SILENT_SECONDS = 65
DOWNLOAD_SIZE = 64 * MIB


def test_rules_that_a_proxy_would_change_are_refused_together(site_behind):
    site = site_behind(NGINX, 1)
    files = file_stamps(site.first)
    refusal = site.first.sh(site.init_command(PROXIED), code=1).partition("error:")[2]
    assert not [word for word in (*RULES, PASSTHROUGH) if word not in refusal], refusal
    assert file_stamps(site.first) == files


def test_a_set_up_that_changes_a_status_is_undone(site_behind):
    site = site_behind(SIMPLE_NGINX, 1)
    first = site.first
    first.write("/etc/nginx/sites-enabled/subtle", SUBTLE_SITE)
    first.sh("systemctl restart nginx")
    files = web_files(first)
    said = first.sh(site.init_command(PROXIED), code=1)
    assert "subtle.test at port 443 gives the status 404" in said and PASSTHROUGH in said, said
    assert web_files(first) == files and not is_active(first, "basic-agent")
    wait(site.visitors.get, first)
    site.assert_same_responses()


def test_upgrades_slow_transfers_and_a_dual_stack_listener_survive(site_behind):
    site = site_behind(SIMPLE_NGINX, 2)
    first, second = site.hosts
    files = web_files(first)
    for host in site.hosts:
        host.sh(f"truncate --size {DOWNLOAD_SIZE} /srv/shop/files/large")
    site.form_cluster(PROXIED)
    site.assert_same_ports()
    for host in site.hosts:
        site.assert_statuses(host)

    # The download is paused for as long as the stream is silent.
    with closing(site.visitors.open(second, Request())) as download:
        download.request("GET", "/files/large")
        paused = download.getresponse()
        events = Request(f"/events/{SILENT_SECONDS}")
        assert "last" in site.visitors.send(second, events, 2 * SILENT_SECONDS).text
        assert len(paused.read()) == DOWNLOAD_SIZE

    for host in second, first:
        host.sh("basic-agent uninstall --yes")
    assert web_files(first) == files
    wait(site.assert_same_ports, first)
