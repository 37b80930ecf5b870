//! The broker workload: producers and consumers of one queue and one topic.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};
use sim::Rng;
use testkit::eventually;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::record::{Record, WriteOutcome};
use super::{QUEUE, TOPIC, get};
use crate::cluster::Endpoint;
use crate::load::Intensity;
use crate::member::WAIT_TIMEOUT;

/// After this long, the outcome of a request is unknown.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
/// Delay between two messages of one producer.
const SEND_INTERVAL: Duration = Duration::from_millis(15);
const RETRY_DELAY: Duration = Duration::from_millis(20);

pub(crate) struct Load {
    shared: Arc<Shared>,
    senders: JoinSet<()>,
    consumers: JoinSet<()>,
}

struct Shared {
    endpoints: Vec<Endpoint>,
    record: Arc<Mutex<Record>>,
    started: Instant,
    intensity: Intensity,
    /// The start and end time of each acknowledged send.
    acknowledged: Mutex<Vec<(Duration, Duration)>>,
    turn: AtomicUsize,
    sends: AtomicBool,
    consumes: AtomicBool,
}

impl Load {
    pub(crate) fn start(endpoints: &[Endpoint], intensity: Intensity, rng: &mut Rng) -> Self {
        let shared = Arc::new(Shared {
            endpoints: endpoints.to_vec(),
            record: Arc::default(),
            started: Instant::now(),
            intensity,
            acknowledged: Mutex::default(),
            turn: AtomicUsize::new(0),
            sends: AtomicBool::new(true),
            consumes: AtomicBool::new(true),
        });
        let mut load = Self { shared, senders: JoinSet::new(), consumers: JoinSet::new() };
        load.resume(rng);
        load
    }

    /// Starts new clients, which continue the history of the earlier ones.
    pub(crate) fn resume(&mut self, rng: &mut Rng) {
        let Self { shared, senders, consumers } = self;
        shared.sends.store(true, Ordering::Relaxed);
        shared.consumes.store(true, Ordering::Relaxed);
        let clients_per_kind = match shared.intensity {
            Intensity::Full => 2,
            Intensity::Light => 1,
        };
        for _ in 0..clients_per_kind {
            let client = shared.turn.fetch_add(1, Ordering::Relaxed);
            senders.spawn(Arc::clone(shared).send(format!("s{client}")));
            senders.spawn(Arc::clone(shared).send_deduplicated(format!("d{client}")));
            senders.spawn(Arc::clone(shared).publish(format!("u{client}")));
            senders.spawn(Arc::clone(shared).publish_idempotent(format!("p{client}")));
            consumers.spawn(Arc::clone(shared).consume(true, rng.fork()));
            consumers.spawn(Arc::clone(shared).consume(false, rng.fork()));
        }
    }

    pub(crate) fn record(&self) -> Arc<Mutex<Record>> {
        Arc::clone(&self.shared.record)
    }

    pub(super) fn now(&self) -> Duration {
        self.shared.started.elapsed()
    }

    pub(super) fn turn(&self) -> usize {
        self.shared.turn.fetch_add(1, Ordering::Relaxed)
    }

    /// Waits for `more` further acknowledged messages.
    pub(super) async fn progress(&self, more: u64) {
        let count = || self.shared.record().acknowledged;
        let goal = count() + more;
        eventually("more messages are acknowledged", || async { goal <= count() }).await;
    }

    /// Returns the time from `since` to the first acknowledgement of a message sent after it.
    pub(super) async fn first_acknowledged(&self, since: Duration) -> Duration {
        let first = || {
            let all = self.shared.acknowledged.lock().expect("mutex is not poisoned");
            all.iter().find(|(started, _)| since < *started).map(|(_, ended)| *ended - since)
        };
        eventually("a message is acknowledged", || async { first().is_some() }).await;
        first().expect("a message was acknowledged")
    }

