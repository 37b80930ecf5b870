//! Access to the committed log, for continuous backups.
//!
//! The methods of [`Groups`] take a group ID, so they also reach a group whose handle the service has
//! dropped and whose removal it delays.

use std::collections::BTreeMap;

use consensus::{GroupId, Index};
use storage::{Entry, ReadError};
use tokio::sync::oneshot;
use tokio::time::Duration;

use super::{Group, Groups, Shared};
use crate::apply::{ApplyInput, Callback};
use crate::error::QueryError;
use crate::inbox::{Input, PendingRead};
use crate::snapshots::log_pins::LogPin;
use crate::state_machine::{StateMachine, lock_machine};

/// Limits of one read from the WAL. Each entry of a read can keep a buffer of `READ_BYTES` alive.
const READ_BYTES: usize = 256 << 10;
const READ_ENTRIES: u64 = 1024;

impl Groups {
    /// Creates or renews the pin of `holder` on this node, and returns the time for which it has
    /// existed without interruption.
    ///
    /// A pin expires after 15 minutes, or after 1 minute if another one is renewed. It is dropped if it
    /// keeps more than 2 GiB, or more than the disk has left.
    pub fn pin_log(&self, holder: u64, pin: LogPin) -> Duration {
        self.shared.pins.renew(holder, pin)
    }

    /// Drops all pins of this node.
    pub fn drop_log_pins(&self) {
        self.shared.pins.clear();
    }

    /// Returns the lowest position at which `group` is pinned.
    #[must_use]
    pub fn pinned_from(&self, group: GroupId) -> Option<Index> {
        self.shared.pins.position(group)
    }

    /// Returns the highest applied index of a group that has started on this node.
    #[must_use]
    pub fn applied_index(&self, group: GroupId) -> Option<Index> {
        self.shared.applied_index(group)
    }

    /// Makes one attempt at a [read barrier](Group::barrier). The caller sets the timeout.
    ///
    /// # Errors
    ///
    /// Fails if the group has no leader, or is not running on this node.
    pub async fn try_barrier(&self, group: GroupId) -> Result<(), QueryError> {
        let (done, outcome) = oneshot::channel();
        let input = Input::Read(PendingRead { group, done });
        self.shared.driver.send(input).await.map_err(|_| QueryError::Stopped)?;
        outcome.await.map_err(|_| QueryError::Stopped)?
    }

    /// Like [`Group::read_applied`], but blocks on the disk.
    ///
    /// # Errors
    ///
    /// Fails if the log is corrupt.
    pub fn read_applied(
        &self,
        group: GroupId,
        after: Index,
        max_bytes: usize,
    ) -> Result<Vec<Entry>, ReadError> {
        self.shared.read_applied(group, after, max_bytes)
    }
}

impl<M: StateMachine> Group<M> {
    /// Like [`Groups::pin_log`], for a node with one group. It pins the entries from `position` on.
    pub fn pin_log(&self, holder: u64, position: Index) {
        let pin = LogPin::new(BTreeMap::from([(self.id, position)]), GroupId(u64::MAX));
        self.shared.pins.renew(holder, pin);
    }

    /// Reads the consecutive applied entries of all kinds that follow `after`, until they have
    /// `max_bytes`. The result is empty if the next entry is not applied yet, or is compacted.
    ///
    /// # Errors
    ///
    /// Fails if the log is corrupt.
    pub async fn read_applied(
        &self,
        after: Index,
        max_bytes: usize,
    ) -> Result<Vec<Entry>, ReadError> {
        let shared = self.shared.clone();
        let group = self.id;
        runtime::spawn_blocking("read_for_archive", move || {
            shared.read_applied(group, after, max_bytes)
        })
        .await
        .expect("the read task neither panics nor outlives the runtime")
    }

    /// Like [`local`](Self::local), and also passes the index of the last applied entry.
    ///
    /// # Errors
    ///
    /// Fails if the group is not running on this node.
    pub async fn at_applied<R: Send + 'static>(
        &self,
        read: impl FnOnce(&mut M, Index) -> R + Send + 'static,
    ) -> Result<R, QueryError> {
        let machine = self.machine.upgrade().ok_or(QueryError::Stopped)?;
        let applied = self.applied();
        let (reply, result) = oneshot::channel();
        // The apply task publishes the index before it runs a callback that waits for an entry.
        let callback: Callback = Box::new(move || {
            let index = *applied.borrow();
            // The caller may have been cancelled.
            let _ = reply.send(read(&mut lock_machine(&machine), index));
        });
        let input = ApplyInput::Callback { group: self.id, from: Index(1), callback };
        self.shared.apply.send(input).await.map_err(|_| QueryError::Stopped)?;
        result.await.map_err(|_| QueryError::Stopped)
    }
}

impl Shared {
    fn applied_index(&self, group: GroupId) -> Option<Index> {
        self.applied_indexes().get(&group).map(|applied| *applied.borrow())
    }

    fn read_applied(
        &self,
        group: GroupId,
        after: Index,
        max_bytes: usize,
    ) -> Result<Vec<Entry>, ReadError> {
        let applied = self.applied_index(group).unwrap_or(Index::ZERO);
        let mut entries = Vec::new();
        let mut last = after;
        let mut bytes = 0;
        while last < applied && bytes < max_bytes {
            let range = last.next()..=applied.min(Index(last.0 + READ_ENTRIES));
            let found = self.wal.read_ranges(group, &[range], READ_BYTES.min(max_bytes - bytes))?;
            if found.is_empty() {
                break;
            }
            for mut entry in found {
                if entry.index != last.next() {
                    return Ok(entries);
                }
                // A copy releases the read buffer, which also has the entries of other groups.
                entry.payload = bytes::Bytes::copy_from_slice(&entry.payload);
                last = entry.index;
                bytes += entry.cost();
                entries.push(entry);
            }
        }
        Ok(entries)
    }
}
