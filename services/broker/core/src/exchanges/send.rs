//! Publishes the batch of one request through an exchange.

use std::collections::{BTreeMap, BTreeSet};

use api::problem::Code;
use chassis::problem::Problem;
use erased::join_all;
use futures_util::future::BoxFuture;
use messaging::ids::{Name, stable_hash};
use messaging::routing::{Destination, RoutingError};

use super::batcher::UNPACED_COPIES;
use super::{Delays, ExchangeError, Exchanges, Route, SelectorBudget, Targets, Via};
use crate::directory::{Directory, QueueHandle, TopicHandle};
use crate::encoding::amqp;
use crate::encoding::message::{Creator, NewJob, NewMessage};
use crate::error::{LogError, MessageError, NotFound};
use crate::idempotency::{PublishKey, ReuseCheck};
use crate::queues::send::{self, check_deliverable};
use crate::topics::publish;
use crate::trace;

/// Messages for one exchange, with one routing key.
#[derive(Debug)]
pub struct ExchangeBatch {
    pub exchange: Name,
    pub routing_key: String,
    /// Not empty.
    pub jobs: Vec<NewJob>,
}

/// A batch with its destinations.
pub struct RoutedBatch {
    exchange: Name,
    route: Route,
    jobs: Vec<NewJob>,
    /// The positions in `jobs` of the messages for each destination.
    copies: BTreeMap<Destination, Vec<usize>>,
    /// The delays of each job.
    delays: Vec<Delays>,
    unroutable: usize,
}

impl RoutedBatch {
    /// Returns the number of messages that have no destination.
    pub fn unroutable(&self) -> usize {
        self.unroutable
    }

    /// Returns the queues and topics that receive at least one message.
    pub fn destinations(&self) -> impl Iterator<Item = &Destination> {
        self.copies.keys()
    }

    fn route_with(&mut self, directory: &Directory) {
        self.copies.clear();
        self.delays.clear();
        self.unroutable = 0;
        let mut budget = SelectorBudget::new();
        for (position, job) in self.jobs.iter().enumerate() {
            let Targets { destinations, delays } =
                self.route.targets(directory, &job.message.attributes, &mut budget);
            self.delays.push(delays);
            self.unroutable += usize::from(destinations.is_empty());
            for destination in destinations {
                self.copies.entry(destination).or_default().push(position);
            }
        }
    }

    /// Fails for a message that one of its destinations can never accept, so that no other
    /// destination stores it.
    fn check(&self, directory: &Directory) -> Result<(), MessageError> {
        for (destination, positions) in &self.copies {
            for position in positions {
                if self.delays[*position].of(destination)?.is_some() {
                    continue;
                }
                let job = &self.jobs[*position];
                match destination {
                    Destination::Queue(name) => check_deliverable(&*directory.queue(name)?, job)?,
                    Destination::Topic(name) => {
                        let has_key = job.message.key.is_some() || self.route.topic_key().is_some();
                        if !has_key && directory.topic(name)?.entry.compacted {
                            return Err(MessageError::NoKey(name.clone()));
                        }
                    }
                    _ => {}
                }
            }
        }
        Ok(())
    }

    /// Lists the groups that receive a copy.
    fn reuse_check(&self, directory: &Directory, key: &PublishKey) -> ReuseCheck {
        let mut check = ReuseCheck::default();
        for (destination, positions) in &self.copies {
            if let Destination::Queue(name) = destination
                && let Ok(queue) = directory.queue(name)
            {
                check.queues.push(queue);
            } else if let Destination::Topic(name) = destination
                && let Ok(topic) = directory.topic(name)
            {
                let keyless = publish::partition_for_key(&key.key, topic.partition_count());
                let stored_key = key.clone().in_topic(&topic.growth, topic.partition_count());
                let mut numbers = BTreeSet::new();
                for message in self.for_topic(positions) {
                    let number = publish::partition_of(&topic, &message).unwrap_or(keyless);
                    if numbers.insert(number) {
                        let partition = topic.partitions[number as usize].clone();
                        check.partitions.push((partition, stored_key.clone()));
                    }
                }
            }
        }
        check
    }

    fn for_queue(&self, queue: &QueueHandle, positions: &[usize]) -> Vec<NewJob> {
        let destination = Destination::Queue(queue.name.clone());
        let copy = |position: &usize| {
            let mut job = self.jobs[*position].clone();
            if let Ok(Some(delay)) = self.delays[*position].of(&destination) {
                let delay = delay.at_least(job.delay_ms);
                job.delay_ms = Some(delay.apply(&mut job.message.attributes));
            }
            NewJob { priority: queue.priority_level(job.priority), ..job }
        };
        positions.iter().map(copy).collect()
    }

    fn for_topic(&self, positions: &[usize]) -> Vec<NewMessage> {
        let copy = |position: &usize| {
            let job = &self.jobs[*position];
            let mut message = job.message.clone();
            message.set_correlation_id(job.correlation_id.clone());
            if message.key.is_none() {
                message.key = self.route.topic_key().map(str::to_owned);
            }
            message
        };
        positions.iter().map(copy).collect()
    }
}

