"""Passthrough before other web servers, and with certbot. Run by `scripts/soak passthrough`."""

import pytest

from harness.steps.systemd import detect, set_up
from harness.support import wait
from passthrough.fronts import APACHE, CADDY, HAPROXY
from passthrough.twins import EDGE_SYSTEM, file_stamps
from public.internet import NAME
from public.journey import PASSTHROUGH, renew
from public.sites import Nginx, join, live_site, wait_settled

TLS_ONLY_SITE = f"""server {{
    listen 443 ssl;
    http2 on;
    server_name {NAME};
    ssl_certificate /etc/letsencrypt/live/{NAME}/fullchain.pem;
    ssl_certificate_key /etc/letsencrypt/live/{NAME}/privkey.pem;
    location / {{ proxy_pass http://127.0.0.1:8080; }}
}}
"""


class StandaloneCertbot(Nginx):
    """Port 80 is open only while certbot's own server responds to a challenge."""

    def publish(self, machine, internet):
        machine.write("/etc/nginx/sites-available/default", TLS_ONLY_SITE)
        machine.sh(f"""systemctl stop nginx
            certbot certonly --standalone -n --agree-tos -m ops@{NAME} --no-eff-email -d {NAME} \
                --server {internet.acme_url} --deploy-hook 'systemctl reload-or-restart nginx'
            systemctl enable --now shop certbot.timer""")


@pytest.mark.parametrize("front", [CADDY, APACHE, HAPROXY], ids=lambda front: front.unit)
def test_the_server_responds_as_its_twin_does(site_behind, front):
    site = site_behind(front, 2, EDGE_SYSTEM)
    first, second = site.hosts
    files = file_stamps(first)
    site.form_cluster(f"{PASSTHROUGH} --proxy-listen 0.0.0.0:9402")
    site.assert_same_responses()
    site.assert_same_ports()
    if front is CADDY:
        assert site.visitors.speaks_quic(site.twin) and not site.visitors.speaks_quic(first)
    with site.visiting("handover"):
        first.sh(f"basic-agent handover {second.name}")
    site.assert_same_responses()
    site.close_for_maintenance()
    assert file_stamps(first) == files


def test_certbots_own_server_gets_its_challenge_through_a_standby(boot, directory):
    with live_site(boot, directory, StandaloneCertbot(), 2) as (internet, machines):
        first, second = machines
        set_up(first, detect(first, "init", PASSTHROUGH))
        join(second, first)
        wait_settled(machines)
        first.sh(f"basic-agent handover {second.name}")
        certificate = renew(internet, machines)
        first.sh(f"basic-agent handover {first.name}")
        # A standby reloads its web server within seconds of getting the files.
        wait(lambda: internet.certificate() == certificate)
