//! Redriven dead letters and drop counters, which [entry version 7](crate::extension) adds to a
//! subscription.
//!
//! A redriven message is a copy in the partition's log that belongs to one subscription. It has an
//! id above all offsets, so the topic's readers, other subscriptions, retention, compaction and seeks
//! do not affect it. Because the id differs from the original offset, a late settlement of the
//! original cannot settle the copy, and a second failure creates a second dead letter.

use std::collections::BTreeMap;
use std::ops::Range;

use consensus::Index;
use serde::{Deserialize, Serialize};

use super::Subscription;
use crate::dispatch::Spec;
use crate::frame::RecordSize;
use crate::ids::{Millis, Offset};
use crate::offset_index::offsets::Offsets;
use crate::sparse::{DeadBytes, Details, Location, MessageLocations, MovedMessage};

/// Maximum number of unsettled redriven messages of a subscription in one partition.
pub const MAX_REDRIVEN: usize = 10_000;
/// The lowest id of a redriven message. Offsets stay far below it.
pub(crate) const FIRST_REDRIVEN_ID: u64 = 1 << 62;

/// Numbers of messages that left a subscription's backlog without being settled. They include
/// messages that the filter had not examined yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DropCounters {
    /// Messages that the topic's retention removed.
    pub retention: u64,
    /// Superseded messages and old tombstones that compaction removed.
    pub compaction: u64,
    /// Messages that a seek skipped or a purge removed.
    pub seek: u64,
}

/// A dead letter that was returned to its subscription and is not settled yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RedrivenMessage {
    /// The offset at which it was published.
    pub offset: Offset,
    /// The hash of its key.
    pub key_hash: Option<u64>,
    /// The time of the redrive.
    pub redriven_ms: Millis,
    /// The log entry that holds it.
    pub index: Index,
    /// The position of its record in that entry, in bytes.
    pub at: u32,
    /// The lengths of its record.
    pub size: RecordSize,
}

/// The replicated state of a subscription that snapshots before version 7 do not have.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct SubscriptionExtension {
    pub(crate) drops: DropCounters,
    pub(super) redriven: BTreeMap<u64, RedrivenMessage>,
    /// The size of `redriven`. Derived from it.
    #[serde(skip)]
    pub(crate) redriven_bytes: u64,
    /// The settled messages in the entries that hold unsettled ones. The snapshot's trailer stores
    /// them.
    #[serde(skip)]
    pub(crate) dead_bytes: DeadBytes,
}

impl SubscriptionExtension {
    /// Sets the sizes after a restore, and estimates the dead bytes if the snapshot has none.
    pub(crate) fn restore_sizes(&mut self, dead_bytes: Option<DeadBytes>) {
        self.redriven_bytes = self.redriven.values().map(|message| message.size.total()).sum();
        self.dead_bytes = dead_bytes.unwrap_or_else(|| self.estimate_dead_bytes(u64::MAX));
    }

    pub(super) fn remove_redriven(&mut self, id: u64) {
        let Some(message) = self.redriven.remove(&id) else { return };
        self.redriven_bytes -= message.size.total();
        let neighbors = [self.locations_before(id).next(), self.locations_from(id).next()];
        if neighbors.into_iter().flatten().any(|neighbor| neighbor.index == message.index) {
            self.dead_bytes.add(message.index, id, message.size.total());
        } else {
            self.dead_bytes.release(message.index);
        }
    }

    /// Moves redriven messages to the records that start at byte `at` of the entry `index`.
    pub(crate) fn relocate(&mut self, messages: &[MovedMessage], index: Index, at: usize) {
        let destinations = self.destinations(messages, index, at);
        destinations.account(&mut self.dead_bytes);
        for location in &destinations.moved {
            let message = self.redriven.get_mut(&location.id).expect("only live messages move");
            message.index = location.index;
            message.at = location.at;
        }
    }
}

impl MessageLocations for SubscriptionExtension {
    const MIN_COMMAND_BYTES: u64 = 5;

