//! The parts that the coordinators of Kafka's consumer groups and transactions share.
//!
//! A coordinator is a state machine whose keys are sharded over the partitions of a hidden compacted
//! [topic](CoordinatorTopic). That gives it the replication, placement and backups of any topic. The
//! leader of each partition runs one instance: see [`shard`].

mod shard;
mod topic;

use kafka::group::{StoredRecord, Ticket};

use crate::directory::PartitionHandle;
use crate::error::LogError;
use crate::route::OpContext;
pub(crate) use shard::Shards;
pub(crate) use topic::CoordinatorTopic;

/// A state machine that stores its state in one partition of a [`CoordinatorTopic`].
///
/// An instance lives for at most one term of leadership. It is discarded when a write fails, because
/// its state may then be ahead of the log.
pub(crate) trait Coordinator: Send + 'static {
    /// The subject of the coordinator, for logs.
    const SUBJECT: &'static str;

    /// The settings and services from which each instance is created.
    type Context: Send + Sync;
    type Request: Send;
    type Reply: Send;
    /// Records to store atomically. A write without records only waits for the earlier ones.
    type Write: Send;
    /// An input other than a request or a completed write, such as a timer.
    type Event: Send;

    fn new(context: &Self::Context, leader: &OpContext<PartitionHandle>) -> Self;

    /// Applies a stored record. The records arrive in the order of the log, before any other input.
    fn load(&mut self, key: &str, value: &[u8]) -> Result<(), LogError>;

    /// Reports that all records are loaded.
    fn finish_loading(&mut self, _history: History) {}

    /// Starts a request. [`Self::take_replies`] later returns its reply with the same ticket.
    fn handle(&mut self, ticket: Ticket, request: Self::Request)
    -> impl Future<Output = ()> + Send;

    /// Waits for the next event. The future is dropped whenever another input arrives first.
    fn next_event(&mut self, writes: Writes) -> impl Future<Output = Self::Event> + Send;

    fn handle_event(&mut self, event: Self::Event) -> impl Future<Output = ()> + Send;

    /// Returns the writes that have not been started, in order.
    fn take_writes(&mut self) -> Vec<Self::Write>;

    fn records(write: &Self::Write) -> &[StoredRecord];

    /// Reports that a write and all earlier ones are durable.
    fn complete(&mut self, write: Self::Write);

    fn take_replies(&mut self) -> Vec<(Ticket, Self::Reply)>;
}

/// The state of a coordinator's writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Writes {
    InProgress,
    AllDurable,
}

/// The relation between the loaded records and the acknowledged ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum History {
    Complete,
    /// A restore, salvage or forced recovery follows the last record, so later ones may be lost.
    Interrupted,
}
