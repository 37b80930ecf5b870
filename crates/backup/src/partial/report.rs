//! The result of a restore or a dry run.

use anyhow::{Result, bail};
use cli::output::{note, say};
use indicatif::HumanBytes;
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};
use serde::Serialize;
use telemetry::escape;

use crate::commands::count;

/// Maximum number of keys that a report names.
const MAX_NAMED_CONFLICTS: usize = 10;

/// Percent-encodes the bytes of a key that are not printable ASCII.
pub(super) fn printable(key: &[u8]) -> String {
    const ENCODED: &AsciiSet = &CONTROLS.add(b'%');
    percent_encode(key, ENCODED).to_string()
}

#[derive(Debug, Default, Serialize)]
pub(super) struct Report {
    /// `topic`, `queue` or `prefix`.
    pub(super) kind: &'static str,
    pub(super) source: String,
    pub(super) target: String,
    pub(super) time: String,
    pub(super) dry_run: bool,
    /// The messages or keys of the part.
    pub(super) archived: u64,
    /// The size of their bodies, or of their keys and values.
    pub(super) bytes: u64,
    /// Those that are written.
    pub(super) restored: u64,
    /// Those that the live cluster has already.
    pub(super) unchanged: u64,
    /// The archived keys whose TTL has ended since.
    pub(super) expired: u64,
    /// The live keys that have another value, or the live messages.
    pub(super) conflicts: u64,
    pub(super) conflicting_keys: Vec<String>,
    /// The live keys that the archive does not have.
    pub(super) extra: u64,
    /// The live keys or messages that are deleted.
    pub(super) deleted: u64,
    /// The subscriptions that are created.
    pub(super) subscriptions: Vec<String>,
    /// The consumer groups whose offsets are set.
    pub(super) consumer_groups: Vec<String>,
    pub(super) warnings: Vec<String>,
    /// The archived state that the target does not get. Each fails the command, unless it is accepted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) omissions: Vec<String>,
    /// True if the operator has accepted all omissions.
    #[serde(skip)]
    pub(super) allows_incomplete: bool,
    /// The parts that the restore should have written, and that the target lacks. Each fails the command.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) shortfalls: Vec<String>,
    /// The reason why nothing is written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) refusal: Option<String>,
}

impl Report {
    pub(super) fn add_conflicting_key(&mut self, key: &[u8]) {
        self.conflicts += 1;
        if self.conflicting_keys.len() < MAX_NAMED_CONFLICTS {
            self.conflicting_keys.push(printable(key));
        }
    }

    /// Records an omission, which is also a warning.
    pub(super) fn add_omission(&mut self, description: String) {
        if !self.omissions.contains(&description) {
            self.warnings.push(description.clone());
            self.omissions.push(description);
        }
    }

    /// Ends the comparison. Returns true if the restore may write.
    pub(super) fn approve(&mut self) -> bool {
        if self.refusal.is_none() {
            self.refusal = self.unaccepted_omissions();
        }
        self.refusal.is_none()
    }

    fn unaccepted_omissions(&self) -> Option<String> {
        if self.allows_incomplete || self.omissions.is_empty() {
            return None;
        }
        let omissions = escape::line(&self.omissions.join("; "));
        Some(format!("{omissions}; pass --allow-incomplete to accept that"))
    }

    /// Records a shortfall, which is also a warning.
    pub(super) fn add_shortfall(&mut self, description: String) {
        self.warnings.push(description.clone());
        self.shortfalls.push(description);
    }

    /// Fails unless the restore has written everything that it planned to write.
    pub(super) fn into_result(self) -> Result<()> {
        if let Some(refusal) = &self.refusal {
            bail!("nothing was changed: {refusal}");
        }
        if !self.shortfalls.is_empty() {
            bail!("the restore is incomplete: {}", escape::line(&self.shortfalls.join("; ")));
        }
        if let Some(omissions) = self.unaccepted_omissions() {
            bail!("the restore is incomplete: {omissions}");
        }
        Ok(())
    }

    pub(super) fn print(&self) {
        let Self { kind, source, target, time, .. } = self;
        let has_keys = *kind == "prefix";
        let noun = if has_keys { "key" } else { "message" };
        let archived = count(self.archived, noun);
        say!("{kind} {source:?} at {time}: {archived}, {}", HumanBytes(self.bytes));
        let conflict = if has_keys { "another live value" } else { "already in the live cluster" };
        for (label, number) in [
            (conflict, self.conflicts),
            ("restored earlier or unchanged", self.unchanged),
            ("expired since, and omitted", self.expired),
            ("only in the live cluster", self.extra),
        ] {
            if number > 0 {
                say!("{label}: {}", count(number, noun));
            }
        }
        for key in &self.conflicting_keys {
            say!("conflict: {key}");
        }
        if self.refusal.is_none() {
            self.print_changes(noun, target);
        }
        for warning in self.warnings.iter().filter(|warning| !self.is_in_error(warning)) {
            note!("warning: {}", escape::line(warning));
        }
    }

    /// Returns true if the error of the command has the text of this warning.
    fn is_in_error(&self, warning: &String) -> bool {
        let is_refused = |refusal: &String| refusal.contains(warning.as_str());
        self.shortfalls.contains(warning) || self.refusal.as_ref().is_some_and(is_refused)
    }

    fn print_changes(&self, noun: &str, target: &str) {
        let restored = if self.dry_run { "would restore" } else { "restored" };
        if self.deleted > 0 {
            let deleted = if self.dry_run { "would delete" } else { "deleted" };
            say!("{deleted} {}", count(self.deleted, noun));
        }
        say!("{restored} {} into {} {target:?}", count(self.restored, noun), self.kind);
        for name in &self.subscriptions {
            say!("{restored} subscription {name:?}");
        }
        for name in &self.consumer_groups {
            say!("{restored} the offsets of consumer group {name:?}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omission_fails_unless_it_is_accepted() {
        for allows_incomplete in [false, true] {
            let mut planned = Report { allows_incomplete, ..Report::default() };
            planned.add_omission("no binding".to_owned());
            assert_eq!(planned.approve(), allows_incomplete);
            assert_eq!(planned.into_result().is_ok(), allows_incomplete);

            let mut late = Report { allows_incomplete, ..Report::default() };
            assert!(late.approve());
            late.add_omission("no offsets".to_owned());
            assert_eq!(late.into_result().is_ok(), allows_incomplete);
        }
    }

    #[test]
    fn shortfall_cannot_be_accepted() {
        let mut report = Report { allows_incomplete: true, ..Report::default() };
        report.add_shortfall("removed 1 message".to_owned());
        assert!(report.into_result().is_err());
    }
}
