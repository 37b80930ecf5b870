//! The state machine of a queue, with priorities, delays, message groups and a capacity.
//!
//! Bodies stay in the Raft log. A plain message takes about 50 bytes of memory; a group, delay, TTL
//! or delivery adds about 150. The messages, their delivery progress, the deduplication window and
//! the counters are replicated. The [`Dispatcher`] is local to the leader.
//!
//! **Invariant:** only a `CyclicSend` or a [final send](final_send_payload) can exceed the capacity, which is
//! checked when a send is applied.
//!
//! **Invariant:** a send is stored or rejected as a whole.

mod apply;
mod batch_sequence;
mod capacity;
#[cfg(test)]
mod consumer_tests;
mod consumers;
mod control;
mod correlation_index;
mod cyclic_send;
mod dead_letters;
mod declaration;
#[doc(hidden)]
pub mod deferral;
mod export;
mod final_send;
mod handover;
mod leader;
mod length_limit;
mod lifetime;
mod memory;
mod options;
mod outbox;
mod redrive;
mod relocate;
mod retention;
mod salvage;
mod table;

use std::ops::RangeInclusive;

use consensus::Index;
use serde::{Deserialize, Serialize};

use crate::bits::Bits;
use crate::config::QueueConfig;
use crate::consumers::Registry;
use crate::dedup::{IdempotentResult, Window};
use crate::dispatch::{Dispatcher, LEVELS, Progress};
use crate::frame::RecordSize;
use crate::ids::{Epoch, MessageId, Millis, RequestId};
use crate::mutants::{self, Mutant};
use crate::request_results::RequestResults;
use crate::snapshot;
use crate::source_window::SourceWindow;
use crate::sparse::{DeadBytes, MessageLocations as _, trailer};
use crate::suspension::{mark_snapshot, split_mark};
use batch_sequence::LatestBatches;
use handover::Handover;
use table::Table;

pub use crate::dedup::IDEMPOTENCY_WINDOW_MS;
pub use crate::redrive_task::{MAX_TASKS, MoveOrder, MoveState, MoveTask};
pub use crate::source_window::Source;
pub use apply::{QueueReply, SendRejection, SendReply};
pub use batch_sequence::BatchSequence;
pub use consumers::{Assignment, LinkPoll};
pub use control::QueueControl;
pub use cyclic_send::CyclicSend;
pub use dead_letters::DeadLetterCause;
pub use declaration::{Declaration, Inequivalence, InvalidArgument};
pub use export::QueueDraft;
pub use final_send::final_send_payload;
pub use leader::{Receipt, Received};
pub use lifetime::{LifetimeStep, TAKEOVER_GRACE_MS};
pub use options::{DeadLetterExchange, LengthLimit, LengthOverflow, QueueOptions};
pub use outbox::{NewDeadLetter, OutboxCommand};
pub use redrive::{MAX_RATE, MoveBatch, MoveStep, NextMove};

/// The number of dedup ids at which a queue's [`Window`] evicts, for as long as it does so.
const MAX_DEDUP_IDS: usize = 1_000_000;
/// The same for the results under an `Idempotency-Key`.
const MAX_IDEMPOTENCY_KEYS: usize = 100_000;
/// The deduplication window for messages that are dead-lettered or redriven into a queue.
pub const SOURCE_WINDOW_MS: u64 = 3_600_000;

/// Duration of a redrive's reservation. It exceeds every request timeout.
const RESERVATION_TIMEOUT_MS: Millis = 120_000;

/// A command in a queue's log. The order of the variants is part of the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueueCommand {
    /// Stores messages; their records follow the command.
    Send {
        /// A retry with the same key returns the original result.
        idempotency_key: Option<String>,
        /// One for each message.
        messages: Vec<Outgoing>,
    },
    /// Changes the settings.
    Configure {
        /// The catalog's version of the queue.
        version: u64,
        /// The settings.
        config: QueueConfig,
    },
    /// Replicates delivery progress for later leaders.
    Delivered {
        /// Messages delivered and not settled.
        progress: Vec<(u64, Progress)>,
    },
    /// Removes messages.
    Settle {
        /// The reason.
        why: SettleReason,
        /// The id and delivery number of each message.
        items: Vec<(u64, u32)>,
    },
    /// Removes every message.
    Purge,
    /// Starts a redrive task.
    BeginMove(MoveOrder),
    /// Cancels the redrive task with this id.
    CancelMove(u64),
    /// Records a batch that a redrive task has moved.
    AdvanceMove(MoveStep),
}

