"""A site beside Ubuntu Server's programs and WireGuard. Run by `scripts/soak passthrough`.

The programs are Debian's builds: netplan with systemd-networkd, ufw, sshd behind `ssh.socket`,
unattended-upgrades and needrestart. WireGuard is wg-quick with the implementation in Go.
"""

from contextlib import closing

import pytest

from harness.cluster import Cluster
from harness.steps.systemd import wait_writer
from harness.support import parallel, repeating, run, wait
from harness.together.hosts import Host
from passthrough.fronts import SIMPLE_NGINX
from passthrough.twins import EDGE_SYSTEM, Site
from passthrough.visitors import Request, ipv6_of
from public.internet import NAME
from public.sites import MOUNTS, wait_settled

NETPLAN = """network:
  version: 2
  ethernets:
    eth0:
      addresses: [{address}/24, "{address_v6}/64"]
      routes:
        - {{to: default, via: {gateway}}}
        - {{to: default, via: "{gateway_v6}"}}
"""
# `netplan apply` needs udev, which a container lacks.
SERVICES = """chmod 600 /etc/netplan/*.yaml; netplan generate
rm /etc/ssh/ssh_host_*; ssh-keygen -A
systemctl enable --now systemd-networkd ssh.socket
ufw logging off; ufw allow 22,80,443,2222/tcp; ufw allow 51820/udp
ufw allow from 10.0.0.0/24 to any port 9400; ufw --force enable; systemctl enable ufw
echo '$nrconf{restart} = "a"; $nrconf{kernelhints} = 0;' >/etc/needrestart/conf.d/ubuntu.conf
echo 'deb [trusted=yes] file:/var/tmp/updates ./' >/etc/apt/sources.list
echo 'Unattended-Upgrade::Origins-Pattern { "site="; };' >/etc/apt/apt.conf.d/51updates
mkdir /var/tmp/updates; : >/var/tmp/updates/Packages; apt-get update -qq
wg genkey >/etc/wireguard/key; wg pubkey </etc/wireguard/key >/etc/wireguard/public"""
# WireGuard's installers masquerade their clients.
INTERFACE = """[Interface]
PrivateKey = {key}
ListenPort = 51820
Address = 10.8.0.{number}/24, fd08::{number}/64
PostUp = iptables -t nat -A POSTROUTING -s 10.8.0.0/24 ! -d 10.8.0.0/24 -j MASQUERADE
PostDown = iptables -t nat -F POSTROUTING
"""
PEER = """[Peer]
PublicKey = {key}
Endpoint = {address}:51820
AllowedIPs = 10.8.0.{number}, fd08::{number}
"""
# nginx, systemd-networkd, sshd and the app all have this library open.
UPGRADE = """cd /var/tmp/updates
dpkg-deb --raw-extract /var/cache/apt/archives/libssl3t64_*.deb tree
sed -i 's/^Version: .*/&+1/' tree/DEBIAN/control; dpkg-deb --build -Znone tree libssl.deb
(dpkg-deb --field libssl.deb; echo Filename: ./libssl.deb; stat -c 'Size: %s' libssl.deb
    echo SHA256: $(sha256sum <libssl.deb | cut -c-64)) >Packages
apt-get update -qq; unattended-upgrade"""
VERSION = "dpkg-query -Wf '${Version}' libssl3t64"
DOWNLOAD = 30_000_000


def number(host):
    return host.address.rpartition(".")[2]


def prepare(site, host):
    gateway = site.visitors.network.address
    addresses = {"address": host.address, "gateway": gateway}
    addresses |= {f"{name}_v6": ipv6_of(address) for name, address in addresses.items()}
    host.write("/etc/netplan/50-cloud-init.yaml", NETPLAN.format(**addresses))
    host.sh(SERVICES)


def connect_vpn(host, peers):
    text = INTERFACE.format(key=host.sh("cat /etc/wireguard/key").strip(), number=number(host))
    for peer in peers:
        key = peer.sh("cat /etc/wireguard/public").strip()
        text += PEER.format(key=key, address=peer.address, number=number(peer))
    host.write("/etc/wireguard/wg0.conf", text)
    host.sh("systemctl enable --now wg-quick@wg0")


