//! Crash recovery: opens the WAL and the engine, reconciles them, and reads the unapplied entries.

use std::sync::Arc;

use chassis::StartError;
use chassis::problem::chain;
use consensus::HardState;
use replication::{Entry, Epoch, Head, Index, Recovered};
use storage::{GroupState, RealFileSystem, Wal};

use super::contents::check_group;
use crate::config::{Role, Settings};
use crate::log::edits::has_edits;
use crate::log::{self, GROUP, Log, READ_BYTES};
use crate::store::apply::{BATCH_MAX, limit_changes};
use crate::store::edits::{resolve_after_tail, resolved_bytes};
use crate::store::engine::fjall::Store;
use crate::store::engine::generations::Generations;
use crate::store::engine::{Applied, Engine, EngineError};
use crate::store::tail::Tail;

const CORRUPT_STATE: &str = "the stored state is corrupt, and the log has been compacted too far to rebuild it. Keep this \
 data directory. Restore a backup into a new directory, or make another member the primary and \
 start this node as its replica with a new directory";

/// The data from which `--force-new-cluster` continues.
pub(crate) struct Survivor {
    pub(crate) log: Log,
    pub(crate) engine: Store,
    /// Log entries that the engine has not applied, committed or not.
    pub(crate) tail: Tail,
    /// The highest epoch that the node has recorded.
    pub(crate) epoch: Epoch,
}

/// Opens the stores for `--force-new-cluster`. If the log is missing, the state alone is used.
pub(crate) fn open_survivor(config: &Settings) -> Result<Survivor, StartError> {
    let (log, _, engine) = open_stores(config, false)?;
    let applied = engine.applied();
    let state = log.wal().group(GROUP).unwrap_or_else(empty_group);
    let epoch = Epoch(state.hard_state.term.0);
    if state.faulty.is_none() && state.last < applied.head.index() {
        tracing::warn!("the WAL is missing or incomplete; continuing from the stored state");
        return Ok(Survivor { log, engine, tail: Tail::default(), epoch });
    }
    let state = reconcile(&log, &applied, Role::Primary)?;
    let (_, tail) = replay(&log, &engine, &state)?;
    Ok(Survivor { log, engine, tail, epoch })
}

/// Opens the WAL and the engine. A corrupt engine is replaced with an empty one if the log is
/// complete or if this node can resync. A WAL that has lost writes opens only if the node
/// `has_peers`.
pub(crate) fn open_stores(
    config: &Settings,
    has_peers: bool,
) -> Result<(Log, Generations, Store), StartError> {
    let dir = &config.base.data_dir;
    let can_resync = has_peers && config.replication.may_follow();
    let open = if has_peers { Wal::open_for_repair } else { Wal::open };
    let opened = open(Arc::new(RealFileSystem), &dir.join("log"), storage::Config::default());
    let (wal, recovery) = opened.map_err(StartError::from_error)?;
    if let Some(torn) = recovery.torn {
        tracing::info!(%torn, "truncated a torn WAL tail; no acknowledged write was lost");
    }
    for damage in recovery.damage {
        tracing::error!(%damage, "WAL is corrupt");
    }
    let group = &config.replication.group;
    let log = Log::new(wal, group);
    check_group(config, &log)?;
    let cache_bytes = config.store.cache_bytes;
    let is_log_complete = match log.wal().group(GROUP) {
        Some(state) => state.first == Index(1),
        // An empty log can replace only the unfinished state of a first start.
        None => Generations::recorded_in(&dir.join("state")).is_none(),
    };
    let (generations, store) = match Generations::open(dir.join("state"), group, cache_bytes) {
        Err(error) if error.is_corruption() && (is_log_complete || can_resync) => {
            let error = chain(&error);
            tracing::error!(
                error,
                "stored state is corrupt; rebuilding it from the log or from the primary"
            );
            Generations::open_empty(dir.join("state"), group, cache_bytes)
        }
        opened => opened,
    }
    .map_err(|error| {
        let message =
            if error.is_corruption() { CORRUPT_STATE } else { "cannot open the storage engine" };
        StartError::with_source(message, error)
    })?;
    Ok((log, generations, store))
}

/// Ensures that the log continues from the engine's last applied entry. It may not after log
/// corruption, or after a crash between the two steps of a snapshot install.
pub(crate) fn reconcile(
    log: &Log,
    applied: &Applied,
    role: Role,
) -> Result<GroupState, StartError> {
    let head = applied.head;
    let state = log.wal().group(GROUP).unwrap_or_else(empty_group);
    let problem = match &state.faulty {
        Some(fault) => Some(format!("the WAL is corrupt: {fault}")),
        None if state.last < head.index() => Some(format!(
            "the WAL ends at index {} but the storage engine has applied index {}",
            state.last,
            head.index()
        )),
        None if !has_applied_entry(log, &state, head)? => Some(format!(
            "the WAL and the storage engine disagree on the entry at index {}",
            head.index()
        )),
        None => None,
    };
    let Some(problem) = problem else { return mark_empty(log, state, role) };
    if role == Role::Primary {
        return Err(StartError::new(format!(
            "{problem}; part of the data directory is missing or corrupt, so this node cannot be \
             the primary. Keep the directory. Make another member the primary and start this node \
             as its replica, or restore a backup into a new directory. If neither is possible and \
             `state` is intact, move `log` aside and start with --force-new-cluster"
        )));
    }
    tracing::warn!(
        problem,
        "resetting the WAL to the applied index; later entries will be fetched from the primary"
    );
    let epoch = consensus::Term(head.position.epoch.0);
    reset(log, head.index(), epoch)?;
    Ok(GroupState {
        first: head.index().next(),
        last: head.index(),
        filling: true,
        faulty: None,
        ..state
    })
}

