#!/bin/sh
# Makes the files of a Debian 13 with Docker, which the hosts of docker.py boot: docker-system.sh DIRECTORY
# Nothing is installed or started outside that directory.
set -eu
system=$1
[ ! -d "$system" ] || exit 0
debian=$("$(dirname "$0")/../../../scripts/test-system" debian-13)
mkdir -p "$(dirname "$system")"
rm -rf --one-file-system "$system.new"
cp -a "$debian" "$system.new"

# The servers must come from the images. With AppArmor's tools, Docker would load a profile into the shared kernel.
DEBIAN_FRONTEND=noninteractive LC_ALL=C.UTF-8 unshare --mount --pid --fork --root "$system.new" --mount-proc sh -ec "
    apt-get purge -qq -y 'postgresql*' 'mariadb-*' 'redis-*' apparmor needrestart
    apt-get update -qq
    apt-get install -qq -y --no-install-recommends docker.io docker-cli docker-buildx
    apt-get clean"

# The hosts share this machine's kernel, so their units load no module and get no precedence over its other processes.
for unit in containerd docker; do
    install -D -m 644 /dev/stdin "$system.new/etc/systemd/system/$unit.service.d/shared-kernel.conf" <<END
[Service]
ExecStartPre=
OOMScoreAdjust=0
END
done
rm -f "$system.new/etc/resolv.conf"
echo nameserver 127.0.0.1 >"$system.new/etc/resolv.conf"
# Docker would name public resolvers in its place.
echo '{"dns": ["127.0.0.1"]}' | install -D -m 644 /dev/stdin "$system.new/etc/docker/daemon.json"
mv "$system.new" "$system"
