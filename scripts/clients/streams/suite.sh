# shellcheck shell=bash disable=SC2034,SC2154
# Runs the conformance suite of Durable Streams against a broker. Needs Node.js and npm.
#
# The short form leaves out the tests that wait for streams to expire, and the property-based tests.

services=(broker)
all_parts=(conformance)
short_parts=(conformance)
cluster='
[[nodes]]
service = "broker"
settings.broker.streams.long_poll_seconds = 2
# The suite sends CORS preflights from an arbitrary origin.
settings.broker.streams.origins = ["*"]
'

ci_steps() {
    concurrent_step default streams-client "programs npm clients:streams:conformance" \
        "The short form of the Durable Streams conformance suite" scripts/test-suite streams --short
    step full streams "programs npm" "The Durable Streams conformance suite" scripts/test-suite streams
}

install_tool() {
    install_node_packages "$tools" @durable-streams/server-conformance-tests@0.3.6 @durable-streams/client@0.2.6 \
        vitest@4.1.12
}

run_part() {
    # Forks are not supported: see docs/protocols/durable-streams.md.
    local left_out='Fork - '
    [ -z "$short" ] || left_out+='|TTL Expiration Behavior|Property-Based Tests'
    cd "$work" || return
    echo '{"private": true, "type": "module"}' >package.json
    ln -s "$tools/node_modules" node_modules
    cp "$suite/conformance.test.js" .
    echo "Durable Streams, conformance suite 0.3.6:"
    # The report decides the result, because it also shows the tests that were left out.
    STREAMS_URL="$BROKER_URL/streams" timeout 600 node_modules/.bin/vitest run conformance.test.js \
        --testNamePattern "^(?!$left_out)" --testTimeout 40000 --reporter json --outputFile report.json \
        >vitest.log 2>&1 || true
    [ -s report.json ] || die "the suite did not run: $(tail -20 vitest.log)"
    node "$suite/streams_report.mjs" report.json "$left_out"
}
