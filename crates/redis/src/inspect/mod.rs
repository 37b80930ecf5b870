//! Reads collections and streams for the REST API, without a connection or a command.
//!
//! Keys are those of the REST API, which start with the [prefix](crate::database_prefix) of their
//! database. The caller checks permissions. A [`Store`] must not change during a call.

mod changes;
mod entry_store;
mod page;
mod replay;
mod stream;
#[cfg(test)]
mod tests;
mod value;

use std::sync::Arc;

use bytes::Bytes;

pub use self::changes::{ElementChanges, EntryChanges};
pub use self::page::{ElementPage, PageError, PageLimits, read_page};
pub use self::replay::CollectionCopy;
pub use self::stream::{GroupSummary, StreamSummary};
pub use self::value::{compact_content_type, read_compact_value};
use crate::ITEM_BYTES;
use crate::access::{Access, Context};
use crate::collections::{Entry, Pair, Type};
use crate::database::{database_of, database_prefix};
use crate::keyspace::{Keyspace, Store};
use crate::number::score_text;
use crate::resources::Resources;

/// An element of any type. It has the parts that its type has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Element {
    /// The position in a list.
    pub index: Option<usize>,
    /// The ID of a stream entry.
    pub id: Option<String>,
    /// The field of a hash.
    pub field: Option<Bytes>,
    /// The member of a set or a sorted set.
    pub member: Option<Bytes>,
    /// The value in a hash or a list.
    pub value: Option<Bytes>,
    /// The score in a sorted set, as `ZSCORE` prints it.
    pub score: Option<String>,
    /// The names and values of the fields of a stream entry.
    pub fields: Vec<(Bytes, Bytes)>,
}

impl Element {
    /// Returns an element of a hash, a set or a sorted set with only its field or member.
    fn named(collection_type: Type, name: Bytes) -> Self {
        if collection_type == Type::Hash {
            Self { field: Some(name), ..Self::default() }
        } else {
            Self { member: Some(name), ..Self::default() }
        }
    }

    /// Returns an element of a hash or a set.
    fn of_pair(collection_type: Type, pair: Pair) -> Self {
        let value = (collection_type == Type::Hash).then_some(pair.value);
        Self { value, ..Self::named(collection_type, pair.field) }
    }

    fn of_scored(entry: Entry) -> Self {
        let score = Some(score_text(entry.score));
        Self { member: Some(entry.member), score, ..Self::default() }
    }

    /// Returns the size that counts against the limit of a page or an event.
    fn bytes(&self) -> usize {
        let parts = [&self.field, &self.member, &self.value];
        let part_bytes: usize = parts.into_iter().flatten().map(Bytes::len).sum();
        let field_bytes: usize =
            self.fields.iter().map(|(name, value)| name.len() + value.len() + ITEM_BYTES).sum();
        part_bytes + field_bytes + ITEM_BYTES
    }
}

/// Returns the name of the type of a [header](crate::elements), or `None` for another content type.
#[must_use]
pub fn header_type_name(content_type: &str) -> Option<&'static str> {
    Type::of_header(content_type).map(Type::name)
}

/// Calls `read` with the database of `key` and its name there. Returns `None` if no database has it.
fn in_database_of<T>(
    store: &mut dyn Store,
    key: &[u8],
    read: impl FnOnce(&mut Keyspace<'_>, &Bytes) -> T,
) -> Option<T> {
    let database = database_of(key)?;
    let name = Bytes::copy_from_slice(&key[database_prefix(database).len()..]);
    let context = Context { database, access: Access::new(true, false, &[]), ..Context::default() };
    let clock = || unreachable!("a read without a deadline does not use the clock");
    let resources = Resources::new(Arc::new(clock), 0);
    Some(read(&mut Keyspace::new(store, &resources, Arc::new(context)), &name))
}
