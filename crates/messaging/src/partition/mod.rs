//! One partition of a topic: offsets over the group's log, retention, and its subscriptions.
//!
//! Messages stay in the log; the partition knows only where: see [`spans`], and [`keyed`] for one
//! that is compacted by key. Its subscriptions live in the same group, so that a publish, an ack and
//! a trim are one order of events.

mod apply;
mod export;
mod extension;
mod producers;
mod skip;
mod snapshot;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use consensus::Index;
use serde::{Deserialize, Serialize};

use crate::config::{Retention, SubscriptionConfig};
use crate::dedup::{Answered, Window};
use crate::frame::RecordSize;
use crate::ids::{Epoch, Millis, Name, Offset, SubscriptionId};
use crate::mutants::{self, Mutant};
use crate::subscription::{Delivered, Position, Settle, Subscription};

pub use crate::offset_index::keyed::{Kept, Key, Keyed, KeyedRecord};
pub(crate) use crate::offset_index::offsets::Offsets;
pub use crate::offset_index::spans::{Span, Spans};
pub use apply::{PartitionReply, Published};
pub use export::PartitionDraft;
use extension::{Extension, with_redriven_entries};
use producers::Producers;
pub use producers::{Fenced, MAX_PRODUCER_NUMBER, MAX_PRODUCERS, PRODUCER_WINDOW_MS, Producer};
use snapshot::PartitionSnapshot;

/// How long the result of a publish is remembered under its `Idempotency-Key`.
pub const IDEMPOTENCY_WINDOW_MS: u64 = 300_000;
/// Most results remembered at once, per partition; then the oldest go early. One takes some 130 bytes
/// and its key. See [`Window`] before this is changed.
pub const MAX_IDEMPOTENCY_KEYS: usize = 100_000;

/// What is logged in a partition's group. Variants are only ever added, at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PartitionCommand {
    /// Appends messages; their records follow the command.
    Publish {
        /// A repeat under the same key answers the first result.
        idempotency_key: Option<String>,
        /// One for each message.
        sizes: Vec<RecordSize>,
    },
    /// Sets what is kept.
    Configure {
        /// The catalog's version of the topic.
        version: u64,
        /// When old messages go.
        retention: Retention,
    },
    /// Drops what retention no longer keeps.
    Trim,
    /// Creates a subscription or changes its settings.
    PutSubscription {
        /// Its identity, from the catalog.
        id: SubscriptionId,
        /// Its name.
        name: Name,
        /// The catalog's version of it.
        version: u64,
        /// How it delivers.
        config: SubscriptionConfig,
        /// Where a new one begins.
        start: Position,
    },
    /// Removes a subscription.
    DeleteSubscription {
        /// Its identity.
        id: SubscriptionId,
    },
    /// What later leaders must know of deliveries.
    Delivered {
        /// Of which subscription.
        id: SubscriptionId,
        /// What happened.
        delivered: Delivered,
    },
    /// Settles messages.
    Settle {
        /// Of which subscription.
        id: SubscriptionId,
        /// Which, and why.
        settle: Settle,
    },
    /// Moves a subscription.
    Seek {
        /// Which.
        id: SubscriptionId,
        /// Where to.
        to: Position,
    },
    /// As [`Publish`](Self::Publish), by somebody who numbers its publishes.
    PublishAs {
        /// Who, and which one it is.
        producer: Producer,
        /// One for each message.
        sizes: Vec<RecordSize>,
    },
    /// Appends messages to a partition that is compacted by key: the first one makes it so.
    PublishKeyed {
        /// As in [`Publish`](Self::Publish).
        idempotency_key: Option<String>,
        /// As in [`PublishAs`](Self::PublishAs), if somebody numbers it.
        producer: Option<Producer>,
        /// One for each message.
        records: Vec<KeyedRecord>,
    },
}

impl crate::frame::Command for PartitionCommand {
    fn since(&self) -> u8 {
        match self {
            Self::Publish { .. }
            | Self::Configure { .. }
            | Self::Trim
            | Self::PutSubscription { .. }
            | Self::DeleteSubscription { .. }
            | Self::Delivered { .. }
            | Self::Settle { .. }
            | Self::Seek { .. }
            | Self::PublishAs { .. } => 3,
            Self::PublishKeyed { .. } => 4,
        }
    }
}

