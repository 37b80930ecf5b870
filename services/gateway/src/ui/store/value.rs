//! The value of a key: a string, or a collection as a table.

use api::replica::{CollectionKind, Item};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use maud::{Html, html};
use redis::{CollectionType, StoredCollection};

use crate::ui::format;
use crate::ui::notation::escaped;

pub(super) enum Value {
    String(Bytes),
    Collection(StoredCollection),
    /// A large collection or a stream, whose item has no value.
    Paged(CollectionKind),
    /// The value was not read, because it or another one on its page is too large.
    Omitted,
}

/// An element of a collection, with its position.
pub(super) struct Row<'a> {
    pub(super) index: usize,
    pub(super) items: &'a [Bytes],
}

/// The words for the parts of one type of collection.
struct Terms {
    type_name: &'static str,
    element: &'static str,
    elements: &'static str,
    columns: &'static [&'static str],
}

fn terms(kind: CollectionKind) -> Terms {
    let of_members =
        |type_name, columns| Terms { type_name, element: "member", elements: "members", columns };
    match kind {
        CollectionKind::Hash => Terms {
            type_name: "hash",
            element: "field",
            elements: "fields",
            columns: &["Field", "Value"],
        },
        CollectionKind::List => Terms {
            type_name: "list",
            element: "element",
            elements: "elements",
            columns: &["Index", "Element"],
        },
        CollectionKind::Stream => Terms {
            type_name: "stream",
            element: "entry",
            elements: "entries",
            columns: &["ID", "Fields"],
        },
        CollectionKind::SortedSet => of_members("sorted set", &["Member", "Score"]),
        _ => of_members(kind.as_str(), &["Member"]),
    }
}

pub(super) const fn kind_of(collection: &StoredCollection) -> CollectionKind {
    match collection.collection_type {
        CollectionType::Hash => CollectionKind::Hash,
        CollectionType::Set => CollectionKind::Set,
        CollectionType::SortedSet => CollectionKind::SortedSet,
        _ => CollectionKind::List,
    }
}

/// Returns the bytes of a JSON field and of its twin in base64.
pub(super) fn decoded(text: Option<&str>, base64: Option<&str>) -> Bytes {
    match (text, base64) {
        (Some(text), _) => Bytes::copy_from_slice(text.as_bytes()),
        (None, Some(encoded)) => BASE64.decode(encoded).unwrap_or_default().into(),
        (None, None) => Bytes::new(),
    }
}

impl Value {
    pub(super) fn of(item: &Item) -> Self {
        let content_type = item.content_type.as_deref().unwrap_or_default();
        if let Some(kind) = CollectionKind::of_omitted(content_type) {
            return Self::Paged(kind);
        }
        if item.value.is_none() && item.value_base64.is_none() {
            return Self::Omitted;
        }
        let bytes = decoded(item.value.as_deref(), item.value_base64.as_deref());
        match StoredCollection::decode(content_type, bytes.clone()) {
            Some(collection) => Self::Collection(collection),
            None => Self::String(bytes),
        }
    }

    pub(super) fn type_name(&self) -> &'static str {
        match self {
            Self::String(_) => "string",
            Self::Collection(collection) => terms(kind_of(collection)).type_name,
            Self::Paged(kind) => terms(*kind).type_name,
            Self::Omitted => "large value",
        }
    }

    /// `12 B`, `3 fields`. Only a page of elements has the size of a paged value.
    pub(super) fn size(&self) -> Option<String> {
        match self {
            Self::String(bytes) => Some(format::bytes(bytes.len() as u64)),
            Self::Collection(collection) => {
                Some(length(kind_of(collection), collection.elements().len() as u64))
            }
            Self::Paged(_) | Self::Omitted => None,
        }
    }
}

/// `3 fields`, `1 entry`.
pub(super) fn length(kind: CollectionKind, length: u64) -> String {
    let Terms { element, elements, .. } = terms(kind);
    format!("{} {}", format::count(length), if length == 1 { element } else { elements })
}

/// Returns a value as text. One that is not UTF-8 is written in the notation of keys.
pub(super) fn text(bytes: &[u8]) -> String {
    str::from_utf8(bytes).map_or_else(|_| escaped(bytes), str::to_owned)
}

pub(super) fn rows(collection: &StoredCollection) -> impl Iterator<Item = Row<'_>> {
    collection.elements().enumerate().map(|(index, items)| Row { index, items })
}

/// Renders some elements of a collection. `id` must be unique on the page.
pub(super) fn table(id: &str, kind: CollectionKind, rows: &[Row<'_>]) -> Html {
    let cell = |row: &Row<'_>, column: usize, item: &[u8]| {
        // Clients address the fields of a hash and the members of a set by their exact names.
        let is_name = column == 0 && kind != CollectionKind::List;
        let text = if is_name { escaped(item) } else { text(item) };
        format::expandable(&format!("{id}-{}-{column}", row.index), &text)
    };
    html! {
        table.collection {
            thead { tr { @for column in terms(kind).columns { th { (column) } } } }
            tbody {
                @for row in rows {
                    tr data-testid="element" {
                        @if kind == CollectionKind::List { td { (row.index) } }
                        @for (column, item) in row.items.iter().enumerate() { td { (cell(row, column, item)) } }
                    }
                }
            }
        }
    }
}
