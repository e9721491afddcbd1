"""A standby still boots a real kernel, with its own network and login: `scripts/soak mirror`."""

from harness.cluster import Cluster
from harness.machines import system_directory
from harness.steps.systemd import install_agent, set_up
from harness.support import run, wait
from harness.together.hosts import Host
from mirror.servers import apt, install_shop, setup, wait_settled
from mirror.team import PUT
from mirror.virtual import VirtualHost
from public.sites import MOUNTS

SYSTEM = "debian-13-boot"
# Makes a later version of each of these packages, whose scripts touch the boot and the logins.
REPOSITORY = """
mkdir -p $1; cd $1
for file in $0/var/cache/apt/archives/*.deb; do
    case $(dpkg-deb --field $file Source Package) in
        *systemd* | *": cron"* | *": sudo"* | *": kmod"* | *": openssh"*) ;;
        *) continue ;;
    esac
    version=$(dpkg-deb --field $file Version)
    dpkg-deb --raw-extract $file tree
    sed -i "s/ $version\\(\\$\\|)\\)/ $version+1\\1/g" tree/DEBIAN/control
    dpkg-deb --build -Znone tree .; rm -r tree
done
dpkg-scanpackages . >Packages
"""
# Each of these would keep the other host from booting, or cut it off.
SERVERS_OWN = """
put /etc/fstab '/dev/vdz /data ext4 defaults 0 2'
put /etc/network/interfaces 'iface eth0 inet dhcp'
put /etc/systemd/network/00-first.network '[Match]
Type=ether
[Network]
Address=10.9.9.9/24'
systemctl mask systemd-networkd ssh
put /etc/modprobe.d/none.conf 'install virtio_net /bin/false'
put /etc/initramfs-tools/conf.d/none MODULES=list
put /etc/udev/rules.d/70-net.rules 'SUBSYSTEM=="net", RUN+="/usr/sbin/ip link delete %k"'
put /etc/ssh/sshd_config.d/port.conf 'Port 2222'; rm /etc/ssh/ssh_host_*; ssh-keygen -A
put /etc/hosts.deny 'ALL: ALL'; echo 'account required pam_deny.so' >>/etc/pam.d/sshd
put /etc/nftables.conf 'table inet all { chain in { type filter hook input priority 0; drop; }; }'
systemctl enable nftables
put /etc/systemd/system/wait-for-disk.service '[Unit]
DefaultDependencies=no
Before=sysinit.target
[Service]
Type=oneshot
ExecStart=/usr/bin/sleep infinity
[Install]
RequiredBy=sysinit.target'
systemctl enable wait-for-disk
put /root/.ssh/authorized_keys 'ssh-ed25519 team' 600
"""
# What the provider's image has.
STANDBYS_OWN = """
put /etc/fstab '/dev/vda / ext4 defaults 0 1'
put /etc/systemd/network/own.network '[Match]
Name=en*
[Network]
Address={address}/24'
rm /etc/ssh/ssh_host_*; ssh-keygen -A; put /root/.ssh/authorized_keys '{key}' 600
systemctl enable ssh systemd-networkd; systemctl mask systemd-networkd-wait-online
"""
VERSIONS = "dpkg-query --show systemd udev cron sudo kmod"


def test_a_standby_reboots_after_a_mirrored_upgrade(directory, switch):
    repository = directory / "repository"
    run("sh", "-ec", REPOSITORY, system_directory(SYSTEM), repository)
    with Cluster(directory, network=switch) as cluster:
        nodes = cluster.add(2)
        mounts = MOUNTS | {"/mnt/repository": repository}
        first, second = (Host(node, "", mounts, SYSTEM) for node in nodes)
        for host in first, second:
            host.wait_booted()
            host.write("/etc/apt/sources.list", "deb [trusted=yes] file:/mnt/repository ./\n")
            host.sh("install /mnt/basic-agent /usr/bin; rm /etc/apt/apt.conf.d/*needrestart")
            run("cp", "-a", f"{host.system}/boot", host.disk / "machine")
            install_agent(host)
        key = directory / "key"
        run("ssh-keygen", "-q", "-N", "", "-t", "ed25519", "-f", key)
        public = key.with_suffix(".pub").read_text().strip()
        first.sh(PUT + SERVERS_OWN)
        second.sh(PUT + STANDBYS_OWN.format(address=second.address, key=public))
        install_shop(first)
        token = set_up(first, setup(first, "--app http://127.0.0.1:8080 --database none"))
        set_up(second, setup(second, token=token))
        wait_settled([first, second])

        before = first.sh(VERSIONS)
        apt(first, "-oDPkg::Options::=--force-confold upgrade")
        after = first.sh(VERSIONS)
        assert not set(before.splitlines()) & set(after.splitlines())
        wait(lambda: second.sh(VERSIONS) == after)
        wait(second.sh, "test ! -e /usr/sbin/policy-rc.d")
        wait_settled([first, second])

        # The upgrade has made a new initramfs from whatever the host has in /etc.
        second.sh("test /boot/initrd.img-* -nt /etc/fstab")
        second.shut_down()
        booted = VirtualHost(second, nodes[1], key)
        assert booted.sh(f"hostname; {VERSIONS}") == f"{second.name}\n{after}"
        wait(booted.sh, "systemctl is-active multi-user.target basic-agent")
        wait(booted.sh, f"ping -c 1 {first.address}")
