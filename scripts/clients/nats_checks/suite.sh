# shellcheck shell=bash disable=SC2034,SC2154
# Runs NATS clients against three brokers, with default settings and with tokens and TLS. The flags after `--` are those
# of unittest. With --nats-server, the checks run against three nodes of nats-server 2.15, which Go builds once. To use
# an installed one, set NATS_SERVER.
#
# Parts:
#   python     nats-py: wildcards, queue groups, request-reply, headers, drain, permissions, and JetStream calls
#   faults     interest after a restart, a stall and a partition, delivery without a quorum, and a slow subscriber
#   scale      1,000 connections, 100,000 subscriptions, 10,000 concurrent requests and the largest payload
#   protocols  nats-py and REST clients call each other's services; not for --nats-server
#   capture    captured messages with Kafka and AMQP clients and a webhook, and through faults; not for --nats-server
#   differential  compares every delivery with those of nats-server, for 5 seeds or NATS_SEEDS; needs Go
#   soak       the clients of `scripts/chaos soak` through a stall and a kill, and their checks on known-bad histories
#   upgrade    a rolling upgrade; runs only if OTHER_VERSION_BIN is set, as scripts/test-upgrade does
#
# Each of these parts also sends a large batch, and continues through a stalled leader, restarts and a partition:
#   recovery   nats-py
#   go         nats.go, with its services API; needs Go
#   node       nats.js; needs npm
#
# The partitions need iproute2 and network namespaces.
#
# The benchmark measures the brokers and nats-server with nats.go; see `scripts/bench suite nats --help`.

services=(broker)
original=nats-server
all_parts=(python faults scale protocols capture differential soak recovery go node ${OTHER_VERSION_BIN:+upgrade})

ci_steps() {
    concurrent_step default nats-client "programs openssl clients:nats:python" "The NATS listener with nats-py" \
        scripts/test-suite nats --only python
    step full nats "programs go npm openssl fault-tools" "All NATS clients, and their faults" scripts/test-suite nats
}

# Exports NATS_SERVER.
find_nats_server() {
    local directory
    if [ -z "${NATS_SERVER:-}" ]; then
        directory=$(install_go github.com/nats-io/nats-server/v2 v2.15.3) || return
        NATS_SERVER="$directory/nats-server"
    fi
    export NATS_SERVER
}

install_tool() {
    local client=nats-py==2.17.0
    install_python_packages "$tools/python" "$client" || return
    [ -z "$against_original" ] || find_nats_server || return
    case "$1" in
        differential) find_nats_server ;;
        capture) install_python_packages "$tools/capture" "$client" pika==1.5.2 confluent-kafka==2.16.2 ;;
        go) go build -C "$suite/go" -o "$tools/go/" ./client ./bench ;;
        node) install_node_packages "$tools" @nats-io/{transport-node,jetstream}@3.5.0 ;;
    esac
}

prepare_run() {
    local part comparable=()
    [ -n "$against_original" ] || return 0
    for part in "${runnable[@]}"; do
        case "$part" in protocols | capture | upgrade) ;; *) comparable+=("$part") ;; esac
    done
    [ ${#comparable[@]} -gt 0 ] || die "none of these parts can run against nats-server: ${parts[*]}"
    runnable=("${comparable[@]}")
}

# Each test class starts its own servers, with servers.py.
run_part() {
    local environment=python
    [ "$1" != capture ] || environment=$1
    NATS_ORIGINAL="$against_original" NATS_SEEDS="${NATS_SEEDS:-5}" NATS_TOOLS="$tools" TMPDIR="$work" \
        isolated "$tools/$environment/bin/python3" -m unittest --verbose "${test_flags[@]}" "clients.nats_checks.test_$1"
}

benchmark() {
    if [[ " $* " != *" --help "* ]]; then
        go build -C "$suite/go" -o "$tools/go/" ./bench || die "cannot build the benchmark's client, which needs Go"
        find_nats_server || die "cannot build nats-server"
        build_suite
    fi
    NATS_TOOLS="$tools" isolated python3 -m clients.nats_checks.benchmark "$@"
}
