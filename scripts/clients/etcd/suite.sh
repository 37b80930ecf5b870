# shellcheck shell=bash disable=SC2034,SC2154
# Runs etcd's gRPC clients against the coordinator. The flags after `--` are those of the Go tests.
#
# Parts:
#   etcdctl       etcdctl 3.7
#   clientv3      the Go client and its concurrency package
#   gateway       the Go client through the gateway
#   node          the npm package etcd3
#   grpcio        grpcio with a list of addresses
#   kubernetes    kube-apiserver, also as kubeadm deploys it, and while the store's leader is killed and partitioned
#   migration     the objects of a kube-apiserver, moved from etcd 3.7 to the coordinator
#   differential  the Rust test that sends the same random requests to the coordinator and to etcd 3.7
#
# --short  runs fewer faults and seeds, and leaves out the migration and the slowest tests
# --etcd   runs the same checks against etcd, to show that they expect etcd's behavior
#
# Needs Linux and Go; `node` needs only npm, `grpcio` only Python, and `kubernetes` and `migration` need micromamba.
# The benchmark measures three coordinators and three etcd 3.7 servers; see scripts/bench-etcd.

services=(coordinator gateway)
all_parts=(etcdctl clientv3 gateway node grpcio kubernetes migration differential)
short_parts=(etcdctl clientv3 gateway node grpcio kubernetes differential)
original=etcd

ci_steps() {
    concurrent_step default etcd-client "programs npm clients:etcd:node" "etcd's gRPC API with the npm package etcd3" \
        scripts/test-suite etcd --only node
    step full etcd "programs go npm" "All gRPC clients of etcd" \
        scripts/test-suite etcd --only etcdctl,clientv3,gateway,node,grpcio
    step full kubernetes "programs go" "kube-apiserver on the coordinator: faults and migration from etcd" \
        scripts/test-suite etcd --only kubernetes,migration
    step full differential "programs go" "The differential test against etcd 3.7" \
        scripts/test-suite etcd --only differential
}

build_etcdctl() { go build -C "$suite" -o "$tools/etcdctl" go.etcd.io/etcd/etcdctl/v3; }

install_tool() {
    [[ $1 == node || $1 == grpcio || $1 == differential ]] || build_go_checks || return
    case "$1" in
        etcdctl) build_etcdctl ;;
        node) install_node_packages "$tools" etcd3@1.1.2 @grpc/grpc-js@1.14.7 ;;
        grpcio) install_python_packages "$tools/python" grpcio==1.86.1 ;;
        kubernetes) find_kubernetes && build_etcdctl ;;
        migration) find_kubernetes && find_built_etcd ;;
        differential) find_built_etcd ;;
    esac
}

prepare_run() {
    PATH="$tools:$PATH"
    [ -z "$against_original" ] || find_built_etcd || die "cannot build etcd"
}

run_node_client() {
    # Node.js resolves imports relative to the script.
    cp "$suite/etcd3.mjs" "$tools"
    if [ -n "$against_original" ]; then
        run_against_original node "$tools/etcd3.mjs"
    else
        use_cluster 'nodes = [{ service = "coordinator" }]'
        timeout 300 node "$tools/etcd3.mjs" "$COORDINATOR_URL"
    fi
}

run_grpcio_client() {
    local client=("$tools/python/bin/python" "$suite/address_lists.py")
    if [ -n "$against_original" ]; then
        run_against_original "${client[@]}"
    else
        use_cluster 'nodes = [{ service = "coordinator" }]'
        timeout 300 "${client[@]}" "$COORDINATOR_URL"
    fi
}

run_part() {
    case "$1" in
        differential)
            ETCD_3_7=$(command -v etcd) DIFFERENTIAL_SEEDS=$seeds \
                cargo_test --workspace --test it differential_grpc -- --include-ignored
            ;;
        node) run_node_client ;;
        grpcio) run_grpcio_client ;;
        *) run_go_checks "^Test${1^}" ;;
    esac
}

benchmark() {
    command -v go >/dev/null || die "go is not on PATH"
    mkdir -p "$tools"
    go build -C "$suite" -o "$tools/bench" ./bench
    if [[ " $* " == *" --help "* ]]; then
        "$tools/bench" --help
        return
    fi
    build_targets --bin=quartet{,-coordinator}
    [[ " $* " == *" --alone "* ]] || find_built_etcd || die "cannot build etcd; pass --alone to leave it out"
    if [[ " $* " != *" --only"* || "$*" == *failover* ]]; then
        find_kubernetes || die "cannot install kube-apiserver; pass --only put,txn,get,list to leave it out"
    fi
    isolated "$tools/bench" "$@"
}
