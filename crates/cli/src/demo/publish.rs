//! The publishers. Each carrier is assigned to one of them, so that its flights stay in order.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Context;
use client::broker::Payload;
use erased::SortErased as _;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::flights::Flight;
use super::{Demo, RETRY_LIMIT, TOPIC};

/// Limits the number of connections if the input has many carriers.
const MAX_PUBLISHERS: usize = 32;

/// Measurements of the publishers.
#[derive(Debug, Default)]
pub(crate) struct PublishStats {
    /// Sorted times from the first attempt to the acknowledgement, including the outage.
    pub(crate) latencies: Vec<Duration>,
    /// The trace of a flight that became a job, so that it crosses every service.
    pub(crate) trace_id: Option<String>,
}

/// Publishes all flights and returns once each is acknowledged.
#[expect(clippy::disallowed_methods, reason = "the tasks end with their `JoinSet`")]
pub(crate) async fn all(demo: &Arc<Demo>, flights: Vec<Flight>) -> anyhow::Result<PublishStats> {
    let mut assigned: BTreeMap<String, usize> = BTreeMap::new();
    let mut lanes: BTreeMap<usize, Vec<Flight>> = BTreeMap::new();
    for flight in flights {
        let next = assigned.len() % MAX_PUBLISHERS;
        let lane = *assigned.entry(flight.carrier.clone()).or_insert(next);
        lanes.entry(lane).or_default().push(flight);
    }
    let mut tasks = JoinSet::new();
    for flights in lanes.into_values() {
        let demo = Arc::clone(demo);
        tasks.spawn(async move { publish_in_order(&demo, flights).await });
    }
    let mut all = PublishStats::default();
    while let Some(lane) = tasks.join_next().await {
        let lane = lane.context("a publisher panicked")??;
        all.latencies.extend(lane.latencies);
        all.trace_id = lane.trace_id.or(all.trace_id);
    }
    all.latencies.sort_erased();
    Ok(all)
}

async fn publish_in_order(demo: &Demo, flights: Vec<Flight>) -> anyhow::Result<PublishStats> {
    let mut published = PublishStats::default();
    for flight in flights {
        let start = Instant::now();
        // With the idempotency key, a retry after a lost response does not publish the flight twice.
        let payload = Payload::json(&flight)?.idempotency_key(format!("flight-{}", flight.line));
        let request = demo.broker.requests().publish(TOPIC, Some(&flight.carrier), payload);
        let response = request
            .send_with_retry(RETRY_LIMIT)
            .await
            .with_context(|| format!("cannot publish the flight on line {}", flight.line))?;
        published.latencies.push(start.elapsed());
        if flight.late().is_some()
            && let Some(trace_id) = response.reply().trace_id()
        {
            published.trace_id = Some(trace_id.to_owned());
        }
        demo.published.fetch_add(1, Ordering::Relaxed);
        demo.progress.inc(1);
    }
    Ok(published)
}
