# shellcheck shell=bash
# Argument parsing and the main loop that the scripts for clients share. Sourced after scripts/lib.sh.
#
# The script sets `all_parts`, and defines `install_tool PART` and `run_part PART`.

# parse_client_arguments SYSTEM ARGUMENTS...: the flag --SYSTEM runs the checks against that system.
parse_client_arguments() {
    local system=$1 part
    shift
    parts=("${all_parts[@]}")
    test_flags=()
    seeds=20
    short="" only="" against_original="" install_only=""
    while [ $# -gt 0 ]; do
        case "$1" in
            --short) short=yes seeds=2 test_flags+=(-test.short) ;;
            "--$system") against_original=yes test_flags+=("-$system") ;;
            --install) install_only=yes ;;
            --only)
                only="${2:-}"
                IFS=, read -r -a parts <<<"$only"
                [ ${#parts[@]} -gt 0 ] || die "--only needs a list of parts: ${all_parts[*]}"
                shift
                ;;
            --)
                test_flags+=("${@:2}")
                break
                ;;
            *) die "unknown argument $1; the first lines of $0 describe the arguments" ;;
        esac
        shift
    done
    for part in "${parts[@]}"; do
        [[ " ${all_parts[*]} " == *" $part "* ]] || die "unknown part '$part'; use any of: ${all_parts[*]}"
    done
}

# install_python_packages DIRECTORY PACKAGE...: creates a virtual environment with these packages, once.
install_python_packages() {
    [ "$(cat "$1/complete" 2>/dev/null)" != "${*:2}" ] || return 0
    python3 -m venv --clear "$1" && "$1/bin/pip" install --quiet --disable-pip-version-check "${@:2}" &&
        echo "${*:2}" >"$1/complete"
}

# build_go_checks MODULE OUTPUT: lints a Go module and compiles its tests, once. Fails if Go or the modules are not
# available, and ends the script on an error in the source.
build_go_checks() {
    [ -z "${go_checks_built:-}" ] || return 0
    go mod download -C "$1" || return
    local unformatted
    unformatted=$("$(go env GOROOT)/bin/gofmt" -l "$1" "$1/../testkit") || die "gofmt failed in $1"
    [ -z "$unformatted" ] || die "run gofmt -w on $unformatted"
    go vet -C "$1" ./... quartet/testkit/... || die "go vet failed in $1"
    go test -C "$1" -c -o "$2" ./checks || die "cannot compile the tests in $1"
    go_checks_built=yes
}

# run_client API COMMAND...: runs a client against one new server.
run_client() { TMPDIR="$work" qa single_server ${against_original:+--original} "$@"; }

# run_go_checks PROGRAM PATTERN FLAGS...: runs the compiled tests whose names match, and fails if there are none.
run_go_checks() {
    TMPDIR="$work" isolated "$1" -test.v -test.run "$2" -test.timeout 20m "${@:3}" "${test_flags[@]}" 2>&1 |
        sed -u '/^=== /d; /^PASS$/d; /^testing: warning: no tests to run/q1'
}

# Installs the tools of the selected parts. Ends the script after that if --install was given.
install_parts() {
    local part
    start_summary
    trap print_summary EXIT
    runnable=()
    for part in "${parts[@]}"; do
        if [ -n "$against_original" ] && [ "$part" = differential ]; then
            continue
        elif install_tool "$part"; then
            runnable+=("$part")
        else
            skip "the tool of the part $part cannot be installed"
        fi
    done
    [ -z "$install_only" ] || exit 0
}

# Runs the parts whose tools are installed, with the temporary directory `work`.
run_parts() {
    local part failed=()
    work=$(mktemp -d)
    trap 'rm -rf "$work"; print_summary' EXIT
    for part in "${runnable[@]}"; do
        timed_step "$part" run_part "$part" || failed+=("$part")
    done
    [ ${#failed[@]} -eq 0 ] || die "these parts failed: ${failed[*]}"
}
