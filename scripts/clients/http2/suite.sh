# shellcheck shell=bash disable=SC2034,SC2154
# Runs the HTTP/2 conformance suite h2spec, with and without the parking of idle connections. Needs Go.
#
# Parts:
#   coordinator  the listener of the coordinator, which the broker and the replica also have
#   gateway      the listener of the gateway, which has other flow control windows and sends no pings

services=(coordinator gateway)
all_parts=(coordinator gateway)

h2spec_version=v2.2.1
# All tests but http2/3.5/2, which expects no response to an invalid preface. The port also serves HTTP/1, so such a
# client gets a 400 before its connection is closed.
sections=(generic hpack http2/3.5/1 http2/{4,5,6,7,8})

ci_steps() {
    step full h2spec "programs go" "HTTP/2 conformance, with and without parking" scripts/test-suite http2
}

# The release has no go.mod, so a module of our own resolves its dependencies.
install_tool() {
    local package=github.com/summerwind/h2spec/cmd/h2spec
    [ ! -x "$tools/h2spec-$h2spec_version" ] || return 0
    has_programs go || return
    (cd "$tools" && rm -f go.mod go.sum && go mod init tools && go get "$package@$h2spec_version+incompatible" &&
        go build -o "h2spec-$h2spec_version" "$package")
}

# h2spec sends the frames of a case separately. A server that runs between them may finish the stream first, and then
# ignores the invalid frame. On one core with batch scheduling, a frame does not make the server preempt h2spec.
share_one_core() {
    local shell=$BASHPID core
    core=$(sed -n 's/^Cpus_allowed_list:\s*\([0-9]*\).*/\1/p' /proc/self/status)
    taskset --cpu-list --pid "$core" "$shell" >/dev/null
    chrt --batch --pid 0 "$shell"
}

run_part() {
    local service=$1 port_variable="${1^^}_PORT" report="$work/report" parking
    share_one_core
    for parking in true false; do
        use_cluster "nodes = [{ service = \"$service\", settings.limits.park_idle_http2 = $parking }]"
        # The summary decides the result, because it also shows skipped tests.
        "$tools/h2spec-$h2spec_version" --port "${!port_variable}" --path /version --strict --timeout 10 \
            "${sections[@]}" >"$report" || true
        echo "$service, park_idle_http2 = $parking: $(tail -n 1 "$report")"
        grep -qE '^[1-9][0-9]* tests, [0-9]+ passed, 0 skipped, 0 failed$' "$report" ||
            die "$(sed -n '/^Failures/,$p' "$report")"
    done
}
