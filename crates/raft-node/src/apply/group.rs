//! Per-group state of the apply task: the state machine, its progress, and the waiting proposers
//! and readers.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;

use consensus::{Entry, EntryKind, GroupId, Index, Membership, SnapshotMeta, Term, Ticket};
use telemetry::metrics::Histogram;
use tokio::sync::watch;

use super::{Callback, RestoredMachine, UnsavedSnapshot, Waiter};
use crate::apply::periodic::StoredSnapshot;
use crate::apply::snapshotter::Snapshotter;
use crate::error::ProposeError;
use crate::inbox::AnyApplied;
use crate::mutants::{self, Mutant};
use crate::snapshots::SnapshotFile;
use crate::snapshots::retained::RetainedEntries;
use crate::state_machine::{AnyMachine, RestoreError, SnapshotData};

pub(super) struct GroupApplier {
    machine: Arc<dyn AnyMachine>,
    applied: Index,
    /// The term of the last applied entry and the membership at that index, for snapshots.
    term: Term,
    membership: Arc<Membership>,
    committed: Index,
    published: watch::Sender<Index>,
    /// Sorted by index.
    waiters: VecDeque<Waiter>,
    callbacks: BTreeMap<Index, Vec<Callback>>,
    /// Bytes applied since the last snapshot started.
    log_bytes: u64,
    pub(super) stored: StoredSnapshot,
    snapshotted: Index,
    /// The index of the last snapshot that was started or fetched.
    covered: Index,
    is_snapshotting: bool,
    /// A fetched snapshot that waits for the current snapshot write to finish.
    queued_snapshot: Option<UnsavedSnapshot>,
    /// Set while the state machine comes from a fetched snapshot that is not fully installed.
    installing: Option<Installing>,
}

/// A fetched snapshot after which the log does not continue yet.
struct Installing {
    ticket: Ticket,
    /// The local log is known to be committed up to this index.
    trusted: Index,
    retention: RetainedEntries,
    /// Retained entries are missing, so the state must not be read.
    is_incomplete: bool,
}

impl GroupApplier {
    /// `is_snapshotting` is true if a snapshot from an earlier run of the group is still being
    /// written.
    pub(super) fn new(restored: RestoredMachine, is_snapshotting: bool) -> Self {
        let RestoredMachine { machine, applied, term, membership, installing } = restored;
        let published = if installing.is_some() { Index::ZERO } else { applied };
        // The log was already reset, so it holds only entries that the snapshot retains.
        let trusted = applied;
        let is_incomplete = true;
        let installing = installing.map(|ticket| Installing {
            ticket,
            trusted,
            retention: RetainedEntries::default(),
            is_incomplete,
        });
        Self {
            stored: StoredSnapshot::new(machine.state_bytes()),
            machine,
            applied,
            term,
            membership,
            committed: applied,
            published: watch::Sender::new(published),
            waiters: VecDeque::new(),
            callbacks: BTreeMap::new(),
            log_bytes: 0,
            snapshotted: applied,
            covered: applied,
            is_snapshotting,
            queued_snapshot: None,
            installing,
        }
    }

    pub(super) fn published(&self) -> watch::Receiver<Index> {
        self.published.subscribe()
    }

    /// Returns true if the log has grown by `bytes` or `entries`, and by the size of the last
    /// snapshot. The second condition avoids rewriting a large state for small changes.
    pub(super) fn is_due(&self, bytes: u64, entries: u64) -> bool {
        let log_entries = self.applied.0 - self.covered.0;
        (self.log_bytes >= bytes || log_entries >= entries) && self.log_bytes >= self.stored.bytes()
    }

    /// Returns true if the log has grown by `bytes` and `free` is less than twice the estimated
    /// size of the next snapshot.
    pub(super) fn is_low_on_space(&self, bytes: u64, free: u64) -> bool {
        self.log_bytes >= bytes && free / 2 < self.stored.bytes() + self.log_bytes
    }

    /// Returns true if the group has changed, and a snapshot is not much larger than those changes.
    pub(super) fn has_changed_in_proportion(&self) -> bool {
        self.has_changed() && self.stored.is_proportional_to(self.log_bytes)
    }

    pub(super) fn applied(&self) -> Index {
        self.applied
    }

    pub(super) fn snapshotted(&self) -> Index {
        self.snapshotted
    }

    pub(super) fn state_bytes(&self) -> u64 {
        self.machine.state_bytes()
    }

    /// Returns true if entries were applied since the last snapshot started.
    pub(super) fn has_grown(&self) -> bool {
        self.covered < self.applied
    }

