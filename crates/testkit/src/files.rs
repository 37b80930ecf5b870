//! Built programs and data directories.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Returns the path of a program from the same build as the running test.
///
/// # Panics
///
/// If the program has not been built.
#[must_use]
pub fn binary(name: &str) -> PathBuf {
    // The programs are in the profile's directory, such as `target/debug`, and the test is below it.
    // Cargo creates `examples` there in every build.
    let test = std::env::current_exe().expect("the test has a path");
    let profile = test.ancestors().find(|directory| directory.join("examples").is_dir());
    let path = profile.expect("the test is in a target directory").join(name);
    assert!(path.exists(), "{} is missing; scripts/test builds it", path.display());
    path
}

/// Copies the contents of `from` into `to` with `cp -a`, as an operator would. Creates `to` if it
/// does not exist.
pub fn copy_dir(from: &Path, to: &Path) {
    let status = Command::new("cp").args(["-aT", "--sparse=always"]).args([from, to]).status();
    assert!(status.expect("cp starts").success(), "cannot copy {from:?} to {to:?}");
}
