//! Detects that a local replica lags behind its leader, and measures its catch-up from the log.
//!
//! A follower lags from the moment its leader names a commit index that the follower cannot reach with
//! the entries that it has, until it has applied that index. A healthy follower never does, because an
//! entry is sent to it before the entry commits.
//!
//! A follower learns the result of a forwarded proposal by applying it, and a snapshot would skip the
//! entry. The leader therefore rejects the proposals of a follower that may need a snapshot, before it
//! appends them. This also covers a follower that does not know its lag yet, as after a pause.
//! If a follower falls behind after the leader has appended its proposal, the leader keeps the log for it.

use std::collections::BTreeMap;

use consensus::{Entry, GroupId, Index, Message, NodeId, Term};
use resilience::copy_progress::{CopyHandle, CopyKind, CopySubject, CopyTracker};
use tokio::sync::watch;
use tokio::time::Instant;

use super::Driver;
use crate::inbox::CatchUpTarget;

/// The catch-up state of all running groups.
pub(super) struct LagTracker {
    copies: CopyTracker,
    targets: BTreeMap<GroupId, watch::Sender<Option<CatchUpTarget>>>,
    log_copies: BTreeMap<GroupId, LogCopy>,
}

/// A running catch-up from the leader's log.
struct LogCopy {
    handle: CopyHandle,
    /// The entries received so far and their size, from which the bytes left are estimated.
    entries: u64,
    bytes: u64,
}

/// The part of a leader's message that shows the lag of its recipient.
pub(super) struct LeaderPosition {
    term: Term,
    commit: Index,
    /// The recipient's commit index before it handled the message.
    previous_commit: Index,
    is_snapshot: bool,
    entries: u64,
    bytes: u64,
}

impl LagTracker {
    pub(super) const fn new(copies: CopyTracker) -> Self {
        Self { copies, targets: BTreeMap::new(), log_copies: BTreeMap::new() }
    }

    pub(super) fn add(&mut self, group: GroupId, target: watch::Sender<Option<CatchUpTarget>>) {
        self.targets.insert(group, target);
    }

    /// Forgets a group that has stopped on this node.
    pub(super) fn remove(&mut self, group: GroupId) {
        self.targets.remove(&group);
        self.finish_log_copy(group);
    }

    /// Registers the copy of a replica that has no data yet. It stalls if no leader sends any.
    pub(super) fn expect_data(&mut self, group: GroupId) {
        self.log_copy(group);
    }

    pub(super) fn finish_log_copy(&mut self, group: GroupId) {
        if let Some(copy) = self.log_copies.remove(&group) {
            copy.handle.finish();
        }
    }

    fn log_copy(&mut self, group: GroupId) -> &mut LogCopy {
        self.log_copies.entry(group).or_insert_with(|| LogCopy {
            handle: self.copies.start(CopyKind::Log, CopySubject::Group(group.0)),
            entries: 0,
            bytes: 0,
        })
    }

    fn raise_target(&self, group: GroupId, leader: &LeaderPosition, applied: Index) {
        let Some(sender) = self.targets.get(&group) else { return };
        sender.send_modify(|target| match target {
            Some(target) if target.term == leader.term && target.oldest > applied => {
                target.newest = target.newest.max(leader.commit);
            }
            _ => {
                *target = Some(CatchUpTarget {
                    term: leader.term,
                    newest: leader.commit,
                    oldest: leader.commit,
                    oldest_since: Instant::now(),
                });
            }
        });
    }
}

impl LogCopy {
    /// Records a message after which the local commit index is `commit`.
    fn record(&mut self, leader: &LeaderPosition, commit: Index) {
        if commit > leader.previous_commit {
            self.entries += leader.entries;
            self.bytes += leader.bytes;
            self.handle.advance(leader.bytes);
        }
        if let Some(bytes_per_entry) = self.bytes.checked_div(self.entries) {
            let entries_left = leader.commit.0 - commit.0;
            self.handle.set_bytes_left(entries_left.saturating_mul(bytes_per_entry));
        }
    }
}

impl Driver {
    /// Returns the leader's position if `message` is an append or a snapshot offer.
    pub(super) fn leader_position(
        &self,
        group: GroupId,
        message: &Message,
    ) -> Option<LeaderPosition> {
        let (term, commit, entries) = match message {
            Message::Append(append) => (append.term, append.commit, append.entries.as_slice()),
            Message::Snapshot(offer) => (offer.term, offer.snapshot.index, [].as_slice()),
            _ => return None,
        };
        Some(LeaderPosition {
            term,
            commit,
            previous_commit: self.multi.group(group)?.commit(),
            is_snapshot: matches!(message, Message::Snapshot(_)),
            entries: entries.len() as u64,
            bytes: entries.iter().map(Entry::cost).sum::<usize>() as u64,
        })
    }

    /// Updates the lag of `group` after it has handled or dropped a message of the leader `from`.
    pub(super) fn update_lag(&mut self, group: GroupId, from: NodeId, leader: &LeaderPosition) {
        let Some(raft) = self.multi.group(group).filter(|raft| raft.term() == leader.term) else {
            return;
        };
        let commit = raft.commit();
        if commit >= leader.commit {
            return self.lag.finish_log_copy(group);
        }
        let applied = self.applied.get(&group).map_or(Index::ZERO, |applied| *applied.borrow());
        self.lag.raise_target(group, leader, applied);
        // A snapshot and its backfill report their own progress, and the log waits for them.
        if leader.is_snapshot || self.disk.wal().is_filling(group) {
            return self.lag.finish_log_copy(group);
        }
        let copy = self.lag.log_copy(group);
        copy.handle.set_source(from);
        copy.record(leader, commit);
    }

    /// Returns true if this node leads `group`, and `follower` lacks entries that its newest snapshot
    /// covers. The next compaction could remove them.
    pub(super) fn may_need_snapshot(&self, group: GroupId, follower: NodeId) -> bool {
        let Some(raft) = self.multi.group(group) else { return false };
        let lag = raft.lags().find(|(node, _)| *node == follower).map(|(_, lag)| lag);
        let snapshot = raft.snapshot_index();
        // The lag counts from the end of the log, so this test rules out most followers cheaply.
        if lag.is_none_or(|lag| lag <= raft.commit().0.saturating_sub(snapshot.0)) {
            return false;
        }
        raft.status().peers.iter().any(|peer| peer.node == follower && peer.matched < snapshot)
    }
}
