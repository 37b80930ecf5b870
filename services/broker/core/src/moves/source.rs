//! The interface between a mover and the queue or subscription that holds its messages.

use std::time::Duration;

use consensus::GroupId;
use erased::boxed;
use messaging::frame::Envelope;
use messaging::ids::Name;
use messaging::queue::CyclicSend;
use telemetry::trace::Span;

use super::sink::{MovedMessage, Sink};
use crate::error::MessageError;
use crate::trace::MessageTracer;

/// Maximum number of messages in one call of a [`MoveSource`].
pub(super) const MAX_BATCH: usize = 1_024;

/// The messages that have become due for a move.
#[derive(Default)]
pub(super) struct Arrivals {
    pub(super) ids: Vec<u64>,
    /// A seek has voided all earlier messages.
    pub(super) replaces_earlier: bool,
}

/// The result of [`MoveSource::route`].
#[derive(Default)]
pub(super) struct RoutedBatch {
    /// A requested message that is missing here and precedes `unread_from` has left the source.
    pub(super) messages: Vec<(u64, Routing)>,
    /// The ID at which the size of the messages has ended the read.
    pub(super) unread_from: Option<u64>,
}

/// The current route of one message.
pub(super) enum Routing {
    /// These groups must store the message. There is at least one.
    To {
        message: Box<MovedMessage>,
        sinks: Vec<Sink>,
        /// The groups that have a copy according to the source's log.
        copies: Vec<GroupId>,
    },
    /// The message waits for a change of the catalog, for this reason.
    Wait(String),
    /// The message goes nowhere.
    Discard,
}

impl Routing {
    /// Routes a message of which no copy is logged. Without sinks, it is discarded.
    pub(super) fn to(message: MovedMessage, sinks: Vec<Sink>) -> Self {
        if sinks.is_empty() {
            return Self::Discard;
        }
        Self::To { message: Box::new(message), sinks, copies: Vec::new() }
    }
}

/// The end of a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MoveOutcome {
    Stored,
    Discarded,
}

/// The messages that one leader must move. All lists of IDs ascend.
pub(super) trait MoveSource: Send + Sync {
    /// Returns messages that no earlier call has returned.
    #[boxed]
    async fn claim(&mut self) -> Result<Arrivals, MessageError>;

    /// Reads the leading messages of `ids`, and finds their destinations.
    #[boxed]
    async fn route(&mut self, ids: &[u64]) -> Result<RoutedBatch, MessageError>;

    /// Returns those of `ids` that have left the source.
    #[boxed]
    async fn missing(&self, ids: Vec<u64>) -> Result<Vec<u64>, MessageError>;

    /// Removes messages from the source, and counts them.
    #[boxed]
    async fn remove(&self, ids: Vec<u64>, outcome: MoveOutcome) -> Result<(), MessageError>;

    /// Describes the move of a batch that was just routed.
    fn span(&self, tracer: &MessageTracer, envelopes: &[&Envelope]) -> Span;

    /// Returns the exchange to which the source forwards, which is a hop of its own in a trace.
    fn forward_exchange(&self) -> Option<&Name> {
        None
    }

    /// Resolves when [`Self::claim`] may have messages, for a source whose owner does not wake the mover.
    #[boxed]
    async fn changed(&self) {
        std::future::pending().await
    }

    /// Returns the reason why no message can move now.
    fn obstacle(&self) -> Option<String> {
        None
    }

    /// Returns the time for which the removal of a moved message waits for that of earlier ones.
    fn removal_delay(&self) -> Duration {
        Duration::ZERO
    }

    /// Records that messages are blocked, each with the groups that have a copy. Returns false if the
    /// source cannot record that yet.
    #[boxed]
    async fn record_blocked(&self, _: Vec<(u64, Vec<GroupId>)>) -> Result<bool, MessageError> {
        Ok(true)
    }

    /// Returns the exemption from the limits of a full sink that forms a cycle with this source.
    #[boxed]
    async fn cyclic_send(&self, _: &Sink) -> Option<CyclicSend> {
        None
    }

    /// Reports that a sink can never accept a message. Returns the messages that the source takes back,
    /// and may offer again.
    #[boxed]
    async fn reject(&self, _: u64, _: &MessageError) -> Vec<u64> {
        Vec::new()
    }

    /// Runs when the mover is no longer needed.
    #[boxed]
    async fn close(&self) {}
}
