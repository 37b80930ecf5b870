//! The Raft state machine, and the snapshots of the store that readers get from it.
//!
//! Only the apply task changes the store. The first reader after a change creates a clone, which
//! later readers share until the next change. Clones are copy-on-write: while one exists, each
//! change copies the nodes that it touches.

pub(crate) mod clock;
pub(crate) mod freed;
pub(crate) mod pins;
pub(crate) mod recent_history;
pub(crate) mod removals;
mod running_time;

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use consensus::{GroupId, Index, Term};
use mutex::Mutex;
use raft_node::{Encode, Entry, Group, RestoreError, SnapshotData, StateMachine};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::store::consul::{ConsulCommand, ConsulError, ConsulReply};
use crate::store::{
    Command, DecodeError, LoggedCommand, NodeCommand, RangeReads, Reply, Snapshot, SnapshotError,
    Store,
};
use freed::FreedMemory;
use pins::Pins;
use recent_history::RecentHistory;
use removals::{RemovalLookup, Removals, StoreCounters};

/// The coordinator's only Raft group.
pub(crate) const GROUP: GroupId = GroupId(1);
/// A Raft snapshot reports the memory that it has released in steps of this size.
const RELEASE_STEP_BYTES: u64 = 1 << 20;

/// Read access to the applied store. It includes every write that this node has acknowledged, and
/// never goes back in time.
#[derive(Clone, Debug)]
pub(crate) struct SharedStore(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    state: Mutex<State>,
    /// Mirrors the store, because every etcd response includes it.
    cluster_id: AtomicU64,
    /// Mirrors the store, because every request reads it.
    auth_enabled: Arc<AtomicBool>,
    /// Mirrors the store, because every request with an idempotency key reads it.
    keeps_keys: AtomicBool,
    /// The timestamp of the last command.
    now_ms: AtomicU64,
    used_bytes: AtomicU64,
    surcharge_bytes: AtomicU64,
    quota_bytes: u64,
    pins: Arc<Pins>,
    freed: FreedMemory,
    recent_history: RecentHistory,
    /// Notified when the store has discarded data that its older clones still hold.
    shrunk: Notify,
    /// Locked while a Raft snapshot replaces the store.
    installing: Mutex<()>,
    /// Counts how often the store was replaced, which makes a snapshot in progress obsolete.
    generation: AtomicU64,
}

#[derive(Debug, Default)]
struct State {
    store: Store,
    /// The cached clone of `store`, until the next change.
    snapshot: Option<Snapshot>,
    /// `None` if no command was applied since the store was loaded from a Raft snapshot.
    last_command: Option<LogPosition>,
    /// Set while `store` is a [placeholder](Store::placeholder), which no client may read.
    is_placeholder: bool,
    removals: Removals,
}

/// Identifies a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogPosition {
    pub(crate) index: Index,
    pub(crate) term: Term,
}

impl SharedStore {
    pub(crate) fn new(quota_bytes: u64) -> Self {
        Self(Arc::new(Inner {
            state: Mutex::default(),
            cluster_id: AtomicU64::default(),
            auth_enabled: Arc::default(),
            keeps_keys: AtomicBool::default(),
            now_ms: AtomicU64::default(),
            used_bytes: AtomicU64::default(),
            surcharge_bytes: AtomicU64::default(),
            quota_bytes,
            pins: Arc::new(Pins::new(quota_bytes)),
            freed: FreedMemory::new(quota_bytes),
            recent_history: RecentHistory::default(),
            shrunk: Notify::new(),
            installing: Mutex::default(),
            generation: AtomicU64::default(),
        }))
    }

    /// Returns the current store. If a command is being applied, this queues behind it instead of
    /// blocking the thread.
    pub(crate) async fn current(&self, group: &Group<StoreMachine>) -> Snapshot {
        if let Some(store) = self.try_load() {
            return store;
        }
        match group.local(|machine| machine.0.state.lock().snapshot()).await {
            Ok(store) => store,
            // The group has stopped, so no command holds the lock.
            Err(_stopped) => self.load(),
        }
    }

    /// Returns `None` while a command is being applied or the store is a placeholder.
    fn try_load(&self) -> Option<Snapshot> {
        let mut state = self.0.state.try_lock()?;
        (!state.is_placeholder).then(|| state.snapshot())
    }

