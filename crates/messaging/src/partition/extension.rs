//! The state and commands that [entry version 7](crate::extension) adds to a partition.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use consensus::Index;
use serde::{Deserialize, Serialize};

use super::{Partition, PartitionReply, Published, State};
use crate::dedup::Window;
use crate::extension::{ExtensionCommand, Redrive};
use crate::frame::Decoded;
use crate::ids::{Offset, SubscriptionId};
use crate::queue::SOURCE_WINDOW_MS;
use crate::ranges;
use crate::subscription::{FIRST_REDRIVEN_ID, MAX_REDRIVEN, RedrivenMessage, Subscription};

/// Number of redriven dead letters that a partition remembers for deduplication. A retry repeats
/// only the last batch of a redrive. See [`Window`] before you change it.
const MAX_SOURCES: usize = 10_000;

/// The state that only an upgraded partition has.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Extension {
    /// Recently redriven dead letters, by the group of their queue and their id there.
    sources: Window<()>,
    /// The id of the next redriven message, less [`FIRST_REDRIVEN_ID`].
    next_redriven: u64,
}

impl Partition {
    /// Returns true if the partition follows the rules of [entry version 7](crate::extension).
    #[must_use]
    pub fn is_upgraded(&self) -> bool {
        self.extension.is_some()
    }

    /// Applies an [`ExtensionCommand`]. The first one upgrades the partition.
    pub(super) fn apply_extension(
        &mut self,
        index: Index,
        entry: Decoded<ExtensionCommand>,
    ) -> PartitionReply {
        let Decoded { stamp, command, records } = entry;
        let state = &mut self.state;
        state.now = state.now.max(stamp);
        // Readers decode every entry within a span as a `PartitionCommand`.
        state.spans.close();
        let extension = self.extension.get_or_insert_with(|| Extension {
            sources: Window::new(MAX_SOURCES),
            next_redriven: 0,
        });
        match command {
            ExtensionCommand::Upgrade => PartitionReply::Done,
            ExtensionCommand::Redrive(redrive) => {
                extension.redrive(state, &redrive, index, records)
            }
            ExtensionCommand::Purge(purge) => self.purge(purge),
        }
    }
}

impl Extension {
    /// Adds dead letters to their subscription. Their records start at byte `at` of entry `index`.
    fn redrive(
        &mut self,
        state: &mut State,
        redrive: &Redrive,
        index: Index,
        mut at: usize,
    ) -> PartitionReply {
        let now = state.now;
        let Some(subscription) = state.subscriptions.get_mut(&redrive.subscription) else {
            return PartitionReply::NoSubscription;
        };
        self.sources.expire(now);
        // Ids follow the clock, so that a restored partition reuses none of a lost history.
        let microseconds = now.saturating_mul(1_000).min(FIRST_REDRIVEN_ID);
        self.next_redriven = self.next_redriven.max(microseconds);
        let mut count = 0;
        for letter in &redrive.letters {
            let source = format!("{:x}.{:x}", redrive.queue_group, letter.id.0);
            if self.sources.get(&source).is_none() {
                if subscription.redriven().len() >= MAX_REDRIVEN {
                    break;
                }
                let message = RedrivenMessage {
                    offset: letter.offset,
                    key_hash: letter.key_hash,
                    redriven_ms: now,
                    index,
                    at: u32::try_from(at).expect("an entry is far below 4 GiB"),
                    size: letter.size,
                };
                subscription.add_redriven(FIRST_REDRIVEN_ID + self.next_redriven, message);
                self.next_redriven += 1;
                self.sources.insert(&source, (), now.saturating_add(SOURCE_WINDOW_MS));
            }
            at += usize::try_from(letter.size.total()).expect("a record fits into an entry");
            count += 1;
        }
        PartitionReply::Published(Published { first: Offset(0), count })
    }
}

/// Adds the entries that hold the redriven messages of `subscriptions` to `ranges`. The result is
/// ascending and disjoint, as `ranges` is.
pub(super) fn with_redriven_entries(
    mut ranges: Vec<RangeInclusive<Index>>,
    subscriptions: &BTreeMap<SubscriptionId, Subscription>,
) -> Vec<RangeInclusive<Index>> {
    let without_redriven = ranges.len();
    let messages = subscriptions.values().flat_map(|subscription| subscription.redriven().values());
    ranges.extend(messages.map(|message| message.index..=message.index));
    if ranges.len() > without_redriven { ranges::merged(ranges) } else { ranges }
}
