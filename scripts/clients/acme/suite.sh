# shellcheck shell=bash disable=SC2034,SC2154
# Tests the gateway's ACME client against Pebble, behind HAProxy, in a private network namespace. The flags after `--`
# are those of unittest. Needs Pebble, HAProxy and openssl.
#
# Parts:
#   standalone  one gateway: restart, renewal, and a CA that is down, hangs or has lost the account
#   cluster     three gateways with tokens: one order per host, a killed lock holder, renewal, a coordinator outage

services=(coordinator gateway)
all_parts=(standalone cluster)

ci_steps() {
    step full acme "programs haproxy openssl pebble" "Certificates from an ACME server" scripts/test-suite acme
}

install_tool() {
    PATH="$PATH:/usr/sbin"
    has_programs pebble pebble-challtestsrv haproxy openssl python3 unshare && unshare --map-root-user --net true
}

run_part() {
    with_programs env PYTHONPATH="$root/scripts:$root/scripts/clients" python3 -m qa.namespaces \
        python3 -m unittest "${test_flags[@]}" "acme.test_$1"
}
