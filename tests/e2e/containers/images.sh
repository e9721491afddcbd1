#!/bin/sh
# Makes the images of the container tests from Debian's packages, without a registry: images.sh DIRECTORY NAME...
# An image is its files in DIRECTORY/NAME, and its Dockerfile instructions in NAME.changes. The tests import it into an engine.
# The servers' images are laid out like the official ones: user 999, a VOLUME, and an entry script that creates the data.
set -eu
[ -n "${INSIDE:-}" ] || INSIDE=1 exec unshare --mount --pid --fork --mount-proc "$0" "$@"
scripts=$(cd "$(dirname "$0")" && pwd)/entry
mkdir -p "$1"
cd "$1"
shift
path=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin

if [ ! -e base/etc/debian_version ]; then
    debootstrap --variant=minbase bookworm base
    printf '#!/bin/sh\nexit 101\n' >base/usr/sbin/policy-rc.d
    chmod +x base/usr/sbin/policy-rc.d
    echo force-unsafe-io >base/etc/dpkg/dpkg.cfg.d/fast
    rm -rf base/var/cache/apt/archives/*.deb base/usr/share/doc/* base/usr/share/locale/*
fi

# derive BEFORE AFTER PACKAGE...: the files of the image $name, with shell commands around the installation.
derive() {
    before=$1 after=$2
    shift 2
    rm -rf "$name"
    cp -a base "$name"
    mount -t proc proc "$name/proc"
    DEBIAN_FRONTEND=noninteractive chroot "$name" sh -ec "$before
        apt-get install -qq -y --no-install-recommends -o Dpkg::Options::=--force-confold $*; apt-get clean; $after"
    umount "$name/proc"
    [ ! -e "$scripts/$name" ] || install "$scripts/$name" "$name/usr/local/bin/entry"
}

account() { echo "groupadd -g 999 $1; useradd -r -u 999 -g 999 -d $2 $1; install -d -o 999 -g 999 $2"; }

# describe INSTRUCTION...: completes the image $name.
describe() { printf '%s\n' "$@" >"$name.changes"; }

for name in "$@"; do
    [ ! -e "$name.changes" ] || continue
    case $name in
        base) describe "ENV PATH=$path" ;;
        python)
            derive : : python3 python3-psycopg2 python3-redis ca-certificates
            describe "ENV PATH=$path"
            ;;
        sql-clients)
            derive : : python3 python3-psycopg2 python3-pymysql
            describe "ENV PATH=$path"
            ;;
        redis)
            derive "$(account redis /data)" : redis-server
            describe "ENV PATH=$path" 'ENTRYPOINT ["entry"]' 'CMD ["redis-server"]' 'WORKDIR /data' 'VOLUME /data'
            ;;
        postgres)
            derive "$(account postgres /var/lib/postgresql); mkdir /etc/postgresql-common
                echo create_main_cluster=false >/etc/postgresql-common/createcluster.conf" \
                "install -d -o 999 -g 999 -m 700 /var/lib/postgresql/data" postgresql-15
            describe "ENV PATH=$path:/usr/lib/postgresql/15/bin" 'ENV PGDATA=/var/lib/postgresql/data' \
                'ENTRYPOINT ["entry"]' 'CMD ["postgres"]' 'VOLUME /var/lib/postgresql/data' 'STOPSIGNAL SIGINT'
            ;;
        mariadb)
            derive "$(account mysql /var/lib/mysql)" "find /var/lib/mysql -mindepth 1 -delete; install -d -o 999 -g 999 /run/mysqld
                sed -i '/^bind-address/c skip-name-resolve' /etc/mysql/mariadb.conf.d/50-server.cnf" mariadb-server mariadb-backup
            describe "ENV PATH=$path" 'ENTRYPOINT ["entry"]' 'CMD ["mariadbd"]' 'VOLUME /var/lib/mysql'
            ;;
        caddy)
            derive : : caddy
            describe "ENV PATH=$path"
            ;;
        wordpress)
            derive : : wordpress wordpress-theme-twentytwentythree php-cli php-mysql
            describe "ENV PATH=$path"
            ;;
        *) echo "there is no image $name" >&2 && exit 2 ;;
    esac
done
