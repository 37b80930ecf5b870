//! Large events of the change feed in wire format, which all feeds of a node share.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use mutex::Mutex;
use replication::Position;

/// Each feed encodes a smaller event by itself, so that several fit into one frame.
pub(crate) const MIN_SHARED_BYTES: usize = 16 << 10;

/// Distinguishes the events of one log entry.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Variant {
    /// The changes with these indexes in the entry.
    Changes(Vec<usize>),
    /// A text of this length.
    Length(usize),
}

/// An event stays in memory only while a connection is sending it, or while it is the newest.
#[derive(Default)]
pub(crate) struct SharedEvents(Mutex<EventTable>);

#[derive(Default)]
struct EventTable {
    events: BTreeMap<(Position, Variant), Weak<OnceLock<Bytes>>>,
    /// One connection may have sent the event before the next feed requests it.
    newest: Arc<OnceLock<Bytes>>,
}

struct EventText(Arc<OnceLock<Bytes>>);

impl AsRef<[u8]> for EventText {
    fn as_ref(&self) -> &[u8] {
        self.0.get().expect("an event is encoded before it is shared")
    }
}

impl SharedEvents {
    /// Returns the event that has these `changes` of the entry at `position`, by their indexes.
    pub(crate) fn get_or_encode(
        &self,
        position: Position,
        changes: Vec<usize>,
        encode: impl FnOnce() -> Bytes,
    ) -> Bytes {
        let text = self.slot(position, Variant::Changes(changes));
        text.get_or_init(encode);
        Bytes::from_owner(EventText(text))
    }

    /// Replaces `own`, which a feed had to encode by itself, with the equal text of another feed.
    pub(crate) fn deduplicate(&self, position: Position, own: Bytes) -> Bytes {
        if own.len() < MIN_SHARED_BYTES {
            return own;
        }
        let text = self.slot(position, Variant::Length(own.len()));
        let is_equal = *text.get_or_init(|| own.clone()) == own;
        if is_equal { Bytes::from_owner(EventText(text)) } else { own }
    }

    fn slot(&self, position: Position, variant: Variant) -> Arc<OnceLock<Bytes>> {
        let key = (position, variant);
        let mut table = self.0.lock();
        if let Some(text) = table.events.get(&key).and_then(Weak::upgrade) {
            return text;
        }
        let text = Arc::default();
        table.newest = Arc::clone(&text);
        table.events.retain(|_, text| text.strong_count() > 0);
        table.events.insert(key, Arc::downgrade(&text));
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(byte: u8) -> Bytes {
        vec![byte; MIN_SHARED_BYTES].into()
    }

    #[test]
    fn event_is_encoded_once_and_freed_after_last_feed() {
        let events = SharedEvents::default();
        let get =
            |change, byte| events.get_or_encode(Position::default(), vec![change], || text(byte));
        let first = get(0, 1);
        assert_eq!(get(1, 2), text(2));
        assert_eq!(get(0, 3).as_ptr(), first.as_ptr());
        drop(first);
        assert_eq!(get(0, 4), text(4));
        assert_eq!(events.0.lock().events.len(), 1);
    }

    #[test]
    fn only_equal_texts_are_deduplicated() {
        let events = SharedEvents::default();
        let share = |byte| events.deduplicate(Position::default(), text(byte));
        let first = share(1);
        assert_eq!(share(1).as_ptr(), first.as_ptr());
        assert_eq!(share(2), text(2));
    }
}
