//! Loads a group from disk at startup: its snapshot, and the terms and memberships of the later
//! entries. The entries are applied once they are known to be committed.

use std::collections::VecDeque;
use std::sync::Arc;

use consensus::{EntryKind, GroupId, Index, Membership, Restored, SnapshotMeta, Term, TermRun};
use storage::snapshot::SnapshotStore;
use storage::{GroupState, IoToken, Wal, Write};

use crate::error::StartError;
use crate::snapshots::SnapshotFile;
use crate::snapshots::retained::RetainedEntries;
use crate::state_machine::SnapshotData;

/// Bytes of log per read.
const SCAN_BYTES: usize = 4 << 20;

/// The stored state of a group.
#[derive(Default)]
pub(crate) struct LoadedGroup {
    pub(crate) raft: Restored,
    /// The encoded state machine, if there is a snapshot.
    pub(crate) machine: Option<SnapshotData>,
    /// The WAL write that must be durable before the group starts.
    pub(crate) durable: Option<IoToken>,
    /// Set if a snapshot installation was interrupted: the index up to which the local log is known
    /// to be committed. See [`reset_log`].
    pub(crate) trusted: Option<Index>,
}

/// Loads a group. One that is not on disk is bootstrapped with `initial`, or starts empty if
/// `initial` has no voters.
pub(crate) fn load(
    wal: &Wal,
    store: &SnapshotStore,
    group: GroupId,
    initial: &Membership,
) -> Result<LoadedGroup, StartError> {
    let snapshot = load_snapshot(store, group)?;
    let state = wal.group(group);
    if let Some(GroupState { faulty: Some(fault), .. }) = &state {
        return Err(StartError::Damaged { group, detail: fault.to_string() });
    }
    match (state, snapshot) {
        (None, None) => bootstrap(wal, group, initial),
        (None, Some((snapshot, machine))) => {
            Ok(interrupted_install(Default::default(), snapshot, machine, Index::ZERO))
        }
        (Some(state), None) => scan(wal, group, &state, None),
        (Some(state), Some((snapshot, machine))) => {
            let is_in_log = state.first <= snapshot.index.next()
                && wal.term(group, snapshot.index) == Some(snapshot.term);
            if is_in_log && !state.filling {
                return scan(wal, group, &state, Some((snapshot, machine)));
            }
            let starts_after_snapshot =
                state.first > snapshot.index && state.last >= snapshot.index;
            if !is_in_log && starts_after_snapshot {
                return Err(missing(group, snapshot.index.next()));
            }
            // The process stopped during the backfill, or after it saved the snapshot and before it
            // reset the log.
            let last_compacted = Index(state.first.0 - 1);
            let trusted = last_compacted.max(state.hard_state.commit.min(state.last));
            Ok(interrupted_install(state.hard_state, snapshot, machine, trusted))
        }
    }
}

fn load_snapshot(
    store: &SnapshotStore,
    group: GroupId,
) -> Result<Option<(SnapshotMeta, SnapshotData)>, StartError> {
    let opened = SnapshotData::open(store, group);
    let opened = opened.map_err(|source| StartError::Snapshot { group, source })?;
    let Some((index, term, data)) = opened else { return Ok(None) };
    let SnapshotFile { membership, machine } =
        SnapshotFile::decode(data).map_err(|source| StartError::Restore { group, source })?;
    Ok(Some((SnapshotMeta { index, term, membership }, machine)))
}

fn submit(wal: &Wal, writes: Vec<Write>) -> Result<IoToken, StartError> {
    wal.submit_freeing(writes).map_err(|error| match error {
        storage::SubmitError::DiskFull => StartError::DiskFull,
        storage::SubmitError::QueueFull => StartError::Overloaded,
        _ => StartError::Stopped,
    })
}

fn bootstrap(wal: &Wal, group: GroupId, initial: &Membership) -> Result<LoadedGroup, StartError> {
    if initial.voters.is_empty() {
        return Ok(LoadedGroup::default());
    }
    let (hard_state, entry) = Restored::bootstrap_records(initial);
    let entries = vec![entry];
    let writes = vec![Write::HardState { group, hard_state }, Write::Append { group, entries }];
    let durable = Some(submit(wal, writes)?);
    let raft = Restored::bootstrapped(initial.clone());
    Ok(LoadedGroup { raft, machine: None, durable, trusted: None })
}