    /// Estimates the bytes that a restart reads to apply the entries after the last snapshot.
    pub(super) fn replay_bytes(&self) -> u64 {
        super::replay_budget::replay_bytes(self.applied.0 - self.covered.0, self.log_bytes)
    }

    /// Returns false while the state is empty or comes from a snapshot that is being installed.
    pub(super) fn has_own_state(&self) -> bool {
        self.applied > Index::ZERO && self.installing.is_none()
    }

    pub(super) fn has_changed(&self) -> bool {
        self.snapshotted < self.applied
    }

    pub(super) fn is_snapshotting(&self) -> bool {
        self.is_snapshotting
    }

    /// Returns the next entry to apply, if it is committed.
    pub(super) fn next(&self) -> Option<Index> {
        (self.applied < self.committed).then(|| self.applied.next())
    }

    pub(super) fn commit(&mut self, through: Index) {
        self.committed = self.committed.max(through);
    }

    pub(super) fn wait(&mut self, waiters: Vec<Waiter>) {
        for waiter in waiters {
            if waiter.index <= self.applied {
                // The entry was applied before its index was known here, so the reply is lost.
                let _ = waiter.reply.send(Err(ProposeError::Indeterminate));
                continue;
            }
            if waiter.term < self.term {
                fail_overwritten(waiter);
                continue;
            }
            let after = self.waiters.partition_point(|other| other.index <= waiter.index);
            self.waiters.insert(after, waiter);
        }
    }

    pub(super) fn schedule(&mut self, from: Index, callback: Callback) {
        // Access to unreplicated state (`from` is zero) needs no retained entries.
        if from <= self.applied && (from == Index::ZERO || !self.is_incomplete()) {
            callback();
        } else {
            self.callbacks.entry(from).or_default().push(callback);
        }
    }

    /// Applies the committed prefix of `entries` and replies to their proposers.
    pub(super) fn apply(&mut self, entries: Vec<Entry>, seconds: &Histogram) {
        let mut replies = Vec::new();
        for entry in entries {
            if entry.index > self.committed {
                break;
            }
            assert_eq!(entry.index, self.applied.next(), "entries are applied in order");
            if let Some(reply) = self.apply_one(&entry) {
                replies.push(reply);
            }
        }
        self.published.send_replace(self.applied);
        for (waiter, applied) in replies {
            seconds.observe_for(waiter.since.elapsed().as_secs_f64(), waiter.trace);
            // The proposer may have been cancelled.
            let _ = waiter.reply.send(Ok(applied));
        }
        self.run_callbacks();
    }

    /// Fails all proposers with `Indeterminate`.
    pub(super) fn drop_waiters(&mut self) {
        self.waiters.clear();
    }

    /// Applies one entry and returns its waiter, if any, with the reply.
    fn apply_one(&mut self, entry: &Entry) -> Option<(Waiter, AnyApplied)> {
        self.applied = entry.index;
        self.enter_term(entry.term);
        self.log_bytes += entry.cost() as u64;
        let waiter = self.take_waiter(entry);
        match entry.kind {
            EntryKind::Command => {}
            EntryKind::Blank => return None,
            EntryKind::Membership => {
                if let Some(membership) = Membership::decode(&entry.payload) {
                    self.membership = Arc::new(membership);
                }
                return None;
            }
        }
        let Some(waiter) = waiter else {
            self.machine.replay(entry);
            return None;
        };
        let reply = self.machine.apply(entry);
        Some((waiter, AnyApplied { index: entry.index, reply }))
    }

    /// Returns the waiter for `entry` and fails all others up to its index, whose entries were
    /// overwritten. One index can have both kinds: a deposed leader may forward new commands while
    /// its own are still pending.
    fn take_waiter(&mut self, entry: &Entry) -> Option<Waiter> {
        let mut own = None;
        while let Some(waiter) = self.waiters.pop_front_if(|waiter| waiter.index <= entry.index) {
            if (waiter.index, waiter.term) == (entry.index, entry.term) {
                own = Some(waiter);
            } else {
                fail_overwritten(waiter);
            }
        }
        own
    }

    /// Records the term of the last applied entry, and fails the waiters of earlier terms.
    ///
    /// Terms never decrease along a log, so their entries cannot commit. In an idle group, the log
    /// would never reach their indexes.
    fn enter_term(&mut self, term: Term) {
        if std::mem::replace(&mut self.term, term) == term {
            return;
        }
        for waiter in std::mem::take(&mut self.waiters) {
            if waiter.term < term {
                fail_overwritten(waiter);
            } else {
                self.waiters.push_back(waiter);
            }
        }
    }

