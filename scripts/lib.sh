# What the other scripts share: where the binaries are, and how they are built. Sourced, not run.

# The Cargo profile to build and run. A script may set `default_profile` before it sources this file.
profile="${QUARTET_PROFILE:-${default_profile:-release}}"
root="$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)"
target="${CARGO_TARGET_DIR:-$root/target}"
case "$profile" in
    dev) bin="$target/debug" ;;
    *) bin="$target/$profile" ;;
esac
# A directory of binaries that are built already: nothing is built then.
built="${QUARTET_BIN:+$(cd "$QUARTET_BIN" && pwd)}"
bin="${built:-$bin}"
# The services would take it for one of their settings.
unset QUARTET_BIN

die() {
    echo "error: $*" >&2
    exit 1
}

# shellcheck source=scripts/lib/summary.sh
source "$root/scripts/lib/summary.sh"
# shellcheck source=scripts/lib/cluster.sh
source "$root/scripts/lib/cluster.sh"

# Builds all programs and shows Cargo's progress.
build() { build_targets --bins; }

# Builds only the services, the CLI and the archiver, which is all that a local cluster needs.
build_without_benchmarks() { build_targets --bin=quartet{,-backup,-coordinator,-broker,-replica,-gateway}; }

# Like `build_without_benchmarks`. With the `dev` profile, `scripts/test` reuses every crate that this compiles.
build_for_local_cluster() {
    if [ -n "$built" ] || [ "$profile" != dev ]; then
        build_without_benchmarks
        return
    fi
    disable_incremental_unless_used
    # Cargo enables the features that the tests need, such as Tokio's `test-util`, only if the build includes a test or
    # an example. With other features, it would compile Tokio and every crate above it a second time for the tests.
    build_targets --workspace --exclude quartet --example check_name \
        --bin=quartet{,-backup,-coordinator,-broker,-replica,-gateway}
    link_into_quick_directory
}

# Incremental state only costs time in a one-off run. A directory that has it would be rebuilt without it.
disable_incremental_unless_used() {
    compgen -G "$target/debug/incremental/*" >/dev/null || export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0}
}

# Released instructions run the programs from target/quick. A build with the `quick` profile replaces these links.
link_into_quick_directory() {
    local program
    mkdir -p "$target/quick"
    for program in quartet{,-backup,-coordinator,-broker,-replica,-gateway}; do
        ln -sf "../debug/$program" "$target/quick/$program"
    done
}

build_targets() {
    [ -z "$built" ] || return 0
    command -v cargo >/dev/null || die "cargo is not on PATH; install a Rust toolchain from https://rustup.rs"
    (cd "$root" && cargo build --locked --profile "$profile" "$@") ||
        die "the build failed; the compiler's message is above"
}

# cargo_test ARGUMENTS...: `cargo test` that also fails if its filter matches no test.
cargo_test() {
    local line matched=
    (cd "$root" && cargo test --locked "$@") | {
        while IFS= read -r line; do
            printf '%s\n' "$line"
            [[ $line != "test result: FAILED"* && $line != "test result: ok. "[1-9]* ]] || matched=yes
        done
        [ -n "$matched" ] || die "no test ran: cargo test $*"
    }
}

# Puts prometheus and promtool on PATH: from Debian's package, which is unpacked and not installed, if they are not there.
find_prometheus() {
    command -v prometheus >/dev/null && command -v promtool >/dev/null && return
    local tools="$target/tools/prometheus"
    if [ ! -x "$tools/usr/bin/promtool" ]; then
        command -v apt-get >/dev/null && command -v dpkg >/dev/null || die "there is no prometheus; install it"
        mkdir -p "$tools"
        (cd "$tools" && apt-get download -qq prometheus && dpkg -x prometheus_*.deb . && rm prometheus_*.deb) >&2 ||
            die "the package prometheus cannot be fetched"
    fi
    PATH="$tools/usr/bin:$PATH"
}

# Newer than what distributions carry. Empty: scripts/bench takes the one on PATH.
etcd_version="${ETCD_VERSION-v3.7.3}"

# Builds etcd as its users do, once; prints where it is.
build_etcd() {
    local directory="$target/tools/etcd-$etcd_version"
    if [ ! -x "$directory/etcd" ]; then
        command -v go >/dev/null || return 1
        echo "building etcd $etcd_version, once" >&2
        mkdir -p "$directory"
        # Not `go install`: the module has replacements, which that refuses.
        cat >"$directory/main.go" <<'GO'
package main

import (
	"os"

	"go.etcd.io/etcd/server/v3/etcdmain"
)

func main() { etcdmain.Main(os.Args) }
GO
        (cd "$directory" && rm -f go.mod go.sum && go mod init etcd && go get "go.etcd.io/etcd/server/v3@$etcd_version" && go build -o etcd .) \
            >"$directory/build.log" 2>&1 || {
            echo "it does not build, see $directory/build.log" >&2
            return 1
        }
    fi
    echo "$directory/etcd"
}

