# shellcheck shell=bash disable=SC2034,SC2154
# Tests the dashboard and the manual's TLS recipe in Chromium. scripts/test-ui describes the requirements.

services=(coordinator broker replica gateway)
all_parts=(browser)

ci_steps() {
    step default browser "programs npm chromium openssl certutil" "The dashboard and the TLS recipe in Chromium" \
        scripts/test-ui
}

run_part() { QUARTET_BIN="$bin" "$root/scripts/test-ui"; }
