//! The operations that queues, compacted partitions and redriven messages share, because each of them
//! maps message ids to log entries.

use consensus::Index;

use super::{DeadBytes, Details, MovedMessage};
use crate::frame::RecordSize;

/// The length of an entry's version and stamp, and of its command's variant and message count.
const MIN_HEADER_BYTES: u64 = 11;
/// The proven dead bytes of an entry above which an estimate guesses no further ones.
const CONCLUSIVE_BYTES: u64 = 64 << 10;
/// The limit of a guess, which is the default limit of a request.
const MAX_GUESSED_BYTES: u64 = 8 << 20;

/// The location of a live message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Location {
    pub(crate) id: u64,
    pub(crate) index: Index,
    /// The byte offset of its record in the entry.
    pub(crate) at: u32,
    pub(crate) size: RecordSize,
}

/// The effect of a relocation.
#[derive(Debug, Default)]
pub(crate) struct Destinations {
    /// The new locations of the messages that are still live.
    pub(crate) moved: Vec<Location>,
    /// The entries that hold no live message afterwards.
    pub(crate) released: Vec<Index>,
    /// The size of the messages that were removed after the leader copied them.
    dead_bytes: u64,
}

/// An index of messages by id.
pub(crate) trait MessageLocations {
    /// The minimum number of bytes that one message adds to the command that stores it.
    const MIN_COMMAND_BYTES: u64;

    /// Iterates over the messages from `id` on, ascending.
    fn locations_from(&self, id: u64) -> impl Iterator<Item = Location>;

    /// Iterates over the messages below `id`, descending.
    fn locations_before(&self, id: u64) -> impl Iterator<Item = Location>;

    /// Returns the metadata that a salvage needs for a message.
    fn details(&self, id: u64) -> Details;

    /// Returns the live messages of an entry that holds or held the message `near`, ascending.
    fn survivors(&self, index: Index, near: u64) -> Vec<Location> {
        let is_in_entry = |location: &Location| location.index == index;
        let mut survivors: Vec<_> = self.locations_before(near).take_while(is_in_entry).collect();
        survivors.reverse();
        survivors.extend(self.locations_from(near).take_while(is_in_entry));
        survivors
    }

    /// Resolves a relocation whose records start at byte `at` of the entry `index`. Nothing moves
    /// unless the live ones among `messages` are a run of whole entries that are still in place.
    fn destinations(&self, messages: &[MovedMessage], index: Index, at: usize) -> Destinations {
        let Some(first) = messages.first() else { return Destinations::default() };
        let mut destinations = Destinations::default();
        let mut live = self.locations_from(first.id).peekable();
        let mut at = at as u64;
        for message in messages {
            match live.next_if(|location| location.id <= message.id) {
                None => destinations.dead_bytes += message.size.total(),
                Some(location) if location.is_source_of(message) => {
                    let at = u32::try_from(at).expect("an entry is far below 4 GiB");
                    destinations.moved.push(Location { index, at, ..location });
                    destinations.released.push(location.index);
                }
                Some(_) => return Destinations::default(),
            }
            at += message.size.total();
        }
        destinations.released.dedup();
        // An entry cannot be released if it also holds a live message before or after the run.
        let mut neighbors = self.locations_before(first.id).take(1).chain(live.take(1));
        if neighbors.any(|neighbor| destinations.released.contains(&neighbor.index)) {
            return Destinations::default();
        }
        destinations
    }

    /// Estimates the dead bytes after the restore of a snapshot that does not list them. `next_id` is
    /// the id of the next message.
    fn estimate_dead_bytes(&self, next_id: u64) -> DeadBytes {
        let mut dead_bytes = DeadBytes::default();
        let mut locations = self.locations_from(0).peekable();
        let mut previous_id = None;
        while let Some(first) = locations.next() {
            let mut entry = Survivors { first, last: first, count: 1, bytes: first.size.total() };
            while let Some(location) = locations.next_if(|other| other.index == first.index) {
                entry.last = location;
                entry.count += 1;
                entry.bytes += location.size.total();
            }
            let following_id = locations.peek().map_or(next_id, |location| location.id);
            let follows_gap = previous_id.is_none_or(|previous: u64| previous + 1 < first.id);
            let missing_after = following_id.saturating_sub(entry.last.id + 1);
            let bytes = entry.estimate(Self::MIN_COMMAND_BYTES, follows_gap, missing_after);
            dead_bytes.add(first.index, first.id, bytes);
            previous_id = Some(entry.last.id);
        }
        dead_bytes
    }
}

impl Location {
    fn is_source_of(&self, message: &MovedMessage) -> bool {
        self.id == message.id && self.index == message.from && self.size == message.size
    }
}

impl Destinations {
    /// Records the relocation in the accounting of its owner.
    pub(crate) fn account(&self, dead_bytes: &mut DeadBytes) {
        for index in &self.released {
            dead_bytes.release(*index);
        }
        if let Some(first) = self.moved.first() {
            dead_bytes.add(first.index, first.id, self.dead_bytes);
        }
    }
}

/// The live messages of one entry.
struct Survivors {
    first: Location,
    last: Location,
    count: u64,
    bytes: u64,
}

impl Survivors {
    /// The byte offsets show the dead records before the last survivor. Those after it are guessed
    /// from the missing ids, as far as the entry's command is long enough to have listed them.
    fn estimate(&self, command_bytes: u64, follows_gap: bool, missing_after: u64) -> u64 {
        let start = u64::from(self.first.at);
        let end = u64::from(self.last.at) + self.last.size.total();
        let dead_between = end.saturating_sub(start + self.bytes);
        // The bytes before the first survivor that the commands of the survivors do not explain.
        let unexplained = start.saturating_sub(MIN_HEADER_BYTES + self.count * command_bytes);
        let max_removed = unexplained / command_bytes;
        let dead_before = if follows_gap && max_removed > 0 { unexplained } else { 0 };
        if dead_before + dead_between >= self.bytes.max(CONCLUSIVE_BYTES) {
            return dead_before + dead_between;
        }
        let average_bytes = self.bytes / self.count;
        let guessed_after = missing_after.min(max_removed).saturating_mul(average_bytes);
        dead_between + dead_before.max(guessed_after.min(MAX_GUESSED_BYTES))
    }
}