def own_files(host):
    return host.sh("cat /etc/netplan/*.yaml /etc/wireguard/wg0.conf /etc/ssh/ssh_host_*.pub")


@pytest.fixture
def scene(directory, switch):
    """The site with its twin, and a client of their VPN."""
    with Cluster(directory, network=switch) as cluster:
        hosts = [Host(node, "", MOUNTS, EDGE_SYSTEM) for node in cluster.add(5)]
        parallel(Host.wait_booted, hosts)
        *servers, laptop = hosts
        site = Site(directory, servers, SIMPLE_NGINX)
        parallel(lambda host: prepare(site, host), hosts)
        parallel(lambda host: connect_vpn(host, [laptop]), servers)
        connect_vpn(laptop, servers)
        yield site, laptop


def test_the_site_equals_its_twin_while_the_hosts_programs_restart(scene):
    site, laptop = scene
    first, second, third = site.hosts
    servers = [*site.hosts, site.twin]

    def through_vpn(host):
        addresses = f"10.8.0.{number(host)}", f"[fd08::{number(host)}]"
        command = f"curl -kfsS -m 20 --resolve {NAME}:443:{{}} https://{NAME}/headers"
        return [laptop.sh(command.format(address)) for address in addresses]

    def assert_same():
        site.assert_same_responses()
        site.assert_same_ports()
        expected = through_vpn(site.twin)
        assert f"10.8.0.{number(laptop)}" in expected[0]
        assert f"fd08::{number(laptop)}" in expected[1]
        for host in site.hosts:
            assert through_vpn(host) == expected
            offered = laptop.sh(f"ssh-keyscan -q -t ed25519 {host.address}").split()[2]
            assert offered in files[host]
            assert own_files(host) == files[host]

    files = {host: own_files(host) for host in site.hosts}
    first.sh(f"head -c {DOWNLOAD} /dev/urandom >/srv/shop/files/large")
    site.form_cluster()
    assert_same()

    # systemd-networkd removes the routing rules that it does not know.
    for restart in (
        "systemctl restart systemd-networkd",
        "networkctl reconfigure eth0",
        "ufw reload",
    ):
        downloads = [site.visitors.open(host, Request(), 20) for host in site.hosts]
        for download in downloads:
            download.request("GET", "/files/large")
        responses = [download.getresponse() for download in downloads]
        for host in site.hosts:
            host.sh(restart)
        for download, response in zip(downloads, responses, strict=True):
            with closing(download):
                assert len(response.read()) == DOWNLOAD, restart
        wait_settled(site.hosts)
    with site.visiting("restart of the VPN"):
        parallel(lambda host: host.sh("systemctl restart wg-quick@wg0"), servers)
    wait(assert_same)

    # Each host has its own timer, so a standby may upgrade first.
    agents = [host.sh("systemctl show -P MainPID basic-agent") for host in site.hosts]
    for host in second, first, third, site.twin:
        before = host.sh("systemctl show -P MainPID nginx")
        host.sh(UPGRADE)
        assert host.sh(VERSION).endswith("+1")
        assert host.sh("systemctl show -P MainPID nginx") != before, host.name
    wait_settled(site.hosts)
    assert [host.sh("systemctl show -P MainPID basic-agent") for host in site.hosts] == agents
    assert all(host.sh(VERSION).endswith("+1") for host in site.hosts)
    assert_same()

    # During a boot, a visitor is refused or served, and never gets the host's own web server.
    def visit_booting(host):
        try:
            status = site.visitors.send(host, Request(), 5).status
        except OSError:
            return
        statuses.add(status)

    writer = wait_writer(site.hosts, "shop")
    for host in next(it for it in site.hosts if it != writer), writer:
        statuses = set()
        host.shut_down()
        with host.network:
            run("nft", "flush", "ruleset")
        with repeating(lambda host=host: visit_booting(host)):
            host.boot()
            wait(site.visitors.get, host)
        assert {status for status in statuses if isinstance(status, int)} <= {200}, statuses
        wait_settled(site.hosts)
    wait(assert_same)