    fn run_callbacks(&mut self) {
        if self.is_incomplete() {
            return;
        }
        while let Some(first) = self.callbacks.first_entry()
            && *first.key() <= self.applied
        {
            for callback in first.remove() {
                callback();
            }
        }
    }

    /// Replaces the state with the leader's snapshot.
    pub(super) fn restore(
        &mut self,
        snapshot: &SnapshotMeta,
        data: SnapshotData,
    ) -> Result<(), RestoreError> {
        let contents = SnapshotFile::decode(data)?;
        self.machine.restore(&contents.machine)?;
        self.applied = snapshot.index;
        self.committed = self.committed.max(snapshot.index);
        self.membership = snapshot.membership.clone();
        self.log_bytes = 0;
        self.covered = snapshot.index;
        self.stored.start_next(self.machine.state_bytes());
        // The snapshot may or may not include these commands.
        while let Some(waiter) = self.waiters.pop_front_if(|waiter| waiter.index <= snapshot.index)
        {
            let _ = waiter.reply.send(Err(ProposeError::Indeterminate));
        }
        self.enter_term(snapshot.term);
        Ok(())
    }

    /// Returns the index up to which the local log is known to be committed.
    pub(super) fn trusted(&self) -> Index {
        self.installing.as_ref().map_or(self.applied, |installing| installing.trusted)
    }

    pub(super) fn retained(&self) -> Vec<RangeInclusive<Index>> {
        self.machine.retained()
    }

    /// Records that the state comes from a fetched snapshot. It becomes readable once no retained
    /// entry is missing.
    pub(super) fn install(&mut self, ticket: Ticket, trusted: Index, retention: RetainedEntries) {
        let skips_backfill = mutants::is(Mutant::TicketBeforeFilled);
        let is_incomplete = !retention.missing.is_empty() && !skips_backfill;
        self.installing = Some(Installing { ticket, trusted, retention, is_incomplete });
        self.publish();
    }

    /// Returns the retained entries of a fetched snapshot, unless a newer one has superseded it.
    pub(super) fn retention(&self, ticket: Ticket) -> Option<RetainedEntries> {
        let installing = self.installing.as_ref().filter(|newest| newest.ticket == ticket);
        installing.map(|installing| installing.retention.clone())
    }

    /// Completes the installation of a fetched snapshot.
    pub(super) fn handle_complete(&mut self, ticket: Ticket) {
        if self.installing.take_if(|installing| installing.ticket == ticket).is_some() {
            self.publish();
        }
    }

    fn is_incomplete(&self) -> bool {
        self.installing.as_ref().is_some_and(|installing| installing.is_incomplete)
    }

    fn publish(&mut self) {
        if !self.is_incomplete() {
            self.published.send_replace(self.applied);
            self.run_callbacks();
        }
    }

    /// Saves a fetched snapshot, after any snapshot write in progress.
    pub(super) fn save_fetched(
        &mut self,
        file: UnsavedSnapshot,
        group: GroupId,
        snapshotter: &Snapshotter,
    ) {
        if self.is_snapshotting {
            self.queued_snapshot = Some(file);
        } else {
            self.is_snapshotting = true;
            snapshotter.save_fetched(group, file);
        }
    }

    pub(super) fn handle_saved(&mut self, index: Index, group: GroupId, snapshotter: &Snapshotter) {
        self.stored.finish_next(snapshotter.stored_bytes(group));
        self.snapshotted = self.snapshotted.max(index);
        self.end_snapshot(group, snapshotter);
    }

    /// Finishes a snapshot write and starts saving the queued snapshot, if any.
    fn end_snapshot(&mut self, group: GroupId, snapshotter: &Snapshotter) {
        self.is_snapshotting = false;
        if let Some(file) = self.queued_snapshot.take() {
            self.save_fetched(file, group, snapshotter);
        }
    }

    /// Starts a snapshot. Returns false if one is in progress or the concurrency limit is reached.
    pub(super) fn snapshot(&mut self, group: GroupId, snapshotter: &Snapshotter) -> bool {
        if self.is_snapshotting {
            return false;
        }
        let snapshot = SnapshotMeta {
            index: self.applied,
            term: self.term,
            membership: self.membership.clone(),
        };
        self.is_snapshotting = snapshotter.take(group, snapshot, self.machine.as_ref());
        if self.is_snapshotting {
            self.log_bytes = 0;
            self.covered = self.applied;
            self.stored.start_next(self.machine.state_bytes());
        }
        self.is_snapshotting
    }