/// Resumes an interrupted installation by resetting the log to continue after `snapshot`.
pub(crate) fn reset_log(
    wal: &Wal,
    group: GroupId,
    snapshot: &SnapshotMeta,
    retention: &RetainedEntries,
) -> Result<IoToken, StartError> {
    let keep = retention.keep.clone();
    let filling = !retention.missing.is_empty();
    let next = snapshot.index.next();
    let term = snapshot.term;
    submit(wal, vec![Write::Reset { group, next, term, keep, filling }])
}

/// Returns the state of a group whose snapshot installation was interrupted. Only the restored
/// state machine can tell which older entries are still needed.
fn interrupted_install(
    hard_state: consensus::HardState,
    snapshot: SnapshotMeta,
    machine: SnapshotData,
    trusted: Index,
) -> LoadedGroup {
    let index = snapshot.index;
    let term = snapshot.term;
    let trusted = Some(trusted.min(index));
    let raft = Restored {
        hard_state,
        base: (index, term),
        runs: VecDeque::new(),
        last: index,
        memberships: vec![(index, snapshot.membership.clone())],
        snapshot: Some(snapshot),
    };
    LoadedGroup { raft, machine: Some(machine), durable: None, trusted }
}

fn scan(
    wal: &Wal,
    group: GroupId,
    state: &GroupState,
    snapshot: Option<(SnapshotMeta, SnapshotData)>,
) -> Result<LoadedGroup, StartError> {
    let (snapshot, machine) = snapshot.unzip();
    let last_compacted = Index(state.first.0 - 1);
    let covered = snapshot.as_ref().map_or(Index::ZERO, |snapshot| snapshot.index);
    if snapshot.is_none() && last_compacted > Index::ZERO {
        let detail = format!("the snapshot file of group {group} is missing from snapshots/");
        return Err(StartError::Damaged { group, detail });
    }
    if covered < last_compacted {
        return Err(missing(group, covered.next()));
    }
    let mut raft = Restored {
        hard_state: state.hard_state,
        base: (last_compacted, state.compacted_term),
        runs: VecDeque::new(),
        last: last_compacted,
        memberships: Vec::new(),
        snapshot: snapshot.clone(),
    };
    if let Some(snapshot) = snapshot {
        raft.memberships.push((snapshot.index, snapshot.membership));
    }
    record_covered_terms(wal, group, &mut raft, covered)?;
    while raft.last < state.last {
        let from = raft.last.next();
        let entries = wal
            .read_outline(group, from, SCAN_BYTES)
            .map_err(|source| StartError::Read { group, source })?;
        if entries.is_empty() {
            return Err(missing(group, from));
        }
        for entry in entries {
            if entry.index != raft.last.next() {
                return Err(missing(group, raft.last.next()));
            }
            record_term(&mut raft, entry.index, entry.term);
            if entry.kind == EntryKind::Membership && entry.index > covered {
                let membership = Membership::decode(&entry.payload).ok_or_else(|| {
                    let detail = format!("cannot decode the membership in entry {}", entry.index);
                    StartError::Damaged { group, detail }
                })?;
                raft.memberships.push((entry.index, Arc::new(membership)));
            }
        }
    }
    Ok(LoadedGroup { raft, machine, durable: None, trusted: None })
}

/// Records the terms of the entries that the snapshot covers, without reading those entries.
fn record_covered_terms(
    wal: &Wal,
    group: GroupId,
    raft: &mut Restored,
    covered: Index,
) -> Result<(), StartError> {
    while raft.last < covered {
        let first = raft.last.next();
        let term = wal.term(group, first).ok_or_else(|| missing(group, first))?;
        record_term(raft, first, term);
        // Terms never decrease, so a binary search finds the last entry of this one.
        let mut after = covered.next();
        while raft.last.next() < after {
            let middle = Index(raft.last.0.midpoint(after.0));
            if wal.term(group, middle) == Some(term) { raft.last = middle } else { after = middle }
        }
    }
    Ok(())
}

fn record_term(raft: &mut Restored, index: Index, term: Term) {
    if raft.runs.back().is_none_or(|run| run.term != term) {
        raft.runs.push_back(TermRun { first: index, term });
    }
    raft.last = index;
}

/// Reports a gap between the snapshot and the log, which may have held acknowledged entries.
fn missing(group: GroupId, index: Index) -> StartError {
    StartError::Damaged { group, detail: format!("entry {index} is missing after the snapshot") }
}
