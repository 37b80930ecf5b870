//! Routes the messages of one channel in order, without waiting for their commits.
//!
//! A message normally goes straight to the batchers of its destinations. If it needs a read barrier
//! first, it enters the publisher's backlog, and so do the messages after it. A task takes the whole
//! backlog at a time, so that many unroutable messages share one barrier.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use messaging::frame::{Envelope, Record};
use messaging::ids::Name;
use messaging::routing::Destination;
use mutex::Mutex;

use super::batcher::{BatcherKey, PendingCopy};
use super::delay::Delay;
use super::ticket::{Confirmation, Outcome, Tally, Ticket};
use super::window::Window;
use super::{Exchanges, Route, SelectorBudget, Targets, Via};
use crate::directory::Directory;
use crate::encoding::message::{Creator, NewJob, NewMessage};
use crate::error::MessageError;
use crate::queues::send;
use crate::topics::publish::partition_of_key;
use crate::trace;

/// The memory of a message in flight, apart from its body and attributes.
const TICKET_OVERHEAD_BYTES: usize = 512;

/// Publishes the messages of one channel. Each queue and partition stores them in the order of the
/// calls. Dropping the publisher does not cancel any message.
pub struct Publisher(Arc<Shared>);

struct Shared {
    exchanges: Arc<Exchanges>,
    window: Arc<Window>,
    /// Selects the partition for messages without a key, which keeps them in order.
    partition_seed: u32,
    /// Present while the task that routes the backlog runs.
    backlog: Mutex<Option<Vec<Ticket>>>,
}

impl Exchanges {
    /// Returns a new publisher.
    pub fn publisher(self: &Arc<Self>) -> Publisher {
        Publisher(Arc::new(Shared {
            exchanges: self.clone(),
            window: self.window.open(),
            partition_seed: rand::random(),
            backlog: Mutex::new(None),
        }))
    }
}

impl Publisher {
    /// Accepts a message, and starts its span in the current trace context. The caller checks
    /// [`has_capacity`](Self::has_capacity) first, which bounds the memory.
    pub fn publish(&self, route: Route, job: NewJob) -> Confirmation {
        let shared = &self.0;
        let (ticket, confirmation) = shared.accept(route, job);
        let mut backlog = shared.backlog.lock();
        if let Some(backlog) = backlog.as_mut() {
            backlog.push(ticket);
            return confirmation;
        }
        if !needs_lease(&ticket) || shared.exchanges.freshness.has_lease() {
            let directory = shared.exchanges.node.directory();
            if let Some(targets) = certain_targets(&directory, &ticket) {
                shared.enqueue(&directory, ticket, targets);
                return confirmation;
            }
        }
        *backlog = Some(vec![ticket]);
        runtime::spawn("route_backlog", shared.clone().route_backlog());
        confirmation
    }

    /// Returns true if the bytes in flight allow another message.
    pub fn has_capacity(&self) -> bool {
        self.0.window.has_capacity()
    }

    /// Waits until the bytes in flight allow another message.
    pub fn ready(&self) -> BoxFuture<'static, ()> {
        Box::pin(self.0.window.clone().wait_until(Window::has_capacity))
    }

    /// Waits until no message is in flight, so that every [`Confirmation`] is ready.
    pub fn flush(&self) -> BoxFuture<'static, ()> {
        Box::pin(self.0.window.clone().wait_until(Window::is_empty))
    }
}

impl Shared {
    fn accept(&self, route: Route, mut job: NewJob) -> (Ticket, Confirmation) {
        let key = route.keys.first().map_or("", String::as_str);
        let mut span = match &route.via {
            Via::Exchange(exchange) => trace::route(exchange, key, &job.message),
            Via::Default { namespace } => trace::route_by_name(namespace, key, &job.message),
        };
        let outgoing = send::take_options(&mut job);
        // Without a recorded span, the consumer gets exactly the headers that were published.
        let (envelope, body) = if span.recorded().is_some() {
            let creator = Creator::of(&span);
            let (mut envelope, body) = job.message.envelope(&creator);
            if self.exchanges.node.tracer.joins_messages() {
                trace::advance(&mut envelope, creator.traceparent);
            }
            (envelope, body)
        } else {
            let NewMessage { key, content_type, attributes, body } = job.message;
            (Envelope { key, content_type, attributes, dead_letter: None }, body)
        };
        let attributes = envelope.attributes.iter().map(|(name, value)| name.len() + value.len());
        let keys = route.keys.iter().map(|key| size_of::<String>() + key.len());
        let bytes = TICKET_OVERHEAD_BYTES + body.len() + attributes.chain(keys).sum::<usize>();
        let (tally, confirmation) = Tally::new(span, self.window.reserve(bytes));
        let accepted_at = self.exchanges.node.clock.now();
        let record = Record { envelope, body };
        (Ticket { route, record, outgoing, bytes, accepted_at, tally }, confirmation)
    }

