//! The unit of the write-back table, and its encoding in fjall.

use std::sync::Arc;

use bytes::{Buf as _, BufMut as _, Bytes};
use redis::elements::CollectionId;
use replication::command::Record;
use replication::digest::{Sum, of_record};
use replication::{Epoch, Index, Position};

use super::metadata::META;
use super::{EXPIRY, encode, encode_record};
use crate::store::engine::{Footprint, Result};

/// The memory of a slot besides its key and value: its header, its reference counts and an index entry.
pub(super) const OVERHEAD_BYTES: u64 = 176;

const HAS_RECORD: u8 = 1;
const HAS_SUM: u8 = 1 << 1;
const HAS_EXPIRY: u8 = 1 << 2;
const HAS_CONTENT_TYPE: u8 = 1 << 3;

/// The fields of a slot that have a fixed size.
#[derive(Default)]
struct Header {
    flags: u8,
    key_len: usize,
    content_type_len: usize,
    version: Position,
    expires_at_ms: u64,
    sum: Sum,
}

impl Header {
    const BYTES: usize = 49;

    fn write(&self, output: &mut Vec<u8>) {
        output.put_u8(self.flags);
        output.put_u32_le(self.key_len as u32);
        output.put_u32_le(self.content_type_len as u32);
        output.put_u64_le(self.version.epoch.0);
        output.put_u64_le(self.version.index.0);
        output.put_u64_le(self.expires_at_ms);
        output.put_u128_le(self.sum.0);
    }

    #[inline]
    fn read(slot: &[u8]) -> Self {
        let mut input = &slot[..Self::BYTES];
        Self {
            flags: input.get_u8(),
            key_len: input.get_u32_le() as usize,
            content_type_len: input.get_u32_le() as usize,
            version: Position {
                epoch: Epoch(input.get_u64_le()),
                index: Index(input.get_u64_le()),
            },
            expires_at_ms: input.get_u64_le(),
            sum: Sum(input.get_u128_le()),
        }
    }

    const fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    fn expiry(&self) -> Option<u64> {
        self.has(HAS_EXPIRY).then_some(self.expires_at_ms)
    }
}

/// One immutable version of a key. The hash index and the ordered index share it.
///
/// One allocation holds the [`Header`], the key, the content type and the value, because misses of the
/// CPU cache are most of the cost of a lookup.
#[derive(Clone)]
pub(super) struct Slot(Arc<[u8]>);

impl Slot {
    /// `sum` is the record's share of the state digest. The engine's own records have none.
    fn new(key: &[u8], record: Option<&Record>, sum: Option<Sum>) -> Self {
        let mut header = Header { key_len: key.len(), ..Header::default() };
        let mut content_type: &[u8] = &[];
        let mut value: &[u8] = &[];
        if let Some(record) = record {
            header.flags |= HAS_RECORD;
            header.version = record.version;
            value = &record.value;
            if let Some(at_ms) = record.expires_at_ms {
                header.flags |= HAS_EXPIRY;
                header.expires_at_ms = at_ms;
            }
            if let Some(text) = &record.content_type {
                header.flags |= HAS_CONTENT_TYPE;
                header.content_type_len = text.len();
                content_type = text.as_bytes();
            }
        }
        if let Some(sum) = sum {
            header.flags |= HAS_SUM;
            header.sum = sum;
        }
        let len = Header::BYTES + key.len() + content_type.len() + value.len();
        let mut bytes = Vec::with_capacity(len);
        header.write(&mut bytes);
        bytes.put_slice(key);
        bytes.put_slice(content_type);
        bytes.put_slice(value);
        Self(bytes.into())
    }

    /// Copies the record, because a slice would keep a whole buffer of the log in memory.
    pub(super) fn copied(key: &[u8], record: &Record, footprint: Footprint) -> Self {
        Self::new(key, Some(record), Some(footprint.sum))
    }

    /// Copies the result of a read from fjall.
    pub(super) fn stored(key: &[u8], record: Option<&Record>) -> Self {
        Self::new(key, record, record.map(|record| of_record(key, record)))
    }

