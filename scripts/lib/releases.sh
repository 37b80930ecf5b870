# shellcheck shell=bash disable=SC2034,SC2154
# The released versions and their source. Sourced after scripts/lib.sh.

declare -A release_commits=(
    [0.1.0-preview]=013e6e4 [0.1.0]=e1be357e [0.2.0]=91b9006a [0.3.0]=ab7835bb [0.4.0]=f305a4b4
)
latest_release=0.4.0

# unpack_release VERSION|COMMIT: unpacks its source into the target directory once, and prints the path.
unpack_release() {
    local commit directory
    commit=$(git -C "$root" rev-parse --quiet --verify --short=12 "${release_commits[$1]:-$1}^{commit}") ||
        die "cannot find '$1' in the history of this clone; name a commit or one of: ${!release_commits[*]}"
    directory=$(realpath -m "$target/releases/$commit")
    if [ ! -e "$directory/complete" ]; then
        mkdir -p "$directory"
        git -C "$root" archive "$commit" | tar -x -C "$directory" || die "cannot unpack $1 into $directory"
        touch "$directory/complete"
    fi
    echo "$directory"
}

# build_release VERSION|COMMIT: builds its services once, and prints their directory. OTHER_VERSION_BIN names a
# directory with programs that are built already.
build_release() {
    local tree
    if [ -n "${OTHER_VERSION_BIN:-}" ]; then
        [ -x "$OTHER_VERSION_BIN/quartet-coordinator" ] ||
            die "OTHER_VERSION_BIN=$OTHER_VERSION_BIN has no quartet-coordinator"
        realpath "$OTHER_VERSION_BIN"
        return
    fi
    tree=$(unpack_release "$1") || return
    echo "building $1" >&2
    (cd "$tree" && CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false \
        cargo build --locked --quiet --bin=quartet-{coordinator,broker,replica,gateway} --target-dir target) || return
    echo "$tree/target/debug"
}
