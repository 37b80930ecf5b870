//! Stores moved messages in a queue or a partition, which deduplicates them by their [`Source`].

use std::sync::Arc;

use bytes::Bytes;
use consensus::GroupId;
use messaging::frame::{self, Record, Records};
use messaging::ids::{Millis, Name};
use messaging::partition::MovedSources;
use messaging::queue::{
    CyclicSend, Outgoing, QueueCommand, SendRejection, Source, final_send_payload,
};
use messaging::routing::Destination;

use crate::directory::{Directory, QueueHandle, TopicHandle};
use crate::encoding::amqp;
use crate::error::{LogError, MessageError};
use crate::exchanges::{Delays, Exchanges};
use crate::queues::send;
use crate::route::{Deduplication, Router};
use crate::storage::log::record_bytes;
use crate::topics::Topics;
use crate::topics::publish::{partition_for_key, partition_of_key};

/// A command ends with the message that reaches this size.
const MAX_COMMAND_BYTES: usize = 1 << 20;

/// A message that names its source.
#[derive(Clone)]
pub(super) struct MovedMessage {
    pub(super) record: Record,
    /// Its `size` is set when the record is encoded.
    pub(super) outgoing: Outgoing,
    pub(super) delays: Delays,
}

impl MovedMessage {
    pub(super) fn new(record: Record, outgoing: Outgoing) -> Self {
        Self { record, outgoing, delays: Delays::default() }
    }

    /// Returns the message as a destination stores it.
    fn copy_for(&self, destination: &Destination) -> Result<Self, MessageError> {
        let mut copy = Self::new(self.record.clone(), self.outgoing.clone());
        if let Some(delay) = self.delays.of(destination)? {
            copy.outgoing.delay_ms = Some(delay.apply(&mut copy.record.envelope.attributes));
        }
        Ok(copy)
    }

    pub(super) fn source(&self) -> Source {
        self.outgoing.source.expect("a moved message names its source")
    }
}

/// The result of a store.
#[derive(Debug)]
pub(super) struct MoveProgress {
    /// The number of leading messages that were stored.
    pub(super) count: usize,
    /// The error of the next message.
    pub(super) error: Option<MessageError>,
}

/// The Raft group that stores a copy.
pub(super) enum Sink {
    /// A dead-letter queue, to whose priority levels the messages are already limited.
    NamedQueue(Arc<QueueHandle>),
    /// A queue behind an exchange, which maps the publisher's priority to a level.
    RoutedQueue(Arc<QueueHandle>),
    Partition {
        topic: Arc<TopicHandle>,
        number: u32,
    },
}

impl Sink {
    /// Returns the sinks of those `destinations` that still exist.
    pub(super) fn all(
        directory: &Directory,
        destinations: &[Destination],
        message: &MovedMessage,
    ) -> Vec<Self> {
        let sink = |destination: &Destination| match destination {
            Destination::Queue(name) => directory.queues.get(name).cloned().map(Self::RoutedQueue),
            Destination::Topic(name) => {
                let topic = directory.topics.get(name)?.clone();
                let number = partition_of(&topic, &topic_record(&message.record), message.source());
                Some(Self::Partition { topic, number })
            }
            _ => None,
        };
        destinations.iter().filter_map(sink).collect()
    }

    pub(super) fn group(&self) -> GroupId {
        match self {
            Self::NamedQueue(queue) | Self::RoutedQueue(queue) => queue.id(),
            Self::Partition { topic, number } => topic.partitions[*number as usize].id(),
        }
    }

    pub(super) fn destination(&self) -> Destination {
        match self {
            Self::NamedQueue(queue) | Self::RoutedQueue(queue) => {
                Destination::Queue(queue.name.clone())
            }
            Self::Partition { topic, .. } => Destination::Topic(topic.name.clone()),
        }
    }

    /// Stores as many of the messages as fit. They come from the queue or topic `from`.
    pub(super) async fn store(
        &self,
        exchanges: &Exchanges,
        from: &Name,
        messages: &[Arc<MovedMessage>],
        cyclic: Option<CyclicSend>,
    ) -> MoveProgress {
        let bytes: u64 = messages.iter().map(|message| record_bytes(&message.record)).sum();
        let permit = match exchanges.await_turn(exchanges.node.clock.now(), bytes as usize).await {
            Ok(permit) => permit,
            Err(error) => return MoveProgress { count: 0, error: Some(error) },
        };
        // Boxed, to keep the futures of the waiting stores small.
        let progress = Box::pin(self.store_copies(exchanges, from, messages, cyclic)).await;
        if let Some(permit) = permit.filter(|_| progress.count > 0) {
            permit.succeed();
        }
        progress
    }

