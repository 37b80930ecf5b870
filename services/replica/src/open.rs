//! From what is on disk to an owner that can run.

use std::path::Path;
use std::sync::Arc;

use chassis::StartError;
use chassis::clock::Clock;
use chassis::clock_file::ClockFile;
use consensus::HardState;
use replication::{Entry, Epoch, Head, Index, Primary, Recovered, Replica};
use storage::{FileSystem, GroupState, RealFileSystem, Wal};
use tokio::sync::{mpsc, watch};

use crate::config::{Config, Role};
use crate::data_dir::{self, Contents, DataDir};
use crate::driver::{Core, INBOX_MAX, Parts, Slots, decode, owned_slots};
use crate::log::discarded::Discarded;
use crate::log::lag_history::Marks;
use crate::log::pins::Holds;
use crate::log::tail_cache::Recent;
use crate::log::{self, GROUP, Log};
use crate::store::apply::{Apply, Digests};
use crate::store::disk_space::Room;
use crate::store::engine::generations::Generations;
use crate::store::engine::{Applied, Engine, Step};
use crate::store::overlay::Tail;
use crate::time::GroupTime;
use crate::view::Doubt;

/// Entries read at once.
const READ_BYTES: usize = 4 * 1024 * 1024;

/// Opens the log and the engine, reconciles them, and records the configuration in `dir`.
pub(crate) fn open(
    config: Arc<Config>,
    node: String,
    clock: Clock,
    dir: &mut DataDir,
) -> Result<Parts, StartError> {
    let is_alone = config.replication.others(&node).is_empty();
    let can_resync = config.replication.may_follow() && !is_alone;
    let (log, generations, engine) = open_stores(&config, can_resync)?;
    let applied = engine.applied();
    let state = reconcile(&log, &applied, if can_resync { Role::Replica } else { Role::Primary })?;
    let (mut recovered, tail) = replay(&log, &applied, &state)?;
    let birth = applied.birth.or_else(|| tail.head_at(Index(1)).map(|head| head.hash));
    let contents = Contents {
        last: recovered.head.index(),
        history: birth.filter(|_| recovered.commit != Index::ZERO),
        last_role: last_role(&state.hard_state),
        owned_slots: owned_slots(&engine),
    };
    recovered.is_filling |= dir.adopt(&config, &contents)?;
    // In a group, an election or the survey decides whether this node becomes the primary.
    let core = if is_alone && !config.replication.may_follow() {
        Core::Primary(Primary::start(0, recovered, nonce()))
    } else {
        let me = (config.replication.group.clone(), node.clone());
        Core::Replica(Replica::new(me, recovered, birth, log.base(applied.head)))
    };
    let tail = begin(tail, &core);
    let slots = Slots::open(&config.replication, &engine, &tail)
        .map_err(|error| StartError::with_source("cannot read the slot table", error))?;
    let engine: Arc<dyn Engine> = Arc::new(engine);
    let time = resume_time(&config, &clock, &*engine, &tail);
    let digests = Digests::default();
    let marks = Marks::new(core.head().index(), log.wal().stats().live_bytes);
    let room = Room::new(config.base.data_dir.clone(), config.store.min_free_bytes);
    let replay = Box::new(again(log.clone()));
    let (apply, done) = Apply::start(Arc::clone(&engine), digests.clone(), room.clone(), replay)
        .map_err(|error| StartError::with_source("cannot start the apply thread", error))?;
    let recent = Recent::default();
    let (to_writes, writes) = mpsc::channel(INBOX_MAX);
    let discarded = Discarded::open(&config.base.data_dir)
        .map_err(|error| StartError::with_source("cannot read the discarded writes", error))?;
    let led = state.hard_state.voted_for.is_some();
    let distrusted = generations
        .is_distrusted()
        .map_err(|error| StartError::with_source("cannot open the storage engine", error))?;
    Ok(Parts {
        led,
        doubt: distrusted.then_some(Doubt::Wrong(applied.head.index())),
        discarded,
        config,
        node,
        time,
        holds: Holds::new(clock.clone()),
        clock,
        core,
        log,
        to_writes,
        writes,
        tail,
        slots,
        recent,
        engine,
        generations,
        apply,
        done,
        digests,
        marks,
        urgent: watch::Sender::default(),
        room,
    })
}

