# shellcheck shell=bash disable=SC2034,SC2154
# Calls uvicorn, Node.js, grpcio, WebSockets and git directly, through nginx and through the gateway, with and without
# TLS, and fails on every difference that the guide does not state. It also tests the PROXY protocol behind HAProxy.
#
# The short form leaves out the calls that take over two minutes. Needs nginx, HAProxy, Node.js, git and openssl.

services=(gateway replica)
all_parts=(applications)
short_parts=(applications)

ci_steps() {
    step full proxy "programs haproxy nginx npm git openssl" \
        "Applications behind the gateway, compared with nginx and direct calls" scripts/test-suite proxy
}

install_tool() {
    PATH="$PATH:/usr/sbin"
    has_programs nginx haproxy node git openssl curl python3 &&
        install_python_packages "$tools/python" uvicorn==0.59.1 websockets==17.4 grpcio==1.86.1 'pyjwt[crypto]==2.16.0'
}

run_part() {
    # The clients must reach the servers on loopback without a proxy of the environment.
    unset {http,https,all,grpc}_proxy {HTTP,HTTPS,ALL}_PROXY
    with_programs env PYTHONPATH="$root/scripts:$root/scripts/clients" "$tools/python/bin/python" -m proxy \
        ${short:+--short} "${test_flags[@]}"
}
