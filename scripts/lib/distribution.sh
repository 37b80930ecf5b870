# shellcheck shell=bash disable=SC2154
# The programs of packages and images. Sourced after scripts/lib.sh.

# build_for_distribution CARGO_ARGUMENT...: builds the programs with `scripts/optimize`, and points `bin` at them.
# With QUARTET_BIN or QUARTET_PROFILE, it builds the given targets as the other scripts do.
build_for_distribution() {
    if [ -n "$built" ] || [ -n "${QUARTET_PROFILE:-}" ]; then
        build_targets "$@"
    else
        bin=$("$root/scripts/optimize") || exit
    fi
}

# split_symbols PROGRAM DIRECTORY SYMBOL_DIRECTORY: writes the stripped program and the file PROGRAM.debug.
split_symbols() {
    local program=$1 directory=$2 symbols="$3/$1.debug"
    mkdir -p "$directory"
    if ! command -v objcopy >/dev/null; then
        echo "warning: objcopy is not on PATH, so $program gets no symbol file; install binutils" >&2
    elif [[ $(readelf --section-headers "$bin/$program") != *.symtab* ]]; then
        echo "warning: $bin/$program is stripped, so it gets no symbol file; the dist profile keeps the symbols" >&2
    else
        mkdir -p "$3"
        objcopy --only-keep-debug "$bin/$program" "$symbols"
        objcopy --strip-all --add-gnu-debuglink="$symbols" "$bin/$program" "$directory/$program"
        return
    fi
    cp "$bin/$program" "$directory"
}