fn last_role(hard_state: &HardState) -> Option<Role> {
    let role = if hard_state.voted_for.is_some() { Role::Primary } else { Role::Replica };
    (hard_state.term.0 != 0).then_some(role)
}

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
pub(crate) fn open_survivor(config: &Config) -> Result<Survivor, StartError> {
    let (log, _, engine) = open_stores(config, false)?;
    let applied = engine.applied();
    let state = log.wal().group(GROUP).unwrap_or_else(empty);
    let epoch = Epoch(state.hard_state.term.0);
    if state.faulty.is_none() && state.last < applied.head.index() {
        tracing::warn!("the WAL is missing or incomplete; continuing from the stored state");
        return Ok(Survivor { log, engine, tail: Tail::default(), epoch });
    }
    let state = reconcile(&log, &applied, Role::Primary)?;
    let (_, tail) = replay(&log, &applied, &state)?;
    Ok(Survivor { log, engine, tail, epoch })
}

/// Continues the group time of the previous process. If no record expires, nothing depends on it, and
/// the node returns to the wall clock.
fn resume_time(config: &Config, clock: &Clock, engine: &dyn Engine, tail: &Tail) -> GroupTime {
    let unapplied = tail.between(engine.applied().head.index(), Index(u64::MAX), usize::MAX);
    let mut records = unapplied.iter().flat_map(|step| &step.mutations).flat_map(|(_, it)| it);
    let has_expiries = records.any(|record| record.expires_at_ms.is_some())
        || !engine.expired(u64::MAX, 1).is_ok_and(|keys| keys.is_empty());
    let resumed_ms = ClockFile::new(&config.base.data_dir, clock.clone()).resume();
    GroupTime::new(clock.clone(), resumed_ms.filter(|_| has_expiries))
}

/// Reads entries that were carried out once already.
fn again(
    log: Log,
) -> impl Fn(Index, Index) -> Result<Vec<Arc<Step>>, Box<dyn std::error::Error>> + Send {
    move |after, through| {
        let entries = log.read(after.next(), READ_BYTES)?;
        let entries = entries.iter().take_while(|entry| entry.position.index <= through);
        entries.map(|entry| Ok(Arc::new(decode(entry)?))).collect()
    }
}

/// A primary has begun its epoch with an entry of its own, which changes nothing but has to be
/// passed on its way to the engine.
fn begin(mut tail: Tail, core: &Core) -> Tail {
    if let Core::Primary(primary) = core {
        let step = Step { head: primary.head(), mutations: Vec::new(), check: None };
        tail.push(step, 0);
    }
    tail
}

const DAMAGED: &str = "the stored state is corrupt, and the log has been compacted too far to rebuild it. Keep this \
 data directory. Restore a backup into a new directory, or make another member the primary and \
 start this node as its replica with a new directory";

type Store = crate::store::engine::fjall::Store;

/// `may_copy`: what this node lacks, it may get from another.
fn open_stores(config: &Config, may_copy: bool) -> Result<(Log, Generations, Store), StartError> {
    let dir = &config.base.data_dir;
    let (wal, recovery) = open_log(&dir.join("log"))?;
    if let Some(torn) = recovery.torn {
        tracing::info!(%torn, "truncated a torn WAL tail; no acknowledged write was lost");
    }
    for damage in recovery.damage {
        tracing::error!(%damage, "WAL is corrupt");
    }
    let group = &config.replication.group;
    let log = Log::new(wal, group);
    data_dir::check_group(config, &log)?;
    let cache_bytes = config.store.cache_bytes;
    let has_all = log.wal().group(GROUP).is_none_or(|state| state.first == Index(1));
    let (generations, store) = match Generations::open(dir.join("state"), group, cache_bytes) {
        Err(error) if error.is_damage() && (has_all || may_copy) => {
            let error = crate::chain(&error);
            tracing::error!(
                error,
                "stored state is corrupt; rebuilding it from the log or from the primary"
            );
            Generations::open_anew(dir.join("state"), group, cache_bytes)
        }
        opened => opened,
    }
    .map_err(|error| match error.is_damage() {
        true => StartError::with_source(DAMAGED, error),
        false => StartError::with_source("cannot open the storage engine", error),
    })?;
    Ok((log, generations, store))
}

