//! Repairs damaged WAL segments and snapshot files while their groups keep running.
//!
//! An unreadable entry is copied from the tail cache or from another member. Its term and index are
//! still known, and they identify its content (Raft §5.3), so the repair needs no leader and no
//! membership change ("Protocol-Aware Recovery for Consensus-Based Storage", FAST 2018). If no member
//! has the entry, a new snapshot may make it unnecessary. A damaged snapshot is written again from
//! the state machine.
//!
//! Damage that cannot be repaired is retried with backoff. It stops its group only when a read needs
//! the entry.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::RangeInclusive;

use consensus::{Entry, GroupId, Index, NodeId};
use erased::SortErased as _;
use futures_util::FutureExt as _;
use storage::{Fault, RepairSession, Scrub};
use tokio::time::{Duration, sleep, timeout};

use super::Groups;
use crate::apply::ApplyInput;
use crate::inbox::{Control, Input, call};
use crate::transport::{EntriesError, EntriesRequest, RANGES_MAX};

const MIN_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(300);
/// Time that a member has to start its response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// Time for which a repair waits for a snapshot and the compaction that follows it.
const COMPACTION_TIMEOUT: Duration = Duration::from_secs(20);

/// The unreadable entries of one group, each with its copy once that is found.
type Copies = BTreeMap<Index, Option<Entry>>;

impl Groups {
    /// Repairs the damage that reads and the [`Scrub`] find, until the future is dropped. Meanwhile,
    /// a read that finds corruption waits for the repair instead of failing.
    pub fn repair(self) -> impl Future<Output = ()> + Send {
        let session = self.wal().repair_session();
        async move {
            tokio::join!(
                self.repair_segments(&session),
                self.repair_snapshots(),
                self.stop_faulty_groups(&session)
            );
        }
        .boxed()
    }

    async fn repair_segments(&self, session: &RepairSession) {
        let mut changes = session.changes();
        let mut delay = MIN_RETRY_DELAY;
        let mut attempted = BTreeSet::new();
        loop {
            let round = async {
                let earlier = std::mem::take(&mut attempted);
                for fault in self.wal().damaged_segments() {
                    match self.repair_segment(&fault, earlier.contains(&fault.file)).await {
                        Ok(true) => tracing::warn!(%fault, "repaired a damaged WAL segment"),
                        Ok(false) => tracing::error!(%fault, "cannot repair a WAL segment yet"),
                        Err(error) => tracing::error!(%fault, %error, "cannot read a WAL segment"),
                    }
                    attempted.insert(fault.file);
                }
            };
            session.round(round).await;
            delay = match timeout(delay, changes.changed()).await {
                Ok(_) => MIN_RETRY_DELAY,
                Err(_) => (2 * delay).min(MAX_RETRY_DELAY),
            };
        }
    }

    /// Returns true if the segment is gone. The copies in memory are bounded by its size.
    async fn repair_segment(&self, fault: &Fault, is_retry: bool) -> io::Result<bool> {
        let wal = self.wal().clone();
        let segment = fault.clone();
        let unreadable =
            runtime::spawn_blocking("find_unreadable", move || wal.unreadable(&segment)).await??;
        // The first attempt moves the unaffected groups out of the segment.
        let mut can_progress = !is_retry || unreadable.is_empty();
        let mut found = Vec::new();
        for (group, ranges) in unreadable {
            let copies = self.find_copies(group, &ranges).await;
            let lacking = lacking(&copies);
            if lacking.is_empty() || self.compact_away(group, &lacking).await {
                can_progress = true;
                found.extend(copies.into_values().flatten().map(|entry| (group, entry)));
            }
        }
        Ok(can_progress && self.wal().replace_segment(fault, found).await)
    }

    async fn find_copies(&self, group: GroupId, ranges: &[RangeInclusive<Index>]) -> Copies {
        let cached = |index| {
            self.wal().cached(group, index, 0)?.into_iter().find(|entry| entry.index == index)
        };
        let indexes = ranges.iter().flat_map(|range| range.start().0..=range.end().0).map(Index);
        let mut copies = indexes.map(|index| (index, cached(index))).collect();
        let request = |done| Input::Control(group, Control::Status(done));
        let Some(status) = call(&self.shared.driver, request).await else { return copies };
        let members = status.membership.members().into_iter();
        let mut peers: Vec<NodeId> = members.filter(|node| *node != self.node()).collect();
        peers.sort_erased_by_key(|peer| !self.is_connected(*peer));
        for peer in peers {
            if let Err(error) = self.fetch_copies(group, peer, &mut copies).await {
                tracing::warn!(%group, %peer, %error, "cannot fetch log entries for a repair");
            }
        }
        copies
    }

