//! Exchanges: declares them and their bindings, and publishes messages through them.
//!
//! The rules are in [`messaging::routing`]. The broker that accepts a message routes it with its own
//! directory, and stores one copy in each destination.
//!
//! | Path | Caller | Stored by |
//! | --- | --- | --- |
//! | [`Publisher`] | a connection that pipelines single messages | the shared batcher of each destination |
//! | `direct` | a capture, which names its destination | the same batchers |
//! | [`Exchanges::send`] | a REST request | one send or publish per destination |
//! | [`crate::moves`] | dead-lettering and forwarding | the same, deduplicated by the source of each message |
//!
//! **Invariant:** a message is reported as unroutable only after a read barrier on the catalog that
//! started after the message arrived.
//!
//! **Invariant:** the copies of a message are not atomic. A failure can leave some of them stored.

mod admin;
mod batcher;
mod dedup_plan;
mod delay;
pub(crate) mod direct;
pub(crate) mod freshness;
mod partition_batch;
mod publisher;
mod queue_batch;
mod send;
mod ticket;
mod window;

use std::sync::Arc;

use messaging::frame::Envelope;
use messaging::ids::Name;
use messaging::routing::{Destination, Routed};
use telemetry::metrics::{Counter, Registry};

use crate::cpu_bound;
use crate::directory::{Directory, INTERNAL_QUEUES};
use crate::encoding::amqp;
use crate::error::MessageError;
use crate::node::Node;
use crate::queues::Queues;
use crate::route::Router;
use crate::storage_limits::StorageLimiter;
use crate::topics::Topics;
use batcher::Batchers;
use freshness::Freshness;
use window::BrokerWindow;

pub use admin::{ExchangeError, check_command};
pub(crate) use delay::Delays;
pub use publisher::Publisher;
pub use send::{ExchangeBatch, RoutedBatch};
pub use ticket::{Confirmation, Outcome};

/// The operations on exchanges.
pub struct Exchanges {
    pub(crate) node: Arc<Node>,
    router: Arc<Router>,
    pub(crate) queues: Queues,
    pub(crate) topics: Topics,
    storage_limiter: Arc<StorageLimiter>,
    freshness: Freshness,
    batchers: Batchers,
    window: BrokerWindow,
    pub(crate) unroutable: Counter,
}

impl Exchanges {
    pub(crate) fn new(
        router: &Arc<Router>,
        queues: Queues,
        topics: Topics,
        storage_limiter: Arc<StorageLimiter>,
        registry: &Registry,
    ) -> Self {
        Self {
            node: router.node.clone(),
            router: router.clone(),
            queues,
            topics,
            storage_limiter,
            freshness: Freshness::new(router),
            batchers: Batchers::new(),
            window: BrokerWindow::default(),
            unroutable: registry.counter(
                "messaging_quartet_unroutable_messages",
                "Messages that were published or forwarded to an exchange and matched no binding",
            ),
        }
    }

    /// Returns the destinations of each message, with at most one read barrier. A missing exchange has
    /// none, and an internal one routes like any other.
    pub(crate) async fn resolve(
        &self,
        messages: &[(Route, &Envelope)],
    ) -> Result<Vec<Targets>, MessageError> {
        let has_bindings = messages.iter().any(|(route, _)| matches!(route.via, Via::Exchange(_)));
        let mut directory = if has_bindings {
            self.freshness.leased_directory().await
        } else {
            self.node.directory()
        };
        let mut is_current = false;
        let mut all = Vec::with_capacity(messages.len());
        let mut budget = SelectorBudget::new();
        for (route, envelope) in messages {
            let mut targets = route.targets(&directory, &envelope.attributes, &mut budget);
            if !is_current && route.needs_read_barrier(&targets.destinations) {
                directory = self.freshness.catch_up().await?;
                is_current = true;
                targets = route.targets(&directory, &envelope.attributes, &mut budget);
            }
            all.push(targets);
        }
        Ok(all)
    }
}

/// The queues and topics that receive a message.
#[derive(Clone, Debug, Default)]
pub(crate) struct Targets {
    pub(crate) destinations: Vec<Destination>,
    pub(crate) delays: Delays,
}

/// The address of a published message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    pub via: Via,
    /// The routing key, followed by any further ones.
    pub keys: Vec<String>,
}

/// The exchange that routes a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Via {
    Exchange(Name),
    /// The default exchange, which sends to the queue named `namespace` followed by the routing key.
    Default {
        namespace: String,
    },
}

/// The bytes that JMS selectors may still examine for a message or a batch, before the routing counts
/// as a long computation.
struct SelectorBudget(u64);

impl SelectorBudget {
    /// A few milliseconds of the slowest `LIKE` patterns.
    const BYTES: u64 = 1 << 20;

    const fn new() -> Self {
        Self(Self::BYTES)
    }
}

impl Route {
    /// Returns the distinct queues and topics for a message with these attributes, all of which are
    /// in `directory`. A missing exchange has none.
    fn targets(
        &self,
        directory: &Directory,
        attributes: &[(String, String)],
        budget: &mut SelectorBudget,
    ) -> Targets {
        let namespace = match &self.via {
            Via::Exchange(name) => {
                let headers = || amqp::attribute_headers(attributes);
                let table = &directory.routing;
                let routed = table.route_within_budget(name, &self.keys, &headers, &mut budget.0);
                let Routed { destinations, delayed, .. } = routed.unwrap_or_else(|| {
                    cpu_bound::run(|| table.route_with_delays(name, &self.keys, &headers))
                });
                return Targets { destinations, delays: Delays::new(delayed, attributes) };
            }
            Via::Default { namespace } => namespace,
        };
        let mut destinations = Vec::with_capacity(1);
        for key in &self.keys {
            let name = [namespace.as_str(), key].concat();
            if !INTERNAL_QUEUES.contains(&name.as_str())
                && let Some(queue) = directory.queues.get(name.as_str())
            {
                destinations.push(Destination::Queue(queue.name.clone()));
            }
        }
        destinations.sort_unstable();
        destinations.dedup();
        Targets { destinations, delays: Delays::default() }
    }

    /// Returns true if a newer directory could add to `destinations`, although this one has every
    /// confirmed binding. The creation of a queue does not wait for all brokers.
    fn needs_read_barrier(&self, destinations: &[Destination]) -> bool {
        match self.via {
            Via::Exchange(_) => destinations.is_empty(),
            Via::Default { .. } => destinations.len() < self.keys.len(),
        }
    }

    /// Returns the key that a message without one gets in a topic.
    fn topic_key(&self) -> Option<&str> {
        self.keys.first().map(String::as_str).filter(|key| !key.is_empty())
    }
}