impl crate::frame::Command for QueueCommand {
    fn since(&self) -> u8 {
        match self {
            Self::Send { messages, .. } => deferral::version(messages).max(3),
            Self::Configure { .. }
            | Self::Delivered { .. }
            | Self::Settle { .. }
            | Self::Purge
            | Self::BeginMove(_)
            | Self::CancelMove(_)
            | Self::AdvanceMove(_) => 3,
        }
    }
}

/// One message to be stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outgoing {
    /// Its record's lengths.
    pub size: RecordSize,
    /// The priority. Higher is delivered first.
    pub priority: u8,
    /// The delivery delay. `None` uses the queue's.
    pub delay_ms: Option<u64>,
    /// The time to live.
    pub ttl_ms: Option<u64>,
    /// Messages with the same id are stored once per deduplication window.
    pub dedup_id: Option<String>,
    /// The hash of its group.
    pub group: Option<u64>,
    /// The origin of a dead-lettered or redriven message, by which it is deduplicated.
    pub source: Option<Source>,
    /// True for a dead letter, which can be redriven to its source.
    pub dead_lettered: bool,
    /// The hash of a reply's correlation id, by which the requester finds it.
    pub correlation: Option<u64>,
}

/// The reason for removing messages from a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SettleReason {
    /// A consumer acked them.
    Acked,
    /// They are in the dead-letter queue.
    DeadLettered,
    /// They expired, and there is no dead-letter queue.
    Expired,
    /// They ran out of deliveries, and there is no dead-letter queue.
    Discarded,
    /// A redrive moved them.
    Redriven,
}

/// The metadata and log location of a queued message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueuedMessage {
    /// The log entry that holds it.
    pub index: Index,
    /// The byte offset of its record in the entry.
    pub at: u32,
    /// The record's lengths.
    pub size: RecordSize,
    /// The priority. Higher is delivered first.
    pub priority: u8,
    /// The send time.
    pub sent_ms: Millis,
    /// The earliest delivery time.
    pub due_ms: Millis,
    /// The expiry time; 0 means never.
    pub expires_ms: Millis,
    /// The hash of its group.
    pub group: Option<u64>,
    /// The origin of a dead letter.
    pub source: Option<Source>,
}

/// The lifetime counters of a queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters {
    /// Messages stored.
    pub sent: u64,
    /// Messages settled by an ack.
    pub acked: u64,
    /// Deliveries that were not the first of their message.
    pub redelivered: u64,
    /// Messages moved to the dead-letter queue.
    pub dead_lettered: u64,
    /// Messages that expired and were not dead-lettered.
    pub expired: u64,
    /// Messages that ran out of deliveries without a dead-letter queue.
    pub discarded: u64,
    /// Messages moved by a redrive.
    pub redriven: u64,
    /// Messages purged.
    pub purged: u64,
    /// Sends rejected because the queue was full.
    pub refused: u64,
    /// Messages evicted from a full queue.
    pub dropped: u64,
}

/// The replicated state, as stored in a snapshot.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct State {
    version: u64,
    config: QueueConfig,
    table: Table,
    next: MessageId,
    bytes: u64,
    /// The highest stamp applied.
    now: Millis,
    dedup: Window<MessageId>,
    results: Window<IdempotentResult<Vec<apply::Run>>>,
    counters: Counters,
    /// Up to [`MAX_TASKS`] redrive tasks, ordered by id. At most one is running.
    tasks: Vec<MoveTask>,
    replies: correlation_index::CorrelationIndex,
    /// Present once the queue is upgraded. Snapshot version 7 stores it after the other fields.
    #[serde(skip)]
    masked_expiries: Option<retention::MaskedExpiries>,
    /// The snapshot's trailer stores them.
    #[serde(skip)]
    dead_bytes: DeadBytes,
    /// A section before the other fields stores it.
    #[serde(skip)]
    control: control::ControlState,
    /// A section before that of `control` stores it.
    #[serde(skip)]
    outbox: outbox::Outbox,
    /// The moved messages that the queue has stored since `dedup` stopped evicting. A section before
    /// that of `outbox` stores them.
    #[serde(skip)]
    sources: SourceWindow,
}

impl State {
    /// Returns true if every replica knows that a message is a dead letter.
    fn is_withheld(&self, id: u64) -> bool {
        let overflowed = &self.control.overflowed;
        self.outbox.contains(id) || (!overflowed.is_empty() && overflowed.contains(&id))
    }

    /// Encodes the sections that precede the other fields in a snapshot.
    fn sections(&self) -> Vec<u8> {
        let mut bytes = self.sources.section();
        if !self.outbox.is_empty() {
            snapshot::append_section(&mut bytes, snapshot::WITH_OUTBOX, &self.outbox);
        }
        bytes.extend(self.control.section());
        bytes
    }

