//! Gauges of the messages that wait in queues and subscriptions, sampled at each scrape.
//!
//! **Invariant:** only the leader of a queue or partition reports it. The sum over all brokers therefore
//! counts each message once, and a former leader reports nothing.

mod gauges;
mod sampler;

use std::sync::Arc;

use telemetry::metrics::Registry;
use tokio::sync::Mutex;

use crate::broker::Broker;
use gauges::Gauges;
use sampler::Sampler;

/// Registers the gauges.
pub(crate) fn register(registry: &Registry, broker: &Broker) {
    // Concurrent scrapes take turns, so that an older sample never overwrites a newer one.
    let state = Arc::new(Mutex::new((Sampler::default(), Gauges::new(registry))));
    let shared = Arc::downgrade(&broker.shared);
    registry.before_scrape(move || {
        let (state, shared) = (Arc::clone(&state), shared.upgrade());
        async move {
            let Some(shared) = shared else { return };
            let (sampler, gauges) = &mut *state.lock().await;
            let sample = sampler.sample(&Broker { shared }).await;
            gauges.set(&sample);
        }
    });
}
