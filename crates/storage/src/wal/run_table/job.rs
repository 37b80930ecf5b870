//! The background job that writes a run table, and the policy for writing and deleting tables.

use std::collections::BTreeSet;
use std::path::Path;

use super::file::{encode, table_names};
use crate::error::WriteError;
use crate::file_system::FileSystem;
use crate::wal::index::runs::Run;
use crate::wal::index::state::{RunTable, State};
use crate::wal::log::Log;

/// A table is due when a checkpoint would list one run of a sealed segment for this many bytes of
/// `segment_bytes`: 1,024 runs by default.
const SEGMENT_BYTES_PER_RUN: u64 = 64 * 1024;
/// Tables are merged up to this number of segments, which bounds the time to plan a merge.
const MAX_MERGED_SEGMENTS: usize = 256;
/// A table is replaced when all but one in this many of its segments have been released.
const SHRINK_FACTOR: u64 = 4;

/// The scheduling state of run tables.
#[derive(Default)]
pub(crate) struct TableSchedule {
    /// See [`Log::allow_run_tables`].
    is_allowed: bool,
    /// True if segments were added or released since the last plan.
    pub(crate) has_changed: bool,
    /// The tables that have files.
    pub(crate) on_disk: BTreeSet<u64>,
}

/// A planned run table.
pub(crate) struct Recording {
    table: RunTable,
    bytes: Vec<u8>,
}

impl Recording {
    /// Writes both copies durably.
    pub(crate) fn run(
        &self,
        file_system: &dyn FileSystem,
        dir: &Path,
    ) -> Result<RunTable, WriteError> {
        for name in table_names(self.table.number) {
            let path = dir.join(name);
            let written = file_system.replace_file(&path, &self.bytes);
            written.map_err(|source| WriteError { action: "write", path, source })?;
        }
        Ok(self.table.clone())
    }
}

/// Returns the segments of the next table in ascending order, or none if no table is due.
fn choose_segments(state: &State, active: u64, min_runs: usize) -> Vec<u64> {
    let mut segments = state.unrecorded_segments();
    segments.retain(|number| *number != active);
    let groups = state.groups.values();
    let runs: usize = groups.map(|log| log.runs_in(&segments).count()).sum();
    if runs < min_runs {
        segments.clear();
    }
    let mut tables: Vec<&RunTable> = state.run_tables.current.iter().collect();
    tables.sort_by_key(|table| table.segments.len());
    for table in tables {
        let len = table.segments.len();
        let is_small = len <= segments.len() && len + segments.len() <= MAX_MERGED_SEGMENTS;
        let has_shrunk = len as u64 * SHRINK_FACTOR <= table.recorded_segments;
        if is_small || has_shrunk {
            segments.extend(&table.segments);
        }
    }
    segments.sort_unstable();
    segments
}

impl Log {
    /// Allows or forbids new run tables; see [`Wal::allow_run_tables`](crate::Wal::allow_run_tables).
    pub fn allow_run_tables(&mut self, is_allowed: bool) {
        let schedule = &mut self.housekeeping.tables;
        schedule.has_changed |= is_allowed && !schedule.is_allowed;
        schedule.is_allowed = is_allowed;
    }

    /// Plans the next table, if one is due.
    pub(crate) fn plan_run_table(&mut self) -> Option<Recording> {
        let is_full = self.is_full();
        let schedule = &mut self.housekeeping.tables;
        if !schedule.is_allowed || is_full || !std::mem::take(&mut schedule.has_changed) {
            return None;
        }
        self.view.state_mut().prune_run_tables();
        let state = self.view.state();
        let min_runs = (self.config.segment_bytes / SEGMENT_BYTES_PER_RUN).max(2) as usize;
        let segments = choose_segments(&state, self.active.number, min_runs);
        if segments.is_empty() {
            return None;
        }
        let mut contents = Vec::new();
        for (group, log) in &state.groups {
            let runs: Vec<_> = log.runs_in(&segments).map(Run::without_points).collect();
            if !runs.is_empty() {
                contents.push((*group, runs));
            }
        }
        let number = self.housekeeping.take_number();
        // A job that fails may leave one copy behind.
        self.housekeeping.tables.on_disk.insert(number);
        let bytes = encode(number, &contents);
        let crc = checksum::crc32c(&bytes);
        let recorded_segments = segments.len() as u64;
        let table =
            RunTable { number, crc, bytes: bytes.len() as u64, recorded_segments, segments };
        Some(Recording { table, bytes })
    }

    /// Puts a durable table in place of the tables that were merged into it.
    pub(crate) fn finish_run_table(&mut self, table: RunTable) {
        self.stats.written_bytes += 2 * table.bytes;
        let mut state = self.view.state_mut();
        let is_merged = |older: &RunTable| {
            older.segments.iter().any(|number| table.segments.binary_search(number).is_ok())
        };
        state.run_tables.current.retain(|older| !is_merged(older));
        state.run_tables.current.push(table);
    }

    /// Returns the names of the table files that no checkpoint needs any more, and forgets them.
    pub(crate) fn take_obsolete_table_files(&mut self) -> Vec<String> {
        let state = self.view.state();
        let tables = &state.run_tables;
        let has_fallback = state.segments.contains_key(&tables.fallback_segment);
        let mut names = Vec::new();
        self.housekeeping.tables.on_disk.retain(|number| {
            let is_needed =
                state.uses_run_table(*number) || (has_fallback && tables.fallback.contains(number));
            if !is_needed {
                self.view.damage.remove(*number);
                names.extend(table_names(*number));
            }
            is_needed
        });
        names
    }

    /// Starts a segment whose checkpoint does not depend on a damaged table.
    pub(crate) fn abandon_run_table(&mut self, number: u64) -> Result<(), WriteError> {
        self.view.state_mut().run_tables.current.retain(|table| table.number != number);
        self.rotate()?;
        self.view.state_mut().run_tables.fallback.retain(|table| *table != number);
        self.view.damage.remove(number);
        Ok(())
    }
}
