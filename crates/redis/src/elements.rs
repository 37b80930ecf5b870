//! The stored form of large collections and of streams, version 1.
//!
//! The record at the user's key is a *header*. Every change of the elements rewrites it, so versions, TTLs, `WATCH`
//! and scans of keys treat the collection like any other key. Its content type is a NUL byte and the
//! name of the type, which no HTTP request can express. Its value is the format version, the id of
//! the collection, and an index that depends on the type.
//!
//! All other records are in the key space [`SPACE`]. Numbers in keys are big-endian.
//!
//! | Key | Value |
//! | --- | --- |
//! | `ec` | the last id that was assigned |
//! | `eo` id | the stored key of the header, which is the *owner* of the id |
//! | `eo` id start | the exclusive end of a *discarded range* of subkeys |
//! | `er` id subkey | an element, or a page of a tree; the first byte of the subkey is a tag |
//!
//! No element has the name of its collection in its key, so `RENAME` moves none. Deleting or
//! overwriting a header leaves the elements to the [`Sweep`](crate::Sweep).
//!
//! **Invariant:** a header and its owner record change in the same log entry.
//! **Invariant:** no id is assigned twice, and no subkey of a discarded range is written again.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use replication::Position;
use replication::command::Record;
use replication::digest::{Sum, of_record};

/// The first byte of every key that this module describes.
pub const SPACE: u8 = b'e';
/// The content type of a header is this prefix, followed by the name of the type.
pub const HEADER_TYPE_PREFIX: &str = "\0";
/// The key of the last id that was assigned. It is never deleted.
pub const COUNTER_KEY: &[u8] = b"ec";
/// The start of the keys of owner records and discarded ranges.
pub const OWNER_PREFIX: &[u8] = b"eo";
/// The start of the keys of elements and pages.
pub const RECORD_PREFIX: &[u8] = b"er";
const FORMAT_VERSION: u8 = 1;
/// The stored id of a collection that has never had a record besides its header.
const NO_ID: u64 = 0;
const ID_BYTES: usize = size_of::<u64>();

/// Returns whether a stored key is in [`SPACE`].
#[must_use]
pub fn is_in_space(key: &[u8]) -> bool {
    key.first() == Some(&SPACE)
}

/// Returns whether a stored key is that of a tree page, or of a record with root pages: a consumer group,
/// or the root of a stream's blocks. A command changes a small part of such a record, which is no element.
///
/// This item is internal to Quartet.
#[doc(hidden)]
#[inline]
#[must_use]
pub fn is_page_key(key: &[u8]) -> bool {
    key.starts_with(RECORD_PREFIX)
        && matches!(key.get(RECORD_PREFIX.len() + ID_BYTES), Some(b'p' | b'g' | b'r'))
}

/// Returns whether a record with this content type is a header, whose value is not the user's data.
#[must_use]
pub fn is_header_type(content_type: &str) -> bool {
    content_type.starts_with(HEADER_TYPE_PREFIX)
}

/// Returns whether `record` is a header.
#[must_use]
pub fn is_header(record: &Record) -> bool {
    Header::is_header(record)
}

/// Returns whether a stored key is that of a discarded range.
#[must_use]
pub fn is_discarded_range_key(key: &[u8]) -> bool {
    CollectionId::split_key(OWNER_PREFIX, key).is_some_and(|(_, start)| !start.is_empty())
}

/// Returns the part that an element adds to the checksum of a backup. `key` is the stored key of its
/// header.
#[must_use]
pub fn backup_digest(key: &[u8], subkey: &[u8], value: Bytes) -> Sum {
    let version = Position::default();
    let record = Record { version, expires_at_ms: None, content_type: None, value };
    of_record(&[key, subkey].concat(), &record)
}

/// The identity of a collection's records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CollectionId(pub(crate) u64);

impl CollectionId {
    /// The lowest id.
    pub const FIRST: Self = Self(1);

    /// Returns the id after this one.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// Returns the id in `record`, if that is a readable header with one.
    #[must_use]
    pub fn of_header(record: &Record) -> Option<Self> {
        if Header::is_header(record) { Header::decode(&record.value)?.id } else { None }
    }

