//! The run-time override of `replication.copy_mib_per_second`.
//!
//! The override is a record outside the user's key space. It is therefore replicated like any write,
//! survives restarts and failovers, and does not disturb a member with an earlier release.

use std::time::Instant;

use bytes::Bytes;
use replication::command::{Change, Space};
use replication::{AckLevel, Position};

use super::ReplicaHandle;
use crate::view::View;
use crate::write::{Action, Condition, Write, WriteError};

fn key() -> Bytes {
    Space::Slots.key(b"copy-limit")
}

/// Returns the override in MiB/s, if there is one.
pub(crate) fn stored(view: &View) -> Option<u64> {
    stored_with_version(view).map(|(limit, _)| limit)
}

/// Returns the override in MiB/s with the version of its record, if there is one.
pub(crate) fn stored_with_version(view: &View) -> Option<(u64, Position)> {
    let record = view.get(&key()).ok()?.0?;
    Some((postcard::from_bytes(&record.value).ok()?, record.version))
}

impl ReplicaHandle {
    /// Sets or removes the override, on the primary, if its record satisfies `condition`.
    pub(crate) async fn set_copy_limit(
        &self,
        mib_per_second: Option<u64>,
        condition: Option<Condition>,
        deadline: Instant,
    ) -> Result<(), WriteError> {
        let change = match mib_per_second {
            Some(limit) => {
                let value = postcard::to_stdvec(&limit).expect("a number is always serializable");
                let value = value.into();
                Change::Put { key: key(), value, content_type: None, expires_at_ms: None }
            }
            None => Change::Delete { key: key() },
        };
        let write = Write {
            compares: condition.into_iter().map(|condition| (key(), condition)).collect(),
            action: Action::Apply(vec![change]),
            request: None,
            ack: AckLevel::Quorum,
            slot: None,
        };
        self.write(write, deadline).await.map(drop)
    }
}
