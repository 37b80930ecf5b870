//! The type of a key, which the content type of its record names.

use replication::command::Record;

use crate::elements::HEADER_TYPE_PREFIX;

/// The content type of a compact collection is this prefix, followed by the name of its type.
pub(crate) const CONTENT_TYPE_PREFIX: &str = "application/vnd.quartet.redis-";

/// The type of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Type {
    String,
    Hash,
    List,
    Set,
    SortedSet,
    Stream,
}

impl Type {
    const COLLECTIONS: [Self; 5] =
        [Self::Hash, Self::List, Self::Set, Self::SortedSet, Self::Stream];

    /// Returns the name that `TYPE` reports, which is also part of the stored content type.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Hash => "hash",
            Self::List => "list",
            Self::Set => "set",
            Self::SortedSet => "zset",
            Self::Stream => "stream",
        }
    }

    /// A record with any other content type, or with none, is a string.
    pub(crate) fn of(record: &Record) -> Self {
        let content_type = record.content_type.as_deref().unwrap_or_default();
        Self::of_header(content_type)
            .or_else(|| Self::of_compact(content_type))
            .unwrap_or(Self::String)
    }

    pub(crate) fn of_header(content_type: &str) -> Option<Self> {
        Self::of_name(content_type.strip_prefix(HEADER_TYPE_PREFIX)?)
    }

    /// A stream always has a header.
    pub(crate) fn of_compact(content_type: &str) -> Option<Self> {
        let name = content_type.strip_prefix(CONTENT_TYPE_PREFIX)?;
        Self::of_name(name).filter(|found| *found != Self::Stream)
    }

    fn of_name(name: &str) -> Option<Self> {
        Self::COLLECTIONS.into_iter().find(|candidate| candidate.name() == name)
    }
}
