"""What a team does to its server over the years, as scripts that give the same result anywhere."""

import random

from mirror.servers import STORAGE

PUT = 'put() { printf "%s\\n" "$2" | install -D -m "${3:-644}" /dev/stdin "$1"; }\n'
REPOSITORY = f"{STORAGE}/debs"
APT = "DEBIAN_FRONTEND=noninteractive apt-get -qq"
# Each is a name, a version, further fields, and a script for the package's tree.
PACKAGES = [
    ("thumbs", "1.0", "Depends: thumbs-core", ""),
    ("thumbs-core", "1.0", "Recommends: thumbs-pdf", ""),
    ("thumbs-pdf", "1.0", "", ""),
    ("runtime", "1.0", "Priority: standard", "put DEBIAN/postrm '#!/bin/sh' 755"),
    ("searchd", "1.4", "", ""),
    ("searchd", "2.0", "", ""),
    ("scale", "1.0", "", "put etc/scale.conf default; echo /etc/scale.conf >DEBIAN/conffiles"),
    ("scale", "1.1", "", "put etc/scale.conf default; echo /etc/scale.conf >DEBIAN/conffiles"),
    (
        "queue",
        "1.0",
        "",
        """put usr/lib/systemd/system/queue.service '[Service]
ExecStart=/usr/bin/sleep infinity
[Install]
WantedBy=multi-user.target'
        put DEBIAN/postinst '#!/bin/sh -e
id queue || useradd -r queue
echo sample >/etc/queue.sample
deb-systemd-helper enable queue.service
systemctl daemon-reload
deb-systemd-invoke start queue.service' 755""",
    ),
]
BEFORE = f"""
useradd -m -s /bin/bash -G shop,sudo deploy; usermod -aG www-data shop
echo 'deploy:$6$salt$first' | chpasswd -e
put /home/deploy/bin/release 'git pull' 755; put /home/deploy/.ssh/id_deploy 'made up' 600
put /home/deploy/.ssh/authorized_keys 'ssh-ed25519 deploy' 600; chown -R deploy: /home/deploy
put /root/.ssh/authorized_keys 'ssh-ed25519 team
ssh-ed25519 leaving' 600
useradd -m -s /bin/bash orphaned; useradd -m -s /bin/bash leaving
put /home/leaving/.ssh/authorized_keys 'ssh-ed25519 leaving'; chown -R leaving: /home/leaving
systemctl enable --now cron
put /usr/local/share/fonts/invoice.ttf font
put /usr/lib/python3/dist-packages/built_by_hand.py 'VERSION = 1'
put /opt/converter/convert '#!/bin/sh' 755
update-alternatives --install /usr/bin/convert-it convert-it /opt/converter/convert 10
put /etc/logrotate.d/shop '/var/log/shop.log {{ weekly }}'
install -o shop /dev/null /var/log/shop.log; install -d -o shop /var/log/shop/api
put /etc/sudoers.d/deploy 'deploy ALL=NOPASSWD: /usr/bin/systemctl restart shop' 440
put /etc/apt/sources.list.d/team.list 'deb [trusted=yes] file:{REPOSITORY} ./
deb [trusted=yes] file:/mnt/gone ./'
{APT} update || true
{APT} install thumbs runtime searchd=1.4 scale=1.0; apt-mark hold searchd
"""
SINCE = f"""
useradd -m -s /bin/bash editor; put /home/editor/.ssh/authorized_keys 'ssh-ed25519 editor'
chown -R editor: /home/editor
userdel --remove leaving; userdel orphaned
sed -i /leaving/d /root/.ssh/authorized_keys; gpasswd -d deploy sudo
echo 'deploy:$6$salt$second' | chpasswd -e
{APT} install queue scale; {APT} purge runtime; rm /etc/queue.sample; echo edited >/etc/scale.conf
put /etc/systemd/system/report.timer '[Timer]
OnCalendar=*:*:0/5
AccuracySec=1
[Install]
WantedBy=timers.target'
put /etc/systemd/system/report.service '[Service]
User=shop
ExecStart=sh -c "echo >>/var/tmp/timer-runs"'
systemctl enable --now report.timer
put /data/exports/january.csv a,b
echo '* * * * * date +\\%H\\%M >>/var/tmp/cron-runs' | crontab -
"""
PLACES = [
    "/etc",
    "/opt",
    "/root",
    "/home/deploy",
    "/usr/local/bin",
    "/usr/lib",
    "/var/lib",
    "/data",
]


def make_repository(host):
    """The test's hosts share it."""
    for name, version, fields, script in PACKAGES:
        control = f"Package: {name}\nVersion: {version}\nArchitecture: all\nMaintainer: test\n"
        host.sh(f"""{PUT}mkdir -p {REPOSITORY}; cd $(mktemp -d); chmod 755 .
            put DEBIAN/control '{control}Description: made up\n{fields}'
            put usr/bin/{name} 'echo {version}' 755
            {script}
            dpkg-deb --build . {REPOSITORY}""")
    host.sh(f"""cd {REPOSITORY}; for file in *.deb; do
        dpkg-deb --field $file | grep .; echo Filename: ./$file; echo Size: $(stat -c %s $file)
        echo SHA256: $(sha256sum <$file | cut -c-64); echo; done >Packages""")


def random_changes(seed, count):
    """Creates, changes, renames and removes files and links at places that nothing names."""
    choose = random.Random(seed).choice
    lines = []
    for number in range(count):
        path, other = (f"{choose(PLACES)}/team-{choose('abc')}/{choose('xy')}" for _ in range(2))
        lines += [
            choose(
                [
                    f"rm -f {path}; put {path} {number} {choose(['600', '644', '755'])}",
                    f"rm -f {path}; put {path} {number}; chown {choose(['shop', 'deploy'])} {path}",
                    f"mkdir -p $(dirname {path}); ln -sfT {other} {path}",
                    f"mkdir -p $(dirname {other}); mv -T {path} {other} || true",
                    f"rm -rf $(dirname {path})",
                ]
            )
        ]
    return "\n".join(lines)
