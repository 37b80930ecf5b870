//! Gauges of the messages that wait in queues and subscriptions, sampled at each scrape.
//!
//! **Invariant:** only the leader of a queue or partition reports it. The sum over all brokers therefore
//! counts each message once, and a former leader reports nothing.

mod gauges;
mod sampler;

use std::sync::Arc;

use telemetry::metrics::Registry;
use tokio::sync::Mutex;

use crate::node::Node;
use gauges::Gauges;
use sampler::Sampler;

pub(crate) fn register(registry: &Registry, node: &Arc<Node>) {
    // The lock serializes scrapes, so that an older sample never overwrites a newer one.
    let state = Arc::new(Mutex::new((Sampler::default(), Gauges::new(registry))));
    let node = Arc::downgrade(node);
    registry.before_scrape(move || {
        let state = Arc::clone(&state);
        let node = node.upgrade();
        async move {
            let Some(node) = node else { return };
            let (sampler, gauges) = &mut *state.lock().await;
            let sample = sampler.sample(&node).await;
            gauges.set(&sample);
        }
    });
}
