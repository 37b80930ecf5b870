# shellcheck shell=bash disable=SC2154
# Installs the tools of the CI steps. Debian packages need root; everything else goes into the target directory.

has() { command -v "$1" >/dev/null; }

# Runs in its own session, so that a stopped run leaves no package half installed.
apt_get() {
    DEBIAN_FRONTEND=noninteractive setsid --wait apt-get -qq -o Acquire::Retries=3 -o DPkg::Lock::Timeout=300 "$@" \
        </dev/null >/dev/null
}

# Updates once per run. An unrelated source may be unreachable, so a failure is left to the installation.
update_debian_index() {
    if [ ! -e "$summary_directory/apt-updated" ] && apt_get update; then touch "$summary_directory/apt-updated"; fi
}

install_debian() {
    if ! has apt-get || [ "$(id -u)" -ne 0 ]; then
        echo "installing $* needs apt-get and root" >&2
        return 1
    fi
    echo "installing $*"
    update_debian_index
    apt_get install -y --no-install-recommends "$@"
}

# debian_program PROGRAM PACKAGE: installs the package unless the program is on PATH.
debian_program() { has "$1" || { install_debian "$2" && has "$1"; }; }

# Checks what every run needs.
provide_base_tools() {
    local tool
    PATH="$PATH:${CARGO_HOME:-${HOME:-}/.cargo}/bin:/usr/sbin:/sbin"
    has cargo || die "cargo is not on PATH; install a Rust toolchain from https://rustup.rs"
    for tool in cc:build-essential curl:curl jq:jq python3:python3; do
        debian_program "${tool%:*}" "${tool#*:}" || die "${tool%:*} is not on PATH; install ${tool#*:}"
    done
    python3 -c 'import ensurepip' 2>/dev/null || install_debian python3-venv || die "Python has no venv module"
}

# rust_component SUBCOMMAND COMPONENT: installs a component of the toolchain, or skips the rest of the step.
rust_component() {
    cargo "$1" --version 2>/dev/null || rustup component add "$2" || { skip "cannot install $2" && exit; }
}

# The version must be that of the compiler's LLVM.
install_llvm_profdata() {
    local version
    if rustup component add llvm-tools; then return; fi
    version=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
    debian_program "llvm-profdata-$version" "llvm-$version"
}

# install_clients SUITE:PART: lets the prefetch install the clients of a suite's part.
install_clients() { scripts/test-suite "${1%:*}" --only "${1#*:}" --install; }

# provide TOOL: makes the tool available to this shell, or fails.
provide() {
    case "$1" in
        programs) export QUARTET_BIN="$bin" ;;
        given-build) [ -z "$built" ] || export QUARTET_BIN="$built" ;;
        etcd) debian_program etcd etcd-server ;;
        caddy | chromium | debootstrap | faketime | gdb | git | haproxy | openssl | pebble | unbound) debian_program "$1" "$1" ;;
        ip) debian_program ip iproute2 ;;
        nginx) debian_program nginx nginx-light ;;
        certutil) debian_program certutil libnss3-tools ;;
        fault-tools)
            debian_program ip iproute2 && debian_program ps procps && debian_program mount mount &&
                debian_program mkfs.ext4 e2fsprogs && debian_program fsfreeze util-linux
            ;;
        systemd) debian_program systemd-analyze systemd ;;
        test-hosts)
            debian_program systemd-nspawn systemd-container && debian_program ip iproute2 &&
                debian_program rsync rsync && debian_program ssh openssh-client
            ;;
        sidekiq) install_debian ruby-sidekiq ruby-hiredis ;;
        postgresql) install_debian postgresql python3-venv ;;
        prometheus) has promtool || { update_debian_index && (find_prometheus); } ;;
        llvm-profdata) install_llvm_profdata ;;
        nextest) has cargo-nextest || find_conda_package cargo-nextest 0.9.132 ;;
        cargo-deny) has cargo-deny || find_conda_package cargo-deny 0.19 ;;
        kubectl) has kubectl || find_conda_package kubernetes-client 1.34 ;;
        kubernetes-node)
            install_debian catatonit containernetworking-plugins etcd-server iproute2 iptables &&
                debian_program containerd containerd && provide kubectl && find_kubernetes &&
                find_conda_package kubernetes-node 1.34 && find_conda_package coredns 1
            ;;
        npm) has npm || find_conda_package nodejs 26 ;;
        # An older Go downloads the version that a go.mod requires.
        go) has go || find_conda_package go 1.26 go-nocgo ;;
        java) { has javac || find_conda_package openjdk 25; } && debian_program mvn maven ;;
        clients:*:*) install_clients "${1#clients:}" ;;
        *) die "no rule installs '$1'; add one to .ci/tools.sh" ;;
    esac
}
