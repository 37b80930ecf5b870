//! The list of damaged segments, and the reads that wait for their repair.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mutex::{Condvar, Mutex};
use tokio::sync::watch;

use crate::error::Fault;

/// Maximum time that a read waits for a repair.
const MAX_WAIT: Duration = Duration::from_secs(30);

/// The damage that is known in an open log.
#[derive(Default)]
pub(crate) struct DamageList {
    state: Mutex<DamageState>,
    round_ended: Condvar,
    changes: watch::Sender<()>,
}

#[derive(Default)]
struct DamageState {
    segments: BTreeMap<u64, Fault>,
    found: u64,
    has_session: bool,
    started_rounds: u64,
    ended_rounds: u64,
}

/// The commitment of the log's owner to repair damaged segments.
///
/// While it exists, a read that finds corruption waits for a [`round`](Self::round), and marks its
/// group as faulty only if the entry is still unreadable afterwards.
pub struct RepairSession(Arc<DamageList>);

impl DamageList {
    pub(crate) fn add(&self, segment: u64, fault: Fault) {
        let mut state = self.state.lock();
        if !state.segments.contains_key(&segment) {
            tracing::error!(%fault, "WAL segment is damaged; check the disk");
            state.found += 1;
            state.segments.insert(segment, fault);
            self.notify();
        }
    }

    /// Forgets a segment that is being deleted. Returns true if it was damaged.
    pub(crate) fn remove(&self, segment: u64) -> bool {
        self.state.lock().segments.remove(&segment).is_some()
    }

    pub(crate) fn contains(&self, segment: u64) -> bool {
        self.state.lock().segments.contains_key(&segment)
    }

    pub(super) fn faults(&self) -> Vec<Fault> {
        self.state.lock().segments.values().cloned().collect()
    }

    pub(super) fn found(&self) -> u64 {
        self.state.lock().found
    }

    pub(crate) fn has_session(&self) -> bool {
        self.state.lock().has_session
    }

    pub(crate) fn notify(&self) {
        self.changes.send_replace(());
    }

    /// Blocks until a round that starts after this call has ended. Returns false on a timeout, or if
    /// the session ends first. In a simulation it only requests the round, which needs the same thread.
    pub(crate) fn wait_for_round(&self) -> bool {
        let state = self.state.lock();
        let round = state.started_rounds + 1;
        self.notify();
        if runtime::simulation::is_active() {
            return false;
        }
        let is_pending = |state: &mut DamageState| state.has_session && state.ended_rounds < round;
        let (state, _) = self.round_ended.wait_timeout_while(state, MAX_WAIT, is_pending);
        state.ended_rounds >= round
    }
}

impl RepairSession {
    pub(super) fn new(list: Arc<DamageList>) -> Self {
        list.state.lock().has_session = true;
        Self(list)
    }

    /// Subscribes to new damage, waiting reads, and groups that become faulty.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<()> {
        self.0.changes.subscribe()
    }

    /// Runs one attempt to repair all damaged segments, and then resumes the waiting reads.
    pub async fn round(&self, repair: impl Future<Output = ()>) {
        self.0.state.lock().started_rounds += 1;
        repair.await;
        let mut state = self.0.state.lock();
        state.ended_rounds = state.started_rounds;
        self.0.round_ended.notify_all();
    }
}

impl Drop for RepairSession {
    fn drop(&mut self) {
        self.0.state.lock().has_session = false;
        self.0.round_ended.notify_all();
    }
}
