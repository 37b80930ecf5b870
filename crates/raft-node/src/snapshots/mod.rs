//! The snapshot file format, and the log entries that belong to a snapshot.
//!
//! [`load`] reads a group's snapshot and log at startup, and [`download`] fetches the leader's
//! snapshot. [`retained`] determines which entries below a snapshot are still needed, and
//! [`backfill`] fetches the missing ones from peers. [`log_pins`] keeps further entries for archivers.

pub(crate) mod backfill;
pub(crate) mod compaction;
pub(crate) mod download;
pub(crate) mod load;
pub(crate) mod log_pins;
mod remaining;
pub(crate) mod retained;

use std::io::{self, Write};
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use consensus::Membership;

use crate::state_machine::{RestoreError, SnapshotData};

/// The contents of a snapshot file: the membership at the snapshot's index, then the encoded state
/// machine.
pub(crate) struct SnapshotFile {
    pub(crate) membership: Arc<Membership>,
    pub(crate) machine: SnapshotData,
}

impl SnapshotFile {
    /// Writes the length-prefixed membership that precedes the state machine.
    pub(crate) fn write_header(membership: &Membership, to: &mut dyn Write) -> io::Result<()> {
        let membership = membership.encode();
        let len = u32::try_from(membership.len()).expect("a membership is smaller than 4 GiB");
        to.write_all(&len.to_le_bytes())?;
        to.write_all(&membership)
    }

    /// Returns the encoded state machine of a snapshot file that is in memory.
    pub(crate) fn without_header(mut file: Bytes) -> Option<Bytes> {
        let len = file.try_get_u32_le().ok()? as usize;
        (len <= file.len()).then(|| file.split_off(len))
    }

    pub(crate) fn decode(mut data: SnapshotData) -> Result<Self, RestoreError> {
        let malformed = || RestoreError { reason: "the membership is malformed".to_owned() };
        let mut prefix = data.take(size_of::<u32>()).map_err(RestoreError::unreadable)?;
        let len = prefix.try_get_u32_le().map_err(|_| malformed())? as usize;
        let encoded = data.take(len).map_err(RestoreError::unreadable)?;
        if encoded.len() != len {
            return Err(malformed());
        }
        let membership = Membership::decode(&encoded).ok_or_else(malformed)?;
        Ok(Self { membership: Arc::new(membership), machine: data })
    }
}
