//! Pages of the elements of a collection or a stream.
//!
//! A cursor is a place in the order of the elements, which is the same in both stored forms. An element
//! that stays unchanged throughout a listing therefore appears exactly once, even if the collection is
//! converted meanwhile. A list has no such order, and its cursor is an index.

use std::ops::ControlFlow::{self, Break, Continue};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::stream::{self, StreamSummary};
use super::{Element, in_database_of};
use crate::collections::{Dictionary, Entry, List, SortedSet, Type};
use crate::error::Error;
use crate::keyspace::{Keyspace, Store};
use crate::{MAX_REPLY_BYTES, MAX_VALUE_BYTES};

/// The cursor of a sorted set has at most this many bytes of a member.
const MAX_CURSOR_MEMBER_BYTES: usize = 256;
/// One read of a sorted set can return this many members of [`MAX_VALUE_BYTES`].
const MAX_LONG_MEMBERS: usize = MAX_REPLY_BYTES / MAX_VALUE_BYTES - 1;

/// The size at which a page ends.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct PageLimits {
    pub elements: usize,
    /// The last element of a page may exceed it.
    pub bytes: usize,
}

impl PageLimits {
    /// `elements` must be at least 1.
    #[must_use]
    pub const fn new(elements: usize, bytes: usize) -> Self {
        Self { elements, bytes }
    }
}

/// One page of elements.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct ElementPage {
    /// The name that `TYPE` reports.
    pub type_name: &'static str,
    /// The number of elements in the whole collection.
    pub length: usize,
    pub elements: Vec<Element>,
    /// The size of `elements`, as it counts against the limit.
    pub bytes: usize,
    /// The cursor of the next page, if more elements follow.
    pub cursor: Option<Vec<u8>>,
    pub stream: Option<StreamSummary>,
}

/// The reason why a page cannot be read.
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PageError {
    /// The key is a string, or does not exist.
    NotCollection,
    /// The cursor is not one of this type of collection.
    InvalidCursor,
    /// The store has failed, or the collection is malformed.
    Unreadable(Error),
}

impl From<Error> for PageError {
    fn from(error: Error) -> Self {
        Self::Unreadable(error)
    }
}

/// The start of a page. Clients hold it across an upgrade, so add variants only at the end.
#[derive(Serialize, Deserialize)]
pub(super) enum Cursor {
    /// The subkey of the first field or member.
    Dictionary(Vec<u8>),
    Index(usize),
    /// A lower bound of the score and the member. The member is a prefix, and `skip` counts the
    /// earlier members that it does not exclude.
    Score {
        score: f64,
        member: Vec<u8>,
        skip: usize,
    },
    /// The two parts of the ID of the last entry of the previous page.
    StreamId(u64, u64),
}

/// A page that is being filled.
pub(super) struct PageBuilder {
    pub(super) page: ElementPage,
    pub(super) limits: PageLimits,
}

impl PageBuilder {
    const fn is_full(&self) -> bool {
        self.page.elements.len() >= self.limits.elements || self.page.bytes > self.limits.bytes
    }

    pub(super) fn push(&mut self, element: Element) {
        self.page.bytes += element.bytes();
        self.page.elements.push(element);
    }

    pub(super) fn continue_at(&mut self, cursor: &Cursor) {
        self.page.cursor = Some(postcard::to_stdvec(cursor).expect("a cursor is serializable"));
    }

    /// Adds an element, or makes it the start of the next page.
    fn offer(&mut self, element: Element, cursor: impl FnOnce() -> Cursor) -> ControlFlow<()> {
        if self.is_full() {
            self.continue_at(&cursor());
            return Break(());
        }
        self.push(element);
        Continue(())
    }
}

/// Reads the page of the collection or stream at `key` that starts at `cursor`.
pub fn read_page(
    store: &mut dyn Store,
    key: &[u8],
    cursor: Option<&[u8]>,
    limits: PageLimits,
) -> Result<ElementPage, PageError> {
    let cursor = cursor.map(decode_cursor).transpose()?;
    let read = |keyspace: &mut Keyspace<'_>, name: &Bytes| {
        let record = keyspace.get(name)?.ok_or(PageError::NotCollection)?;
        let collection_type = Type::of(&record);
        let page = ElementPage { type_name: collection_type.name(), ..ElementPage::default() };
        let mut builder = PageBuilder { page, limits };
        match collection_type {
            Type::String => return Err(PageError::NotCollection),
            Type::Hash | Type::Set => {
                read_dictionary(keyspace, name, collection_type, cursor, &mut builder)?;
            }
            Type::List => read_list(keyspace, name, cursor.as_ref(), &mut builder)?,
            Type::SortedSet => read_sorted_set(keyspace, name, cursor, &mut builder)?,
            Type::Stream => stream::read_entries(keyspace, name, cursor.as_ref(), &mut builder)?,
        }
        Ok(builder.page)
    };
    in_database_of(store, key, read).unwrap_or(Err(PageError::NotCollection))
}

