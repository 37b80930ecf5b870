//! Builds the driver's initial state from the data directory.

use std::sync::Arc;

use chassis::StartError;
use chassis::clock::Clock;
use chassis::clock_file::ClockFile;
use consensus::HardState;
use replication::members::MemberList;
use replication::{Index, Primary, Replica};
use tokio::sync::{mpsc, watch};

use super::edits::EditState;
use super::maintenance::Maintenance;
use super::members::MemberState;
use super::misses::Misses;
use super::primary::PrimaryState;
use super::read_time::ReadTime;
use super::retention::LogGrowth;
use super::slots::{SlotTables, owned_slots};
use super::wait_queues::WaitQueues;
use super::{Core, Driver, INBOX_MAX, Input, Proposal};
use crate::config::{Member, Role, Settings};
use crate::data_dir::recovery::{open_stores, reconcile, replay};
use crate::data_dir::{Contents, DataDir};
use crate::key_watchers::KeyWatchers;
use crate::log::discarded::Discarded;
use crate::log::growth_file::GrowthFile;
use crate::log::lag_history::LagHistory;
use crate::log::pins::LogPins;
use crate::log::tail_cache::TailCache;
use crate::log::{Log, nonce};
use crate::membership::{Membership, configured_list};
use crate::pubsub::Bus;
use crate::recent_reads::RecentReads;
use crate::store::apply::{ApplyThread, DigestHistory};
use crate::store::disk_space::DiskSpace;
use crate::store::elements;
use crate::store::engine::{DecodedEntry, Engine};
use crate::store::tail::Tail;
use crate::time::GroupTime;
use crate::view::{NodeStatus, Quarantine, View, ViewSignals};

/// The channels to a driver, and its other shared state.
pub(crate) struct DriverHandle {
    pub(crate) inbox: mpsc::Sender<Input>,
    pub(crate) writes: mpsc::Sender<Proposal>,
    pub(crate) view: watch::Receiver<Arc<View>>,
    pub(crate) signals: watch::Receiver<ViewSignals>,
    pub(crate) status: watch::Receiver<NodeStatus>,
    pub(crate) lag_history: LagHistory,
    /// This node was the primary when its previous process stopped.
    pub(crate) was_primary: bool,
}

