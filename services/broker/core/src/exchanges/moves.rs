//! Stores dead-lettered and forwarded messages at the destinations of a route.
//!
//! Each copy is deduplicated by the [`Source`] of its message. The caller removes a message from its
//! source only after all its copies are stored, and repeats the move after any failure.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use messaging::frame::{Envelope, Record};
use messaging::ids::Name;
use messaging::queue::{Outgoing, Source};
use messaging::routing::Destination;

use super::{Exchanges, Route, Via};
use crate::directory::TopicHandle;
use crate::encoding::amqp;
use crate::encoding::message::NewMessage;
use crate::error::{MessageError, NotFound};
use crate::queues::send::{self, MoveProgress, MovedMessage};
use crate::topics::publish::Batch;

/// A message, which names its source, with the queues and topics that must store it.
pub(crate) struct RoutedMove {
    pub message: MovedMessage,
    pub destinations: Vec<Destination>,
}

/// The first message that a destination has not stored.
struct Stop {
    position: usize,
    error: MessageError,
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

    /// Stores the copies of the messages. The result counts the leading messages that all their
    /// destinations have stored, and has the error of the next one.
    pub(crate) async fn store_moved(&self, moves: &[RoutedMove]) -> MoveProgress {
        let mut copies: BTreeMap<&Destination, Vec<usize>> = BTreeMap::new();
        for (position, routed) in moves.iter().enumerate() {
            for destination in &routed.destinations {
                copies.entry(destination).or_default().push(position);
            }
        }
        let mut stores = Vec::with_capacity(copies.len());
        for (destination, positions) in &copies {
            stores.push(Box::pin(self.move_to(destination, moves, positions)));
        }
        // A destination that was deleted meanwhile needs no copy.
        let is_deleted = |stop: &Stop| {
            matches!(stop.error, MessageError::NotFound(NotFound::Queue(_) | NotFound::Topic(_)))
        };
        let stops = join_all(stores).await.into_iter().filter_map(Result::err);
        match stops.filter(|stop| !is_deleted(stop)).min_by_key(|stop| stop.position) {
            Some(Stop { position, error }) => MoveProgress { count: position, full: Some(error) },
            None => MoveProgress { count: moves.len(), full: None },
        }
    }

    async fn move_to(
        &self,
        destination: &Destination,
        moves: &[RoutedMove],
        positions: &[usize],
    ) -> Result<(), Stop> {
        match destination {
            Destination::Queue(name) => self.move_to_queue(name, moves, positions).await,
            Destination::Topic(name) => self.move_to_topic(name, moves, positions).await,
            _ => Ok(()),
        }
    }

    async fn move_to_queue(
        &self,
        name: &Name,
        moves: &[RoutedMove],
        positions: &[usize],
    ) -> Result<(), Stop> {
        let start = self.node.clock.now();
        let at_first = |error: MessageError| Stop { position: positions[0], error };
        let queue = self.node.directory().queue(name).map_err(|error| at_first(error.into()))?;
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
            bytes => {
                Some(self.storage_limiter.admit_to_queue(name, bytes).await.map_err(at_first)?)
            }
        };
        let MoveProgress { count, full } =
            send::store_moved(&self.router, &queue, &copies).await.map_err(at_first)?;
        if new_bytes > 0 {
            queue.metrics.sent(count as u64, self.node.clock.now() - start);
        }
        full.map_or(Ok(()), |error| Err(Stop { position: positions[count], error }))
    }

    /// A partition deduplicates whole publishes, so each message is one. Only the messages with the
    /// same key wait for each other.
    async fn move_to_topic(
        &self,
        name: &Name,
        moves: &[RoutedMove],
        positions: &[usize],
    ) -> Result<(), Stop> {
        let topic = self.node.directory().topic(name);
        let topic = topic.map_err(|error| Stop { position: positions[0], error: error.into() })?;
        let mut sequences: Vec<Vec<(usize, Batch)>> = Vec::new();
        let mut sequence_of_key = BTreeMap::new();
        for position in positions {
            let batch = publish_of(&moves[*position].message);
            let sequence = match batch.messages[0].key.clone() {
                Some(key) => *sequence_of_key.entry(key).or_insert(sequences.len()),
                None => sequences.len(),
            };
            if sequence == sequences.len() {
                sequences.push(Vec::new());
            }
            sequences[sequence].push((*position, batch));
        }
        let mut publishes = Vec::with_capacity(sequences.len());
        for sequence in sequences {
            publishes.push(Box::pin(self.publish_in_order(&topic, sequence)));
        }
        let stops = join_all(publishes).await.into_iter().filter_map(Result::err);
        stops.min_by_key(|stop| stop.position).map_or(Ok(()), Err)
    }

    async fn publish_in_order(
        &self,
        topic: &TopicHandle,
        sequence: Vec<(usize, Batch)>,
    ) -> Result<(), Stop> {
        for (position, batch) in sequence {
            let (receipt, _served_by) = self.topics.publish(topic, batch).await;
            match receipt {
                // The message is stored, although under the routing key of earlier settings.
                Ok(_) | Err(MessageError::IdempotencyMismatch) => {}
                Err(error) => return Err(Stop { position, error }),
            }
        }
        Ok(())
    }
}

/// Builds the publish of one moved message. Without a key of its own, it gets its routing key.
fn publish_of(moved: &MovedMessage) -> Batch {
    let Record { envelope, body } = moved.record.clone();
    let routing_key =
        amqp::routing_keys(&envelope).into_iter().next().filter(|key| !key.is_empty());
    let Envelope { key, content_type, attributes, .. } = envelope;
    let message = NewMessage { key: key.or(routing_key), content_type, attributes, body };
    // No key of a client contains a NUL character.
    let idempotency_key = moved.outgoing.source.map(|Source { group, subscription, message }| {
        format!("\0{group:x}.{subscription:x}.{message:x}")
    });
    Batch { messages: vec![message], idempotency_key, producer: None }
}
