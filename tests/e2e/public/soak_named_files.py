"""What the settings of the web server and of its ACME client name reaches a new host.

Run by `scripts/soak public`, as root.
"""

import pytest

from harness.steps.systemd import detect, drop_in, set_up
from harness.support import wait
from public.internet import NAME
from public.sites import (
    DEPLOY,
    MOUNTS,
    UPDATE,
    Caddy,
    Nginx,
    join,
    live_site,
    wait_settled,
    web_files,
)

HOME, INSTALLED = "/root/.acme.sh", "/etc/nginx/ssl"
CRONTAB = "/etc/cron.d/acme"


@pytest.fixture
def mounts():
    return MOUNTS


def issue(directory):
    """The command that writes a new certificate and its key."""
    return (
        "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -days 80 "
        f"-subj /CN=own.test -addext subjectAltName=DNS:own.test -out {directory}/own.pem "
        f"-keyout {directory}/own.key"
    )


def add_acme_sh(machine):
    """The files are laid out as acme.sh does it. A script stands in for the program."""
    machine.write(f"{HOME}/acme.sh", f"#!/bin/sh\n{issue(INSTALLED)}\n")
    machine.write(
        f"{HOME}/own.test_ecc/own.test.conf",
        f"Le_Webroot='/srv/challenges'\nLe_RealKeyPath='{INSTALLED}/own.key'\n"
        f"Le_RealFullChainPath='{INSTALLED}/own.pem'\n",
    )
    machine.write(CRONTAB, f'7 3 * * * root "{HOME}"/acme.sh --cron --home "{HOME}" > /dev/null\n')
    machine.write(
        "/etc/nginx/sites-enabled/own",
        "server { listen 443 ssl; server_name own.test; return 200;\n"
        "ssl_certificate ssl/own.pem; ssl_certificate_key ssl/own.key; }\n",
    )
    machine.write("/etc/systemd/system/multi-user.target.wants/cron-stand-in.service", "")
    machine.sh(f"""mkdir -m 700 {INSTALLED}; mkdir /srv/challenges; chmod 644 {CRONTAB}
        chmod +x {HOME}/acme.sh; {HOME}/acme.sh; systemctl reload nginx""")


def test_another_writer_renews_with_certbots_hook_and_with_acme_sh(boot, directory):
    with live_site(boot, directory, Nginx(), 2) as (_, machines):
        first, second = machines
        first.write("/opt/hooks/renewed", "#!/bin/sh\ntouch /run/renewed\n")
        first.sh(f"""chmod 755 /opt/hooks/renewed; chmod 700 /opt/hooks
            echo 'renew_hook = /opt/hooks/renewed' >>/etc/letsencrypt/renewal/{NAME}.conf""")
        add_acme_sh(first)
        before = web_files(first)
        set_up(first, detect(first, "init", f"--public {DEPLOY}"))
        first.sh(f"grep '^#basic-agent job' {CRONTAB}")

        plugin = second.sh("ls -d /usr/lib/python3/dist-packages/certbot_nginx-*").strip()
        second.sh(f"rm {UPDATE}; mv {plugin} /srv/kept")
        token = first.sh("basic-agent token").strip()
        assert "plugin nginx" in second.sh(detect(second, "join", token=token), code=1)
        second.sh(f"mv /srv/kept {plugin}")
        join(second, first)
        wait_settled(machines)
        second.sh(f"test -x {UPDATE}; test -d /srv/challenges")
        assert second.sh(f"stat -c %a /opt/hooks {INSTALLED}") == "700\n700\n"

        first.sh(f"basic-agent handover {second.name}")
        certificate = f"cat {INSTALLED}/own.pem"
        old = first.sh(certificate)
        second.sh("basic-agent jobs run acme-sh; basic-agent jobs run certbot")
        wait(lambda: old != first.sh(certificate) == second.sh(certificate))
        wait(second.sh, "test -e /run/renewed")
        wait_settled(machines)

        first.sh("basic-agent uninstall --yes")
        assert all(INSTALLED in line for line in before ^ web_files(first))


def test_caddy_with_variables_and_without_its_api(boot, directory):
    with live_site(boot, directory, Caddy(), 2) as (internet, machines):
        first, second = machines
        variables = f'Environment=MAIL=ops@{NAME} "MOTTO=two words"'
        drop_in(first, "caddy", variables)
        first.sh(f"""cd /etc/caddy; install -d -m 700 -o caddy own; {issue("own")}; chmod 644 own/*
            sed -i 's/email .*/email {{$MAIL}}\\nadmin off/' Caddyfile
            printf 'own.test {{\\ntls %s %s\\n}}\\n' $PWD/own/own.pem $PWD/own/own.key >>Caddyfile
            systemctl restart caddy""")
        wait(internet.get, "/")
        set_up(first, detect(first, "init", "--public"))
        token = first.sh("basic-agent token").strip()
        assert "the same variables" in second.sh(detect(second, "join", token=token), code=1)
        drop_in(second, "caddy", variables)
        join(second, first)
        wait_settled(machines)
        assert second.sh("stat -c '%U %a' /etc/caddy/own") == "caddy 700\n"

        first.sh("""sed -i '/reverse_proxy/i respond /new added' /etc/caddy/Caddyfile
            basic-agent configure --public --yes""")
        wait(lambda: "added" in str(internet.get("/new")))
        first.sh(f"basic-agent handover {second.name}")
        wait(lambda: "added" in str(internet.get("/new", second)))