    /// Stops the producers, after the retrying ones have completed their current message.
    pub(super) async fn end_sending(&mut self) {
        self.shared.sends.store(false, Ordering::Relaxed);
        while let Some(ended) =
            timeout(WAIT_TIMEOUT, self.senders.join_next()).await.expect("retries succeed")
        {
            ended.expect("a sender does not panic");
        }
    }

    /// Stops all clients, after every acknowledged message has been delivered and no backlog remains.
    pub(crate) async fn drain(&mut self, endpoint: &Endpoint) {
        self.end_sending().await;
        eventually("every acknowledged message is delivered and the backlog drains", || async {
            let queue = get(endpoint, QUEUE).await;
            let subscription = get(endpoint, &format!("{TOPIC}/subscriptions/all")).await;
            let missing = self.shared.record().missing();
            if missing == 0 && queue["stats"]["messages"] == 0 && subscription["stats"]["lag"] == 0
            {
                return Ok(());
            }
            sleep(self.shared.intensity.pause(RETRY_DELAY)).await;
            Err(format!("{missing} messages are missing; {queue}; {subscription}"))
        })
        .await;
        self.shared.consumes.store(false, Ordering::Relaxed);
        while let Some(ended) = self.consumers.join_next().await {
            ended.expect("a consumer does not panic");
        }
    }
}