    /// Waits until the store has discarded data, and returns a clone to replace older ones. It may
    /// be a placeholder, which is older than every store and has the cluster ID 0.
    pub(crate) async fn replacement(&self, group: &Group<StoreMachine>) -> Snapshot {
        self.0.shrunk.notified().await;
        let state = self.0.state.try_lock().map(|mut state| state.snapshot());
        match state {
            Some(store) => store,
            None => self.current(group).await,
        }
    }

    /// Blocks while a command is applied. While a Raft snapshot is installed, the result may be a
    /// placeholder, so it is suitable only for monitoring.
    pub(crate) fn load(&self) -> Snapshot {
        self.0.state.lock().snapshot()
    }

    /// Returns the position of the last applied command. Blocks like [`load`](Self::load).
    pub(crate) fn last_command(&self) -> Option<LogPosition> {
        self.0.state.lock().last_command
    }

    /// Returns the store and the index of its last entry. Blocks like [`load`](Self::load).
    pub(crate) fn load_with_index(&self, group: &Group<StoreMachine>) -> (Snapshot, Index) {
        let _installed = self.0.installing.lock();
        let mut state = self.0.state.lock();
        // The group reports its applied index only after a batch of commands.
        let last_command = state.last_command.map_or(Index::ZERO, |position| position.index);
        let applied = *group.applied().borrow();
        (state.snapshot(), last_command.max(applied))
    }

    /// Returns the effect of the entry at `index`. Blocks like [`load`](Self::load).
    pub(crate) fn removal_at(&self, index: Index) -> RemovalLookup {
        self.0.state.lock().removals.lookup(index)
    }

    pub(crate) fn cluster_id(&self) -> u64 {
        self.0.cluster_id.load(Relaxed)
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.0.now_ms.load(Relaxed)
    }

    pub(crate) fn used_bytes(&self) -> u64 {
        self.0.used_bytes.load(Relaxed)
    }

    /// See [`Store::surcharge_bytes`].
    pub(crate) fn surcharge_bytes(&self) -> u64 {
        self.0.surcharge_bytes.load(Relaxed)
    }

    pub(crate) fn recent_history(&self) -> &RecentHistory {
        &self.0.recent_history
    }

    pub(crate) fn pins(&self) -> &Arc<Pins> {
        &self.0.pins
    }

    /// Returns whether the store exceeds its limit together with the compacted values that its
    /// clones pin, or that the allocator has yet to return.
    pub(crate) fn is_over_memory_limit(&self) -> bool {
        let bytes = self.0.charged_bytes();
        self.0.pins.is_over_limit(bytes) || self.0.freed.is_over_limit(bytes, Instant::now)
    }

    pub(crate) fn is_auth_enabled(&self) -> bool {
        self.0.auth_enabled.load(Relaxed)
    }

    pub(crate) fn keeps_keys(&self) -> bool {
        self.0.keeps_keys.load(Relaxed)
    }

    /// Returns the flag that [`Self::is_auth_enabled`] reads.
    pub(crate) fn auth_flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.0.auth_enabled)
    }
}

impl Inner {
    fn replace(&self, state: State) {
        let old = std::mem::replace(&mut *self.state.lock(), state);
        self.generation.fetch_add(1, Relaxed);
        self.notify_from_other_thread();
        // Dropping a large store takes long, so it happens without the lock.
        drop(old);
    }

    /// Tokio runs a task that a worker wakes on that worker, and this one is about to decode a whole
    /// snapshot. Waking from another thread lets the publisher drop its clone meanwhile.
    fn notify_from_other_thread(&self) {
        let notify = || self.shrunk.notify_one();
        if runtime::simulation::is_active() {
            // A simulation has only one thread.
            return notify();
        }
        std::thread::scope(|scope| {
            if std::thread::Builder::new().spawn_scoped(scope, notify).is_err() {
                notify();
            }
        });
    }

    fn update_mirrors(&self, store: &Store) {
        self.cluster_id.store(store.cluster_id(), Relaxed);
        self.auth_enabled.store(store.auth.is_enabled(), Relaxed);
        self.keeps_keys.store(store.requests.keeps_keys(), Relaxed);
        self.now_ms.store(store.now_ms(), Relaxed);
        self.used_bytes.store(store.used_bytes(), Relaxed);
        self.surcharge_bytes.store(store.surcharge_bytes(), Relaxed);
    }

