//! The suspension of retention and webhooks, under which an operator examines a restored cluster.
//!
//! The catalog has the setting. Expiry is part of applying a log, so each partition, queue and stream
//! group also has its own copy. A restore writes that before the group first starts, and the group's
//! leader logs later changes.
//!
//! This module is internal to Quartet.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::entry_tag::EntryTag;
use crate::frame::Decoded;
use crate::ids::Millis;

/// The entry version that introduced suspensions.
pub const VERSION: u8 = 14;
/// Identifies the command in the log, and starts the snapshot of a suspended group.
pub(crate) const TAG: EntryTag = EntryTag { tag: 100, version: VERSION };

/// The activities that are suspended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Suspension {
    /// Retention limits, compaction and all expiry that deletes data.
    pub retention: bool,
    /// The requests of webhooks.
    pub webhooks: bool,
}

impl Suspension {
    /// Returns the state after `change`.
    #[must_use]
    pub fn changed(self, change: SuspensionChange) -> Self {
        Self {
            retention: change.retention.unwrap_or(self.retention),
            webhooks: change.webhooks.unwrap_or(self.webhooks),
        }
    }
}

/// The command that suspends or resumes activities. `None` leaves an activity as it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SuspensionChange {
    retention: Option<bool>,
    webhooks: Option<bool>,
}

impl SuspensionChange {
    /// Returns the change of `retention`, `webhooks` or `all`, or `None` for any other name.
    #[must_use]
    pub fn of(activity: &str, is_suspended: bool) -> Option<Self> {
        let value = Some(is_suspended);
        match activity.trim().to_ascii_lowercase().as_str() {
            "all" => Some(Self { retention: value, webhooks: value }),
            "retention" => Some(Self::of_retention(is_suspended)),
            "webhooks" => Some(Self { retention: None, webhooks: value }),
            _ => None,
        }
    }

    /// Returns the command for a partition, queue or stream group.
    #[must_use]
    pub const fn of_retention(is_suspended: bool) -> Self {
        Self { retention: Some(is_suspended), webhooks: None }
    }

    /// Encodes the log entry.
    #[must_use]
    pub fn payload(self, stamp: Millis) -> Bytes {
        TAG.encode(stamp, &self, &[])
    }

    /// Returns `None` for any other entry.
    pub(crate) fn decode(payload: &[u8]) -> Option<Decoded<Self>> {
        TAG.decode(payload)
    }
}

/// Returns true if the entry suspends retention, false if it resumes it, and `None` for any other entry.
/// Advances the group's time `now`.
pub(crate) fn decode_retention(payload: &[u8], now: &mut Millis) -> Option<bool> {
    let entry = SuspensionChange::decode(payload)?;
    *now = entry.stamp.max(*now);
    entry.command.retention
}

/// Marks the snapshot of a partition, queue or stream group if its retention is suspended.
pub(crate) fn mark_snapshot(mut snapshot: Vec<u8>, is_suspended: bool) -> Vec<u8> {
    if is_suspended {
        snapshot.insert(0, TAG.tag);
    }
    snapshot
}

/// Returns true if the snapshot has the mark, and the snapshot without it.
pub(crate) fn split_mark(snapshot: &[u8]) -> (bool, &[u8]) {
    snapshot.strip_prefix(&[TAG.tag]).map_or((false, snapshot), |rest| (true, rest))
}