    async fn fetch_copies(
        &self,
        group: GroupId,
        peer: NodeId,
        copies: &mut Copies,
    ) -> Result<(), EntriesError> {
        for ranges in lacking(copies).chunks(RANGES_MAX) {
            let through = ranges.last().map_or(Index::ZERO, |range| *range.end());
            let request =
                self.transport().entries(peer, EntriesRequest::new(group, through, ranges));
            let Ok(response) = timeout(RESPONSE_TIMEOUT, request).await else { break };
            let mut response = response?;
            while let Some(entry) = response.next().await? {
                if self.wal().term(group, entry.index) == Some(entry.term)
                    && let Some(copy) = copies.get_mut(&entry.index)
                {
                    *copy = Some(entry);
                }
            }
        }
        Ok(())
    }

    /// Takes a snapshot, and returns true if the log then no longer needs the entries in `ranges`.
    async fn compact_away(&self, group: GroupId, ranges: &[RangeInclusive<Index>]) -> bool {
        let applied = self.shared.applied_indexes().get(&group).map(|applied| *applied.borrow());
        // A snapshot can only replace entries that the group has applied.
        if applied >= ranges.last().map(|range| *range.end()) {
            let compacted = async {
                while self.wal().group(group).is_some_and(|log| Some(log.first) <= applied) {
                    let mut durable = self.wal().durable();
                    self.request_snapshot(group).await;
                    let is_done = || self.wal().group(group).map(|log| log.first) > applied;
                    let wait = async { while !is_done() && durable.changed().await.is_ok() {} };
                    // The request has no effect while other snapshots are being written.
                    let _elapsed = timeout(MIN_RETRY_DELAY, wait).await;
                }
            };
            let _elapsed = timeout(COMPACTION_TIMEOUT, compacted).await;
        }
        self.wal().missing(group, ranges) == ranges
    }

    async fn request_snapshot(&self, group: GroupId) {
        // This fails only during shutdown.
        let _ = self.shared.apply.send(ApplyInput::Snapshot { group }).await;
    }

    async fn repair_snapshots(&self) {
        let damaged = self.snapshots().damaged();
        loop {
            let groups = damaged.groups();
            if groups.is_empty() {
                damaged.added().await;
                continue;
            }
            for group in groups {
                self.request_snapshot(group).await;
            }
            sleep(MIN_RETRY_DELAY).await;
        }
    }

    /// Stops the groups whose reads have failed. An idle group would not notice that by itself.
    async fn stop_faulty_groups(&self, session: &RepairSession) {
        let mut changes = session.changes();
        while changes.changed().await.is_ok() {
            for group in self.running() {
                if self.wal().group(group).is_some_and(|log| log.faulty.is_some()) {
                    // This fails only during shutdown.
                    let _ = self.shared.driver.send(Input::Failed { group }).await;
                }
            }
        }
    }

    fn running(&self) -> Vec<GroupId> {
        let applied = self.shared.applied_indexes();
        // `has_changed` fails once the group has stopped and dropped its sender.
        let running = applied.iter().filter(|(_, receiver)| receiver.has_changed().is_ok());
        running.map(|(group, _)| *group).collect()
    }
}

/// Returns the entries that have no copy yet.
fn lacking(copies: &Copies) -> Vec<RangeInclusive<Index>> {
    let mut ranges: Vec<RangeInclusive<Index>> = Vec::new();
    for (&index, _) in copies.iter().filter(|(_, copy)| copy.is_none()) {
        match ranges.last_mut() {
            Some(last) if last.end().next() == index => *last = *last.start()..=index,
            _ => ranges.push(index..=index),
        }
    }
    ranges
}

impl Scrub for Groups {
    fn scrub(&self, pace: &mut dyn FnMut(u64) -> bool) -> io::Result<()> {
        for group in self.running() {
            let is_compacted = self.wal().group(group).is_some_and(|log| log.first > Index(1));
            let exists = self.snapshots().scrub(group, pace).map_err(io::Error::other)?;
            // A group stops before its snapshot is deleted.
            if is_compacted && !exists && self.running().contains(&group) {
                self.snapshots().damaged().add(group);
            }
            if !pace(0) {
                return Ok(());
            }
        }
        self.wal().scrub(pace)
    }

    fn damaged_files(&self) -> Vec<String> {
        let snapshots = self.snapshots().damaged().groups().into_iter();
        let snapshots = snapshots.map(|group| self.snapshots().path(group).display().to_string());
        snapshots.chain(self.wal().damaged_files()).collect()
    }

    fn damage_found(&self) -> u64 {
        self.wal().damage_found() + self.snapshots().damaged().found()
    }
}
