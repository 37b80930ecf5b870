//! The JSON form of a log entry, shared by the change feed and the list of discarded writes.

use api::replica::{Change, ChangeKind, KeyChange, KeyChangeEvent};
use chassis::clock_file::Skew;
use redis::elements::is_header_type;
use redis::inspect::EntryChanges;
use replication::Entry;
use replication::command::{Change as LoggedChange, Command, Space};

use super::element::collection_change;
use super::input;
use super::item::text_or_base64;
use crate::encoding::to_wire;
use crate::log::edits::without_edits;
use crate::replica::collections::omitted_content_type;

/// Converts log entries to events.
#[derive(Clone, Copy)]
pub(super) struct EventFormat<'a> {
    /// An event has only the user keys with this prefix.
    pub(super) prefix: &'a [u8],
    pub(super) skew: Skew,
    /// Maximum size of the elements of large collections in one event.
    pub(super) max_element_bytes: usize,
}

impl EventFormat<'_> {
    /// Returns the changes of an entry, if it has any under the prefix.
    pub(super) fn event(self, entry: &Entry) -> Option<KeyChangeEvent> {
        let changes = match Command::decode(entry.position, without_edits(&entry.command)).ok()? {
            Command::Found { .. }
            | Command::Begin
            | Command::Digest { .. }
            | Command::Move { .. } => return None,
            Command::Expire { keys } => keys
                .iter()
                .filter(|key| self.includes(key))
                .map(|key| KeyChange::new(without_value(ChangeKind::Expire, key), None))
                .collect(),
            Command::Write { changes } => self.writes(&changes),
        };
        (!changes.is_empty()).then(|| KeyChangeEvent::new(to_wire(entry.position), changes))
    }

    /// Returns the indexes of the changes in the event of `entry`, if it is a write whose event
    /// depends on nothing else. That is not so for a large collection.
    pub(super) fn plain_changes(self, entry: &Entry) -> Option<Vec<usize>> {
        let Ok(Command::Write { changes }) =
            Command::decode(entry.position, without_edits(&entry.command))
        else {
            return None;
        };
        let mut included = Vec::new();
        for (index, change) in changes.iter().enumerate() {
            let (LoggedChange::Put { key, .. } | LoggedChange::Delete { key }) = change;
            if !self.includes(key) {
                continue;
            }
            if let LoggedChange::Put { content_type: Some(content_type), .. } = change
                && is_header_type(content_type)
            {
                return None;
            }
            included.push(index);
        }
        (!included.is_empty()).then_some(included)
    }

    fn includes(self, stored_key: &[u8]) -> bool {
        let key = stored_key.strip_prefix(&[Space::User as u8]);
        key.is_some_and(|key| key.starts_with(self.prefix))
    }

    fn writes(self, logged: &[LoggedChange]) -> Vec<KeyChange> {
        let mut elements = None;
        let mut changes = Vec::new();
        for logged_change in logged {
            match logged_change {
                LoggedChange::Delete { key } if self.includes(key) => {
                    changes.push(KeyChange::new(without_value(ChangeKind::Delete, key), None));
                }
                LoggedChange::Put { key, value, content_type, expires_at_ms }
                    if self.includes(key) =>
                {
                    let mut put = without_value(ChangeKind::Put, key);
                    put.expires_at_ms = expires_at_ms.map(|at| self.skew.to_wall(at));
                    let mut collection = None;
                    if let Some(header_type) = content_type.as_deref()
                        && is_header_type(header_type)
                    {
                        let elements = elements.get_or_insert_with(|| {
                            EntryChanges::new(logged, self.max_element_bytes)
                        });
                        collection = collection_change(elements, header_type, value);
                        put.content_type = Some(omitted_content_type(header_type));
                    } else {
                        (put.value, put.value_base64) = text_or_base64(value);
                        put.content_type.clone_from(content_type);
                    }
                    changes.push(KeyChange::new(put, collection));
                }
                LoggedChange::Delete { .. } | LoggedChange::Put { .. } => (),
            }
        }
        changes
    }
}

fn without_value(op: ChangeKind, stored_key: &[u8]) -> Change {
    Change {
        op,
        key: input::encode(&stored_key[1..]),
        value: None,
        value_base64: None,
        content_type: None,
        expires_at_ms: None,
    }
}