    pub(super) fn handle_snapshotted(
        &mut self,
        written: Option<(Index, u64)>,
        group: GroupId,
        snapshotter: &Snapshotter,
    ) {
        if let Some((index, bytes)) = written {
            self.stored.finish_next(bytes);
            self.snapshotted = self.snapshotted.max(index);
        }
        self.end_snapshot(group, snapshotter);
    }
}

/// Tells a proposer that its command is certainly not applied.
fn fail_overwritten(waiter: Waiter) {
    // The proposer may have been cancelled.
    let _ = waiter.reply.send(Err(ProposeError::NotLeader { leader: None }));
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use telemetry::metrics::Registry;
    use tokio::sync::oneshot;

    use super::*;
    use crate::state_machine::{Encode, StateMachine};

    /// Counts applied commands.
    #[derive(Default)]
    struct Counter(usize);

    impl StateMachine for Counter {
        type Reply = usize;

        fn apply(&mut self, _entry: &Entry) -> usize {
            self.0 += 1;
            self.0
        }

        fn snapshot(&self) -> Encode {
            Box::new(|_| Ok(()))
        }

        fn restore(&mut self, _snapshot: &[u8]) -> Result<(), RestoreError> {
            Ok(())
        }

        fn retained(&self) -> Vec<RangeInclusive<Index>> {
            Vec::new()
        }
    }

    fn counting(applied: u64) -> GroupApplier {
        let machine = Arc::new(Mutex::new(Counter::default()));
        let membership = Arc::default();
        let applied = Index(applied);
        let term = Term(1);
        let installing = None;
        let restored = RestoredMachine { machine, applied, term, membership, installing };
        GroupApplier::new(restored, false)
    }

    fn entry(index: u64, term: u64, kind: EntryKind) -> Entry {
        Entry { index: Index(index), term: Term(term), kind, payload: bytes::Bytes::new() }
    }

    type Outcome = oneshot::Receiver<Result<AnyApplied, ProposeError>>;

    const OVERWRITTEN: ProposeError = ProposeError::NotLeader { leader: None };

    fn add_waiter(applier: &mut GroupApplier, index: u64, term: u64) -> Outcome {
        let (reply, outcome) = oneshot::channel();
        let since = tokio::time::Instant::now();
        let index = Index(index);
        let term = Term(term);
        applier.wait(vec![Waiter { index, term, since, reply, trace: None }]);
        outcome
    }

    fn commit_and_apply(applier: &mut GroupApplier, entries: Vec<Entry>) {
        let seconds = Registry::default().histogram("apply_seconds", "", &[1.0]);
        applier.commit(entries.last().unwrap().index);
        applier.apply(entries, &seconds);
    }

    fn reply(outcome: &mut Outcome) -> Result<Index, ProposeError> {
        outcome.try_recv().expect("the waiter has a reply").map(|applied| applied.index)
    }

    #[test]
    fn overwritten_proposals_do_not_hide_forwarded_proposal_at_same_index() {
        let mut applier = counting(4);
        // Appended as leader of term 2. The next leader's no-op entry overwrote index 5.
        let mut lost = [5, 6].map(|index| add_waiter(&mut applier, index, 2));
        let mut forwarded = add_waiter(&mut applier, 6, 3);
        let entries = vec![entry(5, 3, EntryKind::Blank), entry(6, 3, EntryKind::Command)];
        commit_and_apply(&mut applier, entries);
        assert_eq!(reply(&mut forwarded), Ok(Index(6)));
        for overwritten in &mut lost {
            assert_eq!(reply(overwritten), Err(OVERWRITTEN));
        }
    }

    #[test]
    fn first_entry_of_term_fails_proposals_of_earlier_terms_beyond_log() {
        let mut applier = counting(4);
        let mut kept = add_waiter(&mut applier, 5, 2);
        let mut lost = add_waiter(&mut applier, 8, 2);
        let mut current = add_waiter(&mut applier, 7, 3);
        commit_and_apply(&mut applier, vec![entry(5, 2, EntryKind::Command)]);
        assert_eq!(reply(&mut kept), Ok(Index(5)));
        assert!(lost.is_empty(), "the entries of term 2 can still commit");

        commit_and_apply(&mut applier, vec![entry(6, 3, EntryKind::Blank)]);
        assert_eq!(reply(&mut lost), Err(OVERWRITTEN));
        assert_eq!(reply(&mut add_waiter(&mut applier, 9, 2)), Err(OVERWRITTEN));
        commit_and_apply(&mut applier, vec![entry(7, 3, EntryKind::Command)]);
        assert_eq!(reply(&mut current), Ok(Index(7)));
    }
}