fn open_log(dir: &Path) -> Result<(Wal, storage::Recovery), StartError> {
    let file_system: Arc<dyn FileSystem> = Arc::new(RealFileSystem);
    Wal::open(file_system, dir, storage::Config::default()).map_err(StartError::from_error)
}

/// Makes the log reach the engine's state. It may not: when an installed snapshot's crash came
/// between engine and log, or when the log is damaged.
fn reconcile(log: &Log, applied: &Applied, role: Role) -> Result<GroupState, StartError> {
    let head = applied.head;
    let state = log.wal().group(GROUP).unwrap_or_else(empty);
    let problem = match &state.faulty {
        Some(fault) => Some(format!("the WAL is corrupt: {fault}")),
        None if state.last < head.index() => Some(format!(
            "the WAL ends at index {} but the storage engine has applied index {}",
            state.last,
            head.index()
        )),
        None if !agrees(log, &state, head)? => Some(format!(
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
    let (first, last, filling) = (head.index().next(), head.index(), true);
    Ok(GroupState { first, last, filling, faulty: None, ..state })
}

/// An empty disk may be the new one of a member that has confirmed writes.
fn mark_empty(log: &Log, state: GroupState, role: Role) -> Result<GroupState, StartError> {
    if role == Role::Primary || state.last != Index::ZERO || state.filling {
        return Ok(state);
    }
    reset(log, Index::ZERO, consensus::Term(0))?;
    Ok(GroupState { filling: true, ..state })
}

/// The log goes on behind `last`, and lacks what this member may have confirmed.
fn reset(log: &Log, last: Index, epoch: consensus::Term) -> Result<(), StartError> {
    let reset = log::begin_after(last, epoch, true);
    let failed = |error| StartError::with_source("cannot reset the WAL", error);
    log.wal().submit(vec![reset]).map_err(failed)?;
    Ok(())
}

fn empty() -> GroupState {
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

/// Whether the log's entry at the engine's head is the one that the engine carried out.
fn agrees(log: &Log, state: &GroupState, head: Head) -> Result<bool, StartError> {
    if head.index() < state.first {
        // Its entry is compacted: the log must at least go on right behind it.
        return Ok(head.index().next() == state.first);
    }
    let entries = log.read(head.index(), 1).map_err(unreadable)?;
    Ok(entries.first().is_some_and(|entry| entry.head() == head))
}

/// Reads what the engine does not have yet.
fn replay(
    log: &Log,
    applied: &Applied,
    state: &GroupState,
) -> Result<(Recovered, Tail), StartError> {
    let (mut head, mut epochs) = (applied.head, applied.epochs.clone());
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
            let step = decode(entry)
                .map_err(|error| StartError::with_source("cannot read a log entry", error))?;
            tail.push(step, entry.command.len());
            epochs.push(entry.position);
            head = entry.head();
        }
    }
    let HardState { term, commit, .. } = state.hard_state;
    let commit = commit.max(applied.head.index()).min(head.index());
    let (epoch, is_filling) = (Epoch(term.0), state.filling);
    Ok((Recovered { epoch, head, commit, epochs, is_filling }, tail))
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

/// Names a new history.
pub(crate) fn nonce() -> u128 {
    let half = || u128::from(RealFileSystem.nonce());
    half() << 64 | half()
}
