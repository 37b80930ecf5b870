//! The list of damaged segments, and the reads that wait for their repair.

use std::collections::BTreeMap;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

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
    fn state(&self) -> MutexGuard<'_, DamageState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn add(&self, segment: u64, fault: Fault) {
        let mut state = self.state();
        if !state.segments.contains_key(&segment) {
            tracing::error!(%fault, "WAL segment is damaged; check the disk");
            state.found += 1;
            state.segments.insert(segment, fault);
            self.notify();
        }
    }

    /// Forgets a segment that is being deleted. Returns true if it was damaged.
    pub(crate) fn remove(&self, segment: u64) -> bool {
        self.state().segments.remove(&segment).is_some()
    }

    pub(crate) fn contains(&self, segment: u64) -> bool {
        self.state().segments.contains_key(&segment)
    }

    pub(super) fn faults(&self) -> Vec<Fault> {
        self.state().segments.values().cloned().collect()
    }

    pub(super) fn found(&self) -> u64 {
        self.state().found
    }

    pub(crate) fn has_session(&self) -> bool {
        self.state().has_session
    }

    pub(crate) fn notify(&self) {
        self.changes.send_replace(());
    }

    /// Blocks until a round that starts after this call has ended. Returns false on a timeout, or if
    /// the session ends first.
    pub(crate) fn wait_for_round(&self) -> bool {
        let state = self.state();
        let round = state.started_rounds + 1;
        self.notify();
        let is_pending = |state: &mut DamageState| state.has_session && state.ended_rounds < round;
        let waited = self.round_ended.wait_timeout_while(state, MAX_WAIT, is_pending);
        waited.unwrap_or_else(PoisonError::into_inner).0.ended_rounds >= round
    }
}

impl RepairSession {
    pub(super) fn new(list: Arc<DamageList>) -> Self {
        list.state().has_session = true;
        Self(list)
    }

    /// Subscribes to new damage, waiting reads, and groups that become faulty.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<()> {
        self.0.changes.subscribe()
    }

    /// Runs one attempt to repair all damaged segments, and then resumes the waiting reads.
    pub async fn round(&self, repair: impl Future<Output = ()>) {
        self.0.state().started_rounds += 1;
        repair.await;
        let mut state = self.0.state();
        state.ended_rounds = state.started_rounds;
        self.0.round_ended.notify_all();
    }
}

impl Drop for RepairSession {
    fn drop(&mut self) {
        self.0.state().has_session = false;
        self.0.round_ended.notify_all();
    }
}