    async fn store_copies(
        &self,
        exchanges: &Exchanges,
        from: &Name,
        messages: &[Arc<MovedMessage>],
        cyclic: Option<CyclicSend>,
    ) -> MoveProgress {
        let destination = self.destination();
        let mut copies = Vec::with_capacity(messages.len());
        let mut rejection = None;
        for message in messages {
            match message.copy_for(&destination) {
                Ok(copy) => copies.push(copy),
                Err(error) => {
                    rejection = Some(error);
                    break;
                }
            }
        }
        if copies.is_empty() {
            return MoveProgress { count: 0, error: rejection };
        }
        let progress = self.store_accepted(exchanges, from, copies, cyclic).await;
        MoveProgress { count: progress.count, error: progress.error.or(rejection) }
    }

    async fn store_accepted(
        &self,
        exchanges: &Exchanges,
        from: &Name,
        mut copies: Vec<MovedMessage>,
        cyclic: Option<CyclicSend>,
    ) -> MoveProgress {
        match self {
            Self::Partition { topic, number } => {
                store_in_partition(&exchanges.topics, from, topic, *number, &copies).await
            }
            Self::NamedQueue(queue) => {
                let progress = admit_and_store(exchanges, from, queue, &copies, cyclic).await;
                queue
                    .route
                    .dead_letter_error
                    .send_replace(progress.error.as_ref().map(ToString::to_string));
                progress
            }
            Self::RoutedQueue(queue) => {
                for MovedMessage { outgoing, .. } in &mut copies {
                    outgoing.priority = queue.priority_level(outgoing.priority);
                }
                admit_and_store(exchanges, from, queue, &copies, cyclic).await
            }
        }
    }
}

/// Applies the storage limits, and stores dead letters or forwards in a queue.
async fn admit_and_store(
    exchanges: &Exchanges,
    from: &Name,
    queue: &Arc<QueueHandle>,
    messages: &[MovedMessage],
    cyclic: Option<CyclicSend>,
) -> MoveProgress {
    let start = exchanges.node.clock.now();
    let limiter = &exchanges.queues.storage_limiter;
    let bytes = messages.iter().map(|message| message.record.body.len().max(1)).sum();
    // A forward is a new message, because its topic keeps the original.
    let is_new = messages.iter().any(|message| !message.outgoing.dead_lettered);
    let admitted = if is_new {
        limiter.admit_to_queue(&queue.name, bytes).await
    } else {
        limiter.admit_move(from, &queue.name, bytes).await
    };
    let _storage_permit = match admitted {
        Ok(permit) => permit,
        Err(error) => return MoveProgress { count: 0, error: Some(error) },
    };
    let progress = store_in_queue(&exchanges.queues.router, queue, messages, cyclic).await;
    if is_new {
        queue.metrics.sent(progress.count as u64, exchanges.node.clock.now() - start);
    }
    progress
}

/// Stores as many messages as the queue has capacity for, in commands of limited size.
pub(super) async fn store_in_queue(
    router: &Arc<Router>,
    queue: &Arc<QueueHandle>,
    messages: &[MovedMessage],
    cyclic: Option<CyclicSend>,
) -> MoveProgress {
    let mut count = 0;
    let mut max_len = messages.len();
    while count < messages.len() {
        let send = MovedSend::new(messages[count..].iter().take(max_len));
        let len = send.messages.len();
        let first_size = send.messages[0].size;
        let payload = send.payload(router.node.now_ms(), cyclic);
        match send::propose(router, queue, payload, Deduplication::None).await {
            Ok(_) => count += len,
            // A command is atomic, so a smaller one may fit.
            Err(MessageError::QueueFull { .. }) if len > 1 => max_len = len / 2,
            Err(error) => {
                return MoveProgress {
                    count,
                    error: Some(unless_oversized(error, queue, first_size)),
                };
            }
        }
    }
    MoveProgress { count, error: None }
}

/// Stores all messages, whatever the limits of the queue.
pub(super) async fn store_beyond_limits(
    router: &Arc<Router>,
    queue: &Arc<QueueHandle>,
    mut moved: &[MovedMessage],
) -> Result<(), MessageError> {
    while !moved.is_empty() {
        let MovedSend { messages, records } = MovedSend::new(moved.iter());
        moved = &moved[messages.len()..];
        let payload = final_send_payload(router.node.now_ms(), messages, &records);
        send::propose(router, queue, payload, Deduplication::Keyed).await?;
    }
    Ok(())
}

