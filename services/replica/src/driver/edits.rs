//! Logs tree pages as [edits](crate::log::edits), and keeps readers away from unresolved ones.
//!
//! **Invariant:** while the tail has a placeholder, the node serves no reads and evaluates no writes. An
//! unrecoverable node goes on serving reads, of which those of that page fail.

use std::sync::Arc;

use bytes::Bytes;
use redis::elements::is_page_key;
use replication::Index;
use replication::command::Command;

use super::shared_entry::size_of_changes;
use super::{Driver, Result};
use crate::log::annotation::Annotation;
use crate::log::edits::{encode, key_of};
use crate::store::edits::{has_unresolved, resolve_after_tail, resolved_bytes};
use crate::store::engine::DecodedEntry;
use crate::view::Quarantine;

/// A larger write is logged without edits, which would hold up the driver of every node.
const MAX_EDITED_WRITE_BYTES: usize = 4 << 20;
/// A restart keeps the entries after the recorded commit index in memory. That index is recorded early
/// when edits have saved this much.
const COMMIT_HINT_BYTES: usize = 16 << 20;

pub(super) struct EditState {
    may_have_unresolved: bool,
    /// The applied index at the last attempt to resolve the tail.
    retried_at: Option<Index>,
    /// The bytes that edits have saved since the last early record of the commit index.
    saved_bytes: usize,
}

impl EditState {
    pub(super) const fn after_replay() -> Self {
        Self { may_have_unresolved: true, retried_at: None, saved_bytes: 0 }
    }
}

impl Driver {
    /// Encodes the entry that follows the tail.
    pub(super) fn encode_command(&self, command: &mut Command, annotation: &Annotation) -> Bytes {
        // An open turn can outlast the engine. A corrupt one skips entries, so its pages are outdated.
        let has_current_pages = self.effective_quarantine().is_none() && !self.is_unrecoverable;
        // On a full disk, the manifest may be unable to record the format.
        if let Command::Write { changes } = command
            && changes.iter().any(|change| is_page_key(key_of(change)))
            && size_of_changes(changes) <= MAX_EDITED_WRITE_BYTES
            && has_current_pages
            && !self.disk.is_low()
            && self.features.allows_edits()
        {
            let epoch = self.core.epoch();
            return encode(changes, annotation, &mut |key| {
                let record = match self.tail.newest(key) {
                    Some((_, record)) => record.cloned()?,
                    None => self.engine.get_in_memory(key).ok()??,
                };
                // The replicas would probably read it from their disks too, and acknowledge late.
                if self.misses.is_cold_page(key, &record) {
                    return None;
                }
                // If this node's copy of an older page had diverged, the edit would fail on all others.
                (record.version.epoch == epoch).then_some(record.value)
            });
        }
        annotation.encode_after(command)
    }

    /// Resolves the edits of the entry that follows the tail, as far as possible.
    pub(super) fn resolve_edits(&mut self, entry: &mut DecodedEntry) {
        if self.effective_quarantine().is_none() {
            resolve_after_tail(entry, &self.tail, &*self.engine);
        }
        self.edits.may_have_unresolved |= has_unresolved(entry);
    }

    /// Appends an entry to the tail, where it counts with its resolved size.
    pub(super) fn push_to_tail(&mut self, entry: DecodedEntry, logged_bytes: usize) {
        let bytes = resolved_bytes(&entry).max(logged_bytes);
        self.edits.saved_bytes += bytes - logged_bytes;
        self.tail.push(entry, bytes);
        self.count_against_disk_space(bytes);
    }

    pub(super) fn hint_commit_after_edits(&mut self) -> Result<()> {
        if self.edits.saved_bytes < COMMIT_HINT_BYTES {
            return Ok(());
        }
        self.edits.saved_bytes = 0;
        self.hint_commit()
    }

    /// Returns the reason why clients must not use this node's state.
    pub(super) fn effective_quarantine(&self) -> Option<Quarantine> {
        let is_incomplete = self.edits.may_have_unresolved && !self.is_unrecoverable;
        self.quarantine.or(is_incomplete.then_some(Quarantine::Rebuilding))
    }

    /// Resolves the tail again, once per applied batch. Under steady writes, it would otherwise always
    /// have a placeholder.
    pub(super) fn retry_edits(&mut self) {
        let is_engine_ready =
            self.quarantine.is_none() && !self.is_unrecoverable && self.applied >= self.sent;
        if !self.edits.may_have_unresolved
            || !is_engine_ready
            || self.edits.retried_at == Some(self.applied)
        {
            return;
        }
        self.edits.retried_at = Some(self.applied);
        let unapplied = self.tail.between(self.applied, Index(u64::MAX), usize::MAX);
        let entries: Vec<_> =
            unapplied.into_iter().skip_while(|entry| !has_unresolved(entry)).collect();
        let last_kept = Index(self.core.head().index().0 - entries.len() as u64);
        // The list lacks leading parts, which a truncation would lose.
        if entries.first().is_some_and(|first| first.head.index() != last_kept.next()) {
            return;
        }
        // This also removes applied placeholders from the readers' index.
        self.tail.truncate(last_kept);
        self.edits.may_have_unresolved = false;
        for entry in entries {
            let mut entry = Arc::unwrap_or_clone(entry);
            self.resolve_edits(&mut entry);
            self.push_to_tail(entry, 0);
        }
    }
}
