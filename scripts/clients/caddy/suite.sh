# shellcheck shell=bash disable=SC2034,SC2154
# Sends the same requests to Caddy and to the gateway, for the routing shapes of seven applications, and fails on every
# difference that is not listed. The flags after `--` are those of unittest. Needs Caddy 2.6, openssl and user namespaces.

services=(gateway)
all_parts=(shapes)

ci_steps() {
    step full caddy "programs caddy openssl" "Routes and sites, compared with Caddy" scripts/test-suite caddy
}

install_tool() {
    has_programs caddy openssl python3 unshare && unshare --map-root-user --net true
}

run_part() {
    with_programs env PYTHONPATH="$root/scripts:$root/scripts/clients" python3 -m qa.namespaces \
        python3 -m unittest "${test_flags[@]}" "caddy.test_$1"
}
