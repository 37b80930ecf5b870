# shellcheck shell=bash
# Argument parsing and the main loop that test-etcd and test-consul share. Sourced after scripts/lib.sh.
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

# build_go_checks MODULE OUTPUT: lints a Go module and compiles its tests. Ends the script if Go is not available.
build_go_checks() {
    if ! command -v go >/dev/null || ! go mod download -C "$1"; then
        echo "skipped: Go or the Go modules are not available"
        exit 0
    fi
    local unformatted
    unformatted=$("$(go env GOROOT)/bin/gofmt" -l "$1" "$1/../testkit")
    [ -z "$unformatted" ] || die "run gofmt -w on $unformatted"
    go vet -C "$1" ./... quartet/testkit/...
    go test -C "$1" -c -o "$2" ./checks
}

# run_go_checks PROGRAM PATTERN FLAGS...: runs the compiled tests whose names match.
run_go_checks() {
    TMPDIR="$work" isolated "$1" -test.v -test.run "$2" -test.timeout 20m "${@:3}" "${test_flags[@]}" |
        sed -u '/^=== /d; /^PASS$/d'
}

# Installs the tools of the selected parts. Ends the script after that if --install was given.
install_parts() {
    local part
    runnable=()
    for part in "${parts[@]}"; do
        if [ -n "$against_original" ] && [ "$part" = differential ]; then
            continue
        elif install_tool "$part"; then
            runnable+=("$part")
        else
            echo "skipped: $part, because its tool cannot be installed"
        fi
    done
    [ -z "$install_only" ] || exit 0
}

# Runs the parts whose tools are installed, with the temporary directory `work`.
run_parts() {
    local part started failed=()
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    for part in "${runnable[@]}"; do
        echo "$part:"
        started=$SECONDS
        run_part "$part" || failed+=("$part")
        echo "$part took $((SECONDS - started)) s"
    done
    [ ${#failed[@]} -eq 0 ] || die "these parts failed: ${failed[*]}"
    echo "passed: ${runnable[*]}"
}