/// Opens the log and the engine, reconciles them, and records the configuration in `dir`.
#[expect(clippy::too_many_lines, reason = "most lines initialize one field each")]
pub(crate) fn open(
    config: Arc<Settings>,
    own: &Member,
    clock: Clock,
    bus: Arc<Bus>,
    dir: &mut DataDir,
) -> Result<(Driver, DriverHandle), StartError> {
    let is_alone = dir.is_alone(&config);
    let node = own.name.clone();
    let can_resync = config.replication.may_follow() && !is_alone;
    let (log, generations, engine) = open_stores(&config, !is_alone)?;
    let applied = engine.applied();
    let state = reconcile(&log, &applied, if can_resync { Role::Replica } else { Role::Primary })?;
    // The replay may apply entries, which the log must keep until the next checkpoint.
    let persisted = applied.head.index();
    let (mut recovered, tail) = replay(&log, &engine, &state)?;
    let applied = engine.applied();
    let history = applied.history.or_else(|| tail.head_at(Index(1)).map(|head| head.hash));
    let contents = Contents {
        last: recovered.head.index(),
        history: history.filter(|_| recovered.commit != Index::ZERO),
        last_role: last_role(&state.hard_state),
        owned_slots: owned_slots(&engine, &tail, recovered.commit),
        has_elements: has_elements(&engine, &tail),
    };
    let has_lost_writes = log.wal().lost_writes().is_some();
    if has_lost_writes {
        dir.mark_unverified();
    }
    recovered.is_filling |= dir.adopt(&config, &contents)?;
    // The WAL keeps its own record of the loss until the manifest has one.
    if has_lost_writes && !dir.is_modified() {
        let failed = |error| StartError::with_source("cannot record the repair of the WAL", error);
        log.wal().clear_lost_writes().map_err(failed)?;
    }
    let mut members = MemberState::load(initial_members(&config, own, dir), &engine, &tail);
    members.lists.commit(recovered.commit);
    let membership =
        Membership::new(&config.replication, &node, members.lists.clone(), dir.addresses());
    let roster = membership.roster();
    if roster.is_logged() {
        let names = crate::data_dir::list(roster.members().iter().map(|member| &member.name));
        tracing::info!(
            members = names,
            "the member list in the log supersedes replication.members"
        );
    }
    let is_only_voter = roster.other_voters().next().is_none();
    // In a group, an election or the survey decides whether this node becomes the primary.
    let core = if is_only_voter && !config.replication.may_follow() {
        Core::Primary(Primary::start(0, recovered, nonce()))
    } else {
        let group = config.replication.group.clone();
        Core::Replica(Replica::recover(
            group,
            node.clone(),
            recovered,
            history,
            log.base(applied.head),
        ))
    };
    let tail = push_epoch_start(tail, &core);
    let slots = SlotTables::open(&config.replication, &engine, &tail)
        .map_err(|error| StartError::with_source("cannot read the slot table", error))?;
    let engine: Arc<dyn Engine> = Arc::new(engine);
    let digests = DigestHistory::default();
    let stored_points = GrowthFile::new(&config.base.data_dir, clock.clone()).load();
    let live_bytes = log.wal().stats().live_bytes;
    let growth = LogGrowth::recover(&stored_points, state.first..=state.last, live_bytes);
    let lag_history = LagHistory::new(core.head().index(), growth.bytes);
    let time = resume_time(&config, &clock, &*engine, &tail);
    let disk = DiskSpace::new(config.base.data_dir.clone(), config.store.min_free_bytes);
    let replay = Box::new(replay_reader(log.clone()));
    let (apply, apply_results) =
        ApplyThread::start(Arc::clone(&engine), digests.clone(), disk.clone(), replay)
            .map_err(|error| StartError::with_source("cannot start the apply thread", error))?;
    let discarded = Discarded::open(&config.base.data_dir)
        .map_err(|error| StartError::with_source("cannot read the discarded writes", error))?;
    let is_quarantined = generations.is_quarantined();
    let applied = applied.head.index();
    let (inbox, inbox_receiver) = mpsc::channel(INBOX_MAX);
    let (writes, write_receiver) = mpsc::channel(INBOX_MAX);
    let mut driver = Driver {
        durable: log.wal().durable(),
        inbox: inbox_receiver,
        writes: write_receiver,
        proposals: Default::default(),
        backpressure: Default::default(),
        tokens: Default::default(),
        logged: core.head(),
        sent: applied,
        applied,
        last_batch_at: tokio::time::Instant::now(),
        is_batch_delayed: false,
        as_primary: PrimaryState::default(),
        as_replica: Default::default(),
        roles: Default::default(),
        maintenance: Maintenance::new(
            core.head().index(),
            persisted,
            &log,
            growth,
            lag_history.clone(),
        ),
        stored_growth: watch::Sender::default(),
        reclamation: Default::default(),
        misses: Misses::new(&writes),
        pause: Default::default(),
        read_time: ReadTime::new(),
        pause_status: Arc::default(),
        recent_reads: Arc::new(RecentReads::of_node(&config)),
        sweep_due: Arc::default(),
        key_statistics: Default::default(),
        element_marker: dir.marker.clone(),
        features: dir.feature_gate(&roster),
        edits: EditState::after_replay(),
        epochs: Arc::new(core.epochs().clone()),
        fault: None,
        conflict: None,
        quarantine: is_quarantined.then_some(Quarantine::Corrupt(applied)),
        is_unrecoverable: false,
        rebuilding: None,
        resyncs: Default::default(),
        published: watch::Sender::new(Arc::new(View::empty(Arc::clone(&engine)))),
        signals: watch::Sender::default(),
        status: watch::Sender::default(),
        pins: LogPins::new(clock.clone()),
        turn: Default::default(),
        put_counters: Default::default(),
        waiters: WaitQueues::new(),
        bus,
        messages: Default::default(),
        tail_cache: TailCache::default(),
        key_watchers: KeyWatchers::default(),
        config,
        node,
        clock,
        time,
        core,
        log,
        tail,
        slots,
        members,
        membership,
        engine,
        generations,
        apply,
        apply_results,
        digests,
        disk,
        discarded,
    };
    driver.apply_members();
    driver.publish();
    let view = driver.published.subscribe();
    let signals = driver.signals.subscribe();
    let status = driver.status.subscribe();
    let was_primary = state.hard_state.voted_for.is_some();
    Ok((driver, DriverHandle { inbox, writes, view, signals, status, lag_history, was_primary }))
}

