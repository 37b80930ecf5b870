//! The value of a key: a string, or a collection as a table.

use api::replica::Item;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use maud::{Markup, html};
use redis::{CollectionType, StoredCollection};

use crate::ui::format;
use crate::ui::notation::escaped;

pub(super) enum Value {
    String(Bytes),
    Collection(StoredCollection),
}

/// An element of a collection, with its position.
pub(super) struct Element<'a> {
    index: usize,
    pub(super) items: &'a [Bytes],
}

/// The words for the parts of one type of collection.
struct Terms {
    type_name: &'static str,
    element: &'static str,
    columns: &'static [&'static str],
}

fn terms(collection: &StoredCollection) -> Terms {
    match collection.collection_type {
        CollectionType::Hash => {
            Terms { type_name: "hash", element: "field", columns: &["Field", "Value"] }
        }
        CollectionType::List => {
            Terms { type_name: "list", element: "element", columns: &["Index", "Element"] }
        }
        CollectionType::Set => Terms { type_name: "set", element: "member", columns: &["Member"] },
        CollectionType::SortedSet => {
            Terms { type_name: "sorted set", element: "member", columns: &["Member", "Score"] }
        }
        _ => Terms { type_name: "collection", element: "element", columns: &["Element"] },
    }
}

impl Value {
    pub(super) fn of(item: &Item) -> Self {
        let bytes = match (&item.value, &item.value_base64) {
            (Some(text), _) => Bytes::copy_from_slice(text.as_bytes()),
            (None, Some(encoded)) => BASE64.decode(encoded).unwrap_or_default().into(),
            (None, None) => Bytes::new(),
        };
        let content_type = item.content_type.as_deref().unwrap_or_default();
        match StoredCollection::decode(content_type, bytes.clone()) {
            Some(collection) => Self::Collection(collection),
            None => Self::String(bytes),
        }
    }

    pub(super) fn type_name(&self) -> &'static str {
        match self {
            Self::String(_) => "string",
            Self::Collection(collection) => terms(collection).type_name,
        }
    }

    /// `12 B`, `3 fields`.
    pub(super) fn size(&self) -> String {
        match self {
            Self::String(bytes) => format::bytes(bytes.len() as u64),
            Self::Collection(collection) => {
                format::counted(collection.elements().len() as u64, terms(collection).element)
            }
        }
    }
}

/// Returns a value as text. One that is not UTF-8 is written in the notation of keys.
pub(super) fn text(bytes: &[u8]) -> String {
    str::from_utf8(bytes).map_or_else(|_| escaped(bytes), str::to_owned)
}

pub(super) fn elements(collection: &StoredCollection) -> impl Iterator<Item = Element<'_>> {
    collection.elements().enumerate().map(|(index, items)| Element { index, items })
}

/// Renders some elements of a collection. `id` must be unique on the page.
pub(super) fn table(id: &str, collection: &StoredCollection, elements: &[Element<'_>]) -> Markup {
    let cell = |element: &Element<'_>, column: usize, item: &[u8]| {
        // Clients address the fields of a hash and the members of a set by their exact names.
        let is_name = column == 0 && collection.collection_type != CollectionType::List;
        let text = if is_name { escaped(item) } else { text(item) };
        format::expandable(&format!("{id}-{}-{column}", element.index), &text)
    };
    html! {
        table.collection {
            thead { tr { @for column in terms(collection).columns { th { (column) } } } }
            tbody {
                @for element in elements {
                    tr data-testid="element" {
                        @if collection.collection_type == CollectionType::List { td { (element.index) } }
                        @for (column, item) in element.items.iter().enumerate() { td { (cell(element, column, item)) } }
                    }
                }
            }
        }
    }
}
