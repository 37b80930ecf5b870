//! A batch of consecutive events that is encoded once and shared by many streams.

use std::ops::Range;

use bytes::{Bytes, BytesMut};

use super::{Encoded, Event};
use crate::payload;

/// Consecutive events in wire format. Slices of the batch share its memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SharedBatch {
    text: Bytes,
    index: Vec<Offsets>,
}

/// The byte offsets of one event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Offsets {
    start: usize,
    /// The offset after the `id` line.
    content: usize,
}

impl SharedBatch {
    /// The number of events.
    #[must_use]
    pub fn len(&self) -> usize {
        self.index.len()
    }

    /// Returns true if the batch has no events.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.index.is_empty()
    }

    /// The total size in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.text.len()
    }

    /// Returns a range of events with their IDs, for [`Chunk::Written`](super::Chunk::Written).
    ///
    /// # Panics
    ///
    /// If the range is out of bounds.
    #[must_use]
    pub fn written(&self, events: Range<usize>) -> Bytes {
        self.text.slice(self.start(events.start)..self.start(events.end))
    }

    /// Returns one event without its ID, for a stream that assigns another.
    ///
    /// # Panics
    ///
    /// If the index is out of bounds.
    #[must_use]
    pub fn encoded(&self, event: usize) -> Encoded {
        Encoded(self.text.slice(self.index[event].content..self.start(event + 1)))
    }

    /// Returns the data of one event.
    ///
    /// # Panics
    ///
    /// If the index is out of bounds.
    #[must_use]
    pub fn data(&self, event: usize) -> String {
        let Encoded(content) = self.encoded(event);
        let text = String::from_utf8_lossy(&content);
        let lines = text.lines().filter_map(|line| line.strip_prefix("data: "));
        lines.collect::<Vec<_>>().join("\n")
    }

    fn start(&self, event: usize) -> usize {
        match self.index.get(event) {
            Some(offsets) => offsets.start,
            None if event == self.index.len() => self.text.len(),
            None => panic!("event {event} of {}", self.index.len()),
        }
    }
}

impl FromIterator<Event> for SharedBatch {
    fn from_iter<I: IntoIterator<Item = Event>>(events: I) -> Self {
        let mut text = BytesMut::new();
        let mut index = Vec::new();
        for event in events {
            let start = text.len();
            event.write_id(&mut text);
            index.push(Offsets { start, content: text.len() });
            event.content.write(&mut text);
        }
        Self { text: payload::share(text.freeze()), index }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slices_share_memory_of_batch() {
        let events = ["a", "b\nc", "d"].into_iter().zip(7..);
        let batch: SharedBatch = events.map(|(data, id)| Event::new(data).id(id)).collect();
        let all = "id: 7\ndata: a\n\nid: 8\ndata: b\ndata: c\n\nid: 9\ndata: d\n\n";
        assert_eq!((batch.len(), batch.bytes()), (3, all.len()));
        assert_eq!(batch.written(0..3), all);
        assert_eq!(batch.written(1..2), "id: 8\ndata: b\ndata: c\n\n");
        assert_eq!(batch.written(3..3), "");
        assert_eq!(batch.data(1), "b\nc");
        assert_eq!(batch.encoded(1), Event::new("b\nc").encode());
        let whole = batch.written(0..3);
        assert_eq!(batch.written(1..3).as_ptr(), whole[batch.written(0..1).len()..].as_ptr());
    }
}
