# shellcheck shell=bash disable=SC2154
# The CI steps, in the order in which they run: step TIER NAME NEEDS DESCRIPTION COMMAND...
#
# NEEDS lists tools of .ci/tools.sh. The command also runs without an `optional:` tool, and then skips single tests.
# A step that needs `programs` uses those of the `build` step, because other features would compile most crates again.
# A step that needs `given-build` uses the programs in QUARTET_BIN, and builds its own without that variable.
# `suite_steps` adds the steps that the files scripts/clients/*/suite.sh define.

fault_tools="optional:faketime optional:fault-tools"
test_tools="optional:nextest optional:etcd optional:openssl $fault_tools"

step default format "" "rustfmt" check_format
step default lint "" "ShellCheck, Ruff and mypy" scripts/lint
step default clippy "" "Clippy, with warnings as errors" check_clippy
step default notices "" "The license texts of the dependencies" check_notices
step full deny cargo-deny "Licenses, bans and sources of the dependencies" cargo deny --locked check licenses bans sources
step full grafana go "The Grafana dashboard" scripts/check-grafana
step full rustdoc "" "The library docs, with warnings as errors" check_rustdoc
step full optional-code "" "Compilation of the mutants feature and the storage engine benchmark" check_optional_code

step default build optional:nextest "The programs and the test binaries" scripts/test --build
step default code-size "" "The budgets for the machine code of the unoptimized programs" check_code_size
step default demo programs "The demo" scripts/demo --rows 600
suite_steps default
step default test "$test_tools" "Rust tests, short fault runs, compatibility, the manual and the tutorial" scripts/test

step full systemd "programs systemd" "The systemd units" scripts/check-systemd
step full manifests "programs kubectl ip" "The Kubernetes manifests" scripts/check-kubernetes
step full prometheus "programs prometheus" "Alert rules, scraping and the dashboard's queries" scripts/check-prometheus
step full release-size "" "The budgets for the machine code of the installed programs" check_release_size
step full packages "programs optional:gdb" "The tarball and the Debian packages" scripts/test-package --rows 100
step full optimize "llvm-profdata openssl" "The profile-guided build of a tiny workspace" qa optimize_check
step full training "programs openssl" "A short run of the training load" qa training --scale 0.02
suite_steps full
step full tutorial "programs openssl" "The shop in Rust as written, with the client crate as a Git dependency" \
    scripts/test-docs --literal crates/client/examples/shop/README.md
step full upgrade programs "Rolling upgrades from the latest release" scripts/test-upgrade
step full long-tests "$test_tools" "Rust tests with all simulation seeds and the long fault runs" scripts/test --long
step full explore programs "The state space of small Raft clusters" scripts/explore
step full simulate programs "Real nodes under the simulator, 300 seeds" scripts/chaos simulate --seeds 300
step full chaos "given-build $fault_tools" "Random faults, two seeds for each kind of cluster" check_chaos
step full soak "programs java $fault_tools" "All four services under mixed faults for 20 minutes" scripts/chaos soak --seed 1
step full mistakes "$fault_tools" "Random operator mistakes, three seeds for each kind of cluster" \
    scripts/chaos mistakes all 3 1 2
step full mutants "programs $fault_tools" "Injected bugs, each of which a test must detect" scripts/mutants

suite_steps manual
step manual advisories cargo-deny "Security advisories; needs access to the RustSec database" \
    cargo deny --locked check advisories
step manual jaeger "programs go" "Traces in Jaeger; downloads or builds it" scripts/check-jaeger
step manual compose "given-build debootstrap go" "The Compose cluster; needs a Docker Engine" scripts/test-compose
step manual kubernetes-pods "given-build debootstrap kubernetes-node" "The manifests on a cluster; needs a Docker Engine" \
    scripts/test-kubernetes

check_format() {
    rust_component fmt rustfmt
    cargo fmt --all --check
}

check_clippy() {
    rust_component clippy clippy
    cargo clippy --locked --quiet --workspace --all-targets -- -D warnings
}

# These two measure the build of their own profile, even if QUARTET_BIN names other programs.
check_code_size() { env -u QUARTET_BIN QUARTET_PROFILE=dev scripts/code-size; }

check_release_size() { env -u QUARTET_BIN QUARTET_PROFILE=release scripts/code-size; }

check_notices() { deploy/notices/generate >/dev/null; }

check_rustdoc() { RUSTDOCFLAGS="-D warnings" cargo doc --locked --quiet --workspace --no-deps --keep-going; }

check_optional_code() {
    cargo check --locked --quiet --workspace --all-targets --all-features
    cargo check --locked --quiet --manifest-path services/replica/benches/engines/Cargo.toml --target-dir "$target/engines"
}

check_chaos() {
    local seed kind
    for seed in 1 2; do
        scripts/chaos 0 "$seed"
        for kind in broker replica lease slots; do scripts/chaos "$kind" 0 "$seed"; done
    done
}