    async fn route_backlog(self: Arc<Self>) {
        let freshness = &self.exchanges.freshness;
        while let Some(tickets) = self.take_backlog() {
            let mut directory = if tickets.iter().any(needs_lease) {
                freshness.leased_directory().await
            } else {
                self.exchanges.node.directory()
            };
            // The result of the read barrier, once a message has needed it.
            let mut barrier: Option<Result<(), Arc<MessageError>>> = None;
            for ticket in tickets {
                if let Some(targets) = certain_targets(&directory, &ticket) {
                    self.enqueue(&directory, ticket, targets);
                    continue;
                }
                if barrier.is_none() {
                    let caught_up = freshness.catch_up().await.map(|current| directory = current);
                    barrier = Some(caught_up.map_err(|error| Arc::new(error.into())));
                }
                match &barrier {
                    Some(Err(error)) => ticket.tally.record(&Outcome::Rejected(error.clone())),
                    _ => self.route_with_current(&directory, ticket),
                }
            }
        }
    }

    /// Returns `None`, and lets later messages bypass the backlog, if it is empty.
    fn take_backlog(&self) -> Option<Vec<Ticket>> {
        let mut backlog = self.backlog.lock();
        let tickets = backlog.take().filter(|tickets| !tickets.is_empty())?;
        *backlog = Some(Vec::new());
        Some(tickets)
    }

    /// Routes with a directory that has every change which preceded the message.
    fn route_with_current(&self, directory: &Directory, ticket: Ticket) {
        if let Err(outcome) = check_exchange(directory, &ticket.route) {
            return ticket.tally.record(&outcome);
        }
        let targets = targets_of(directory, &ticket);
        if targets.destinations.is_empty() {
            self.exchanges.unroutable.inc();
        }
        self.enqueue(directory, ticket, targets);
    }

    fn enqueue(&self, directory: &Directory, mut ticket: Ticket, targets: Targets) {
        let Targets { destinations, delays } = targets;
        if let Err(error) = delays.check() {
            return ticket.tally.record(&Outcome::Rejected(Arc::new(error)));
        }
        ticket.tally.expect(destinations.len());
        let ticket = Arc::new(ticket);
        for destination in destinations {
            let delay = delays.of(&destination).unwrap_or_default();
            let found = match destination {
                Destination::Queue(name) => queue_copy(directory, name, &ticket, delay),
                Destination::Topic(name) => self.topic_copy(directory, name, &ticket),
                _ => None,
            };
            match found {
                Some((key, copy)) => self.exchanges.enqueue(key, copy),
                None => ticket.tally.record(&Outcome::Unroutable),
            }
        }
    }

    fn topic_copy(
        &self,
        directory: &Directory,
        name: Name,
        ticket: &Arc<Ticket>,
    ) -> Option<(BatcherKey, PendingCopy)> {
        let topic = directory.topics.get(&name)?;
        let envelope = &ticket.record.envelope;
        let number = match envelope.key.as_deref().or(ticket.route.topic_key()) {
            Some(key) => partition_of_key(topic, key, &envelope.attributes),
            None => self.partition_seed % topic.partition_count(),
        };
        let group = topic.partition(number).ok()?.id();
        let copy = PendingCopy { ticket: ticket.clone(), group: Some(group), delay: None };
        Some((BatcherKey::Partition(name, number), copy))
    }
}

fn queue_copy(
    directory: &Directory,
    name: Name,
    ticket: &Arc<Ticket>,
    delay: Option<Delay>,
) -> Option<(BatcherKey, PendingCopy)> {
    let group = match ticket.route.via {
        Via::Exchange(_) => Some(directory.queues.get(&name)?.id()),
        Via::Default { .. } => None,
    };
    Some((BatcherKey::Queue(name), PendingCopy { ticket: ticket.clone(), group, delay }))
}

/// The default exchange has no bindings that could be outdated.
const fn needs_lease(ticket: &Ticket) -> bool {
    matches!(ticket.route.via, Via::Exchange(_))
}

fn targets_of(directory: &Directory, ticket: &Ticket) -> Targets {
    let attributes = &ticket.record.envelope.attributes;
    ticket.route.targets(directory, attributes, &mut SelectorBudget::new())
}

/// Returns `None` if the message needs a read barrier.
fn certain_targets(directory: &Directory, ticket: &Ticket) -> Option<Targets> {
    let route = &ticket.route;
    check_exchange(directory, route).ok()?;
    let targets = targets_of(directory, ticket);
    (!route.needs_read_barrier(&targets.destinations)).then_some(targets)
}

fn check_exchange(directory: &Directory, route: &Route) -> Result<(), Outcome> {
    let Via::Exchange(name) = &route.via else { return Ok(()) };
    match directory.routing.exchange(name) {
        None => Err(Outcome::NoExchange(name.clone())),
        Some(exchange) if exchange.spec.internal => Err(Outcome::Internal(name.clone())),
        Some(_) => Ok(()),
    }
}
