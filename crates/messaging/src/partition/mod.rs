//! The state machine of a topic partition: offsets, retention and subscriptions.
//!
//! Messages stay in the Raft log, and the partition only indexes them: with [`spans`], or with
//! [`keyed`] if it is compacted and has no Kafka clients. Its subscriptions are in the same Raft group, so publishes, acks
//! and trims are totally ordered.

mod apply;
mod batch;
mod chunk;
mod clean;
mod cleaner_command;
mod dedup_batch;
mod export;
mod extension;
mod kafka_header;
mod log_state;
mod moved;
mod producers;
mod purge;
mod relocate;
mod retention;
mod salvage;
mod segments;
mod sequence;
mod skip;
mod snapshot;
mod suspension;
mod time_index;
mod transactions;
mod visible;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use consensus::Index;
use serde::{Deserialize, Serialize};

use crate::config::{Retention, SubscriptionConfig};
use crate::dedup::{IdempotentResult, Window};
use crate::frame::RecordSize;
use crate::ids::{Epoch, Millis, Name, Offset, SubscriptionId};
use crate::mutants::{self, Mutant};
use crate::request_results::RequestResults;
use crate::source_window::SourceWindow;
use crate::sparse::trailer;
use crate::subscription::{Delivered, Position, Settle, Subscription};
use crate::suspension::{mark_snapshot, split_mark};

pub use crate::dedup::IDEMPOTENCY_WINDOW_MS;
pub use crate::offset_index::keyed::{Key, Keyed, KeyedRecord, RetainedRecord};
use crate::offset_index::offsets::Offsets;
pub use crate::offset_index::spans::{Span, Spans};
pub use crate::offset_index::{keyed, spans};
pub use crate::subscription::leader::SubscriptionLeader;
pub use apply::{PartitionReply, Published};
pub use batch::{AppendBatch, BatchFormat, BatchInfo, BatchOrigin};
pub use chunk::{Chunk, ChunkScanner, Content};
pub(crate) use cleaner_command::{ChunkHeader, CleanerCommand, Rewrite};
/// This item is internal to Quartet.
#[doc(hidden)]
pub use dedup_batch::DedupBatch;
pub use export::PartitionDraft;
use extension::{Extension, with_redriven_entries};
use log_state::LogState;
pub use moved::MovedSources;
use producers::Producers;
pub use producers::{Fenced, MAX_PRODUCER_NUMBER, MAX_PRODUCERS, PRODUCER_WINDOW_MS, Producer};
use retention::RetentionRules;
pub use segments::SegmentPolicy;
pub use sequence::RecordSequence;
use snapshot::PartitionSnapshot;
pub use time_index::{TimeRange, Times};
use transactions::StableHistory;
pub(crate) use transactions::{Gap, LostOutcomes, TransactionSalvage, decode_open};
pub use transactions::{
    MAX_OPEN_TRANSACTIONS, Marker, ProducerSummary, TransactionId, TransactionOutcome,
};
pub use visible::Visible;

/// Starts an idempotency key that is the deduplication ID of one message. No HTTP header can contain it.
///
/// A later publish with such a key gets [`PartitionReply::Repeated`], whatever its content.
pub const DEDUP_ID_PREFIX: char = '\x01';
/// The number of results at which a partition's [`Window`] evicts, for as long as it does so.
const MAX_IDEMPOTENCY_KEYS: usize = 100_000;

/// A command in a partition's log. The order of the variants is part of the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PartitionCommand {
    /// Appends messages; their records follow the command.
    Publish {
        /// A retry with the same key returns the original result.
        idempotency_key: Option<String>,
        /// One for each message.
        sizes: Vec<RecordSize>,
    },
    /// Updates the topic's settings.
    Configure {
        /// The catalog's version of the topic.
        version: u64,
        /// The retention limits.
        retention: Retention,
    },
    /// Applies retention and compaction.
    Trim,
    /// Creates a subscription or changes its settings.
    PutSubscription {
        /// Its id, assigned by the catalog.
        id: SubscriptionId,
        name: Name,
        /// The catalog's version of it.
        version: u64,
        /// Its settings.
        config: SubscriptionConfig,
        /// The start position, if the subscription is new.
        start: Position,
    },
    /// Removes a subscription.
    DeleteSubscription { id: SubscriptionId },
    /// Replicates delivery progress for later leaders.
    Delivered {
        id: SubscriptionId,
        /// The progress.
        delivered: Delivered,
    },
    /// Settles messages.
    Settle {
        id: SubscriptionId,
        /// The messages and the reason.
        settle: Settle,
    },
    /// Changes the position of a subscription.
    Seek {
        id: SubscriptionId,
        /// The new position.
        to: Position,
    },
    /// Like [`Publish`](Self::Publish), from an idempotent producer.
    PublishAs {
        /// The producer and its sequence number.
        producer: Producer,
        /// One for each message.
        sizes: Vec<RecordSize>,
    },
    /// Appends messages to a compacted partition. The first such command gives it a keyed index, unless
    /// it [is converted](Partition::is_converted).
    PublishKeyed {
        /// As in [`Publish`](Self::Publish).
        idempotency_key: Option<String>,
        /// As in [`PublishAs`](Self::PublishAs), for an idempotent producer.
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

/// The replicated state that every snapshot version stores.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct State {
    version: u64,
    retention: Retention,
    spans: Spans,
    /// The highest stamp applied. It keeps publish times monotonic.
    now: Millis,
    results: Window<IdempotentResult<Published>>,
    subscriptions: BTreeMap<SubscriptionId, Subscription>,
    producers: Producers,
}