# Puts the result of `build_etcd` first on PATH.
find_built_etcd() {
    local etcd
    etcd=$(build_etcd) && PATH="$(dirname "$etcd"):$PATH"
}

# install_go COMMAND VERSION: builds a Go command into the target directory once, and prints its directory.
install_go() {
    local directory="$target/tools/${1##*/}-$2"
    if [ ! -d "$directory" ]; then
        command -v go >/dev/null || return 1
        echo "building $1 $2, once" >&2
        mkdir -p "$directory.new"
        GOBIN="$directory.new" nice -n 19 go install "$1@$2" >"$directory.log" 2>&1 || {
            echo "it does not build, see $directory.log" >&2
            return 1
        }
        mv "$directory.new" "$directory"
    fi
    echo "$directory"
}

# find_conda_package NAME VERSION [PACKAGE]: puts the programs of a conda-forge package first on PATH. Installs them
# into the target directory on the first call.
find_conda_package() {
    local directory="$target/tools/$1-$2"
    if [ ! -e "$directory/complete" ]; then
        command -v micromamba >/dev/null || { echo "micromamba is not on PATH" >&2; return 1; }
        echo "installing $1 $2, once" >&2
        rm -rf "$directory"
        mkdir -p "$target/tools"
        micromamba create --yes --quiet --prefix "$directory" --channel conda-forge "${3:-$1}=$2" >&2 || return 1
        touch "$directory/complete"
    fi
    PATH="$directory/bin:$PATH"
}

# Puts kube-apiserver and kubeadm first on PATH.
find_kubernetes() { find_conda_package kubernetes 1.34 kubernetes-server; }

# Puts consul, which is both the server and the command, first on PATH.
find_consul() { find_conda_package consul 1.7.3; }

# Puts redis-server, redis-cli and redis-benchmark first on PATH.
find_redis_server() { find_conda_package redis-server 8.8.0; }

# traced_services JAEGER TRACE: the services that a trace crosses, sorted; empty while Jaeger has none of it.
traced_services() {
    curl -fsS -m 5 "$1/api/v3/traces/$2" 2>/dev/null | jq -r '[.result.resourceSpans[]
        | .resource.attributes[] | select(.key == "service.name") | .value.stringValue] | unique | join(" ")' 2>/dev/null
}

# eventually SECONDS COMMAND...: repeats it, quietly, until it succeeds; fails when the time is over.
eventually() {
    local until=$((SECONDS + $1))
    until "${@:2}" >/dev/null 2>&1; do
        [ "$SECONDS" -lt "$until" ] || return 1
        sleep 0.2
    done
}

# with_programs COMMAND...: runs the command with the built programs on PATH, and with what scripts/qa needs.
with_programs() {
    TEST_LAUNCHER=$(find_launcher || true) PATH="$bin:$PATH" PYTHONPATH="$root/scripts" PYTHONDONTWRITEBYTECODE=1 "$@"
}

# qa MODULE ARGUMENTS...: runs a Python check from scripts/qa with the built programs on PATH.
qa() {
    command -v python3 >/dev/null || die "python3 is not on PATH; this check needs Python 3.15 or later"
    with_programs python3 -m "qa.$1" "${@:2}"
}

# isolated COMMAND...: runs the command in private network and PID namespaces, if the system allows them.
isolated() { qa namespaces "$@"; }

# Installs playwright-core in directory $1 and exports CHROMIUM. Prints the reason if a tool is missing.
prepare_browser() {
    command -v npm >/dev/null || { echo "there is no npm on PATH"; return 1; }
    CHROMIUM="$(command -v chromium || command -v chromium-browser || command -v google-chrome)" ||
        { echo "there is no chromium on PATH; on Debian: apt-get install chromium"; return 1; }
    export CHROMIUM
    echo '{"private": true, "type": "module"}' >"$1/package.json"
    (cd "$1" && PLAYWRIGHT_SKIP_BROWSER_DOWNLOAD=1 npm install --no-audit --no-fund --silent \
        playwright-core@1.66.1) || { echo "playwright-core could not be installed from npm"; return 1; }
}