    fn charged_bytes(&self) -> u64 {
        self.used_bytes.load(Relaxed) + self.surcharge_bytes.load(Relaxed)
    }
}

impl State {
    fn snapshot(&mut self) -> Snapshot {
        Arc::clone(self.snapshot.get_or_insert_with(|| Arc::new(self.store.clone())))
    }
}

/// Applies the entries of the coordinator's Raft group to a [`SharedStore`].
#[derive(Debug)]
pub(crate) struct StoreMachine(Arc<Inner>);

impl StoreMachine {
    pub(crate) fn new(shared_store: &SharedStore) -> Self {
        Self(Arc::clone(&shared_store.0))
    }

    /// Replaces the store outside the log. Only a machine that no group runs may do this.
    pub(crate) fn amend(&mut self, change: impl FnOnce(Store) -> Store) {
        let mut state = self.0.state.lock();
        let store = change(std::mem::take(&mut state.store));
        self.0.update_mirrors(&store);
        state.store = store;
        state.snapshot = None;
    }

    /// Replaces the store with a snapshot that `open` can read several times.
    ///
    /// A large store is dropped first, so that the node does not hold both. Clients wait meanwhile,
    /// because the machine is in use.
    fn install<R: Read>(&mut self, open: impl Fn() -> R) -> Result<(), RestoreError> {
        let shared = &*self.0;
        let _installing = shared.installing.lock();
        if shared.charged_bytes() > shared.quota_bytes / 8 {
            flatten(Store::check_snapshot(open()))?;
            let store = shared.state.lock().store.placeholder();
            shared.pins.abort_all();
            shared.replace(State { store, is_placeholder: true, ..State::default() });
        }
        let store = flatten(Store::decode_from(open()))?;
        shared.update_mirrors(&store);
        shared.replace(State { store, ..State::default() });
        Ok(())
    }
}

/// The reply to a command, with the range reads that were deferred while it was applied.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) reply: Reply,
    pub(crate) reads: RangeReads,
    /// Set for a Consul command, whose `reply` is [`Reply::Done`].
    pub(crate) consul: Option<Result<ConsulReply, ConsulError>>,
}

/// Applies the command in a log entry. `prepare` sees a [`Command`] and the store before that.
pub(crate) fn apply_entry(
    store: &mut Store,
    entry: &Entry,
    prepare: impl FnOnce(&Command, &Store),
) -> Outcome {
    let mut reads = RangeReads::deferring();
    if let Some(decoded) = ConsulCommand::decode(&entry.payload) {
        let (stamp, author, command) = expect_decoded(decoded, entry);
        store.enter_term(entry.term.0, stamp);
        let consul = Some(store.apply_consul(author, stamp, command));
        return Outcome { reply: Reply::Done, reads, consul };
    }
    if let Some(decoded) = NodeCommand::decode(&entry.payload) {
        let (stamp, command) = expect_decoded(decoded, entry);
        store.enter_term(entry.term.0, stamp);
        return Outcome { reply: store.apply_node_command(stamp, command), reads, consul: None };
    }
    let logged = expect_decoded(LoggedCommand::decode(&entry.payload), entry);
    prepare(&logged.command, store);
    store.enter_term(entry.term.0, logged.stamp);
    Outcome { reply: store.apply_logged(logged, &mut reads), reads, consul: None }
}

/// Skipping an undecodable entry would diverge from the members that can decode it.
fn expect_decoded<T>(decoded: Result<T, DecodeError>, entry: &Entry) -> T {
    decoded.unwrap_or_else(|error| panic!("cannot apply log entry {}: {error}", entry.index.0))
}

impl StateMachine for StoreMachine {
    type Reply = Outcome;

