# shellcheck shell=bash disable=SC2034,SC2154
# Logs in through oauth2-proxy and an OpenID Connect provider, behind the gateway and behind Traefik, and compares
# login, cookie refresh and WebSockets. It uses the configuration files of the guide. Needs micromamba, npm and openssl.

services=(gateway)
all_parts=(oauth2-proxy)

ci_steps() {
    step full oauth2-proxy "programs npm openssl" "Logins with oauth2-proxy, behind the gateway and behind Traefik" \
        scripts/test-suite identity
}

install_tool() {
    has_programs openssl python3 &&
        find_conda_package oauth2-proxy 7.15.1 &&
        find_conda_package traefik 3.7 &&
        install_python_packages "$tools/python" 'httpx[http2]==0.29.0' websockets==17.4 &&
        install_node_packages "$tools/node" oidc-provider@9.17.0 ws@8.23.4
}

run_part() {
    # The clients must reach the servers on loopback without a proxy of the environment.
    unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
    isolated env PYTHONPATH="$root/scripts:$root/scripts/clients" "$tools/python/bin/python" -m identity \
        "$tools/node/node_modules"
}
