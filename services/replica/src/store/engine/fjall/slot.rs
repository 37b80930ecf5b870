//! The unit of the write-back table, and its encoding in fjall.

use std::sync::Arc;

use bytes::Bytes;
use replication::Position;
use replication::command::Record;

use super::metadata::META;
use super::{EXPIRY, encode, encode_record};
use crate::store::engine::{Footprint, Result};

/// The memory of a slot besides its key and value: itself, its allocations and its index entries.
pub(super) const OVERHEAD_BYTES: u64 = 320;

/// One immutable version of a key. The hash index and the ordered index share it.
pub(super) struct Slot {
    pub(super) key: Box<[u8]>,
    /// `None` if the key is absent.
    pub(super) record: Option<Record>,
    /// `None` if the key is absent, or is one of the engine's own.
    pub(super) footprint: Option<Footprint>,
}

impl Slot {
    /// Copies the record, because a slice would keep a whole buffer of the log in memory.
    pub(super) fn copied(key: &[u8], record: &Record, footprint: Footprint) -> Arc<Self> {
        let record = Record {
            version: record.version,
            expires_at_ms: record.expires_at_ms,
            content_type: record.content_type.clone(),
            value: Bytes::copy_from_slice(&record.value),
        };
        Arc::new(Self { key: key.into(), record: Some(record), footprint: Some(footprint) })
    }

    /// Wraps the result of a read from fjall.
    pub(super) fn stored(key: &[u8], record: Option<Record>) -> Arc<Self> {
        let footprint = record.as_ref().map(|record| Footprint::of(key, record));
        Arc::new(Self { key: key.into(), record, footprint })
    }

    pub(super) fn absent(key: &[u8]) -> Arc<Self> {
        Self::stored(key, None)
    }

    /// Creates an entry of the expiry index.
    pub(super) fn expiry(index_key: &[u8], version: Position) -> Arc<Self> {
        let record = Some(bare_record(version, Bytes::new()));
        Arc::new(Self { key: index_key.into(), record, footprint: None })
    }

    /// Creates the slot of a key that starts with [`META`].
    pub(super) fn metadata(key: &[u8], value: Vec<u8>) -> Arc<Self> {
        let record = Some(bare_record(Position::default(), value.into()));
        Arc::new(Self { key: key.into(), record, footprint: None })
    }

    /// Returns the size of the key, the value and the content type.
    pub(super) fn bytes(&self) -> u64 {
        let record_bytes = self.record.as_ref().map_or(0, |record| {
            record.value.len() + record.content_type.as_ref().map_or(0, String::len)
        });
        (self.key.len() + record_bytes) as u64
    }

    /// Returns the value for fjall, or `None` for a tombstone.
    pub(super) fn encode(&self) -> Option<Vec<u8>> {
        let record = self.record.as_ref()?;
        Some(if self.key.starts_with(&[EXPIRY]) {
            encode(&record.version)
        } else if self.key.starts_with(META) {
            record.value.to_vec()
        } else {
            encode_record(record)
        })
    }
}

/// The inverse of [`Slot::encode`].
pub(super) fn decode(key: &[u8], value: &[u8]) -> Result<Record> {
    Ok(if key.starts_with(&[EXPIRY]) {
        bare_record(postcard::from_bytes(value)?, Bytes::new())
    } else if key.starts_with(META) {
        bare_record(Position::default(), Bytes::copy_from_slice(value))
    } else {
        postcard::from_bytes(value)?
    })
}

const fn bare_record(version: Position, value: Bytes) -> Record {
    Record { version, expires_at_ms: None, content_type: None, value }
}