/// The replicated state; what a snapshot holds, with the messages of a compacted partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct State {
    version: u64,
    retention: Retention,
    spans: Spans,
    /// The highest time seen: what `published_at` never goes behind.
    now: Millis,
    results: Window<Answered<Published>>,
    subscriptions: BTreeMap<SubscriptionId, Subscription>,
    producers: Producers,
}

/// See the module.
#[derive(Clone, Debug)]
pub struct Partition {
    state: State,
    /// Its messages, if it is compacted; then it has no spans.
    keyed: Option<Box<Keyed>>,
    /// Set once a restore or forced recovery has skipped offsets. It selects the snapshot version.
    has_skipped: bool,
    /// Present once the partition is upgraded. It selects snapshot version 7.
    extension: Option<Extension>,
    /// The life in which this node leads, if it does.
    epoch: Option<Epoch>,
}

impl Default for Partition {
    fn default() -> Self {
        Self::new()
    }
}

impl Partition {
    /// An empty one. Nobody leads it yet.
    #[must_use]
    pub fn new() -> Self {
        let state = State {
            version: 0,
            retention: Retention::default(),
            spans: Spans::default(),
            now: 0,
            results: Window::new(MAX_IDEMPOTENCY_KEYS),
            subscriptions: BTreeMap::new(),
            producers: Producers::default(),
        };
        Self { state, keyed: None, has_skipped: false, extension: None, epoch: None }
    }

    /// From now on this node hands out messages, and `epoch` names this life of it. Call it once
    /// the machine has caught up with the log.
    pub fn lead(&mut self, epoch: Epoch) {
        self.epoch = Some(epoch);
    }

    /// This node leads no more. What it knew alone of its subscriptions is forgotten. Costs as
    /// much as is delivered and not settled.
    pub fn follow(&mut self) {
        self.epoch = None;
        for subscription in self.state.subscriptions.values_mut() {
            subscription.rebuild();
        }
    }