    /// Encodes the end of a snapshot, which an empty queue does not need.
    fn trailer(&self) -> Vec<u8> {
        if self.table.len() == 0 { Vec::new() } else { trailer::encode(&self.dead_bytes) }
    }
}

/// The state machine of one queue.
#[derive(Clone, Debug)]
pub struct Queue {
    state: State,
    /// Replicated, like `state`.
    requests: RequestResults,
    /// Replicated, like `state`.
    batches: LatestBatches,
    /// Replicated, but not part of a backup.
    handover: Option<Handover>,
    dispatcher: Dispatcher,
    /// Local to the leader.
    consumers: Registry,
    /// The log entries that hold a message. Derived from the table.
    live: Bits,
    /// Present only if the queue evicts its oldest messages when full.
    eviction: Option<capacity::EvictionIndex>,
    /// Present only if the queue has a length limit.
    length: Option<length_limit::LengthCounter>,
    /// Local to the leader.
    condemned: dead_letters::CondemnedMessages,
    /// Local to the leader.
    lifetime: lifetime::LifetimeClock,
    /// The leader epoch, while this node leads.
    epoch: Option<Epoch>,
    /// The earliest time of the next redrive batch. Local to the leader.
    move_due: Millis,
    /// The correlation hashes of the replies that the last command stored.
    new_replies: Vec<u64>,
}

impl Default for Queue {
    fn default() -> Self {
        Self::new()
    }
}

impl Queue {
    /// Creates an empty queue, as a follower.
    #[must_use]
    pub fn new() -> Self {
        let state = State {
            version: 0,
            config: QueueConfig::default(),
            table: Table::default(),
            next: MessageId(1),
            bytes: 0,
            now: 0,
            dedup: Window::new(MAX_DEDUP_IDS),
            results: Window::new(MAX_IDEMPOTENCY_KEYS),
            counters: Counters::default(),
            tasks: Vec::new(),
            replies: correlation_index::CorrelationIndex::default(),
            masked_expiries: None,
            dead_bytes: DeadBytes::default(),
            control: control::ControlState::default(),
            outbox: outbox::Outbox::default(),
            sources: SourceWindow::default(),
        };
        Self {
            state,
            requests: RequestResults::default(),
            batches: LatestBatches::default(),
            handover: None,
            dispatcher: Dispatcher::default(),
            consumers: Registry::default(),
            live: Bits::default(),
            eviction: None,
            length: None,
            condemned: dead_letters::CondemnedMessages::default(),
            lifetime: lifetime::LifetimeClock::default(),
            epoch: None,
            move_due: 0,
            new_replies: Vec::new(),
        }
    }

    /// Starts delivering messages as the leader of `epoch`. Call it after the state machine has
    /// caught up with the log.
    pub fn lead(&mut self, epoch: Epoch) {
        self.epoch = Some(epoch);
        self.consumers = Registry::new(self.state.version > 0, self.inherited_history(epoch));
        self.dispatcher.release_claims();
        self.move_due = 0;
        self.lifetime = lifetime::LifetimeClock::default();
    }

    /// Steps down and discards the unreplicated state: unreported deliveries, reservations and
    /// dead letters that are not in the outbox. O(messages in flight).
    pub fn follow(&mut self) {
        self.consumers = Registry::default();
        if !mutants::is(Mutant::DeposedHandsOut) {
            self.epoch = None;
        }
        if mutants::is(Mutant::OwnKept) {
            return;
        }
        self.condemned = dead_letters::CondemnedMessages::default();
        for id in self.dispatcher.disown() {
            if let Some(slot) = self.state.table.get(id)
                && !self.state.outbox.contains(id)
            {
                self.dispatcher.put(id, slot.spec(), slot.progress());
            }
        }
    }

