//! The lines of a snapshot that hold a large Redis collection or a stream.
//!
//! The line of its key has a header in place of a value. The lines of its records follow, in the order
//! of their subkeys. They name no id, so a line can never add to the collection of another key.
//! Releases before 0.3.0 reject both kinds of line.

use api::replica::Item;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use redis::elements::HEADER_TYPE_PREFIX;
use replication::command::Record;
use serde::{Deserialize, Serialize};

use crate::store::elements::Element;

/// The line of a collection's key.
#[derive(Deserialize, Serialize)]
pub(crate) struct HeaderLine {
    #[serde(flatten)]
    item: Item,
    /// The name of the type, as `TYPE` reports it.
    collection: String,
    /// The value of the header in base64.
    header: String,
}

impl HeaderLine {
    /// `item` describes the key whose record is `header`, with the content type that a listing shows.
    pub(crate) fn encode(item: Item, header: &Record) -> Self {
        let content_type = header.content_type.as_deref().unwrap_or_default();
        let collection = content_type.trim_start_matches(HEADER_TYPE_PREFIX).to_owned();
        let item = Item { value: None, value_base64: None, ..item };
        Self { item, collection, header: STANDARD.encode(&header.value) }
    }

    /// Returns an item with the stored value and content type of the header.
    pub(super) fn decode(self) -> Item {
        let content_type = Some([HEADER_TYPE_PREFIX, &self.collection].concat());
        Item { value: None, value_base64: Some(self.header), content_type, ..self.item }
    }
}

/// The line of one record of a collection.
#[derive(Deserialize, Serialize)]
pub(crate) struct ElementLine {
    /// The subkey in base64.
    element: String,
    /// The value, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
}

impl ElementLine {
    pub(crate) fn encode(element: &Element) -> Self {
        let value = super::json_text(&element.value).map(str::to_owned);
        let value_base64 = value.is_none().then(|| STANDARD.encode(&element.value));
        Self { element: STANDARD.encode(&element.subkey), value, value_base64 }
    }

    pub(super) fn decode(self) -> Result<Element, &'static str> {
        let subkey = STANDARD.decode(self.element).map_err(|_| "`element` is not valid base64")?;
        let value = decode_value(self.value, self.value_base64)?;
        Ok(Element { subkey: subkey.into(), value })
    }
}

/// Returns the value of a line, which has it as text or in base64.
pub(super) fn decode_value(
    text: Option<String>,
    base64: Option<String>,
) -> Result<Bytes, &'static str> {
    match (text, base64) {
        (Some(text), None) => Ok(text.into()),
        (None, Some(encoded)) => STANDARD
            .decode(encoded)
            .map(Bytes::from)
            .map_err(|_| "`value_base64` is not valid base64"),
        _ => Err("a key must have exactly one of `value` and `value_base64`"),
    }
}