impl Exchanges {
    /// Finds the destinations of a batch, and stores nothing.
    pub fn route(&self, batch: ExchangeBatch) -> BoxFuture<'_, Result<RoutedBatch, Problem>> {
        Box::pin(async move {
            let ExchangeBatch { exchange, routing_key, mut jobs } = batch;
            for job in &mut jobs {
                amqp::set_route(&mut job.message.attributes, exchange.as_str(), &routing_key);
            }
            let route = Route { via: Via::Exchange(exchange.clone()), keys: vec![routing_key] };
            let copies = BTreeMap::new();
            let mut routed =
                RoutedBatch { exchange, route, jobs, copies, delays: Vec::new(), unroutable: 0 };
            let mut directory = self.freshness.leased_directory().await;
            routed.route_with(&directory);
            if routed.unroutable > 0 {
                directory = self.freshness.catch_up().await.map_err(ExchangeError::from)?;
                routed.route_with(&directory);
            }
            let name = &routed.exchange;
            let missing = || ExchangeError::from(RoutingError::NoExchange(name.clone()));
            if directory.routing.exchange(name).ok_or_else(missing)?.spec.internal {
                let detail = format!(
                    "exchange `{name}` is internal; publish to an exchange that is bound to it"
                );
                return Err(Problem::new(Code::Conflict, detail));
            }
            routed.check(&directory)?;
            Ok(routed)
        })
    }

    /// Stores the copies of a batch, and returns once all are durable. If only some destinations have
    /// stored theirs, the outcome is unknown, and a retry with the same key adds only the others.
    pub fn send(
        &self,
        mut batch: RoutedBatch,
        idempotency_key: Option<String>,
    ) -> BoxFuture<'_, Result<Creator, MessageError>> {
        Box::pin(async move {
            let messages = batch.jobs.iter().map(|job| &job.message);
            let span = trace::publish(&self.node.tracer, &batch.exchange, messages);
            // All copies of a message have the same creation context.
            let creator = Creator::of(&span);
            for job in &mut batch.jobs {
                job.message.add_creation_context(&creator);
            }
            // The same key may be in use for another exchange, or for a send to the queue itself.
            let scope = stable_hash(batch.exchange.as_str().as_bytes());
            let key = idempotency_key.map(|key| format!("{key}@{scope:x}"));
            // The attributes of the messages include the routing key.
            let key = key.map(|key| PublishKey::of_jobs(key, &batch.jobs));
            let result = span.instrument(self.send_to_all(&batch, key)).await;
            if result.is_ok() {
                self.unroutable.add(batch.unroutable as u64);
            }
            trace::finish(span, &result);
            result.map(|()| creator)
        })
    }

    async fn send_to_all(
        &self,
        batch: &RoutedBatch,
        key: Option<PublishKey>,
    ) -> Result<(), MessageError> {
        if batch.copies.len() > 1
            && let Some(key) = &key
        {
            let check = batch.reuse_check(&self.node.directory(), key);
            check.run(&self.router, key).await?;
        }
        let stores = batch.copies.iter().map(|(destination, positions)| {
            Box::pin(self.send_in_turn(batch, destination, positions, key.clone()))
        });
        combine(join_all(stores).await)
    }

    async fn send_in_turn(
        &self,
        batch: &RoutedBatch,
        destination: &Destination,
        positions: &[usize],
        key: Option<PublishKey>,
    ) -> Result<(), MessageError> {
        let mut permit = None;
        if batch.copies.len() > UNPACED_COPIES {
            let sizes = positions.iter().map(|position| batch.jobs[*position].message.size_hint());
            permit = self.await_turn(self.node.clock.now(), sizes.sum()).await?;
        }
        // Boxed, to keep the futures of the waiting copies small.
        Box::pin(self.send_to(batch, destination, positions, key)).await?;
        if let Some(permit) = permit {
            permit.succeed();
            chassis::budget::mark_progress();
        }
        Ok(())
    }

    async fn send_to(
        &self,
        batch: &RoutedBatch,
        destination: &Destination,
        positions: &[usize],
        idempotency_key: Option<PublishKey>,
    ) -> Result<(), MessageError> {
        let directory = self.node.directory();
        match destination {
            Destination::Queue(name) => {
                let jobs = batch.for_queue(&*directory.queue(name)?, positions);
                self.queues.send(name, send::Batch { jobs, idempotency_key }).await.map(drop)
            }
            Destination::Topic(name) => {
                let topic: &TopicHandle = &*directory.topic(name)?;
                let messages = batch.for_topic(positions);
                let batch = publish::Batch { messages, idempotency_key, producer: None };
                let (receipt, _served_by) = self.topics.publish(topic, batch).await;
                receipt.map(drop)
            }
            _ => Ok(()),
        }
    }
}

/// Combines the results of the destinations. One that was deleted meanwhile does not count.
fn combine(results: Vec<Result<(), MessageError>>) -> Result<(), MessageError> {
    let mut may_be_stored = false;
    let mut failure = None;
    for result in results {
        match result {
            Ok(()) => may_be_stored = true,
            Err(MessageError::NotFound(NotFound::Queue(_) | NotFound::Topic(_))) => {}
            Err(error @ MessageError::IdempotencyMismatch) => return Err(error),
            Err(error) => {
                may_be_stored |= matches!(error, MessageError::Log(LogError::Indeterminate, _));
                failure = Some(error);
            }
        }
    }
    match failure {
        None => Ok(()),
        Some(cause) if may_be_stored => {
            Err(MessageError::PartlyStored { cause: cause.to_string() })
        }
        Some(error) => Err(error),
    }
}
