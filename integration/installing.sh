# shellcheck shell=bash
# The folder of the tools, and the functions with which `integration/setup` and `packaging/setup`
# install into it.

tools=${ETCDD_TOOLS:-$HOME/.cache/etcdd-tools}
mkdir -p "$tools/bin"
# One run at a time changes the folder. The programs that it starts do not inherit the lock.
[ -n "${ETCDD_SETUP_LOCKED:-}" ] || ETCDD_SETUP_LOCKED=1 exec flock -o "$tools/.lock" bash "$0" "$@"
# Go compiles faster without debug information, and with fewer garbage collections.
GOFLAGS="${GOFLAGS:-$(go env GOFLAGS 2> /dev/null || true)} -gcflags=all=-dwarf=false -ldflags=-w"
export GOFLAGS GOGC=400

# If this is set, a tool that the machine cannot have is left out instead of failing the script.
optional=

say() { printf 'setup: %s\n' "$*"; }

has() { command -v "$1" > /dev/null; }

# Each of these functions prints what the machine lacks and how to get it, or nothing.

lacks_apt() {
    has apt-get && has dpkg || echo "no apt-get: run the tests on Debian 12, or in a container of it"
}

# These packages are unpacked with libraries whose names differ in other distributions.
lacks_debian_12() {
    grep -qsx 'VERSION_CODENAME=bookworm' /etc/os-release ||
        echo "not Debian 12: run the tests on it, or in a container of it"
}

# Go 1.21 and later download the toolchain that a module needs. Older versions cannot read its file.
lacks_go() {
    local module=${BASH_SOURCE[0]%/*}/clients/go
    (cd "$module" && go list -m) &> /dev/null ||
        echo "no usable Go: install version $(sed -n 's/^go //p' "$module/go.mod") or newer"
}

lacks_java() {
    javac --release 25 --version &> /dev/null || echo "no usable JDK: install version 25 or newer"
}

lacks_maven() {
    printf '3.10\n%s\n' "$(mvn --quiet --version 2> /dev/null)" | sort --version-sort --check=quiet ||
        echo "no usable Maven: install version 3.10 or newer"
}

lacks_micromamba() {
    has micromamba || echo "no micromamba: install it, for the packages of conda-forge"
}

lacks_namespaces() {
    unshare --map-user=daemon --pid --ipc --kill-child true 2> /dev/null ||
        echo "no user namespaces: allow them in the kernel, or run the tests as root"
}

lacks_node() {
    has npm && node -e 'process.exit(+(parseInt(process.versions.node) < 26))' 2> /dev/null ||
        echo "no usable Node.js: install version 26 or newer, with npm"
}

lacks_openssl() {
    has openssl || echo "no openssl: install it"
}

lacks_pip() {
    python3 -c 'import ensurepip, pip' 2> /dev/null ||
        echo "no pip: install Python 3 with pip and venv (python3-pip and python3-venv on Debian)"
}

lacks_recent_python() {
    python3 -c 'import sys; sys.exit(sys.version_info < (3, 15))' 2> /dev/null ||
        echo "no usable Python: install version 3.15 or newer"
}

# available <name> <requirement...>: whether the machine has the requirements of a tool. If not,
# the script exits, unless the tool is optional.
available() {
    local name=$1 requirement reason
    shift
    for requirement in "$@"; do
        reason=$("lacks_$requirement")
        [ -n "$reason" ] || continue
        say "$name cannot be installed: $reason"
        [ -n "$optional" ] || exit 1
        return 1
    done
}

# is_version <start of a line> <command...>: fails unless a line of the command's output begins like
# this. The output is read completely first, because the command would fail if its reader closed the
# pipe early.
is_version() {
    local expected=$1 printed
    shift
    printed=$("$@")
    if [[ $'\n'$printed != *$'\n'"$expected"* ]]; then
        say "$1 has the wrong version: expected \"$expected\", but it prints: $printed"
        return 1
    fi
}

# unpack <folder> <package...>: downloads Debian packages and unpacks them into a folder.
unpack() {
    local into=$1 work
    shift
    work=$(mktemp -d)
    if ! (cd "$work" && apt-get download -qq "$@" 2> /dev/null); then
        # The machine's lists of packages are missing or outdated. Lists of our own need no root.
        local own=(-qq -o "Dir::State::Lists=$tools/.apt/lists" -o "Dir::Cache=$tools/.apt/cache")
        mkdir -p "$tools"/.apt/{lists/partial,cache/archives/partial}
        apt-get "${own[@]}" update
        (cd "$work" && apt-get "${own[@]}" download "$@")
    fi
    for package in "$work"/*.deb; do
        dpkg -x "$package" "$into"
    done
    rm -r "$work"
}

may_install() {
    [ "$(id -u)" = 0 ] && [ "${ETCDD_SYSTEM_PACKAGES:-}" != no ] && has apt-get
}

# need <command> <package> [<command> <package>...]: installs each Debian package whose command is
# missing. The command can also be the path of a file.
need() {
    local missing=()
    while [ $# -gt 0 ]; do
        has "$1" || [[ $1 = /* && -e $1 ]] || missing+=("$2")
        shift 2
    done
    [ ${#missing[@]} = 0 ] && return
    if ! may_install; then
        say "install these packages of Debian, or their equals, and try again: ${missing[*]}"
        [ -n "$optional" ] || exit 1
        return
    fi
    say "installing ${missing[*]}"
    apt-get update -qq
    DEBIAN_FRONTEND=noninteractive apt-get install -qq -y --no-install-recommends "${missing[@]}"
}

# install <name> <function> <requirement...>: runs the function on an empty folder, and renames this
# folder to <name> when the function has succeeded. So an interrupted installation is repeated by
# the next run.
install() {
    local name=$1 step=$2
    available "$name" "${@:3}" || return 0
    [ -e "$tools/$name" ] && return
    say "$name"
    rm -rf "$tools/.$name"
    mkdir -p "$tools/.$name"
    "$step" "$tools/.$name"
    mv "$tools/.$name" "$tools/$name"
}
