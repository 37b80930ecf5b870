//! Stores dead-lettered and forwarded messages at the destinations of a route.
//!
//! Each copy is deduplicated by the [`Source`] of its message. The caller removes a message from its
//! source only after all its copies are stored, and repeats the move after any failure.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use messaging::frame::{Envelope, Record};
use messaging::ids::Name;
use messaging::partition::MovedSources;
use messaging::queue::{Outgoing, Source};
use messaging::routing::Destination;

use super::{Exchanges, Route, Via};
use crate::directory::TopicHandle;
use crate::encoding::amqp;
use crate::error::{LogError, MessageError, NotFound};
use crate::queues::send::{self, MoveProgress, MovedMessage};
use crate::topics::publish::{partition_for_key, partition_of_key};

/// A message, which names its source, with the queues and topics that must store it.
pub(crate) struct RoutedMove {
    pub message: MovedMessage,
    pub destinations: Vec<Destination>,
}

impl RoutedMove {
    fn source(&self) -> Source {
        self.message.outgoing.source.expect("a moved message names its source")
    }
}

/// The copies that a failed move has stored of the messages that remain in its source.
///
/// The next attempt skips them. One destination can block a move for longer than the others
/// deduplicate, and each repeated copy would also grow their logs.
#[derive(Default)]
pub(crate) struct StoredCopies(BTreeMap<[u64; 3], BTreeSet<Destination>>);

impl StoredCopies {
    const fn key(source: Source) -> [u64; 3] {
        [source.group, source.subscription, source.message]
    }

    fn contains(&self, source: Source, destination: &Destination) -> bool {
        self.0.get(&Self::key(source)).is_some_and(|stored| stored.contains(destination))
    }

    fn insert(&mut self, source: Source, destination: &Destination) {
        self.0.entry(Self::key(source)).or_default().insert(destination.clone());
    }
}

/// The messages for one partition of a topic, in order.
#[derive(Default)]
struct PartitionMove {
    /// Their positions among all messages of the move.
    positions: Vec<usize>,
    sources: Vec<Source>,
    records: Vec<Record>,
}

/// The result of a move to one queue or partition.
struct Run {
    /// The positions of its messages among all messages of the move.
    positions: Vec<usize>,
    progress: MoveProgress,
}

impl Exchanges {
    /// Returns the destinations of each message, with at most one read barrier. A missing exchange has
    /// none, and an internal one routes like any other.
    pub(crate) async fn resolve(
        &self,
        messages: &[(Route, &Envelope)],
    ) -> Result<Vec<Vec<Destination>>, MessageError> {
        let has_bindings = messages.iter().any(|(route, _)| matches!(route.via, Via::Exchange(_)));
        let mut directory = if has_bindings {
            self.freshness.leased_directory().await
        } else {
            self.node.directory()
        };
        let mut is_current = false;
        let mut all = Vec::with_capacity(messages.len());
        for (route, envelope) in messages {
            let mut destinations = route.destinations(&directory, &envelope.attributes);
            if !is_current && route.needs_read_barrier(&destinations) {
                directory = self.freshness.catch_up().await?;
                is_current = true;
                destinations = route.destinations(&directory, &envelope.attributes);
            }
            all.push(destinations);
        }
        Ok(all)
    }

    /// Stores the copies of the messages, except those in `earlier`, which it then updates. The result
    /// counts the leading messages that all their destinations have stored, and has the error of the next
    /// one.
    pub(crate) async fn store_moved(
        &self,
        moves: &[RoutedMove],
        earlier: &mut StoredCopies,
    ) -> MoveProgress {
        let mut stored = Vec::new();
        let mut missing: BTreeMap<&Destination, Vec<usize>> = BTreeMap::new();
        for (position, routed) in moves.iter().enumerate() {
            for destination in &routed.destinations {
                if earlier.contains(routed.source(), destination) {
                    stored.push((position, destination));
                } else {
                    missing.entry(destination).or_default().push(position);
                }
            }
        }
        let mut stores = Vec::with_capacity(missing.len());
        for (destination, positions) in &missing {
            stores.push(Box::pin(self.move_to(destination, moves, positions)));
        }
        let mut progress = MoveProgress { count: moves.len(), full: None };
        for (destination, runs) in missing.keys().zip(join_all(stores).await) {
            for Run { positions, progress: MoveProgress { count, full } } in runs {
                stored.extend(positions[..count].iter().map(|position| (*position, *destination)));
                if let Some(error) = full.filter(|error| !is_deleted(error))
                    && positions[count] < progress.count
                {
                    progress = MoveProgress { count: positions[count], full: Some(error) };
                }
            }
        }
        *earlier = StoredCopies::default();
        for (position, destination) in stored {
            if position >= progress.count {
                earlier.insert(moves[position].source(), destination);
            }
        }
        progress
    }

