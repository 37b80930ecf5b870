# shellcheck shell=bash disable=SC2154
# The steps of profile-guided optimization. Sourced after scripts/lib.sh.

optimized=$(realpath -m "$target/optimized")
# The instrumented programs write their counts here, unless LLVM_PROFILE_FILE is set.
counts="$optimized/counts"

compiler_property() { rustc -vV | sed -n "s/^$1: //p"; }

# can_build_profile PROFDATA: succeeds if the compiler accepts a profile that this llvm-profdata has merged.
# Both formats change between LLVM versions, and a mismatch would otherwise show only after the first build.
can_build_profile() (
    local directory
    directory=$(mktemp -d)
    trap 'rm -rf "$directory"' EXIT
    echo 'fn main() {}' >"$directory/probe.rs"
    rustc -Cprofile-generate "$directory/probe.rs" -o "$directory/probe" &&
        LLVM_PROFILE_FILE="$directory/probe.profraw" "$directory/probe" &&
        "$1" merge --output="$directory/probe.profdata" "$directory/probe.profraw" &&
        [ -z "$(rustc "-Cprofile-use=$directory/probe.profdata" "$directory/probe.rs" -o "$directory/probe" 2>&1)" ]
) >/dev/null 2>&1

# Sets `profdata` to a suitable llvm-profdata. If there is none, or the training cannot run, warns and fails.
find_profile_tools() {
    local llvm candidate
    command -v rustc >/dev/null || die "rustc is not on PATH; install a Rust toolchain from https://rustup.rs"
    llvm=$(compiler_property "LLVM version")
    llvm=${llvm%%.*}
    if ! command -v openssl >/dev/null || ! python3 -c 'import tomllib' 2>/dev/null; then
        echo "warning: building without a profile, because the training needs openssl and Python 3.15 or later" >&2
        return 1
    fi
    if [ -n "${LLVM_PROFDATA:-}" ]; then
        profdata=$LLVM_PROFDATA
        can_build_profile "$profdata" || die "LLVM_PROFDATA=$profdata does not name the llvm-profdata of LLVM $llvm"
        return 0
    fi
    for candidate in "$(rustc --print target-libdir)/../bin/llvm-profdata" "llvm-profdata-$llvm" llvm-profdata; do
        profdata=$candidate
        if can_build_profile "$profdata"; then return 0; fi
    done
    echo "warning: building without a profile, because there is no llvm-profdata for LLVM $llvm;" \
        "run 'rustup component add llvm-tools' or 'apt-get install llvm-$llvm'" >&2
    return 1
}

# compile_into DIRECTORY FLAG PROGRAM...: builds in a target directory of its own, and sets `compiled` to the directory
# of the programs.
#
# The profile identifies a function by its symbol. A symbol depends on the Cargo profile and the features, and also on
# the other programs of the same build: Cargo compiles a crate differently if a dependent crate is also a `cdylib`.
# The instrumented and the final build must therefore name the same programs.
# `--target` keeps the flags away from build scripts and macros.
compile_into() {
    local directory=$1 flag=$2 host flags separator=$'\x1f'
    shift 2
    host=$(compiler_property host)
    # Unlike RUSTFLAGS, the encoded form allows spaces in a path.
    if [ -n "${CARGO_ENCODED_RUSTFLAGS:-}" ]; then
        IFS=$separator read -r -a flags <<<"$CARGO_ENCODED_RUSTFLAGS"
    else
        read -r -a flags <<<"${RUSTFLAGS:-}"
    fi
    flags+=("$flag" -Csymbol-mangling-version=v0)
    CARGO_ENCODED_RUSTFLAGS=$(IFS=$separator && echo "${flags[*]}") \
        cargo build --locked --profile dist "${@/#/--bin=}" --target "$host" --target-dir "$directory" ||
        die "the build failed; the compiler's message is above"
    compiled="$directory/$host/dist"
}

# build_instrumented PROGRAM...: builds the programs so that they count what they execute. Sets `instrumented` to
# their directory.
build_instrumented() {
    echo "building the instrumented programs" >&2
    local -x INNER_RUSTC_WRAPPER=${RUSTC_WRAPPER:-}
    local -x RUSTC_WRAPPER="$root/scripts/lib/unoptimized_link.sh"
    compile_into "$optimized/instrumented" "-Cprofile-generate=$counts" "$@"
    instrumented=$compiled
}

# update_profile SERVICE...: sets `merged_profile`, and trains the services unless that file is up to date.
update_profile() {
    local service programs=("${@/#/$instrumented/quartet-}")
    merged_profile="$optimized/$(IFS=- && echo "$*").profdata"
    if [ -e "$merged_profile" ] && [ -z "$(find "${programs[@]}" "$root/scripts/qa/training" -newer "$merged_profile")" ]; then
        return
    fi
    rm -rf "$counts"
    for service in "$@"; do
        echo "training the $service" >&2
        # The variable is set last, so that it applies only to the nodes and not to the CLI.
        bin=$instrumented with_programs env LLVM_PROFILE_FILE="$counts/$service/%m.profraw" \
            python3 -m qa.training "$service" >&2 || die "the training of the $service failed"
        # The crate of `main.rs` was not optimized, so the compiler would warn that its counts do not match.
        "$profdata" merge --no-function="quartet_$service" --output="$counts/$service.profdata" "$counts/$service"/*.profraw
    done
    merge_with_equal_weights "${@/#/$counts/}"
    rm -rf "$counts"
}

# merge_with_equal_weights PATH...: merges the files PATH.profdata into `merged_profile`.
#
# The services share one profile, so that their common crates compile once. LLVM treats the code with the largest counts
# of a profile as hot. Without the weights, a service that does little per request would have no hot code.
merge_with_equal_weights() {
    local path total inputs=() common_total=$((10 ** 12))
    for path in "$@"; do
        total=$("$profdata" show --detailed-summary "$path.profdata" | sed -n 's/^Total count: //p' | head -n 1)
        [ "${total:-0}" -gt 0 ] || die "the training of the ${path##*/} left no counts"
        inputs+=("--weighted-input=$((common_total / total + 1)),$path.profdata")
    done
    "$profdata" merge --output="$merged_profile.new" "${inputs[@]}"
    mv "$merged_profile.new" "$merged_profile"
}

# build_with_profile DIRECTORY PROGRAM...: builds the programs with `merged_profile`, and copies them into the directory.
build_with_profile() {
    local directory=$1
    shift
    echo "building with the profile" >&2
    compile_into "$optimized/final" "-Cprofile-use=$merged_profile" "$@"
    install -D -t "$directory" "${@/#/$compiled/}"
}

# crate_identity FILE: prints the identity of a program's own crate, as its v0 symbols contain it. The identity is a
# hash over that crate and all of its dependencies.
crate_identity() {
    local name=${1##*/}
    LC_ALL=C grep -aoE "Cs[0-9A-Za-z]+_${#name}${name//-/_}" "$1" | sort -u
}

# require_same_symbols PROGRAM DIRECTORY: fails unless the program has the symbols of the instrumented one. The
# compiler would silently ignore the counts of all other symbols.
require_same_symbols() {
    local expected
    expected=$(crate_identity "$instrumented/$1") || die "the instrumented $1 has no symbols"
    [ "$(crate_identity "$2/$1")" = "$expected" ] ||
        die "the profile does not apply to $1, because its symbols differ from those of the instrumented program"
}