/// Marks an empty log as incomplete: it may replace the lost disk of a member that has acknowledged
/// writes.
fn mark_empty(log: &Log, state: GroupState, role: Role) -> Result<GroupState, StartError> {
    if role == Role::Primary || state.last != Index::ZERO || state.filling {
        return Ok(state);
    }
    reset(log, Index::ZERO, consensus::Term(0))?;
    Ok(GroupState { filling: true, ..state })
}

/// Empties the log, continues it after `last`, and marks it as incomplete.
fn reset(log: &Log, last: Index, epoch: consensus::Term) -> Result<(), StartError> {
    reset_durably(log, vec![log::reset_after(last, epoch, true)])
}

/// Submits the writes of a reset, and blocks until the WAL's readers see them.
pub(super) fn reset_durably(log: &Log, writes: Vec<storage::Write>) -> Result<(), StartError> {
    const FAILED: &str = "cannot reset the WAL";
    let token = log.wal().submit(writes).map_err(|error| StartError::with_source(FAILED, error))?;
    let mut durable = log.wal().durable();
    let written = durable.wait_for(|progress| progress.token >= token || progress.failed.is_some());
    let written = tokio::runtime::Handle::current().block_on(written);
    match written.map_err(|closed| StartError::with_source(FAILED, closed))?.failed.clone() {
        Some(error) => Err(StartError::with_source(FAILED, error)),
        None => Ok(()),
    }
}

fn empty_group() -> GroupState {
    GroupState {
        hard_state: HardState::default(),
        first: Index(1),
        last: Index::ZERO,
        last_term: consensus::Term(0),
        compacted_term: consensus::Term(0),
        retained: Vec::new(),
        filling: false,
        faulty: None,
    }
}

/// Returns whether the log's entry at the engine's head is the one that the engine applied.
fn has_applied_entry(log: &Log, state: &GroupState, head: Head) -> Result<bool, StartError> {
    if head.index() < state.first {
        // The entry is compacted, so the log must at least continue without a gap.
        return Ok(head.index().next() == state.first);
    }
    let entries = log.read(head.index(), 1).map_err(unreadable)?;
    Ok(entries.first().is_some_and(|entry| entry.head() == head))
}

/// Reads the entries that the engine has not applied. If they have edits, it may apply committed ones.
pub(crate) fn replay(
    log: &Log,
    engine: &dyn Engine,
    state: &GroupState,
) -> Result<(Recovered, Tail), StartError> {
    let applied = engine.applied();
    let mut can_apply = true;
    let mut head = applied.head;
    let mut epochs = applied.epochs;
    let mut tail = Tail::default();
    while head.index() < state.last {
        let entries = log.read(head.index().next(), READ_BYTES).map_err(unreadable)?;
        if entries.is_empty() {
            return Err(StartError::new(format!(
                "the WAL is missing entry {} although it ends at index {}",
                head.index().next(),
                state.last
            )));
        }
        for entry in entries.iter().take_while(|entry| entry.position.index <= state.last) {
            check(entry, &head)?;
            let mut decoded = tail
                .decode(entry)
                .map_err(|error| StartError::with_source("cannot read a log entry", error))?;
            resolve_after_tail(&mut decoded, &tail, engine);
            let bytes = resolved_bytes(&decoded).max(entry.command.len());
            tail.push(decoded, bytes);
            if can_apply && has_edits(entry) {
                // The apply thread meets the same error, and handles it.
                can_apply = shorten(&mut tail, engine, state.hard_state.commit).is_ok();
            }
            epochs.push(entry.position);
            head = entry.head();
        }
    }
    let HardState { term, commit, .. } = state.hard_state;
    let commit = commit.max(applied.head.index()).min(head.index());
    let epoch = Epoch(term.0);
    let is_filling = state.filling;
    Ok((Recovered { epoch, head, commit, epochs, is_filling }, tail))
}

/// Applies committed entries of a large tail. Resolved edits take many times their size in the log.
fn shorten(tail: &mut Tail, engine: &dyn Engine, commit: Index) -> Result<(), EngineError> {
    const MAX_TAIL_BYTES: usize = 8 << 20;
    while tail.memory_bytes() > MAX_TAIL_BYTES {
        let mut batch = tail.between(Index::ZERO, commit, BATCH_MAX);
        limit_changes(&mut batch);
        let Some(last) = batch.last() else { break };
        engine.apply(&batch)?;
        tail.applied(last.head.index());
    }
    Ok(())
}

fn check(entry: &Entry, head: &Head) -> Result<(), StartError> {
    if entry.follows(head) {
        return Ok(());
    }
    Err(StartError::with_source(
        "the WAL is corrupt. Keep this data directory, which may hold the only copy of \
         acknowledged writes. Start the node with a new directory to resync from a healthy \
         primary, or restore a backup into a new directory",
        log::LogError::Chain(entry.position.index),
    ))
}

fn unreadable(error: log::LogError) -> StartError {
    StartError::with_source("cannot replay the log", error)
}
