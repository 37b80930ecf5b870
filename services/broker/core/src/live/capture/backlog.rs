//! Bounds the memory of the captured messages that wait for their queue or partition.
//!
//! A publisher pauses while a destination is above its high-water mark, so that a destination that is
//! only slow, or that elects a leader, loses nothing. A destination that has made no progress for
//! [`MAX_PAUSE`] is stalled: it no longer pauses publishers, whose subscribers would wait as well, and
//! loses the messages above the mark. The accounts are per Raft group, so one stalled partition does not
//! affect the others.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use consensus::GroupId;
use mutex::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The high-water mark of one queue or partition. It holds several batches.
const HIGH_WATER_BYTES: usize = 8 << 20;
/// The pending bytes of all destinations above which each has a high-water mark of 0.
const CROWDED_BYTES: usize = 64 << 20;
/// The pending bytes of all destinations above which every message is lost. Publishers pause only
/// between their batches, so many of them together can exceed the high-water marks.
const MAX_PENDING_BYTES: usize = 256 << 20;
/// The longest pause of a publisher. It outlasts an election.
const MAX_PAUSE: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Backlog {
    accounts: Mutex<Accounts>,
    released: Notify,
}

#[derive(Default)]
struct Accounts {
    /// An entry exists while its group has pending messages.
    groups: HashMap<GroupId, Account>,
    /// The number of pending copies of each shared body, by its address.
    shared_bodies: HashMap<usize, usize>,
    /// The total, in which a shared body counts once.
    bytes: usize,
}

struct Account {
    bytes: usize,
    /// The time at which the group counts as stalled, unless it makes progress.
    stalls_at: Instant,
}

/// The share of one pending message, which is released on drop.
pub(super) struct Reservation {
    backlog: Arc<Backlog>,
    group: GroupId,
    bytes: usize,
    shared_body: Option<Bytes>,
    has_progress: bool,
    /// True if the publisher must [pause](Backlog::pause) before its next batch.
    pub(super) is_congested: bool,
}

impl Accounts {
    /// Returns the size of a body if the total has it for another copy, and otherwise 0.
    fn counted_bytes(&self, body: Option<&Bytes>) -> usize {
        let counted = body.filter(|body| self.shared_bodies.contains_key(&body.as_ptr().addr()));
        counted.map_or(0, Bytes::len)
    }

    /// Returns the account of a group that is above its high-water mark.
    fn congested(&self, group: GroupId) -> Option<&Account> {
        let high_water = if self.bytes > CROWDED_BYTES { 0 } else { HIGH_WATER_BYTES };
        self.groups.get(&group).filter(|account| account.bytes > high_water)
    }
}

impl Backlog {
    pub(super) fn bytes(&self) -> usize {
        self.accounts.lock().bytes
    }

    /// Returns `None` if the message must be dropped. `bytes` includes `shared_body`, which the
    /// copies for other destinations also have.
    pub(super) fn reserve(
        self: &Arc<Self>,
        group: GroupId,
        bytes: usize,
        shared_body: Option<Bytes>,
    ) -> Option<Reservation> {
        let now = Instant::now();
        let mut accounts = self.accounts.lock();
        let is_stalled = accounts.congested(group).is_some_and(|account| now >= account.stalls_at);
        let shared_body = shared_body.filter(|body| !body.is_empty());
        let added = bytes - accounts.counted_bytes(shared_body.as_ref());
        if is_stalled || accounts.bytes + added > MAX_PENDING_BYTES {
            return None;
        }
        accounts.bytes += added;
        if let Some(body) = &shared_body {
            *accounts.shared_bodies.entry(body.as_ptr().addr()).or_default() += 1;
        }
        let new_account = Account { bytes: 0, stalls_at: now + MAX_PAUSE };
        accounts.groups.entry(group).or_insert(new_account).bytes += bytes;
        let is_congested = accounts.congested(group).is_some();
        Some(Reservation {
            backlog: self.clone(),
            group,
            bytes,
            shared_body,
            has_progress: false,
            is_congested,
        })
    }