fn decode_cursor(cursor: &[u8]) -> Result<Cursor, PageError> {
    match postcard::take_from_bytes(cursor) {
        Ok((cursor, [])) => Ok(cursor),
        Ok(_) | Err(_) => Err(PageError::InvalidCursor),
    }
}

fn read_dictionary(
    keyspace: &mut Keyspace<'_>,
    name: &Bytes,
    collection_type: Type,
    cursor: Option<Cursor>,
    builder: &mut PageBuilder,
) -> Result<(), PageError> {
    let start = match cursor {
        None => None,
        Some(Cursor::Dictionary(subkey)) if Dictionary::is_subkey(&subkey) => Some(subkey),
        Some(_) => return Err(PageError::InvalidCursor),
    };
    let dictionary = Dictionary::open(keyspace, name, collection_type)?;
    builder.page.length = dictionary.len();

    // A single page needs no cursor, so it keeps the order in which a small hash was written.
    let fits = dictionary.len() <= builder.limits.elements
        && dictionary.content_bytes() <= builder.limits.bytes;
    if start.is_none() && fits {
        for pair in dictionary.all(keyspace)? {
            builder.push(Element::of_pair(collection_type, pair));
        }
        return Ok(());
    }
    let limit = builder.limits.elements + 1;
    dictionary.visit_by_subkey(keyspace, start.as_deref(), limit, |subkey, pair| {
        let element = Element::of_pair(collection_type, pair);
        builder.offer(element, || Cursor::Dictionary(subkey.to_vec()))
    })?;
    Ok(())
}

fn read_list(
    keyspace: &mut Keyspace<'_>,
    name: &Bytes,
    cursor: Option<&Cursor>,
    builder: &mut PageBuilder,
) -> Result<(), PageError> {
    let list = List::open(keyspace, name)?;
    let mut index = match cursor {
        None => 0,
        Some(Cursor::Index(index)) => list.len().min(*index),
        Some(_) => return Err(PageError::InvalidCursor),
    };
    builder.page.length = list.len();
    let end = list.len().min(index + builder.limits.elements);
    for value in list.range_within(keyspace, index..end, builder.limits.bytes)? {
        builder.push(Element { index: Some(index), value: Some(value), ..Element::default() });
        index += 1;
    }
    if index < list.len() {
        builder.continue_at(&Cursor::Index(index));
    }
    Ok(())
}

fn read_sorted_set(
    keyspace: &mut Keyspace<'_>,
    name: &Bytes,
    cursor: Option<Cursor>,
    builder: &mut PageBuilder,
) -> Result<(), PageError> {
    let mut set = SortedSet::open(keyspace, name)?;
    let mut rank = match cursor {
        None => 0,
        Some(Cursor::Score { score, member, skip }) if !score.is_nan() => {
            let bound = Entry { member: member.into(), score };
            set.rank(keyspace, &bound)?.saturating_add(skip)
        }
        Some(_) => return Err(PageError::InvalidCursor),
    };
    builder.page.length = set.len();
    let is_small = set.element_bytes() <= builder.limits.bytes;
    let step = if is_small { builder.limits.elements + 1 } else { MAX_LONG_MEMBERS };
    while rank < set.len() {
        let entries = match set.range(keyspace, rank..set.len().min(rank + step)) {
            Err(error) if error.needs_budget => set.range(keyspace, rank..rank + 1)?,
            entries => entries?,
        };
        for entry in entries {
            if builder.is_full() {
                let member = entry.member.slice(..entry.member.len().min(MAX_CURSOR_MEMBER_BYTES));
                let bound = Entry { member, score: entry.score };
                let skip = rank.saturating_sub(set.rank(keyspace, &bound)?);
                let member = bound.member.to_vec();
                builder.continue_at(&Cursor::Score { score: bound.score, member, skip });
                return Ok(());
            }
            builder.push(Element::of_scored(entry));
            rank += 1;
        }
    }
    Ok(())
}
