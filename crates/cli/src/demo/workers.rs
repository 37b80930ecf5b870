//! The consumers of the subscription and of the queue.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::Context;
use api::broker::{Delivery, PullRequest, SendLine};
use client::broker::Source;
use serde_json::value::to_raw_value;
use tokio::task::JoinSet;

use super::flights::{Flight, LATE_MINUTES};
use super::ledger::Item;
use super::retry::send_with_retry;
use super::{Demo, QUEUE, SUBSCRIPTION, TOPIC, key};

const SUBSCRIPTION_WORKERS: usize = 3;
const QUEUE_WORKERS: usize = 2;
/// Maximum number of messages per pull.
const BATCH_SIZE: u32 = 64;
/// Long-poll duration of a pull.
const WAIT_SECONDS: f64 = 1.0;

/// Spawns the workers, which run until `demo.done` is cancelled.
pub(crate) fn spawn(demo: &Arc<Demo>) -> JoinSet<anyhow::Result<()>> {
    let mut workers = JoinSet::new();
    for _ in 0..SUBSCRIPTION_WORKERS {
        let demo = Arc::clone(demo);
        workers.spawn(async move {
            let source = Source::Subscription { topic: TOPIC, name: SUBSCRIPTION };
            run(&demo, source, Stage::Flights).await.context("a subscription worker failed")
        });
    }
    for _ in 0..QUEUE_WORKERS {
        let demo = Arc::clone(demo);
        workers.spawn(async move {
            run(&demo, Source::Queue(QUEUE), Stage::Jobs).await.context("a queue worker failed")
        });
    }
    workers
}

/// The pipeline stage of a worker: flights from the subscription, or jobs from the queue.
#[derive(Clone, Copy)]
enum Stage {
    Flights,
    Jobs,
}

async fn run(demo: &Demo, source: Source<'_>, stage: Stage) -> anyhow::Result<()> {
    let request = PullRequest {
        max: Some(BATCH_SIZE),
        wait_seconds: Some(WAIT_SECONDS),
        ..PullRequest::default()
    };
    let pull = demo.broker.pull(source, &request);
    while !demo.done.is_cancelled() {
        // If a response is lost, its messages are redelivered after their ack deadline.
        let pulled = tokio::select! {
            pulled = send_with_retry(&pull) => pulled?,
            () = demo.done.cancelled() => return Ok(()),
        };
        let pulled = pulled.parse().context("cannot parse a delivery")?;
        if pulled.messages.is_empty() {
            continue;
        }
        let redelivered = pulled.messages.iter().filter(|message| message.delivery > 1).count();
        demo.redelivered.fetch_add(redelivered as u64, Ordering::Relaxed);
        let batch = parse(&pulled.messages)?;
        if let Stage::Flights = stage {
            enqueue(demo, &batch).await?;
        }
        count(demo, &batch, stage).await?;
        let ack_ids = pulled.messages.into_iter().map(|message| message.ack_id).collect();
        // Late or unknown ack IDs are harmless: those messages are redelivered and deduplicated.
        send_with_retry(&demo.broker.ack(source, ack_ids)).await?;
    }
    Ok(())
}

/// A flight and the trace of its message.
type TracedFlight = (Flight, Option<String>);

fn parse(messages: &[Delivery]) -> anyhow::Result<Vec<TracedFlight>> {
    messages
        .iter()
        .map(|message| {
            let data = message.data.as_deref().context("a message has no data")?;
            let flight = serde_json::from_str(data.get()).context("a message is not a flight")?;
            Ok((flight, message.attributes.get("traceparent").cloned()))
        })
        .collect()
}

/// Sends a job for each late departure. The queue deduplicates jobs by flight within its window;
/// after that, the ledger still counts each flight once.
async fn enqueue(demo: &Demo, batch: &[TracedFlight]) -> anyhow::Result<()> {
    for (flight, trace) in batch {
        let Some(minutes) = flight.late() else { continue };
        let job = SendLine {
            data: Some(to_raw_value(flight)?),
            priority: Some(priority(minutes)),
            dedup_id: Some(format!("flight-{}", flight.line)),
            ..SendLine::default()
        };
        let request = demo.broker.send_batch(QUEUE, &[job]).traceparent(trace.as_deref());
        send_with_retry(&request).await.context("cannot send a job")?;
    }
    Ok(())
}

/// Maps a delay to a priority: 0 at one hour, plus 1 per further half hour, up to 9.
fn priority(minutes: i64) -> u8 {
    u8::try_from((minutes - LATE_MINUTES) / 30).unwrap_or(u8::MAX).min(9)
}

async fn count(demo: &Demo, batch: &[TracedFlight], stage: Stage) -> anyhow::Result<()> {
    let kind = match stage {
        Stage::Flights => "flights",
        Stage::Jobs => "late",
    };
    let mut by_carrier: BTreeMap<&str, (Vec<Item>, Option<&str>)> = BTreeMap::new();
    for (flight, trace) in batch {
        let adds = match stage {
            Stage::Flights => vec![("flights", 1), ("cancelled", i64::from(flight.cancelled()))],
            Stage::Jobs => vec![("late", 1), ("late_minutes", flight.late().unwrap_or_default())],
        };
        let (items, latest) = by_carrier.entry(&flight.carrier).or_default();
        items.push(Item { number: flight.number, adds });
        // A write that covers several messages can join only one of their traces.
        *latest = trace.as_deref().or(*latest);
    }
    for (carrier, (items, trace)) in by_carrier {
        demo.ledger
            .count(&key(kind, carrier), &items, trace)
            .await
            .context("cannot update the totals")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn priority_grows_with_delay_up_to_maximum() {
        assert_eq!([60, 89, 90, 120, 2_000].map(priority), [0, 0, 1, 2, 9]);
    }
}
