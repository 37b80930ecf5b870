//! Adds the whole values of large Redis collections to an event of the change feed.
//!
//! A small entry can change any number of collections. Their values are therefore assembled as the
//! client reads them, and an event that would be too large is sent in parts.

use api::replica::{CollectionKind, KeyChange, KeyChangeEvent, Position};
use bytes::Bytes;
use replication::command::Space;
use serde::Serialize;

use super::item::text_or_base64;
use crate::encoding::{percent_decode, to_wire};
use crate::replica::feed_values::{EntryCollections, FeedValues, ValueError};

/// Maximum size of the JSON of one part. The `client` crate rejects an event above 16 MiB.
const MAX_PART_BYTES: usize = 15 << 20;

#[derive(Serialize)]
struct FeedChange {
    #[serde(flatten)]
    change: KeyChange,
    /// The position at which the key has the value, if that is later than the event.
    #[serde(skip_serializing_if = "Option::is_none")]
    value_position: Option<Position>,
}

/// Returns whether a change is the put of a collection that is stored by element.
pub(super) fn lacks_value(change: &KeyChange) -> bool {
    change.collection.as_ref().is_some_and(|collection| collection.kind != CollectionKind::Stream)
}

/// The unsent changes of an event.
pub(super) struct CollectionEvent {
    position: Position,
    changes: std::vec::IntoIter<KeyChange>,
    /// `None` if the event gets no values of collections.
    collections: Option<EntryCollections>,
    /// The changes of the next part in JSON, separated by commas.
    encoded: String,
}

impl CollectionEvent {
    pub(super) fn new(event: KeyChangeEvent, collections: Option<EntryCollections>) -> Self {
        let changes = event.changes.into_iter();
        Self { position: event.position, changes, collections, encoded: String::new() }
    }

    pub(super) fn is_sent(&self) -> bool {
        self.changes.as_slice().is_empty() && self.encoded.is_empty()
    }

    /// Only the last part has an ID, so a client that resumes before it receives all parts again.
    pub(super) async fn next_part(&mut self, values: &mut FeedValues) -> Result<Bytes, ValueError> {
        let position = self.position;
        while let Some(change) = self.changes.next() {
            let change = self.with_value(change, values).await?;
            let json = serde_json::to_string(&change).expect("a change is always serializable");
            if self.encoded.is_empty() {
                self.encoded = json;
            } else if self.encoded.len() + json.len() < MAX_PART_BYTES {
                self.encoded.push(',');
                self.encoded.push_str(&json);
            } else {
                let changes = std::mem::replace(&mut self.encoded, json);
                let data = format_args!(
                    r#"{{"position":"{position}","changes":[{changes}],"more":true}}"#
                );
                return Ok(format!("event: change\ndata: {data}\n\n").into());
            }
        }
        let changes = std::mem::take(&mut self.encoded);
        let data = format_args!(r#"{{"position":"{position}","changes":[{changes}]}}"#);
        Ok(format!("id: {position}\nevent: change\ndata: {data}\n\n").into())
    }

    async fn with_value(
        &mut self,
        mut change: KeyChange,
        values: &mut FeedValues,
    ) -> Result<FeedChange, ValueError> {
        let mut value_position = None;
        if lacks_value(&change)
            && let Some(collections) = &mut self.collections
            && let Some(key) = percent_decode(&change.change.key)
            && let Some(record) = values.value(collections, &Space::User.key(&key)).await?
        {
            let put = &mut change.change;
            (put.value, put.value_base64) = text_or_base64(&record.value);
            put.content_type = record.content_type;
            if record.version.index.0 > self.position.index {
                value_position = Some(to_wire(record.version));
            }
        }
        Ok(FeedChange { change, value_position })
    }
}
