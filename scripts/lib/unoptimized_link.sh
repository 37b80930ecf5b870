#!/usr/bin/env bash
# A RUSTC_WRAPPER that links programs without optimization, for the instrumented build of `scripts/optimize`.
#
# The compiler inserts the counters when it compiles each library, so the link has no effect on what they count. Yet
# optimizing a whole instrumented program takes most of the build's time. A Cargo profile cannot express this, because
# another profile would change the symbols. A service's `main.rs` gets no usable counts, so it must only call its library.
# INNER_RUSTC_WRAPPER names the user's own wrapper, such as sccache.
set -euo pipefail

if [ -n "${CARGO_BIN_NAME:-}" ]; then
    set -- "$@" -Copt-level=0
fi
exec ${INNER_RUSTC_WRAPPER:+"$INNER_RUSTC_WRAPPER"} "$@"
