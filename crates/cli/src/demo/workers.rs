//! The consumers of the subscription and of the queue.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use client::broker::{Message, Payload, SendOptions, Source};
use futures_util::future::try_join_all;
use telemetry::trace::{TraceContext, WithContext as _};
use tokio::task::JoinSet;

use super::flights::{Flight, LATE_MINUTES};
use super::ledger::{Account, Item};
use super::{Demo, QUEUE, SUBSCRIPTION, TOPIC, key};
use crate::output::note;

const SUBSCRIPTION_WORKERS: usize = 3;
const QUEUE_WORKERS: usize = 2;
/// Maximum number of messages per handler call.
const BATCH_SIZE: u32 = 64;

/// Spawns the consumers, which run until `demo.done` is cancelled.
#[expect(clippy::disallowed_methods, reason = "the tasks end with their `JoinSet`")]
pub(crate) fn spawn(demo: &Arc<Demo>) -> JoinSet<anyhow::Result<()>> {
    let subscription = Source::Subscription { topic: TOPIC, name: SUBSCRIPTION };
    let mut consumers = JoinSet::new();
    for (source, workers, stage) in [
        (subscription, SUBSCRIPTION_WORKERS, Stage::Flights),
        (Source::Queue(QUEUE), QUEUE_WORKERS, Stage::Jobs),
    ] {
        let consumer = demo.broker.consumer(source).concurrency(workers);
        let done = demo.done.clone();
        let demo = Arc::clone(demo);
        let handler = move |messages: Vec<Message>| async move {
            let result = process(&demo, &messages, stage).await;
            Ok(result.inspect_err(|error| note!("warning: {error:#}; retrying"))?)
        };
        consumers.spawn(async move { Ok(consumer.run_batches(&done, BATCH_SIZE, handler).await?) });
    }
    consumers
}

/// The pipeline stage of a worker: flights from the subscription, or jobs from the queue.
#[derive(Clone, Copy)]
enum Stage {
    Flights,
    Jobs,
}

/// A flight and the trace of its message.
type TracedFlight = (Flight, TraceContext);

async fn process(demo: &Demo, messages: &[Message], stage: Stage) -> anyhow::Result<()> {
    let redelivered = messages.iter().filter(|message| message.delivery > 1).count();
    demo.redelivered.fetch_add(redelivered as u64, Ordering::Relaxed);
    let mut batch: Vec<TracedFlight> = Vec::new();
    for message in messages {
        batch.push((message.json()?, message.trace_context().unwrap_or_else(TraceContext::random)));
    }
    if let Stage::Flights = stage {
        let mut jobs = Vec::new();
        for (flight, trace) in &batch {
            jobs.push(enqueue(demo, flight).with_context(*trace));
        }
        try_join_all(jobs).await?;
    }
    count(demo, &batch, stage).await
}

/// Sends a job if the departure was late. The queue deduplicates jobs by flight within its window;
/// after that, the ledger still counts each flight once.
async fn enqueue(demo: &Demo, flight: &Flight) -> anyhow::Result<()> {
    let Some(minutes) = flight.late() else { return Ok(()) };
    let options = SendOptions {
        priority: Some(priority(minutes)),
        dedup_id: Some(format!("flight-{}", flight.line)),
        ..SendOptions::default()
    };
    demo.producer.send(QUEUE, Payload::json(flight)?, &options).await?;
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
    let mut by_carrier: BTreeMap<&str, (Vec<Item>, TraceContext)> = BTreeMap::new();
    for (flight, trace) in batch {
        let adds = match stage {
            Stage::Flights => vec![("flights", 1), ("cancelled", i64::from(flight.cancelled()))],
            Stage::Jobs => vec![("late", 1), ("late_minutes", flight.late().unwrap_or_default())],
        };
        let (items, latest) = by_carrier.entry(&flight.carrier).or_insert((Vec::new(), *trace));
        items.push(Item { number: flight.number, adds });
        // A write that covers several messages can join only one of their traces.
        *latest = *trace;
    }
    for (carrier, (items, trace)) in by_carrier {
        let key = key(kind, carrier);
        let update =
            demo.replica.update_json(key.as_bytes(), |account: &mut Account| account.count(&items));
        update.with_context(trace).await?;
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
