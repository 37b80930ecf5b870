# shellcheck shell=bash disable=SC2154
# The generated clients of `scripts/test-openapi --clients`. Sourced after scripts/lib.sh.
#
# `install_LANGUAGE` installs a generator into the current directory. `run_LANGUAGE` generates a client from each
# $work/SERVICE.json with the generator's defaults, and runs the jobs with them. `set -e` has no effect in a step, so
# each command checks its own status.

jobs="$root/scripts/clients/openapi/jobs"
# The generators do not accept a later httpx or TypeScript.
declare -A client_tools=(
    [python]="openapi-python-client==0.29.1 httpx==0.28.1 attrs==26.2.0"
    [typescript]="openapi-typescript@7.13.0 openapi-fetch@0.17.0 typescript@5.9.3 @types/node@26.6.13"
    [go]="github.com/oapi-codegen/oapi-codegen/v2/cmd/oapi-codegen@v2.9.0 github.com/oapi-codegen/runtime@v1.10.1"
)

install_python() { python3 -m venv . && bin/pip install --quiet --disable-pip-version-check "$@"; }

run_python() {
    # Formatting the code would only take time.
    echo 'post_hooks: []' >config.yaml
    for name in "${services[@]}"; do
        "$tools/bin/openapi-python-client" generate --path "$work/$name.json" --config config.yaml --meta none \
            --output-path "$name" >"$name.log" 2>&1 || { cat "$name.log" && return 1; }
        if grep -A4 ' /v1/.*will not be generated\|^Unable to' "$name.log"; then die "the $name's client is incomplete"; fi
    done
    PYTHONPATH=. "$tools/bin/python" "$jobs.py"
}

install_typescript() { npm install --prefix . --ignore-scripts --no-audit --no-fund --silent "$@"; }

run_typescript() {
    ln -s "$tools/node_modules" .
    for name in "${services[@]}"; do
        node_modules/.bin/openapi-typescript "$work/$name.json" --output "$name.d.ts" >/dev/null || return
    done
    cp "$jobs.mts" .
    node_modules/.bin/tsc --strict --module nodenext --target es2022 --skipLibCheck jobs.mts && node jobs.mjs
}

install_go() { GOBIN=$PWD go install "$1" && go mod init jobs && go get "$2"; }

run_go() {
    cp "$tools"/go.{mod,sum} "$jobs.go" .
    for name in "${services[@]}"; do
        mkdir "$name"
        "$tools/oapi-codegen" -generate types,client -package "$name" -o "$name/client.go" "$work/$name.json" || return
    done
    go run -trimpath .
}

# test_client LANGUAGE: installs its generator once, and runs its jobs in a new directory.
test_client() {
    local tools packages
    read -r -a packages <<<"${client_tools[$1]}"
    tools=$(realpath -m "$target/tools/openapi-$1")
    if [ "$(cat "$tools/packages" 2>/dev/null)" != "${packages[*]}" ]; then
        rm -rf "$tools"
        mkdir -p "$tools"
        (cd "$tools" && "install_$1" "${packages[@]}") || { skip "the $1 generator cannot be installed" && return; }
        echo "${packages[*]}" >"$tools/packages"
    fi
    mkdir "$work/$1"
    cd "$work/$1" || return
    "run_$1"
}

# test_clients LANGUAGE...: starts a cluster that requires a token, and tests each language against it.
test_clients() {
    local name url_variable failed=()
    "$bin/quartet" token new clients --role admin --file "$work/tokens.toml" >"$work/token" 2>/dev/null
    QUARTET_TOKEN=$(<"$work/token")
    export QUARTET_TOKEN no_proxy="127.0.0.1,${no_proxy:-}"
    QUARTET_AUTH__TOKENS_FILE="$work/tokens.toml" QUARTET_COORDINATOR__TOKEN_FILE="$work/token" start_services
    for name in "${services[@]}"; do
        url_variable=${name^^}_URL
        curl -fsS "${!url_variable}/openapi.json" -o "$work/$name.json"
    done
    eventually 60 curl -fs "$GATEWAY_URL/broker/readyz" || die "the gateway has not discovered the broker"
    start_summary
    for name in "$@"; do
        timed_step "$name" test_client "$name" || failed+=("$name")
    done
    print_summary
    [ ${#failed[@]} -eq 0 ] || die "these generated clients failed: ${failed[*]}"
}