/// Returns the list that applies unless the state or the log has a newer one.
fn initial_members(config: &Settings, own: &Member, dir: &DataDir) -> MemberList {
    let configured = match config.replication.members.as_slice() {
        [] => std::slice::from_ref(own),
        members => members,
    };
    dir.member_list().unwrap_or_else(|| configured_list(configured))
}

/// A state that is unreadable is replaced, and the driver checks its replacement.
fn has_elements(engine: &dyn Engine, tail: &Tail) -> bool {
    let unapplied = tail.between(Index::ZERO, Index(u64::MAX), usize::MAX);
    elements::are_stored_in(engine).unwrap_or(false)
        || unapplied.iter().any(|entry| elements::are_changed_by(entry))
}

fn last_role(hard_state: &HardState) -> Option<Role> {
    let role = if hard_state.voted_for.is_some() { Role::Primary } else { Role::Replica };
    (hard_state.term.0 != 0).then_some(role)
}

/// Continues the group time of the previous process. If no record expires, nothing depends on it, and
/// the node returns to the wall clock.
fn resume_time(config: &Settings, clock: &Clock, engine: &dyn Engine, tail: &Tail) -> GroupTime {
    let unapplied = tail.between(engine.applied().head.index(), Index(u64::MAX), usize::MAX);
    let mut records =
        unapplied.iter().flat_map(|decoded| &decoded.mutations).flat_map(|(_, record)| record);
    let has_expiries = records.any(|record| record.expires_at_ms.is_some())
        || !engine.expired(u64::MAX, 1).is_ok_and(|keys| keys.is_empty());
    let resumed = ClockFile::new(&config.base.data_dir, clock.clone()).resume_holding();
    let resumed_ms = resumed.map(|resumed| resumed.service_ms);
    GroupTime::new(clock.clone(), resumed_ms.filter(|_| has_expiries))
}

/// Returns a reader of previously applied entries.
fn replay_reader(
    log: Log,
) -> impl Fn(Index, Index) -> Result<Vec<Arc<DecodedEntry>>, Box<dyn std::error::Error>> + Send {
    /// Resolved edits take many times this size.
    const CHUNK_BYTES: usize = 512 * 1024;
    move |after, through| {
        let entries = log.read_joined(after.next(), CHUNK_BYTES)?;
        let entries = entries.iter().take_while(|entry| entry.position.index <= through);
        entries.map(|entry| Ok(Arc::new(DecodedEntry::decode(entry)?))).collect()
    }
}

/// Adds a new primary's first entry to the tail. It is a no-op, but the engine must apply it.
fn push_epoch_start(mut tail: Tail, core: &Core) -> Tail {
    if let Core::Primary(primary) = core {
        let decoded = DecodedEntry { head: primary.head(), mutations: Vec::new(), check: None };
        tail.push(decoded, 0);
    }
    tail
}
