# shellcheck shell=bash disable=SC2034,SC2154
# The steps of scripts/test-suite, and the functions that a suite.sh can call. Sourced after a suite has been loaded.

# Sets `parts`, `short`, `seeds`, `against_original`, `install_only` and `test_flags`.
parse_suite_arguments() {
    local part only=""
    test_flags=()
    seeds=20
    short="" against_original="" install_only=""
    while [ $# -gt 0 ]; do
        case "$1" in
            -h | --help) print_header "$suite/suite.sh" && exit ;;
            --short)
                [ ${#short_parts[@]} -gt 0 ] || die "the suite $suite_name has no short form"
                short=yes seeds=2
                ;;
            --install) install_only=yes ;;
            --only)
                only="${2:-}"
                [ -n "$only" ] || die "--only needs a list of parts: ${all_parts[*]}"
                shift
                ;;
            --)
                test_flags=("${@:2}")
                break
                ;;
            "--$original") against_original=yes ;;
            *) die "unknown argument $1; see scripts/test-suite $suite_name --help" ;;
        esac
        shift
    done
    if [ -n "$only" ]; then
        IFS=, read -r -a parts <<<"$only"
    elif [ -n "$short" ]; then
        parts=("${short_parts[@]}")
    else
        parts=("${all_parts[@]}")
    fi
    local known=("${all_parts[@]}" "${extra_parts[@]}")
    for part in "${parts[@]}"; do
        [[ " ${known[*]} " == *" $part "* ]] || die "unknown part '$part'; use any of: ${known[*]}"
    done
}

# Sets `runnable` to the selected parts whose tools can be installed.
install_parts() {
    local part
    mkdir -p "$tools"
    runnable=()
    for part in "${parts[@]}"; do
        # A differential test would compare the original system with itself.
        if [ -n "$against_original" ] && [ "$part" = differential ]; then
            continue
        elif install_tool "$part"; then
            runnable+=("$part")
        else
            skip "the tool of the part $part cannot be installed"
        fi
    done
}

# Runs the parts in `runnable`, with the temporary directory `work`.
run_parts() {
    local part status failed=()
    work=$(mktemp -d)
    trap 'rm -rf "$work"; print_summary' EXIT
    for part in "${runnable[@]}"; do
        # After `||`, `set -e` would have no effect inside the part.
        set +e
        timed_step "$part" run_part_with_cluster "$part"
        status=$?
        set -e
        [ "$status" -eq 0 ] || failed+=("$part")
    done
    [ ${#failed[@]} -eq 0 ] || die "these parts failed: ${failed[*]}"
}

# Runs in the subshell of a step, so the trap applies only to this part.
run_part_with_cluster() {
    cluster_dir=""
    trap finish_part EXIT
    [ -z "$cluster" ] || use_cluster "$cluster"
    run_part "$1"
}

finish_part() {
    local status=$?
    [ -n "$cluster_dir" ] || return "$status"
    [ "$status" -eq 0 ] || tail -n 20 "$cluster_dir"/log/*.log || true
    stop_cluster "$cluster_dir"
    return "$status"
}

# use_cluster DESCRIPTION: replaces the part's cluster with a new one in `cluster_dir`. See `launch_cluster` for the
# variables that it exports.
use_cluster() {
    replace_cluster_dir
    start_cluster "$cluster_dir" "$1"
}

# Like `use_cluster`, for three coordinators. QUARTET_PORT_OFFSET selects the standard ports plus that number.
use_three_coordinators() {
    if [ -n "${QUARTET_PORT_OFFSET:-}" ]; then
        replace_cluster_dir
        launch_cluster "$cluster_dir" --nodes 3 --only coordinator --port-offset "$QUARTET_PORT_OFFSET"
    else
        use_cluster 'nodes = [{ service = "coordinator", count = 3 }]'
    fi
}

replace_cluster_dir() {
    [ -z "$cluster_dir" ] || stop_cluster "$cluster_dir"
    cluster_dir=$(mktemp -d "$work/cluster.XXXXXX")
}

# install_python_packages DIRECTORY PACKAGE...: creates a virtual environment with these packages, once.
install_python_packages() {
    [ "$(cat "$1/complete" 2>/dev/null)" != "${*:2}" ] || return 0
    python3 -m venv --clear "$1" && "$1/bin/pip" install --quiet --disable-pip-version-check "${@:2}" &&
        echo "${*:2}" >"$1/complete"
}

# install_node_packages DIRECTORY PACKAGE...: installs these packages into DIRECTORY/node_modules, once.
install_node_packages() {
    command -v npm >/dev/null || { echo "npm is not on PATH" >&2; return 1; }
    [ "$(cat "$1/node_modules/complete" 2>/dev/null)" != "${*:2}" ] || return 0
    mkdir -p "$1"
    echo '{"private": true}' >"$1/package.json"
    npm install --prefix "$1" --loglevel=error --ignore-scripts --no-audit --no-fund "${@:2}" &&
        echo "${*:2}" >"$1/node_modules/complete"
}

# has_programs PROGRAM...: fails, and names the program, unless all are on PATH.
has_programs() {
    local program
    for program in "$@"; do
        command -v "$program" >/dev/null || { echo "$program is not on PATH" >&2; return 1; }
    done
}

# build_go_checks: lints the suite's Go module and compiles its tests, once. Fails if Go or the modules are not
# available, and ends the script on an error in the source.
build_go_checks() {
    [ -z "${go_checks_built:-}" ] || return 0
    go mod download -C "$suite" || return
    local unformatted
    unformatted=$("$(go env GOROOT)/bin/gofmt" -l "$suite" "$suite/../testkit") || die "gofmt failed in $suite"
    [ -z "$unformatted" ] || die "run gofmt -w on $unformatted"
    go vet -C "$suite" ./... quartet/testkit/... || die "go vet failed in $suite"
    go test -C "$suite" -c -o "$tools/checks" ./checks || die "cannot compile the tests in $suite"
    go_checks_built=yes
}

# run_go_checks PATTERN FLAGS...: runs the compiled tests whose names match, and fails if there are none.
run_go_checks() {
    TMPDIR="$work" isolated "$tools/checks" -test.v -test.run "$1" -test.timeout 20m "${@:2}" \
        ${short:+-test.short} ${against_original:+"-$original"} "${test_flags[@]}" 2>&1 |
        sed -u '/^=== /d; /^PASS$/d; /^testing: warning: no tests to run/q1'
}

# run_against_original COMMAND...: runs a client against one new server of the original system, whose address becomes
# the client's last argument.
run_against_original() { TMPDIR="$work" qa original_server "$original" "$@"; }