/// Makes the rejection of a message permanent if even the empty queue has no room for it.
fn unless_oversized(
    error: MessageError,
    queue: &QueueHandle,
    size: frame::RecordSize,
) -> MessageError {
    let bytes = u64::from(size.body);
    let limit = queue.options.length_limit.filter(|_| queue.options.rejects_at_limit());
    match (error, limit.and_then(|limit| limit.bytes)) {
        (MessageError::QueueFull { queue, .. }, Some(max)) if bytes > max => {
            MessageError::ExceedsCapacity { queue, rejection: SendRejection::TooBig { bytes, max } }
        }
        (error, _) => send::reject_oversized(error, 1, size.total(), &queue.entry.config),
    }
}

/// The messages of one command.
#[derive(Default)]
struct MovedSend {
    messages: Vec<Outgoing>,
    records: Records,
}

impl MovedSend {
    /// Encodes the leading messages.
    fn new<'a>(moved: impl Iterator<Item = &'a MovedMessage>) -> Self {
        let mut send = Self::default();
        for MovedMessage { record, outgoing, .. } in moved {
            send.records.push(&record.envelope, &record.body);
            let size = *send.records.sizes.last().expect("a record was just pushed");
            send.messages.push(Outgoing { size, ..outgoing.clone() });
            if send.records.len() >= MAX_COMMAND_BYTES {
                break;
            }
        }
        send
    }

    fn payload(self, now: Millis, cyclic: Option<CyclicSend>) -> Bytes {
        let Self { messages, records } = self;
        match cyclic {
            Some(cyclic) => cyclic.payload(now, messages, &records),
            None => frame::encode(
                now,
                &QueueCommand::Send { idempotency_key: None, messages },
                &records,
            ),
        }
    }
}

/// Appends the messages in order. A publish is atomic, so one that the partition rejects is split.
async fn store_in_partition(
    topics: &Topics,
    from: &Name,
    topic: &TopicHandle,
    number: u32,
    messages: &[MovedMessage],
) -> MoveProgress {
    let records: Vec<_> = messages.iter().map(|message| topic_record(&message.record)).collect();
    let mut count = 0;
    let mut max_len = records.len();
    let are_dead_letters = messages.iter().all(|message| message.outgoing.dead_lettered);
    let dead_letter_source = are_dead_letters.then_some(from);
    while count < records.len() {
        let range = count..records.len().min(count + max_len);
        let sources = MovedSources::new(messages[range.clone()].iter().map(MovedMessage::source));
        let part = &records[range.clone()];
        match topics.append_moved(topic, number, sources, dead_letter_source, part).await {
            Ok(()) => {
                count = range.end;
                max_len = records.len().min(max_len * 2);
            }
            Err(error) if range.len() > 1 && may_accept_part(&error) => max_len = range.len() / 2,
            Err(error) => return MoveProgress { count, error: Some(error) },
        }
    }
    MoveProgress { count, error: None }
}

/// Returns true if a destination rejects the message itself, so that only other settings can help.
pub(super) const fn is_permanent(error: &MessageError) -> bool {
    matches!(
        error,
        MessageError::NoKey(_)
            | MessageError::ExceedsBatchSize { .. }
            | MessageError::ExceedsRetention { .. }
            | MessageError::ExceedsCapacity { .. }
            | MessageError::InvalidDelay
            | MessageError::DelayInTopic(_)
    )
}

/// Returns true if a destination accepts the message once it has room.
pub(super) const fn is_full(error: &MessageError) -> bool {
    matches!(
        error,
        MessageError::QueueFull { .. }
            | MessageError::StorageLimit { .. }
            | MessageError::MemoryLimit { .. }
            | MessageError::KeyLimit
            | MessageError::TooManyKeys { .. }
    )
}

/// Returns true if a partition that has rejected a publish may accept some of its messages.
const fn may_accept_part(error: &MessageError) -> bool {
    matches!(
        error,
        MessageError::IdempotencyMismatch
            | MessageError::NoKey(_)
            | MessageError::TooManyKeys { .. }
            | MessageError::ExceedsBatchSize { .. }
            | MessageError::ExceedsRetention { .. }
            | MessageError::Log(LogError::TooLarge { .. }, _)
    )
}

/// Returns a message as a topic stores it. Without a key of its own, it gets its routing key.
fn topic_record(moved: &Record) -> Record {
    let mut record = moved.clone();
    let envelope = &mut record.envelope;
    envelope.dead_letter = None;
    if envelope.key.is_none() {
        let routing_key = amqp::routing_keys(envelope).into_iter().next();
        envelope.key = routing_key.filter(|key| !key.is_empty());
    }
    record
}

/// The messages of one source that have no key share a partition, which keeps their order.
fn partition_of(topic: &TopicHandle, record: &Record, source: Source) -> u32 {
    match &record.envelope.key {
        Some(key) => partition_of_key(topic, key, &record.envelope.attributes),
        None => partition_for_key(source.group.to_le_bytes(), topic.partition_count()),
    }
}
