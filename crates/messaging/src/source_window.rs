//! The messages that dead-lettering, forwarding and redrives have recently moved into a group.
//!
//! A source numbers its messages consecutively, so the window stores one bit per message. Moves can
//! therefore run at the rate of their sources, and take no room from the keys of clients.

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::ids::{Millis, SubscriptionId};
use crate::snapshot::{self, SnapshotError, WITH_SOURCES};

/// A message in another group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    pub group: u64,
    /// The subscription, and in the upper half its generation; 0 if it was a queue.
    pub subscription: u64,
    /// The message's id or offset.
    pub message: u64,
}

impl Source {
    /// Identifies a message that a subscription dead-letters. It includes the generation, so a
    /// message that fails again after a seek is a new dead letter.
    #[must_use]
    pub const fn from_subscription(
        group: u64,
        id: SubscriptionId,
        generation: u32,
        message: u64,
    ) -> Self {
        // Subscription ids count from 1 and stay below 2^32.
        Self { group, subscription: id.0 | (generation as u64) << 32, message }
    }

    /// The subscription that dead-lettered the message, or `None` if a queue did.
    #[must_use]
    pub fn subscription_id(self) -> Option<SubscriptionId> {
        (self.subscription != 0).then_some(SubscriptionId(self.subscription & u64::from(u32::MAX)))
    }

    /// The value of [`MoveOrder::only`](crate::queue::MoveOrder::only) that selects the dead letters of a subscription. No group has
    /// such an id, so a leader of an older release selects nothing.
    #[must_use]
    pub const fn subscription_selector(id: SubscriptionId) -> u64 {
        1 << 63 | id.0
    }

    /// Returns true if `selector` is the source's group or selects its subscription.
    pub(crate) fn matches(self, selector: u64) -> bool {
        self.group == selector
            || self.subscription_id().map(Self::subscription_selector) == Some(selector)
    }
}

const WORDS_PER_BLOCK: usize = 8;
const IDS_PER_BLOCK: u64 = 64 * WORDS_PER_BLOCK as u64;
/// The number of blocks at which the group rejects moved messages. They take about 110 MiB, and cover an
/// hour in which the sources assign 70,000 IDs per second.
const MAX_BLOCKS: usize = 500_000;

/// A set of sources that expire. Cloning for a snapshot is O(1).
#[derive(Clone, Debug, Default)]
pub(crate) struct SourceWindow {
    blocks: OrdMap<BlockId, Block>,
    /// Derived from `blocks`.
    expiries: OrdSet<(Millis, BlockId)>,
}

/// The order of the fields is part of the snapshot format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct BlockId {
    group: u64,
    subscription: u64,
    number: u64,
}

/// The order of the fields is part of the snapshot format.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Block {
    /// The latest expiry of its messages.
    expires_ms: Millis,
    bits: [u64; WORDS_PER_BLOCK],
}

/// The position of one message in the window.
struct Bit {
    block: BlockId,
    word: usize,
    mask: u64,
}

impl Bit {
    const fn of(Source { group, subscription, message }: Source) -> Self {
        let block = BlockId { group, subscription, number: message / IDS_PER_BLOCK };
        let position = (message % IDS_PER_BLOCK) as usize;
        Self { block, word: position / 64, mask: 1 << (position % 64) }
    }
}

impl SourceWindow {
    pub(crate) fn contains(&self, source: Source) -> bool {
        let Bit { block, word, mask } = Bit::of(source);
        self.blocks.get(&block).is_some_and(|block| block.bits[word] & mask != 0)
    }

    /// Keeps `source` at least until `until`.
    pub(crate) fn insert(&mut self, source: Source, until: Millis) {
        let Bit { block: id, word, mask } = Bit::of(source);
        let block = self.blocks.entry(id).or_default();
        block.bits[word] |= mask;
        if until > block.expires_ms {
            self.expiries.remove(&(block.expires_ms, id));
            self.expiries.insert((until, id));
            block.expires_ms = until;
        }
    }

    pub(crate) fn expire(&mut self, now: Millis) {
        while let Some(&(expires_ms, id)) = self.expiries.get_min()
            && expires_ms <= now
        {
            self.expiries.remove(&(expires_ms, id));
            self.blocks.remove(&id);
        }
    }

    /// Returns true if the window must not get more sources.
    pub(crate) fn is_full(&self) -> bool {
        self.blocks.len() >= MAX_BLOCKS
    }

    /// Encodes the section of a snapshot, which an empty window does not have.
    pub(crate) fn section(&self) -> Vec<u8> {
        if self.blocks.is_empty() {
            return Vec::new();
        }
        snapshot::encode(WITH_SOURCES, &self.blocks)
    }

    /// Reverses [`Self::section`], and advances `snapshot` past it.
    pub(crate) fn take_section(snapshot: &mut &[u8]) -> Result<Self, SnapshotError> {
        let blocks: OrdMap<BlockId, Block> =
            snapshot::take_section(snapshot, WITH_SOURCES)?.unwrap_or_default();
        let expiries = blocks.iter().map(|(id, block)| (block.expires_ms, *id)).collect();
        Ok(Self { blocks, expiries })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(message: u64) -> Source {
        Source { group: 2, subscription: 0, message }
    }

    #[test]
    fn window_has_exactly_inserted_sources_until_their_block_expires() {
        let mut window = SourceWindow::default();
        for (message, until) in [(0, 100), (511, 200), (512, 100), (u64::MAX, 300)] {
            window.insert(source(message), until);
        }
        let mut window = SourceWindow::take_section(&mut &window.section()[..]).unwrap();
        let known = |window: &SourceWindow| -> Vec<u64> {
            (0..2_000).chain([u64::MAX]).filter(|id| window.contains(source(*id))).collect()
        };
        assert_eq!(known(&window), [0, 511, 512, u64::MAX]);
        assert!(!window.contains(Source { subscription: 1, ..source(0) }));
        window.expire(199);
        assert_eq!(known(&window), [0, 511, u64::MAX]);
        window.expire(300);
        assert!(window.section().is_empty());
    }
}