    fn locations_from(&self, id: u64) -> impl Iterator<Item = Location> {
        self.redriven.range(id..).map(location)
    }

    fn locations_before(&self, id: u64) -> impl Iterator<Item = Location> {
        self.redriven.range(..id).rev().map(location)
    }

    /// A salvage that lacks the snapshot also lacks the subscription.
    fn details(&self, _id: u64) -> Details {
        Details::None
    }
}

fn location((id, message): (&u64, &RedrivenMessage)) -> Location {
    Location { id: *id, index: message.index, at: message.at, size: message.size }
}

impl Subscription {
    /// The numbers of messages that it lost unsettled.
    #[must_use]
    pub fn drops(&self) -> DropCounters {
        self.extension.drops
    }

    /// Its unsettled redriven messages, by the id that deliveries and ack ids use.
    #[must_use]
    pub fn redriven(&self) -> &BTreeMap<u64, RedrivenMessage> {
        &self.extension.redriven
    }

    /// The time at which its oldest unsettled redriven message was redriven.
    #[must_use]
    pub fn oldest_redriven_ms(&self) -> Option<Millis> {
        self.extension.redriven.values().next().map(|message| message.redriven_ms)
    }

    pub(crate) fn add_redriven(&mut self, id: u64, message: RedrivenMessage) {
        self.extension.redriven.insert(id, message);
        self.extension.redriven_bytes += message.size.total();
        self.local.dispatcher.add(id, message.spec(self.config.ordered_by_key));
    }

    /// Removes the redriven messages of lost entries before an export, and returns their offsets.
    pub(crate) fn remove_redriven(&mut self, is_lost: &dyn Fn(Index) -> bool) -> Vec<Offset> {
        let mut offsets = Vec::new();
        for (id, message) in
            self.extension.redriven.extract_if(.., |_, message| is_lost(message.index))
        {
            self.progress.remove(&id);
            self.extension.dead_bytes.release(message.index);
            offsets.push(message.offset);
        }
        offsets
    }

    /// Adds the redriven messages of `later`, a later state of this subscription. The dispatcher is
    /// not updated, so this is only for a clone that is exported.
    pub(crate) fn merge_redriven(&mut self, later: &Self) {
        let last = self.extension.redriven.last_key_value().map_or(0, |(id, _)| *id);
        self.extension.redriven.extend(later.extension.redriven.range(last + 1..));
    }

    /// Returns true if `id` is the offset of an unsettled message or the id of a redriven one.
    pub(super) fn is_pending(&self, id: u64, offsets: Offsets<'_>) -> bool {
        if id >= FIRST_REDRIVEN_ID {
            return self.extension.redriven.contains_key(&id);
        }
        !self.is_settled(id) && offsets.has(id)
    }

    /// Returns true if redriven messages with this key are unsettled. Newer messages of the key must stay in
    /// the log until then, because their lower ids would overtake a redriven message in flight.
    pub(super) fn has_redriven_with_key(&self, key_hash: u64) -> bool {
        !self.extension.redriven.is_empty()
            && self.local.dispatcher.last_of(key_hash).is_some_and(|id| id >= FIRST_REDRIVEN_ID)
    }

    /// The number of unsettled messages in `range`, where `count` returns the number of all messages
    /// in a part of it.
    pub(crate) fn unsettled_in(&self, range: Range<u64>, count: impl Fn(u64, u64) -> u64) -> u64 {
        let start = range.start.max(self.floor);
        if start >= range.end {
            return 0;
        }
        let settled = self.settled.within(start, range.end - 1);
        let settled: u64 = settled.map(|part| count(*part.start(), part.end() + 1)).sum();
        count(start, range.end) - settled
    }
}

impl RedrivenMessage {
    pub(super) fn spec(&self, ordered_by_key: bool) -> Spec {
        let group = if ordered_by_key { self.key_hash } else { None };
        Spec { group, ..Spec::default() }
    }
}
