//! The compact form of hashes, lists, sets and sorted sets, in which a collection is one record.
//!
//! The content type names the type. The value is a RESP2 array of bulk strings: the elements, the
//! fields and values in turn, or the members and scores in turn. The REST API can write it too.

use bytes::{Buf as _, Bytes};

use super::Type;
use crate::error::Error;
use crate::reply::{write_bulk, write_number};
use crate::request::{LINE_END, parse_header};

/// The usual size of the header and the line ends of a short item.
pub(super) const ITEM_FRAMING_BYTES: usize = 8;
const MIN_ITEM_BYTES: usize = b"$0\r\n\r\n".len();

/// The type of a collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CollectionType {
    /// Fields with values.
    Hash,
    /// Elements in order.
    List,
    /// Distinct members.
    Set,
    /// Distinct members with scores.
    SortedSet,
}

/// A collection that was read through the REST API.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredCollection {
    /// The type that the content type announces.
    pub collection_type: CollectionType,
    /// The elements, the fields and values in turn, or the members and scores in turn.
    pub items: Vec<Bytes>,
}

impl StoredCollection {
    /// Returns `None` for a string, and for a value that is not what its content type announces.
    #[must_use]
    pub fn decode(content_type: &str, value: Bytes) -> Option<Self> {
        let collection_type = match Type::of_compact(content_type)? {
            Type::String | Type::Stream => return None,
            Type::Hash => CollectionType::Hash,
            Type::List => CollectionType::List,
            Type::Set => CollectionType::Set,
            Type::SortedSet => CollectionType::SortedSet,
        };
        let collection = Self { collection_type, items: decode(value)? };
        let is_complete = collection.items.len().is_multiple_of(collection.items_per_element());
        is_complete.then_some(collection)
    }

    /// Returns the items of each element: two in a hash or a sorted set, and otherwise one.
    pub fn elements(&self) -> std::slice::Chunks<'_, Bytes> {
        self.items.chunks(self.items_per_element())
    }

    const fn items_per_element(&self) -> usize {
        match self.collection_type {
            CollectionType::Hash | CollectionType::SortedSet => 2,
            CollectionType::List | CollectionType::Set => 1,
        }
    }
}

/// Returns the error for a record that the REST API has stored with the content type of a collection.
pub(super) fn malformed() -> Error {
    Error::generic("the stored value is not what its content type announces")
}

pub(crate) fn encode(items: &[Bytes]) -> Vec<u8> {
    let item_bytes = items.iter().map(|item| header_len(item.len()) + item.len() + LINE_END.len());
    let mut value = Vec::with_capacity(header_len(items.len()) + item_bytes.sum::<usize>());
    write_number(b'*', items.len(), &mut value);
    for item in items {
        write_bulk(b'$', item, &mut value);
    }
    value
}

/// Returns the size of the line that announces `len` items or bytes.
fn header_len(len: usize) -> usize {
    let digits = len.max(1).ilog10() as usize + 1;
    1 + digits + LINE_END.len()
}

/// Returns the items as slices of `value`, or `None` if it is not exactly one array of bulk strings.
pub(super) fn decode(mut value: Bytes) -> Option<Vec<Bytes>> {
    let count = take_length(&mut value, b'*')?;
    // The count is not trusted, so it reserves no more than the value can hold.
    let mut items = Vec::with_capacity(count.min(value.len() / MIN_ITEM_BYTES));
    for _ in 0..count {
        let len = take_length(&mut value, b'$')?;
        if len.saturating_add(LINE_END.len()) > value.len() {
            return None;
        }
        items.push(value.split_to(len));
        value.advance(LINE_END.len());
    }
    value.is_empty().then_some(items)
}

/// Removes a header line that starts with `marker`, and returns the length that it announces.
fn take_length(value: &mut Bytes, marker: u8) -> Option<usize> {
    if value.first() != Some(&marker) {
        return None;
    }
    let Ok(Some(header)) = parse_header(value, "stored") else { return None };
    value.advance(header.line_len);
    usize::try_from(header.number).ok()
}

/// Returns the items in pairs, unless one is left over.
pub(crate) fn paired(items: Vec<Bytes>) -> Option<impl Iterator<Item = (Bytes, Bytes)>> {
    if !items.len().is_multiple_of(2) {
        return None;
    }
    let mut items = items.into_iter();
    Some(std::iter::from_fn(move || items.next().zip(items.next())))
}
