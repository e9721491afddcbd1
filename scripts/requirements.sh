# Sourced by the other scripts: installs what a fresh machine lacks, and says so.

# require COMMAND PACKAGE: a command, from a Debian package.
require() {
    local command=$1 package=$2 as_root=()
    # What only root uses may be beyond the path of others.
    PATH=$PATH:/usr/sbin:/sbin command -v "$command" >/dev/null && return
    if ! command -v apt-get >/dev/null; then
        echo "$command is missing; install it (on Debian it is in the package $package)" >&2
        return 1
    fi
    if ((EUID != 0)); then
        as_root=(sudo)
    fi
    echo "installing the Debian package $package, for $command" >&2
    # A package list that is too old to be used shows only when installing.
    "${as_root[@]}" apt-get install -y -q "$package" >&2 ||
        { "${as_root[@]}" apt-get update -q >&2 && "${as_root[@]}" apt-get install -y -q "$package" >&2; }
}

# install_servers PACKAGE...: Debian packages, without starting their services (unless this machine has its own policy).
install_servers() {
    local as_root=() policy=/usr/sbin/policy-rc.d own_policy= status=0
    if ! command -v apt-get >/dev/null; then
        echo "install the equivalent of the Debian packages $*" >&2
        return 1
    fi
    ((EUID == 0)) || as_root=(sudo)
    if [[ ! -e $policy ]]; then
        own_policy=1
        printf '#!/bin/sh\nexit 101\n' | "${as_root[@]}" install -m 755 /dev/stdin "$policy"
    fi
    echo "installing the Debian packages $*" >&2
    {
        "${as_root[@]}" apt-get update -q &&
            "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends "$@"
    } >&2 || status=$?
    [[ -z $own_policy ]] || "${as_root[@]}" rm -f "$policy"
    return "$status"
}

# install_etcd DIR: a current etcd from conda-forge into DIR, or else Debian's, which may be older.
install_etcd() {
    [[ ! -x $1/bin/etcd ]] || return 0
    if ! command -v micromamba >/dev/null; then
        echo "micromamba is missing, so etcd comes from Debian and may be old" >&2
    elif micromamba create --yes --quiet --prefix "$1" --override-channels --channel conda-forge 'etcd>=3.5' >&2; then
        echo "installed etcd from conda-forge into $1" >&2
        return
    else
        echo "cannot install etcd 3.5 or newer from conda-forge, so etcd comes from Debian and may be old" >&2
    fi
    install_servers etcd-server
}

# require_conda DIR PACKAGE...: programs from conda-forge, in DIR/bin.
require_conda() {
    local dir=$1
    shift
    [[ ! -e $dir/.complete ]] || return 0
    if ! command -v micromamba >/dev/null; then
        echo "$* comes from conda-forge; install micromamba: https://mamba.readthedocs.io" >&2
        return 1
    fi
    echo "installing $* from conda-forge into $dir" >&2
    rm -rf "$dir"
    micromamba create --yes --quiet --prefix "$dir" --override-channels --channel conda-forge "$@" >&2 &&
        touch "$dir/.complete"
}

# require_database ENGINE: the server that scripts/database-server runs. Only mariadb and postgres are installed.
require_database() {
    case $1 in
    mariadb) PATH=$PATH:/usr/sbin command -v mariadbd || install_servers mariadb-server ;;
    postgres) command -v initdb || compgen -G '/usr/lib/postgresql/*/bin/initdb' || install_servers postgresql ;;
    esac >/dev/null
}

# require_e2e_suite DIR: the Python packages of tests/e2e. Run it from the repository's root.
require_e2e_suite() {
    local packages
    mapfile -t packages <tests/e2e/requirements.txt
    require_python "$1" "${packages[@]}"
}

# require_unpacked COMMAND PACKAGE DIR: a command out of a Debian package that is not installed, because it would start
# a server. Only the command is taken, into DIR, which others find it in from then on.
require_unpacked() {
    local command=$1 package=$2 dir=$3 as_root=() unpacked
    export PATH=$PATH:$dir
    command -v "$command" >/dev/null && return
    if ! command -v apt-get >/dev/null; then
        echo "$command is missing; put it into the path (on Debian it is in the package $package)" >&2
        return 1
    fi
    if ((EUID != 0)); then
        as_root=(sudo)
    fi
    echo "unpacking $command, of the Debian package $package, into $dir" >&2
    unpacked=$(mktemp -d)
    (
        cd "$unpacked"
        apt-get download -q "$package" || { "${as_root[@]}" apt-get update -q && apt-get download -q "$package"; }
        dpkg-deb --extract ./*.deb .
        install -D -t "$dir" "usr/bin/$command"
    ) >&2
    rm -rf "$unpacked"
    command -v "$command" >/dev/null
}

# require_python DIR PACKAGE==VERSION...: Python packages, into a directory of their own.
require_python() {
    local dir=$1 known=$1/requirements
    shift
    require python3 python3
    [[ ! -e $known || $(<"$known") != "$*" ]] || return 0
    python3 -m pip --version >/dev/null 2>&1 || require pip3 python3-pip
    echo "installing the Python packages $* into $dir" >&2
    rm -rf "$dir"
    python3 -m pip install --quiet --disable-pip-version-check --root-user-action=ignore \
        --target "$dir" "$@" >&2
    echo "$*" >"$known"
}

# require_cargo COMMAND VERSION [OPTIONS...]: a cargo subcommand, built from its crate.
require_cargo() {
    local command=$1 version=$2
    shift 2
    command -v "$command" >/dev/null && return
    echo "installing $command $version with cargo install; this takes some minutes, once" >&2
    cargo install --locked "$command" --version "$version" "$@" >&2
}

# require_rust: cargo itself, which the user should choose how to install.
require_rust() {
    if ! command -v cargo >/dev/null && [[ -r ${CARGO_HOME:-$HOME/.cargo}/env ]]; then
        # shellcheck disable=SC1091
        source "${CARGO_HOME:-$HOME/.cargo}/env"
    fi
    # Where `cargo install` puts what it builds.
    export PATH=$PATH:${CARGO_HOME:-$HOME/.cargo}/bin
    command -v cargo >/dev/null && return
    echo "cargo is missing; Rust 1.100 or newer comes from https://rustup.rs:" >&2
    echo "  curl --proto '=https' --tlsv1.2 -sSf https://sh.rustup.rs | sh" >&2
    return 1
}

# Has clippy compile our crates, and fail the build on a warning. `cargo clippy` would check every
# crate and dependency a second time, which takes four minutes on two cores.
compile_with_clippy() {
    RUSTC_WORKSPACE_WRAPPER=$(command -v clippy-driver) || true
    export RUSTC_WORKSPACE_WRAPPER CLIPPY_ARGS=-Dwarnings
}
