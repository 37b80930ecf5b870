# shellcheck shell=bash disable=SC2154
# Compares the public items of each library with those of every release.

source scripts/lib/releases.sh

# rustdoc_json SOURCE TARGET: documents all libraries into TARGET/doc, with the flags of cargo-semver-checks.
# On its own, that tool ignores Cargo.lock and compiles the dependencies again for each crate.
rustdoc_json() {
    local flags=(-Z unstable-options --output-format=json --document-{private,hidden}-items --cap-lints=allow)
    # The file of a removed library must not survive.
    rm -rf "$2/doc"
    RUSTC_BOOTSTRAP=1 RUSTDOCFLAGS="${flags[*]}" cargo doc --locked --quiet --workspace --lib --no-deps --all-features \
        --manifest-path "$1/Cargo.toml" --target-dir "$2"
}

# is_internal SOURCE LIBRARY: the library's docs say that it is internal, by the rule of scripts/qa/libraries.py.
# The library SERVICE_PART is in services/SERVICE/PART.
is_internal() {
    grep -qsE '^//! This crate is internal to (Quartet|the broker)' \
        "$1/crates/${2//_/-}/src/lib.rs" "$1/services/${2/_//}/src/lib.rs"
}

check_semver() {
    local version tree baseline crate failed=()
    rustdoc_json "$root" "$target/semver/current"
    for version in "${!release_commits[@]}"; do
        tree=$(unpack_release "$version")
        rustdoc_json "$tree" "$target/semver/$version"
        for baseline in "$target/semver/$version"/doc/*.json; do
            crate=$(basename "$baseline" .json)
            # Any release may change the items of an internal crate.
            if is_internal "$tree" "$crate"; then continue; fi
            echo "$crate against $version"
            # Below 1.0, a new minor version would permit breaking changes.
            cargo semver-checks --release-type minor --baseline-rustdoc "$baseline" \
                --current-rustdoc "$target/semver/current/doc/$crate.json" || failed+=("$crate@$version")
        done
    done
    [ ${#failed[@]} -eq 0 ] || die "cargo semver-checks failed against: ${failed[*]}"
}
