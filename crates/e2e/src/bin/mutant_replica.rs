//! `quartet-replica` with the bug that the variable `BUG` names, to see that the tests of real processes
//! would notice: `scripts/mutants` runs them.

use std::process::ExitCode;

use replication::mutants::{Mutant, plant_everywhere};

#[expect(clippy::disallowed_methods, reason = "which bug it has is no setting")]
fn main() -> ExitCode {
    let name = std::env::var("BUG").unwrap_or_default();
    let bugs = [Mutant::AnswersAlone, Mutant::LeadsAlone];
    match bugs.into_iter().find(|bug| format!("{bug:?}") == name) {
        Some(bug) => plant_everywhere(bug),
        None => panic!("BUG must be one of {bugs:?}"),
    }
    replica::run()
}
