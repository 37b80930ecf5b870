//! Lets dead letters pass through a cycle of full queues.
//!
//! If blocked dead letters fill every queue of a cycle, no consumer can make room. A queue therefore
//! leaves its own blocked dead letters out of its limits when it admits those of another queue in the
//! cycle, provided that the other queue has at least as many. The queue with the most can then always
//! move some, so the cycle drains. A queue that has more than its source refuses, so none grows without
//! bound.
//!
//! Such a send is a [`QueueCommand::Send`] of entry version 14 with a reserved key. Backups and salvage
//! read it like any other send.

use bytes::Bytes;
use serde::Serialize;

use super::{OutboxCommand, Outgoing, Queue, QueueCommand};
use crate::frame::{self, Records};
use crate::ids::Millis;

/// Starts the key. No HTTP header can contain a NUL character.
const KEY_PREFIX: &str = "\0cycle ";

/// A send of dead letters from a queue that the receiver's own dead letters can reach.
///
/// This item is internal to Quartet.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CyclicSend {
    blocked_in_source: u64,
}

/// The way in which the limits of a queue treat its blocked dead letters during one send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BlockedDeadLetters {
    Counted,
    Ignored,
}

#[derive(Serialize)]
struct VersionedSend(QueueCommand);

impl frame::Command for VersionedSend {
    fn since(&self) -> u8 {
        OutboxCommand::VERSION
    }
}

impl CyclicSend {
    /// Takes the source's number of [blocked dead letters](Queue::blocked_dead_letters).
    #[must_use]
    pub const fn new(blocked_in_source: u64) -> Self {
        Self { blocked_in_source }
    }

    /// Encodes the log entry.
    #[must_use]
    pub fn payload(self, stamp: Millis, messages: Vec<Outgoing>, records: &Records) -> Bytes {
        let idempotency_key = Some(format!("{KEY_PREFIX}{}", self.blocked_in_source));
        let send = VersionedSend(QueueCommand::Send { idempotency_key, messages });
        frame::encode(stamp, &send, records)
    }

    /// Returns `None` for any other send.
    pub(super) fn of(payload: &[u8], key: Option<&str>) -> Option<Self> {
        if frame::needed(payload) < u32::from(OutboxCommand::VERSION) {
            return None;
        }
        key?.strip_prefix(KEY_PREFIX)?.parse().ok().map(Self::new)
    }

    pub(super) fn treatment_in(self, receiver: &Queue) -> BlockedDeadLetters {
        if receiver.blocked_dead_letters() <= self.blocked_in_source {
            BlockedDeadLetters::Ignored
        } else {
            BlockedDeadLetters::Counted
        }
    }
}
