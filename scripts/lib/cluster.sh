# shellcheck shell=bash disable=SC2154
# Starts test clusters through `quartet up`. Sourced by scripts/lib.sh.

# Prints the path of the `quartet` that starts clusters, or fails. QUARTET_BIN may name the programs of a release that
# has no `quartet up --file`. A build of this checkout then starts them.
find_launcher() {
    local candidate
    for candidate in "${TEST_LAUNCHER:-}" "$bin/quartet" "$target"/{debug,release,quick}/quartet; do
        if [[ -x $candidate && $("$candidate" up --help) == *--owner* ]]; then
            realpath "$candidate"
            return
        fi
    done
    return 1
}

launcher() {
    local program
    program=$(find_launcher) || die "cannot find a quartet that has \`up --file\`; run cargo build --bin quartet"
    "$program" "$@"
}

# start_cluster DIRECTORY DESCRIPTION: starts the cluster of a description in TOML, with the programs in $bin.
start_cluster() {
    launch_cluster "$1" --file - <<<"programs = $(jq -n --arg path "$bin" '$path')"$'\n'"$2"
}

# launch_cluster DIRECTORY FLAGS...: runs `quartet up` with these flags. The nodes are killed when this script exits,
# however it exits. It exports these variables, here with the names that a broker gives them:
#
#   BROKER_URL, BROKER_PORT   the client API of the first broker
#   BROKER_PORTS              the client ports of all brokers, separated by commas
#   KAFKA_LISTEN              the addresses of a further listener, here `kafka.listen`, separated by commas
#   APP_TOKEN                 the secret of a token, here `app`
launch_cluster() {
    local assignments assignment
    command -v jq >/dev/null || die "jq is not on PATH; on Debian: apt-get install jq"
    mkdir -p "$1"
    launcher up --detach --owner $$ --data "$1" --output json "${@:2}" >"$1/cluster.json" 2>"$1/up.log" ||
        die "the cluster did not start: $(<"$1/up.log")"
    assignments=$(jq -r -f "$root/scripts/lib/cluster_variables.jq" "$1/cluster.json")
    while IFS= read -r assignment; do
        export "${assignment?}"
    done <<<"$assignments"
}

# stop_cluster DIRECTORY: also succeeds if no cluster runs there.
stop_cluster() { (launcher down --data "$1") >/dev/null 2>&1 || true; }