/// The state machine of one partition.
#[derive(Clone, Debug)]
pub struct Partition {
    state: State,
    /// The index of a compacted partition, which has no spans.
    keyed: Option<Box<Keyed>>,
    /// Set once a restore or forced recovery has skipped offsets. It selects the snapshot version.
    has_skipped: bool,
    /// No skip has a later stamp. It is not replicated: after a restart it is the time of the snapshot.
    skipped_by_ms: Millis,
    /// Present once the partition is upgraded. It selects snapshot version 7.
    extension: Option<Extension>,
    /// Present once the partition has applied an entry of version 11. It selects that snapshot version.
    log: Option<Box<LogState>>,
    stable_history: StableHistory,
    /// Replicated. A mark before the snapshot stores it.
    is_retention_suspended: bool,
    requests: RequestResults,
    /// Replicated. The moved messages that the partition has stored since its window stopped evicting.
    sources: SourceWindow,
    /// The leader epoch, while this node leads.
    epoch: Option<Epoch>,
    /// The subscription whose acks or deliveries the last entry recorded.
    sole_changed_subscription: Option<SubscriptionId>,
}

impl Default for Partition {
    fn default() -> Self {
        Self::new()
    }
}

impl Partition {
    /// Creates an empty partition, as a follower.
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
        Self {
            state,
            keyed: None,
            has_skipped: false,
            skipped_by_ms: 0,
            extension: None,
            log: None,
            stable_history: StableHistory::default(),
            is_retention_suspended: false,
            requests: RequestResults::default(),
            sources: SourceWindow::default(),
            epoch: None,
            sole_changed_subscription: None,
        }
    }

    /// Starts delivering messages as the leader of `epoch`. Call it after the state machine has
    /// caught up with the log.
    pub fn lead(&mut self, epoch: Epoch) {
        self.epoch = Some(epoch);
    }

    /// Steps down and discards the subscriptions' unreplicated state. O(unsettled deliveries).
    pub fn follow(&mut self) {
        self.epoch = None;
        for subscription in self.state.subscriptions.values_mut() {
            subscription.rebuild();
        }
    }

    /// The version of the topic settings last applied.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.state.version
    }

    /// The offset of the oldest retained message.
    #[must_use]
    pub fn earliest(&self) -> Offset {
        Offset(self.offsets().earliest)
    }

    /// Offset the next message will get.
    #[must_use]
    pub fn next(&self) -> Offset {
        self.log_end()
    }

    /// The index of a regular partition.
    #[must_use]
    pub fn spans(&self) -> &Spans {
        &self.state.spans
    }

    /// The index of a compacted partition.
    #[must_use]
    pub fn keyed(&self) -> Option<&Keyed> {
        self.keyed.as_deref()
    }

    /// Returns the number of retained messages below the [stable end](Self::stable_end).
    #[must_use]
    pub fn messages(&self) -> u64 {
        let offsets = self.offsets();
        match &self.keyed {
            Some(keyed) => keyed.len() as u64,
            None => offsets.count(offsets.earliest, offsets.next),
        }
    }

    /// Returns the number of messages at or after `offset`.
    #[must_use]
    pub fn messages_from(&self, offset: Offset) -> u64 {
        let offsets = self.offsets();
        offsets.count(offset.0.clamp(offsets.earliest, offsets.next), offsets.next)
    }

    /// Returns the size of the retained messages.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.keyed.as_ref().map_or(self.state.spans.bytes(), |keyed| keyed.bytes())
    }

    /// Returns the publish time of the oldest message.
    #[must_use]
    pub fn oldest_ms(&self) -> Option<Millis> {
        match &self.keyed {
            Some(keyed) => keyed.from(Offset(0)).next().map(|(_, record)| record.at_ms),
            None => {
                let spans = &self.state.spans;
                let span = spans.at(self.first_visible(Offset(0))?)?;
                // A purge may have removed the first messages of the oldest span.
                spans.oldest_ms().max(Some(span.first_ms))
            }
        }
    }

    /// Returns true if there is a message at or after `offset`.
    #[must_use]
    pub fn has_messages_from(&self, offset: Offset) -> bool {
        self.published_by(offset).is_some()
    }

    /// Returns an upper bound on the publish time of the first message at or after `offset`.
    #[must_use]
    pub fn published_by(&self, offset: Offset) -> Option<Millis> {
        match &self.keyed {
            Some(keyed) => keyed.from(offset).next().map(|(_, record)| record.at_ms),
            None => self.state.spans.published_by(self.first_visible(offset)?),
        }
    }

    /// Returns the time at which an idle partition needs a [`PartitionCommand::Trim`].
    #[must_use]
    pub fn next_trim(&self) -> Option<Millis> {
        if self.is_retention_suspended {
            return None;
        }
        let retention = self.state.retention;
        if let Some(keyed) = &self.keyed {
            return keyed.next_due(retention);
        }
        retention.age_ms?;
        let oldest = self.state.spans.at(Offset(0))?;
        // The entry that ends the transaction, or that raises the bound, applies retention.
        if oldest.end() > self.removable_end() {
            return None;
        }
        RetentionRules::new(retention, self.log.as_deref()).expiry_ms(&oldest)
    }

    fn offsets(&self) -> Offsets<'_> {
        Offsets::new(&self.state.spans, self.keyed.as_deref())
    }

    /// The retention limits.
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

    /// Returns the number of messages that a subscription has not settled.
    #[must_use]
    pub fn lag(&self, id: SubscriptionId) -> Option<u64> {
        self.subscription(id).map(|subscription| subscription.lag(self.offsets()))
    }

    /// Returns a subscription if the last entry changed nothing but its acks or deliveries.
    #[must_use]
    pub fn sole_changed_subscription(&self) -> Option<SubscriptionId> {
        self.sole_changed_subscription
    }

    /// Returns the handle through which the leader delivers a subscription's messages.
    pub fn subscription_mut(&mut self, id: SubscriptionId) -> Option<SubscriptionLeader<'_>> {
        let Self { state: State { subscriptions, spans, .. }, keyed, epoch, .. } = self;
        let subscription = subscriptions.get_mut(&id)?;
        let offsets = Offsets::new(spans, keyed.as_deref());
        Some(SubscriptionLeader { subscription, offsets, epoch: *epoch })
    }

    /// Returns the log entries that compaction of the Raft log must keep.
    ///
    /// For a regular partition this is everything from the oldest message on, except the entries
    /// between spans after a [relocation](crate::relocation). The last span can still grow, and a
    /// reader scans every entry of a span, so it could not tell a missing ack from a missing publish.
    /// The entries of unsettled redriven messages are retained too.
    #[must_use]
    pub fn retained(&self) -> Vec<RangeInclusive<Index>> {
        let published = match &self.keyed {
            Some(keyed) => keyed.retained(),
            None => self.state.spans.retained(),
        };
        with_redriven_entries(published, &self.state.subscriptions)
    }

    /// Captures the replicated state and returns a closure that encodes it, for use on another
    /// thread.
    pub fn snapshot(&self) -> impl FnOnce() -> Vec<u8> + Send + 'static {
        let snapshot = self.snapshot_with(self.state.clone());
        let requests = self.requests.clone();
        let sources = self.sources.clone();
        let is_suspended = self.is_retention_suspended;
        move || {
            let encoded = postcard::to_stdvec(&snapshot);
            let mut bytes = encoded.expect("encoding state into a Vec cannot fail");
            bytes.extend(snapshot.trailer());
            let mut bytes = requests.prepend_to(bytes);
            bytes.splice(..0, sources.section());
            mark_snapshot(bytes, is_suspended)
        }
    }

    /// Replaces the state with a snapshot and discards the unreplicated state.
    pub fn restore(&mut self, snapshot: &[u8]) -> Result<(), crate::snapshot::SnapshotError> {
        let (is_suspended, mut snapshot) = split_mark(snapshot);
        let sources = SourceWindow::take_section(&mut snapshot)?;
        let (requests, snapshot) = RequestResults::split_from(snapshot)?;
        let (snapshot, dead_bytes) = trailer::split(snapshot)?;
        let PartitionSnapshot { state, keyed, has_skipped, extension, log } =
            PartitionSnapshot::decode(snapshot)?;
        self.state = state;
        self.extension = extension;
        self.log = log;
        self.requests = requests;
        self.sources = sources;
        self.is_retention_suspended = is_suspended;
        self.state.spans.find_gaps();
        self.update_stable_end();
        self.reset_stable_history();
        self.has_skipped = has_skipped;
        self.skipped_by_ms = self.state.now;
        self.keyed = keyed.map(|messages| Box::new(messages.into()));
        self.restore_dead_bytes(dead_bytes);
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

#[allow(deprecated, reason = "keeps the old paths")]
pub use crate::compat::{Kept, Leading};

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
    fn entries_after_last_message_are_retained_for_open_span() {
        let mut partition = Partition::new();
        assert!(partition.retained().is_empty());
        publish(&mut partition, 3);
        let trim = frame::encode(1, &PartitionCommand::Trim, &Records::default());
        partition.apply(Index(4), &trim);
        let is_retained = |partition: &Partition, at| {
            partition.retained().iter().any(|range| range.contains(&at))
        };
        assert!(!is_retained(&partition, Index(2)));
        // A snapshot taken here must keep entry 4, because the next publish extends the span.
        assert!(is_retained(&partition, Index(4)));
        publish(&mut partition, 5);
        assert_eq!(partition.spans().len(), 1);
        assert!((3..=5).all(|index| is_retained(&partition, Index(index))));
    }
}