    async fn move_to(
        &self,
        destination: &Destination,
        moves: &[RoutedMove],
        positions: &[usize],
    ) -> Vec<Run> {
        match destination {
            Destination::Queue(name) => {
                let moved = self.move_to_queue(name, moves, positions).await;
                let progress =
                    moved.unwrap_or_else(|error| MoveProgress { count: 0, full: Some(error) });
                vec![Run { positions: positions.to_vec(), progress }]
            }
            Destination::Topic(name) => self.move_to_topic(name, moves, positions).await,
            _ => Vec::new(),
        }
    }

    async fn move_to_queue(
        &self,
        name: &Name,
        moves: &[RoutedMove],
        positions: &[usize],
    ) -> Result<MoveProgress, MessageError> {
        let start = self.node.clock.now();
        let queue = self.node.directory().queue(name)?;
        let mut copies = Vec::with_capacity(positions.len());
        let mut new_bytes = 0;
        for position in positions {
            let MovedMessage { record, outgoing } = &moves[*position].message;
            let priority = queue.priority_level(outgoing.priority);
            let outgoing = Outgoing { priority, ..outgoing.clone() };
            // A dead letter only changes its place, so storage limits do not hold it back.
            if !outgoing.dead_lettered {
                new_bytes += record.body.len().max(1);
            }
            copies.push(MovedMessage { record: record.clone(), outgoing });
        }
        let _storage_permit = match new_bytes {
            0 => None,
            bytes => Some(self.storage_limiter.admit_to_queue(name, bytes).await?),
        };
        let progress = send::store_moved(&self.router, &queue, &copies).await?;
        if new_bytes > 0 {
            queue.metrics.sent(progress.count as u64, self.node.clock.now() - start);
        }
        Ok(progress)
    }

    async fn move_to_topic(
        &self,
        name: &Name,
        moves: &[RoutedMove],
        positions: &[usize],
    ) -> Vec<Run> {
        let Some(topic) = self.node.directory().topics.get(name).cloned() else {
            return Vec::new();
        };
        let mut by_partition: BTreeMap<u32, PartitionMove> = BTreeMap::new();
        for position in positions {
            let source = moves[*position].source();
            let record = topic_record(&moves[*position].message.record);
            let part = by_partition.entry(partition_of(&topic, &record, source)).or_default();
            part.positions.push(*position);
            part.sources.push(source);
            part.records.push(record);
        }
        let mut appends = Vec::with_capacity(by_partition.len());
        for (number, part) in by_partition {
            appends.push(Box::pin(self.move_to_partition(&topic, number, part)));
        }
        join_all(appends).await
    }

    /// Appends the messages in order. A publish is atomic, so one that the partition rejects is split.
    async fn move_to_partition(
        &self,
        topic: &TopicHandle,
        number: u32,
        part: PartitionMove,
    ) -> Run {
        let mut start = 0;
        let mut full = None;
        let mut max_len = part.records.len();
        while start < part.records.len() && full.is_none() {
            let range = start..part.records.len().min(start + max_len);
            let sources = MovedSources::new(part.sources[range.clone()].iter().copied());
            let records = &part.records[range.clone()];
            match self.topics.append_moved(topic, number, sources, records).await {
                Ok(()) => {
                    start = range.end;
                    max_len = part.records.len().min(max_len * 2);
                }
                Err(error) if range.len() > 1 && may_accept_part(&error) => {
                    max_len = range.len() / 2;
                }
                Err(error) => full = Some(error),
            }
        }
        Run { positions: part.positions, progress: MoveProgress { count: start, full } }
    }
}

/// Returns true if a destination was deleted meanwhile, so that it needs no copy.
const fn is_deleted(error: &MessageError) -> bool {
    matches!(error, MessageError::NotFound(NotFound::Queue(_) | NotFound::Topic(_)))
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
