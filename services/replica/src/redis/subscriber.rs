//! The subscriptions of one connection on the node's [message bus](crate::pubsub).
//!
//! A subscriber learns of missed messages only by losing its connection, so it is disconnected when
//! the generation in which it has subscribed ends. A Sentinel client must stay connected exactly then,
//! to hear of the new primary. A pattern such as `*` can belong to either, so its connection waits for
//! that announcement, and is then closed only if it has ever received a message.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chassis::connections::{Consumption, Listing, Resource};
use chassis::wire::{self, Pusher};
use redis::{Error, Interest, PubSubUpdate, Subscription};
use tokio::time::{Instant, timeout};

use super::Server;
use super::publish::bus_error;
use crate::pubsub::{Connectivity, GenerationGate};
use crate::replica::broadcast::BusError;

/// The time without a primary after which a subscriber with an ambiguous pattern is disconnected too.
const AMBIGUOUS_TIMEOUT: Duration = Duration::from_secs(15);
/// The number of subscriptions of one connection for which the client is listed as a consumer.
const MAX_LISTED_SUBSCRIPTIONS: usize = 16;

pub(super) struct Subscriber {
    server: Arc<Server>,
    id: u64,
    pusher: Pusher,
    /// Present from the first subscription on.
    state: Option<Box<State>>,
}

struct State {
    interest: Interest,
    gate: Arc<GenerationGate>,
    subscribed_at: Instant,
    listed: BTreeMap<Subscription, Consumption>,
}

impl Subscriber {
    pub(super) fn new(server: Arc<Server>, id: u64, accepted: &mut wire::Client) -> Self {
        let pusher = accepted.pusher(server.replica.shared.config.redis.subscriber_buffer_bytes);
        Self { server, id, pusher, state: None }
    }

    /// Ends subscriptions. The connection layer then sends their last messages before the reply.
    pub(super) fn unsubscribe(&mut self, update: &PubSubUpdate) {
        let Some(state) = &mut self.state else { return };
        self.server.replica.shared.bus.local.unsubscribe(self.id, update);
        for subscription in update.removed() {
            state.listed.remove(subscription);
        }
        if update.interest() == Interest::Nothing {
            self.state = None;
        }
    }

    /// Starts subscriptions, once the node receives the messages of its group.
    pub(super) async fn subscribe(
        &mut self,
        update: &PubSubUpdate,
        listing: &Listing,
    ) -> Result<(), Error> {
        let interest = update.interest();
        if interest == Interest::Nothing {
            return Ok(());
        }
        let generation = self.current_generation(update).await?;
        let state = self.state.get_or_insert_with(|| {
            Box::new(State {
                interest,
                gate: Arc::new(GenerationGate::new(&self.server.replica.shared.bus)),
                subscribed_at: Instant::now(),
                listed: BTreeMap::new(),
            })
        });
        state.interest = interest;
        if let Some(generation) = generation {
            state.gate.bind(generation);
        }
        let free_slots = MAX_LISTED_SUBSCRIPTIONS.saturating_sub(state.listed.len());
        for subscription in update.added().take(free_slots) {
            let kind = if subscription.is_pattern() { "pattern" } else { "channel" };
            let consumption = listing.stream(Resource::new(kind, subscription.name()));
            state.listed.insert(subscription.clone(), consumption);
        }

        let pusher = self.pusher.clone();
        let gate = Arc::clone(&state.gate);
        self.server
            .replica
            .shared
            .bus
            .local
            .subscribe(self.id, update, move |message| gate.admit() && pusher.push(message));
        Ok(())
    }

    /// Returns the generation for the subscriptions of `update`. A possible Sentinel client gets none.
    async fn current_generation(&self, update: &PubSubUpdate) -> Result<Option<u64>, Error> {
        let replica = &self.server.replica;
        match update.interest() {
            Interest::Messages if update.added().len() > 0 => {
                // The bus notices a partition only at its next poll.
                if replica.is_partitioned() {
                    return Err(bus_error(BusError::Disconnected));
                }
                let mut is_partitioned = self.server.is_partitioned.subscribe();
                // The polled value outlasts a partition that has just ended.
                let is_confirmed = |polled: &bool| *polled && replica.is_partitioned();
                let generation = tokio::select! {
                    biased;
                    generation = replica.wait_for_bus(replica.deadline_or_default(None)) => generation,
                    _ = is_partitioned.wait_for(is_confirmed) => Err(BusError::Disconnected),
                };
                generation.map(Some).map_err(bus_error)
            }
            Interest::Ambiguous if replica.view().is_connected() => {
                // The link follows the replication stream within moments. A Sentinel client needs none.
                let deadline = replica.shared.clock.now() + Duration::from_secs(1);
                let _ = replica.wait_for_bus(deadline).await;
                Ok(None)
            }
            _ => Ok(None),
        }
    }

    /// Returns whether the client must be disconnected, because it may have missed messages.
    pub(super) fn is_interrupted(&self) -> bool {
        let Some(state) = &self.state else { return false };
        let bus = &self.server.replica.shared.bus;
        // Read first, so that it is never newer than the connectivity.
        let bound = state.gate.generation();
        let is_interrupted = match (state.interest, bus.connectivity()) {
            (_, Connectivity::Connected { generation, .. }) => {
                bound.is_some_and(|bound| bound != generation)
            }
            (Interest::Messages, _) => true,
            (Interest::Ambiguous, Connectivity::Disconnected { since }) => {
                since.max(state.subscribed_at).elapsed() >= AMBIGUOUS_TIMEOUT
                    || self.server.replica.is_partitioned()
            }
            (_, Connectivity::Disconnected { .. }) => false,
            (_, Connectivity::Unsupported) => bound.is_some(),
        };
        if is_interrupted {
            bus.metrics.interrupted_subscribers.inc();
        }
        is_interrupted
    }

    /// Counts the end of a connection whose client has stopped reading.
    pub(super) fn count_slow_reader(&self) {
        if self.state.is_some() {
            self.server.replica.shared.bus.metrics.slow_subscribers.inc();
        }
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        if self.state.is_some() {
            self.server.replica.shared.bus.local.remove(self.id);
        }
    }
}

impl Server {
    /// Makes the connections check [`Subscriber::is_interrupted`] whenever its result may have changed.
    pub(super) async fn follow_bus(self: Arc<Self>) {
        /// Poll interval for [`AMBIGUOUS_TIMEOUT`].
        const POLL_INTERVAL: Duration = Duration::from_secs(1);
        let bus = &self.replica.shared.bus;
        let mut connectivity = bus.watch_connectivity();
        loop {
            let has_changed = timeout(POLL_INTERVAL, connectivity.changed()).await.is_ok();
            let is_overdue = matches!(
                bus.connectivity(),
                Connectivity::Disconnected { since } if since.elapsed() >= AMBIGUOUS_TIMEOUT
            );
            // Every connection already waits for this channel.
            self.primary.send_if_modified(|_| has_changed || is_overdue);
        }
    }
}