    /// Returns the id whose owner record has `key`.
    #[must_use]
    pub fn of_owner_key(key: &[u8]) -> Option<Self> {
        let (id, rest) = Self::split_key(OWNER_PREFIX, key)?;
        rest.is_empty().then_some(id)
    }

    /// Returns the id in any key of [`SPACE`] except the counter's.
    #[must_use]
    pub fn of_key(key: &[u8]) -> Option<Self> {
        let split = Self::split_key(RECORD_PREFIX, key).or(Self::split_key(OWNER_PREFIX, key));
        split.map(|(id, _)| id)
    }

    /// Returns the id in the value of the counter.
    #[must_use]
    pub fn of_counter(value: &[u8]) -> Option<Self> {
        Some(Self(u64::from_be_bytes(value.try_into().ok()?)))
    }

    /// Returns the value of the counter after it has assigned this id.
    #[must_use]
    pub fn counter_value(self) -> Bytes {
        Bytes::copy_from_slice(&self.0.to_be_bytes())
    }

    /// Returns the value of a header with this id in place of its own, or `None` if it is unreadable.
    #[must_use]
    pub fn assign_to(self, header: &Bytes) -> Option<Bytes> {
        Some(Header { id: Some(self), ..Header::decode(header)? }.encode())
    }

    /// Splits a key that starts with `prefix` into the id and the rest.
    pub(crate) fn split_key<'a>(prefix: &[u8], key: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (id, rest) = key.strip_prefix(prefix)?.split_first_chunk()?;
        Some((Self(u64::from_be_bytes(*id)), rest))
    }

    /// Returns the key of its owner record.
    #[must_use]
    pub fn owner_key(self) -> Bytes {
        self.key(OWNER_PREFIX, &[])
    }

    pub(crate) fn discarded_range_key(self, start: &[u8]) -> Bytes {
        self.key(OWNER_PREFIX, start)
    }

    /// Returns the key of one of its records.
    #[must_use]
    pub fn record_key(self, subkey: &[u8]) -> Bytes {
        self.key(RECORD_PREFIX, subkey)
    }

    /// Returns the subkey of a result of [`Self::record_key`], or the start in the key of a discarded
    /// range.
    ///
    /// # Panics
    ///
    /// Panics if `key` is too short to have an id.
    pub fn subkey(key: &Bytes) -> Bytes {
        key.slice(RECORD_PREFIX.len() + ID_BYTES..)
    }

    /// Like [`Self::subkey`]. It saves the allocation with which two values would share the key.
    pub(crate) fn into_subkey(mut key: Bytes) -> Bytes {
        key.advance(RECORD_PREFIX.len() + ID_BYTES);
        key
    }

    fn key(self, prefix: &[u8], rest: &[u8]) -> Bytes {
        let mut key = BytesMut::with_capacity(prefix.len() + ID_BYTES + rest.len());
        key.put_slice(prefix);
        key.put_u64(self.0);
        key.put_slice(rest);
        key.freeze()
    }
}

/// The value of a header.
pub(crate) struct Header {
    pub(crate) id: Option<CollectionId>,
    pub(crate) index: Bytes,
}

impl Header {
    pub(crate) fn is_header(record: &Record) -> bool {
        record.content_type.as_deref().is_some_and(is_header_type)
    }

    /// Returns `None` for a value that is not a header of a known version.
    pub(crate) fn decode(value: &Bytes) -> Option<Self> {
        let (id, index) = value.strip_prefix(&[FORMAT_VERSION])?.split_first_chunk()?;
        let id = u64::from_be_bytes(*id);
        Some(Self { id: (id != NO_ID).then_some(CollectionId(id)), index: value.slice_ref(index) })
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut value = BytesMut::with_capacity(1 + ID_BYTES + self.index.len());
        value.put_u8(FORMAT_VERSION);
        value.put_u64(self.id.map_or(NO_ID, |id| id.0));
        value.put_slice(&self.index);
        value.freeze()
    }
}
