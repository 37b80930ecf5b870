# shellcheck shell=bash disable=SC2034,SC2154
# Checks each service against its OpenAPI document. scripts/test-openapi has further options.
#
# Parts:
#   schemathesis            random requests for each operation
#   python, typescript, go  a client that is generated from the documents

services=(coordinator broker replica gateway)
all_parts=(schemathesis python typescript go)

ci_steps() {
    concurrent_step default python-client programs "A Python client generated from the OpenAPI documents" \
        scripts/test-openapi --clients python
    # With a random seed, a change could be rejected for a fault that it did not cause.
    step full openapi programs "The OpenAPI documents, with Schemathesis" env SEED=1 scripts/test-openapi 5
    step full openapi-clients "programs go npm" "Clients generated for Python, TypeScript and Go" \
        scripts/test-openapi --clients
}

run_part() {
    local arguments=(--clients "$1")
    [ "$1" != schemathesis ] || arguments=()
    QUARTET_BIN="$bin" "$root/scripts/test-openapi" "${arguments[@]}"
}
