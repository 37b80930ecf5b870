//! The parts of a file that `quartet apply` cannot apply.

use serde::Serialize;

use crate::commands::IncompleteArgs;
use crate::output::{count, note};

#[derive(Debug, Serialize)]
pub(super) struct Omission {
    pub(super) kind: String,
    pub(super) name: String,
    pub(super) reason: String,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct Omissions(pub(super) Vec<Omission>);

impl Omissions {
    pub(super) fn add(&mut self, kind: &str, name: String, reason: &str) {
        self.0.push(Omission { kind: kind.to_owned(), name, reason: reason.to_owned() });
    }

    /// Prints one line for each run of omissions with the same kind and reason. Fails unless there
    /// are none, or the user has accepted them.
    pub(super) fn check(&self, incomplete: IncompleteArgs) -> anyhow::Result<()> {
        if self.0.is_empty() {
            return Ok(());
        }
        note!("warning: these definitions are not imported, or only in part:");
        for run in self.0.chunk_by(|a, b| a.kind == b.kind && a.reason == b.reason) {
            let names: Vec<&str> = run.iter().map(|omission| omission.name.as_str()).collect();
            let line = format!("{} {}: {}", run[0].kind, names.join(", "), run[0].reason);
            note!("  {}", telemetry::escape::line(&line));
        }
        anyhow::ensure!(
            incomplete.is_allowed(),
            "cannot apply {}, so nothing was changed; to apply the rest, pass --allow-incomplete",
            count(self.0.len() as u64, "definition")
        );
        Ok(())
    }
}
