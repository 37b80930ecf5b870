//! Prints whether each argument is a valid name of at most 128 bytes.
//!
//! `scripts/demo` builds this example because it has no dependencies; see `build_for_local_cluster`
//! in `scripts/lib.sh`.

const MAX_NAME_BYTES: usize = 128;

fn main() {
    for name in std::env::args().skip(1) {
        let verdict = if names::is_valid(&name, MAX_NAME_BYTES) { "valid" } else { "invalid" };
        println!("{name:?} is {verdict}");
    }
}
