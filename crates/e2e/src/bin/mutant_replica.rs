//! `quartet-replica` with the injected bug named by the environment variable `BUG`.
//! `scripts/mutants` uses it to verify that the fault tests detect such bugs.

use std::process::ExitCode;

use replication::mutants::{Mutant, plant_everywhere};

#[expect(clippy::disallowed_methods, reason = "the injected bug is not a service setting")]
fn main() -> ExitCode {
    let name = std::env::var("BUG").unwrap_or_default();
    let bugs = [Mutant::AnswersAlone, Mutant::LeadsAlone];
    match bugs.into_iter().find(|bug| format!("{bug:?}") == name) {
        Some(bug) => plant_everywhere(bug),
        None => panic!("BUG must be one of {bugs:?}"),
    }
    replica::run()
}
