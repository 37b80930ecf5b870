# shellcheck shell=bash disable=SC2034,SC2154,SC2329
# Finds and loads the client suites: the folders of scripts/clients that have a suite.sh. scripts/README.md describes
# that file. Sourced after scripts/lib.sh.

# Prints the name of each suite. A folder whose name would hide a client library from Python ends in `_checks`, which
# is not part of the suite's name.
suite_names() {
    local file folder
    for file in "$root"/scripts/clients/*/suite.sh; do
        [ -e "$file" ] || continue
        folder=$(basename "$(dirname "$file")")
        echo "${folder%_checks}"
    done
}

# load_suite NAME: sets the defaults, and sources the suite's file.
load_suite() {
    local names
    mapfile -t names < <(suite_names)
    [[ -n $1 && " ${names[*]} " == *" $1 "* ]] || die "unknown suite '$1'; use any of: ${names[*]}"
    suite_name=$1
    suite="$root/scripts/clients/$1"
    [ -e "$suite/suite.sh" ] || suite+=_checks
    tools="$(realpath -m "$target")/tools/$1-clients"
    services=() all_parts=() extra_parts=() short_parts=() cluster="" original=""
    install_tool() { :; }
    prepare_run() { :; }
    ci_steps() { :; }
    benchmark() { die "the suite $suite_name has no benchmark"; }
    # shellcheck source=/dev/null
    source "$suite/suite.sh"
}

# suite_steps TIER: defines the suites' CI steps of a tier. The concurrent ones come first, because only adjacent
# steps run at the same time.
suite_steps() {
    local kind name definitions
    for kind in concurrent_step step; do
        for name in $(suite_names); do
            definitions=$(print_steps "$name" "$kind" "$1")
            eval "$definitions"
        done
    done
}

# print_steps SUITE KIND TIER: prints the suite's calls of KIND for a tier. Call it in a subshell.
print_steps() {
    local wanted="$2 $3"
    print_if_wanted() { [ "$1 $2" != "$wanted" ] || echo "${*@Q}"; }
    step() { print_if_wanted step "$@"; }
    concurrent_step() { print_if_wanted concurrent_step "$@"; }
    load_suite "$1"
    ci_steps
}

# Builds the suite's services, and the CLI that starts them.
build_suite() { build_targets --bin=quartet "${services[@]/#/--bin=quartet-}"; }

# run_benchmark NAME ARGUMENTS...: runs a suite's benchmark, with TMPDIR in the target directory.
run_benchmark() {
    mkdir -p "$target"
    target=$(realpath "$target")
    load_suite "$1"
    # /tmp may be in memory, where fsync costs nothing.
    work=$(mktemp -d "$target/bench-$1.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    TMPDIR="$work" benchmark "${@:2}"
}

# print_header FILE: prints the comment at the top of a script, after its first line.
print_header() { awk 'NR == 1 { next } !/^#/ { exit } { print substr($0, 3) }' "$1"; }