impl Shared {
    fn record(&self) -> std::sync::MutexGuard<'_, Record> {
        self.record.lock().expect("mutex is not poisoned")
    }

    fn request(&self, path: &str) -> RequestBuilder {
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        self.endpoints[turn % self.endpoints.len()]
            .request(Method::POST, path)
            .timeout(REQUEST_TIMEOUT)
    }

    /// Makes one attempt to send or publish.
    async fn post(&self, request: RequestBuilder, body: &str) -> (WriteOutcome, Value) {
        let started = self.started.elapsed();
        let request = request.header("content-type", "text/plain").body(body.to_owned());
        let Ok(success) = request.send().await else { return (WriteOutcome::Unknown, Value::Null) };
        let status = success.status();
        let success = success.json().await.unwrap_or_default();
        match status.as_u16() {
            200..300 => {
                let mut all = self.acknowledged.lock().expect("mutex is not poisoned");
                all.push((started, self.started.elapsed()));
                self.record().acknowledged += 1;
                (WriteOutcome::Done, success)
            }
            429 | 503 | 507 => (WriteOutcome::Rejected, success),
            504 => (WriteOutcome::Unknown, success),
            other => panic!("{other}: {success}"),
        }
    }

    fn remember(&self, is_queue: bool, body: String, outcome: WriteOutcome) {
        self.record().channel(is_queue).sent.insert(body, outcome);
    }

    /// Sends each message to the queue once, without retries.
    async fn send(self: Arc<Self>, client: String) {
        for number in 0_u64.. {
            if !self.sends.load(Ordering::Relaxed) {
                return;
            }
            let body = format!("{client}-{number}");
            // Record the message first, since a consumer may receive it before the response
            // arrives.
            self.remember(true, body.clone(), WriteOutcome::Unknown);
            let (outcome, _) = self.post(self.request(&format!("{QUEUE}/messages")), &body).await;
            self.remember(true, body, outcome);
            sleep(self.intensity.pause(SEND_INTERVAL)).await;
        }
    }

    /// Sends each message with a deduplication ID, and retries until it is acknowledged.
    async fn send_deduplicated(self: Arc<Self>, client: String) {
        for number in 0_u64.. {
            if !self.sends.load(Ordering::Relaxed) {
                return;
            }
            let body = format!("{client}-{number}");
            self.remember(true, body.clone(), WriteOutcome::Unknown);
            loop {
                let request = self.request(&format!("{QUEUE}/messages"));
                if self.post(request.header("x-dedup-id", &body), &body).await.0
                    == WriteOutcome::Done
                {
                    break;
                }
                sleep(RETRY_DELAY).await;
            }
            self.remember(true, body, WriteOutcome::Done);
            sleep(self.intensity.pause(SEND_INTERVAL)).await;
        }
    }

    /// Publishes each message once, without retries.
    async fn publish(self: Arc<Self>, client: String) {
        for number in 0_u64.. {
            if !self.sends.load(Ordering::Relaxed) {
                return;
            }
            let body = format!("{client}-{number}");
            self.remember(false, body.clone(), WriteOutcome::Unknown);
            let request = self.request(&format!("{TOPIC}/messages"));
            let (outcome, success) = self.post(request, &body).await;
            self.record_offset(&success, &body);
            self.remember(false, body, outcome);
            sleep(self.intensity.pause(SEND_INTERVAL)).await;
        }
    }

    /// Publishes as an idempotent producer, and retries each message until it is acknowledged.
    async fn publish_idempotent(self: Arc<Self>, client: String) {
        for number in 0_u64.. {
            if !self.sends.load(Ordering::Relaxed) {
                return;
            }
            let body = format!("{client}#{number}");
            self.remember(false, body.clone(), WriteOutcome::Unknown);
            let success = loop {
                let request = self
                    .request(&format!("{TOPIC}/messages"))
                    .header("x-producer-id", &client)
                    .header("x-producer-epoch", "0")
                    .header("x-producer-seq", number.to_string());
                if let (WriteOutcome::Done, success) = self.post(request, &body).await {
                    break success;
                }
                sleep(RETRY_DELAY).await;
            };
            self.record_offset(&success, &body);
            self.remember(false, body, WriteOutcome::Done);
            sleep(self.intensity.pause(SEND_INTERVAL)).await;
        }
    }

    fn record_offset(&self, success: &Value, body: &str) {
        let appended = &success[0];
        if let (Some(partition), Some(first)) =
            (appended["partition"].as_u64(), appended["first"].as_u64())
        {
            self.record().offsets.insert((partition, first), body.to_owned());
        }
    }

    /// Receives messages and acks 95% of them.
    async fn consume(self: Arc<Self>, is_queue: bool, mut rng: Rng) {
        let (receive, ack) = if is_queue {
            (format!("{QUEUE}/receive"), format!("{QUEUE}/ack"))
        } else {
            let all = format!("{TOPIC}/subscriptions/all");
            (format!("{all}/pull"), format!("{all}/ack"))
        };
        while self.consumes.load(Ordering::Relaxed) {
            let started = self.started.elapsed();
            let request = self.request(&receive).json(&json!({ "max": 10, "wait_seconds": 1 }));
            let batch: Option<Value> = success(request).await;
            let messages = batch.and_then(|batch| batch["messages"].as_array().cloned());
            let Some(messages) = messages else {
                sleep(RETRY_DELAY).await;
                continue;
            };
            let mut ids = Vec::new();
            for message in &messages {
                let body = message["data"].as_str().unwrap_or_default();
                self.record().delivered(is_queue, body, started);
                if !rng.chance(1, 20) {
                    ids.push((message["ack_id"].clone(), body.to_owned()));
                }
            }
            if ids.is_empty() {
                continue;
            }
            let all: Vec<_> = ids.iter().map(|(id, _)| id).collect();
            let request = self.request(&ack).json(&json!({ "ack_ids": all }));
            let Some(settled) = success(request).await else { continue };
            let now = self.started.elapsed();
            for ((_, body), result) in
                ids.iter().zip(settled["results"].as_array().into_iter().flatten())
            {
                if result["result"] == "ok" {
                    self.record().acked(is_queue, body, now);
                }
            }
        }
    }
}

/// Returns the body of a successful response.
async fn success(request: RequestBuilder) -> Option<Value> {
    let success = request.send().await.ok()?;
    let is_done = success.status().is_success();
    success.json().await.ok().filter(|_| is_done)
}
