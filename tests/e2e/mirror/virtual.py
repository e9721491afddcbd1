"""Boots a container's disk with its own kernel under QEMU. The test then reaches it only by SSH."""

import shlex

from harness.support import Process, run, wait

MAKE_DISK = """
for tree in etc usr var; do
    mount -t overlay -o lowerdir=$0/$tree,upperdir=$1/$tree,workdir=$1/$tree.work \
        -o redirect_dir=on overlay $1/machine/$tree
done
mke2fs -q -t ext4 -d $1/machine $2 6g
"""


class VirtualHost:
    def __init__(self, host, node, key):
        """`host` is off, and has its kernel in /boot. Its root admits `key`."""
        self.name, self.address, self.network = node.name, node.address, node.network
        self.key = key
        self.known_hosts = node.directory / "known_hosts"
        identity = (host.disk / "etc/ssh/ssh_host_ed25519_key.pub").read_text()
        self.known_hosts.write_text(f"{self.address} {identity}")
        disk = node.directory / "disk.ext4"
        run("unshare", "--mount", "sh", "-ec", MAKE_DISK, host.system, host.disk, disk)
        # The machine takes the place of the node's own interface.
        self.network.ip(
            "address flush dev eth0",
            "link set eth0 address 02:00:00:00:01:00",
            "link add name inside up type bridge",
            "tuntap add tap0 mode tap",
            "link set tap0 master inside up",
            "link set eth0 master inside",
            "address add 10.0.0.250/24 dev inside",
        )
        host.plug_in()
        [kernel] = (host.disk / "machine/boot").glob("vmlinuz-*")
        [initramfs] = (host.disk / "machine/boot").glob("initrd.img-*")
        nic = f"tap,ifname=tap0,script=no,downscript=no,model=virtio,mac={self.network.mac}"
        qemu = Process(node.directory / "console.log")
        node.cleanup.callback(qemu.kill)
        with self.network:
            # Not every machine has a KVM that works.
            qemu.start(
                *("qemu-system-x86_64", "-accel", "tcg", "-m", "1500", "-nographic", "-nic", nic),
                *("-kernel", kernel, "-initrd", initramfs),
                *("-drive", f"file={disk},format=raw,if=virtio,cache=unsafe"),
                *("-append", "root=/dev/vda ro console=ttyS0 systemd.journald.forward_to_console"),
            )
        wait(self.sh, "true")

    def sh(self, script, code=0):
        """It fails if the host has another key than before."""
        options = [f"UserKnownHostsFile={self.known_hosts}", "BatchMode=yes", "ConnectTimeout=30"]
        ssh = ["ssh", "-F", "none", "-i", self.key, *(f"-o{option}" for option in options)]
        with self.network:
            return run(*ssh, f"root@{self.address}", f"sh -ec {shlex.quote(script)}", code=code)