    /// The version of the topic's settings it has.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.state.version
    }

    /// Offset of the oldest message that is still there.
    #[must_use]
    pub fn earliest(&self) -> Offset {
        Offset(self.offsets().earliest)
    }

    /// Offset the next message will get.
    #[must_use]
    pub fn next(&self) -> Offset {
        Offset(self.offsets().next)
    }

    /// Where messages are in the log, unless it is compacted.
    #[must_use]
    pub fn spans(&self) -> &Spans {
        &self.state.spans
    }

    /// The same, if it is compacted.
    #[must_use]
    pub fn keyed(&self) -> Option<&Keyed> {
        self.keyed.as_deref()
    }

    /// How many messages it holds.
    #[must_use]
    pub fn messages(&self) -> u64 {
        let offsets = self.offsets();
        match &self.keyed {
            Some(keyed) => keyed.len() as u64,
            None => offsets.count(offsets.earliest, offsets.next),
        }
    }

    /// Their bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.keyed.as_ref().map_or(self.state.spans.bytes(), |keyed| keyed.bytes())
    }

    /// When the oldest message was published.
    #[must_use]
    pub fn oldest_ms(&self) -> Option<Millis> {
        match &self.keyed {
            Some(keyed) => keyed.from(Offset(0)).next().map(|(_, kept)| kept.at_ms),
            None => self.state.spans.oldest_ms(),
        }
    }

    /// When the message at this offset, or the next one, was published at the latest.
    #[must_use]
    pub fn published_by(&self, offset: Offset) -> Option<Millis> {
        match &self.keyed {
            Some(keyed) => keyed.from(offset).next().map(|(_, kept)| kept.at_ms),
            None => self.state.spans.published_by(offset),
        }
    }

    /// When a [`PartitionCommand::Trim`] has something to do although nobody publishes.
    #[must_use]
    pub fn next_trim(&self) -> Option<Millis> {
        let retention = self.state.retention;
        if let Some(keyed) = &self.keyed {
            return keyed.next_due(retention);
        }
        let age = retention.age_ms?;
        let oldest = self.state.spans.at(self.earliest())?;
        // A message goes when it is older than the limit, not when it is as old.
        Some(oldest.last_ms.saturating_add(age).saturating_add(1))
    }

    fn offsets(&self) -> Offsets<'_> {
        Offsets::new(&self.state.spans, self.keyed.as_deref())
    }

    /// When old messages go.
    #[must_use]
    pub fn retention(&self) -> Retention {
        self.state.retention
    }

    /// Its subscriptions.
    pub fn subscriptions(&self) -> impl Iterator<Item = (SubscriptionId, &Subscription)> {
        self.state.subscriptions.iter().map(|(id, subscription)| (*id, subscription))
    }

    /// A subscription.
    #[must_use]
    pub fn subscription(&self, id: SubscriptionId) -> Option<&Subscription> {
        self.state.subscriptions.get(&id)
    }

    /// How many messages a subscription has not settled. In a compacted partition this looks at
    /// all of them.
    #[must_use]
    pub fn lag(&self, id: SubscriptionId) -> Option<u64> {
        self.subscription(id).map(|subscription| subscription.lag(self.offsets()))
    }

    /// A subscription, for what only the leader keeps of it: hand out, give back, hold longer.
    pub fn subscription_mut(&mut self, id: SubscriptionId) -> Option<Leading<'_>> {
        let Self { state: State { subscriptions, spans, .. }, keyed, epoch, .. } = self;
        let subscription = subscriptions.get_mut(&id)?;
        let offsets = Offsets::new(spans, keyed.as_deref());
        Some(Leading { subscription, offsets, epoch: *epoch })
    }

    /// The entries that are read from the log: everything from the oldest message on, without an
    /// end. A span may go on behind whatever comes next, and is read from its first entry to its
    /// last one: an acknowledgement missing in between is not told from a message. The entries of
    /// unsettled redriven messages are retained too.
    #[must_use]
    pub fn retained(&self) -> Vec<RangeInclusive<Index>> {
        let published = match &self.keyed {
            Some(keyed) => keyed.retained(),
            None => {
                Vec::from_iter(self.state.spans.first_index().map(|first| first..=Index(u64::MAX)))
            }
        };
        with_redriven_entries(published, &self.state.subscriptions)
    }

    /// A copy of the replicated state, to be encoded later and elsewhere.
    pub fn snapshot(&self) -> impl FnOnce() -> Vec<u8> + Send + 'static {
        let snapshot = self.snapshot_with(self.state.clone());
        move || postcard::to_stdvec(&snapshot).expect("encoding state into a Vec cannot fail")
    }

    /// Takes the place of everything so far. What later leaders are not told starts anew.
    pub fn restore(&mut self, snapshot: &[u8]) -> Result<(), crate::snapshot::SnapshotError> {
        let PartitionSnapshot { state, keyed, has_skipped, extension } =
            PartitionSnapshot::decode(snapshot)?;
        self.state = state;
        self.extension = extension;
        self.state.spans.find_gaps();
        self.has_skipped = has_skipped;
        self.keyed =
            keyed.map(|messages: crate::offset_index::keyed::Messages| Box::new(messages.into()));
        if mutants::is(Mutant::ResultsForgotten) {
            self.state.results = Window::new(MAX_IDEMPOTENCY_KEYS);
        }
        if mutants::is(Mutant::ProducersForgotten) {
            self.state.producers = Producers::default();
        }
        for subscription in self.state.subscriptions.values_mut() {
            subscription.rebuild();
        }
        Ok(())
    }
}

/// A subscription together with what its leader needs to hand out messages.
#[derive(Debug)]
pub struct Leading<'a> {
    pub(crate) subscription: &'a mut Subscription,
    pub(crate) offsets: Offsets<'a>,
    pub(crate) epoch: Option<Epoch>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::{self, Envelope, Records};

    fn publish(partition: &mut Partition, index: u64) {
        let mut records = Records::default();
        records.push(&Envelope::default(), b"body");
        let sizes = records.sizes.clone();
        let command = PartitionCommand::Publish { idempotency_key: None, sizes };
        partition.apply(Index(index), &frame::encode(1, &command, &records));
    }

    #[test]
    fn what_comes_behind_the_last_message_is_retained_as_the_span_may_go_on_behind_it() {
        let mut partition = Partition::new();
        assert!(partition.retained().is_empty());
        publish(&mut partition, 3);
        let trim = frame::encode(1, &PartitionCommand::Trim, &Records::default());
        partition.apply(Index(4), &trim);
        let is_retained =
            |partition: &Partition, at| partition.retained().iter().any(|it| it.contains(&at));
        assert!(!is_retained(&partition, Index(2)));
        // A snapshot as of here, and then a message.
        assert!(is_retained(&partition, Index(4)));
        publish(&mut partition, 5);
        assert_eq!(partition.spans().len(), 1);
        assert!((3..=5).all(|index| is_retained(&partition, Index(index))));
    }
}
