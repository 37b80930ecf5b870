//! The event ids of a topic's SSE stream.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use broker_core::topics::fanout::PartitionEvents;
use broker_core::topics::incarnation::Incarnation;
use broker_core::topics::read::PartitionPosition;
use chassis::sse::{self, Chunk, Event};
use messaging::catalog::MAX_PARTITIONS_BEFORE_V11;

/// Maximum number of offsets in the ids of the events that are encoded together. It bounds the memory
/// of a stream, because one id can have 20 KB.
const MAX_ENCODED_OFFSETS: usize = 16_384;

/// The position of an SSE stream: the next offset in each partition, once that is known.
pub(super) struct SseCursor {
    pub(super) incarnation: Incarnation,
    pub(super) offsets: BTreeMap<u32, PartitionPosition>,
}

impl SseCursor {
    /// Encodes the first events with their ids, and removes them from `events`.
    ///
    /// With one partition, the id is the message's offset, so all streams share the encoded bytes.
    /// With several, or with an [`Incarnation`], it lists the next offset of each partition.
    pub(super) fn encode(&mut self, events: &mut PartitionEvents) -> Vec<Chunk> {
        if let Some(start) = events.resolved_start() {
            self.offsets.insert(events.partition, PartitionPosition::Offset(start));
            return vec![sse::resume_point(self.text())];
        }
        let PartitionEvents { partition, batch, range } = events;
        if self.incarnation.is_empty() && self.offsets.keys().eq([&*partition]) {
            let range = std::mem::take(range);
            if let Some(last) = range.clone().next_back() {
                self.offsets.insert(*partition, PartitionPosition::Offset(batch.offset(last) + 1));
            }
            return vec![Chunk::Written(batch.events().written(range))];
        }
        let max_events = MAX_ENCODED_OFFSETS / self.offsets.len().max(1);
        let event = |index| {
            self.offsets.insert(*partition, PartitionPosition::Offset(batch.offset(index) + 1));
            Event::from(batch.events().encoded(index)).id(self.text()).into()
        };
        range.take(max_events).map(event).collect()
    }

    /// Formats the cursor as `partition:offset,…`. That of a wide topic omits the further partitions at
    /// offset 0, which a resumed stream reads from their start anyway.
    pub(super) fn text(&self) -> String {
        let is_wide = self.offsets.len() > MAX_PARTITIONS_BEFORE_V11 as usize;
        let mut text = self.incarnation.to_string();
        for (index, (partition, next)) in self.offsets.iter().enumerate() {
            if is_wide && *next == PartitionPosition::Offset(0) && index > 0 {
                continue;
            }
            let comma = if index == 0 { "" } else { "," };
            write!(text, "{comma}{partition}:{next}").expect("writing to a String cannot fail");
        }
        text
    }
}