    /// The version of the settings last applied.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.state.version
    }

    /// Its settings.
    #[must_use]
    pub fn config(&self) -> &QueueConfig {
        &self.state.config
    }

    /// Returns the number of messages.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.state.table.len()
    }

    /// Returns true if there are no messages.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the size of all messages.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.state.bytes
    }

    /// Returns the lifetime counters.
    #[must_use]
    pub fn counters(&self) -> Counters {
        self.state.counters
    }

    /// Returns the message with this id.
    #[must_use]
    pub fn get(&self, id: MessageId) -> Option<QueuedMessage> {
        self.state.table.get(id.0).map(table::Slot::stored)
    }

    /// Returns the send time of the oldest message that has arrived.
    #[must_use]
    pub fn oldest_ms(&self) -> Option<Millis> {
        let now = self.state.now.max(self.dispatcher.now());
        self.state.table.iter().map(|(_, slot)| slot.sent_ms).find(|sent_ms| *sent_ms <= now)
    }

    /// Returns the stored reply to the entry with this request ID.
    #[must_use]
    pub fn reply_to(&self, request: RequestId) -> Option<QueueReply> {
        self.requests.reply(request, self.state.now)
    }

    /// The local delivery state.
    #[must_use]
    pub fn dispatcher(&self) -> &Dispatcher {
        &self.dispatcher
    }

    /// The entries whose bodies are still read from the log.
    #[must_use]
    pub fn retained(&self) -> Vec<RangeInclusive<Index>> {
        let ranges = self.live.ranges().into_iter();
        ranges.map(|range| Index(*range.start())..=Index(*range.end())).collect()
    }

    /// Captures the replicated state and returns a closure that encodes it, for use on another
    /// thread.
    pub fn snapshot(&self) -> impl FnOnce() -> Vec<u8> + Send + 'static {
        let state = self.state.clone();
        let requests = self.requests.clone();
        let batches = self.batches.clone();
        let handover = self.handover.clone();
        let is_suspended = self.is_retention_suspended();
        move || {
            let digests = state.results.digests();
            let mut bytes = state.sections();
            match &state.masked_expiries {
                Some(masked) => snapshot::append_section(
                    &mut bytes,
                    snapshot::EXTENDED,
                    &(&state, masked, digests),
                ),
                None => snapshot::append_section(&mut bytes, snapshot::VERSION, &(&state, digests)),
            }
            bytes.extend(match &handover {
                Some(handover) => trailer::encode(&(&state.dead_bytes, handover)),
                None => state.trailer(),
            });
            mark_snapshot(batches.prepend_to(requests.prepend_to(bytes)), is_suspended)
        }
    }

    /// Replaces the state with a snapshot and discards the unreplicated state.
    pub fn restore(&mut self, snapshot: &[u8]) -> Result<(), snapshot::SnapshotError> {
        let (is_suspended, snapshot) = split_mark(snapshot);
        let (batches, snapshot) = LatestBatches::split_from(snapshot)?;
        let (requests, snapshot) = RequestResults::split_from(snapshot)?;
        let handover = Handover::in_snapshot(snapshot);
        let (mut snapshot, dead_bytes) = trailer::split::<DeadBytes>(snapshot)?;
        let sources = SourceWindow::take_section(&mut snapshot)?;
        let outbox =
            snapshot::take_section(&mut snapshot, snapshot::WITH_OUTBOX)?.unwrap_or_default();
        let control = control::ControlState::take_section(&mut snapshot)?;
        let (state, digests) = match snapshot::decode_version(snapshot::EXTENDED, snapshot)? {
            Some((state, masked, digests)) => {
                (State { masked_expiries: Some(masked), ..state }, digests)
            }
            None => snapshot::decode(snapshot)?,
        };
        self.state = State { control, outbox, sources, ..state };
        self.state.results.restore_digests(digests);
        self.state.dead_bytes =
            dead_bytes.unwrap_or_else(|| self.estimate_dead_bytes(self.state.next.0));
        self.requests = requests;
        self.batches = batches;
        self.handover = handover;
        if mutants::is(Mutant::DedupForgotten) {
            self.state.dedup = Window::new(MAX_DEDUP_IDS);
        }
        self.eviction = capacity::EvictionIndex::of(&self.state.config, &self.state.table);
        self.length = length_limit::LengthCounter::of(&self.state);
        self.condemned = dead_letters::CondemnedMessages::default();
        self.live = Bits::default();
        self.new_replies.clear();
        self.dispatcher.clear();
        self.dispatcher.set_expiry_suspended(is_suspended);
        self.dispatcher.set_weighted(self.options().has_weighted_priorities(&self.state.config));
        for (id, slot) in self.state.table.iter() {
            self.live.insert(slot.index.0);
            match slot.progress() {
                Some(progress) => self.dispatcher.restore(id, slot.spec(), progress),
                None => self.dispatcher.add(id, slot.spec()),
            }
        }
        for id in &self.state.control.overflowed {
            self.dispatcher.withhold(*id);
        }
        for id in self.state.outbox.ids() {
            self.dispatcher.confirm_dead_letter(id);
        }
        Ok(())
    }
}

const _: () = assert!(LEVELS == 32, "the API promises priorities 0 to 31");

#[allow(deprecated, reason = "keeps the old paths")]
pub use crate::compat::{QueueWhy as Why, Refused, Stored};