    fn apply(&mut self, entry: &Entry) -> Outcome {
        let shared = &*self.0;
        let mut state = shared.state.lock();
        state.snapshot = None;
        let mut pinned = None;
        let mut is_retained = false;
        let bytes_before = shared.charged_bytes();
        let before = StoreCounters::of(&state.store);
        let mut may_remove = false;
        let outcome = apply_entry(&mut state.store, entry, |command, store| {
            may_remove = removals::may_remove(command, store);
            if let Some(at) = command.compaction_revision() {
                if !shared.pins.is_empty() {
                    pinned = Some(store.mvcc.clone());
                }
                is_retained = shared.recent_history.prepare_compaction(at, store, Instant::now());
            }
        });
        let State { store, removals, .. } = &mut *state;
        removals.advance(entry.index);
        if may_remove || outcome.consul.is_some() {
            removals.record(entry.index, before, store, &outcome);
        }
        state.last_command = Some(LogPosition { index: entry.index, term: entry.term });
        shared.update_mirrors(&state.store);
        drop(state);
        if let Reply::Compact(Ok(done)) = &outcome.reply {
            let delay = if is_retained { recent_history::GRACE } else { std::time::Duration::ZERO };
            shared.freed.record(
                bytes_before.saturating_sub(shared.charged_bytes()),
                Instant::now(),
                delay,
            );
            if let Some(before) = pinned {
                shared.pins.note_compacted(before.superseded(done.compacted));
            }
            shared.shrunk.notify_one();
        }
        shared.pins.enforce(shared.charged_bytes());
        outcome
    }

    fn snapshot(&self) -> Encode {
        let store = self.0.state.lock().store.clone();
        let pin = self.0.pins.pin_snapshot(store.revision(), store.charged_bytes());
        let shared = Arc::clone(&self.0);
        let generation = self.0.generation.load(Relaxed);
        Box::new(move |file| {
            let mut written = 0;
            store.encode_into(|bytes| {
                written += bytes.len() as u64;
                if written >= RELEASE_STEP_BYTES {
                    pin.release(std::mem::take(&mut written));
                    if shared.generation.load(Relaxed) != generation
                        || shared.pins.must_cancel_snapshot(shared.charged_bytes(), Instant::now())
                    {
                        return Err(io::Error::other("the snapshot was canceled to free memory"));
                    }
                }
                file.write_all(bytes)
            })?;
            shared.pins.note_snapshot_finished();
            Ok(())
        })
    }

    fn state_bytes(&self) -> u64 {
        let state = self.0.state.lock();
        state.store.used_bytes() + state.store.requests.bytes()
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        self.install(|| snapshot)
    }

    fn restore_from(&mut self, snapshot: &SnapshotData) -> Result<(), RestoreError> {
        self.install(|| snapshot.reader())
    }
}

fn flatten<T>(decoded: io::Result<Result<T, SnapshotError>>) -> Result<T, RestoreError> {
    let failed = |error: &dyn std::error::Error| RestoreError { reason: error.to_string() };
    decoded.map_err(|error| failed(&error))?.map_err(|error| failed(&error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{LeaseId, Stamp};

    #[test]
    fn readers_share_clone_until_next_change() {
        let shared_store = SharedStore::new(u64::MAX);
        let mut machine = StoreMachine::new(&shared_store);
        let first = shared_store.load();
        assert!(Arc::ptr_eq(&first, &shared_store.load()));
        machine.restore(&Store::default().encode()).unwrap();
        assert!(!Arc::ptr_eq(&first, &shared_store.load()));
    }

    #[test]
    fn large_store_is_hidden_during_install_and_kept_if_snapshot_is_invalid() {
        let shared_store = SharedStore::new(1024);
        let mut machine = StoreMachine::new(&shared_store);
        let mut store = Store::default();
        let stamp = Stamp { now_ms: 0, quota_bytes: u64::MAX };
        store.apply(stamp, Command::Grant { id: LeaseId(1), ttl_seconds: 60 });
        let encoded = store.encode();
        machine.restore(&encoded).unwrap();
        assert!(machine.restore(&encoded[..encoded.len() - 1]).is_err());
        assert_eq!(shared_store.try_load().unwrap().leases.len(), 1);

        let observed = std::cell::RefCell::new(Vec::new());
        let open = || {
            observed
                .borrow_mut()
                .push((shared_store.try_load().is_some(), shared_store.load().leases.len()));
            &encoded[..]
        };
        machine.install(open).unwrap();
        assert_eq!(*observed.borrow(), [(true, 1), (false, 0)]);
        assert_eq!(shared_store.try_load().unwrap().leases.len(), 1);
    }

    #[test]
    fn try_load_does_not_block_while_command_is_applied() {
        let shared_store = SharedStore::new(u64::MAX);
        let applying = shared_store.0.state.lock();
        assert!(shared_store.try_load().is_none());
        drop(applying);
        assert!(shared_store.try_load().is_some());
    }
}
