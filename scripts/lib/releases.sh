# shellcheck shell=bash disable=SC2034,SC2154
# The released versions and their source. Sourced after scripts/lib.sh.

declare -A release_commits=([0.1.0-preview]=013e6e4 [0.1.0]=e1be357e [0.2.0]=91b9006a)
latest_release=0.2.0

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
