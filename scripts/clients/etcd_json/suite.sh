# shellcheck shell=bash disable=SC2034,SC2154
# Runs etcd3gw and tooz, which use etcd's JSON API, against the coordinator.
#
# Parts:
#   single   one coordinator
#   members  each member of three, because followers forward requests

services=(coordinator)
all_parts=(single members)

ci_steps() {
    step full etcd-json programs "etcd's JSON API with etcd3gw and tooz" scripts/test-suite etcd_json
}

install_tool() { install_python_packages "$tools/python" etcd3gw==2.8.0 tooz==9.2.0; }

run_part() {
    local port ports
    if [ "$1" = single ]; then use_cluster 'nodes = [{ service = "coordinator" }]'; else use_three_coordinators; fi
    IFS=, read -r -a ports <<<"$COORDINATOR_PORTS"
    for port in "${ports[@]}"; do
        echo "the member on port $port:"
        "$tools/python/bin/python" "$suite/etcd_clients.py" "$port" "${#ports[@]}"
    done
}