    pub(super) fn absent(key: &[u8]) -> Self {
        Self::new(key, None, None)
    }

    /// Creates an entry of the expiry index.
    pub(super) fn expiry(index_key: &[u8], version: Position) -> Self {
        Self::new(index_key, Some(&bare_record(version, Bytes::new())), None)
    }

    /// Creates the slot of a key that starts with [`META`].
    pub(super) fn metadata(key: &[u8], value: Vec<u8>) -> Self {
        Self::new(key, Some(&bare_record(Position::default(), value.into())), None)
    }

    pub(super) fn key(&self) -> &[u8] {
        let key_len = (&self.0[1..]).get_u32_le() as usize;
        &self.0[Header::BYTES..][..key_len]
    }

    pub(super) fn has_record(&self) -> bool {
        self.0[0] & HAS_RECORD != 0
    }

    pub(super) fn has_footprint(&self) -> bool {
        self.0[0] & HAS_SUM != 0
    }

    /// Returns `None` if the key is absent. The value shares the slot's memory.
    pub(super) fn into_record(self) -> Option<Record> {
        let header = Header::read(&self.0);
        if !header.has(HAS_RECORD) {
            return None;
        }
        let key_end = Header::BYTES + header.key_len;
        let value_start = key_end + header.content_type_len;
        let read_content_type =
            || String::from_utf8_lossy(&self.0[key_end..value_start]).into_owned();
        let content_type = header.has(HAS_CONTENT_TYPE).then(read_content_type);
        let mut value = Bytes::from_owner(self.0);
        value.advance(value_start);
        Some(Record {
            version: header.version,
            expires_at_ms: header.expiry(),
            content_type,
            value,
        })
    }

    pub(super) fn record(&self) -> Option<Record> {
        self.clone().into_record()
    }

    /// Returns `None` if the key is absent, or is one of the engine's own.
    pub(super) fn footprint(&self) -> Option<Footprint> {
        let header = Header::read(&self.0);
        if !header.has(HAS_SUM) {
            return None;
        }
        // The header of a collection always has a content type.
        let collection = if header.has(HAS_CONTENT_TYPE) {
            CollectionId::of_header(&self.record()?)
        } else {
            None
        };
        let bytes = self.bytes() - header.content_type_len as u64;
        Some(Footprint { sum: header.sum, bytes, expires_at_ms: header.expiry(), collection })
    }

    /// Returns the size of the key, the value and the content type.
    pub(super) fn bytes(&self) -> u64 {
        (self.0.len() - Header::BYTES) as u64
    }

    /// Returns the value for fjall, or `None` for a tombstone.
    pub(super) fn encode(&self) -> Option<Vec<u8>> {
        let record = self.record()?;
        Some(if self.key().starts_with(&[EXPIRY]) {
            encode(&record.version)
        } else if self.key().starts_with(META) {
            record.value.to_vec()
        } else {
            encode_record(&record)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_keeps_every_field_and_distinguishes_empty_from_absent() {
        let version = Position { epoch: Epoch(3), index: Index(u64::MAX) };
        for content_type in [None, Some(""), Some("text/plain; name=é")] {
            for expires_at_ms in [None, Some(0), Some(u64::MAX)] {
                for value in ["", "value"] {
                    let content_type = content_type.map(str::to_owned);
                    let record =
                        Record { version, expires_at_ms, content_type, value: value.into() };
                    let slot = Slot::stored(b"key", Some(&record));
                    let expected = Footprint::of(b"key", &record);
                    let footprint = slot.footprint().unwrap();
                    assert_eq!(footprint.sum, expected.sum);
                    assert_eq!(footprint.bytes, expected.bytes);
                    assert_eq!(footprint.expires_at_ms, expires_at_ms);
                    assert_eq!(slot.key(), b"key");
                    assert_eq!(slot.record(), Some(record));
                }
            }
        }
        assert_eq!(Slot::absent(b"key").record(), None);
    }
}
