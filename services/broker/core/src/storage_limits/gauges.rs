//! Gauges of the storage limits and their usage, measured at each scrape.
//!
//! Every broker reports the usage of the whole cluster, so a query takes the maximum over brokers.

use std::sync::Arc;

use telemetry::metrics::{Overflow, Registry};

use super::StorageLimiter;

pub(crate) fn register_gauges(registry: &Registry, limiter: &Arc<StorageLimiter>) {
    let limit_gauges = registry.gauges(
        "messaging_quartet_storage_limit_bytes",
        "Storage limit of the topics, queues and streams under a name prefix",
        &["prefix"],
    );
    let usage_gauges = registry.gauges(
        "messaging_quartet_storage_limit_used_bytes",
        "Size of the messages under a storage limit in the whole cluster, reported by every broker",
        &["prefix"],
    );
    let limiter = Arc::downgrade(limiter);
    registry.before_scrape(move || {
        let limiter = limiter.upgrade();
        let limit_gauges = limit_gauges.clone();
        let usage_gauges = usage_gauges.clone();
        async move {
            let Some(limiter) = limiter else { return };
            let directory = limiter.router.node.directory();
            let limits = directory.storage_limits.iter().collect();
            let views = limiter.views(limits).await;
            let limits = views.iter().map(|view| ([view.prefix.as_str()], view.bytes as f64));
            limit_gauges.set_all(limits, Overflow::Max);
            let usage = views.iter().map(|view| ([view.prefix.as_str()], view.used_bytes as f64));
            usage_gauges.set_all(usage, Overflow::Max);
        }
    });
}