    /// Waits until each of the groups is below its high-water mark or stalled.
    pub(super) async fn pause(self: Arc<Self>, groups: Vec<GroupId>) {
        let deadline = Instant::now() + MAX_PAUSE;
        for group in groups {
            loop {
                let released = self.released.notified();
                let stalls_at =
                    self.accounts.lock().congested(group).map(|account| account.stalls_at);
                let until = stalls_at.map(|stalls_at| stalls_at.min(deadline));
                let Some(until) = until.filter(|until| *until > Instant::now()) else { break };
                let _ = tokio::time::timeout_at(until, released).await;
            }
        }
    }
}

impl Reservation {
    /// Releases the share of a message that its destination has stored or rejected.
    pub(super) fn release_with_progress(mut self) {
        self.has_progress = true;
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut accounts = self.backlog.accounts.lock();
        let was_crowded = accounts.bytes > CROWDED_BYTES;
        let was_congested = accounts.congested(self.group).is_some();
        if let Some(body) = &self.shared_body
            && let Some(copies @ 2..) = accounts.shared_bodies.remove(&body.as_ptr().addr())
        {
            accounts.shared_bodies.insert(body.as_ptr().addr(), copies - 1);
        }
        accounts.bytes -= self.bytes - accounts.counted_bytes(self.shared_body.as_ref());
        if let Some(account) = accounts.groups.get_mut(&self.group) {
            account.bytes -= self.bytes;
            if account.bytes == 0 {
                accounts.groups.remove(&self.group);
            } else if self.has_progress {
                account.stalls_at = Instant::now() + MAX_PAUSE;
            }
        }
        let is_relieved = (was_crowded && accounts.bytes <= CROWDED_BYTES)
            || (was_congested && accounts.congested(self.group).is_none());
        drop(accounts);
        if is_relieved {
            self.backlog.released.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    const SLOW: GroupId = GroupId(2);
    const OTHER: GroupId = GroupId(3);

    #[tokio::test(start_paused = true)]
    async fn publisher_pauses_until_destination_is_below_high_water_mark() {
        let backlog = Arc::new(Backlog::default());
        let first = backlog.reserve(SLOW, HIGH_WATER_BYTES, None).unwrap();
        let second = backlog.reserve(SLOW, 1, None).unwrap();
        assert!(!first.is_congested && second.is_congested);
        let mut pause = backlog.clone().pause(vec![SLOW]).boxed();
        assert_eq!((&mut pause).now_or_never(), None);
        first.release_with_progress();
        assert_eq!(pause.now_or_never(), Some(()));
        drop(second);
        assert_eq!(backlog.bytes(), 0);
        assert!(backlog.accounts.lock().groups.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_destination_drops_its_messages_until_it_makes_progress() {
        let backlog = Arc::new(Backlog::default());
        let _large = backlog.reserve(SLOW, HIGH_WATER_BYTES + 1, None).unwrap();
        let timed_out = backlog.reserve(SLOW, 1, None).unwrap();
        let stored = backlog.reserve(SLOW, 1, None).unwrap();
        backlog.clone().pause(vec![SLOW]).await;
        assert_eq!(backlog.clone().pause(vec![SLOW]).now_or_never(), Some(()));
        assert!(!backlog.reserve(OTHER, 1, None).unwrap().is_congested);
        drop(timed_out);
        assert!(backlog.reserve(SLOW, 1, None).is_none());
        stored.release_with_progress();
        assert!(backlog.reserve(SLOW, 1, None).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn body_for_many_destinations_counts_once() {
        let backlog = Arc::new(Backlog::default());
        let body = Bytes::from(vec![0; 1_000_000]);
        let reserve = |group| backlog.reserve(GroupId(group), 1_000_100, Some(body.clone()));
        let mut copies: Vec<_> = (0..500).map(|group| reserve(group).unwrap()).collect();
        assert_eq!(backlog.bytes(), 1_050_000);
        copies.drain(..499);
        assert_eq!(backlog.bytes(), 1_000_100);
        drop(copies);
        assert_eq!(backlog.bytes(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn total_is_bounded() {
        let backlog = Arc::new(Backlog::default());
        let _most = backlog.reserve(SLOW, MAX_PENDING_BYTES - 1, None).unwrap();
        let last = backlog.reserve(OTHER, 1, None).unwrap();
        assert!(last.is_congested);
        assert!(backlog.reserve(OTHER, 1, None).is_none());
    }
}
