//! One client per member that holds a lease with a key, and renews it at the last moment.
//!
//! The client reads the key just before the TTL ends, so the lease checker sees an expiry that is only
//! slightly early. Its grants, writes and renewals show that the member makes progress.

use std::sync::Arc;
use std::time::Duration;

use reqwest::Method;
use serde_json::json;
use sim::Rng;
use sim::leases::{LeaseHistory, Observation};
use sim::watch::Event;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::load::endpoint::Endpoint;
use super::load::http::{CallResult, send};
use super::record::Recorder;
use crate::progress::{Progress, Successes};

/// The longest TTL of a run.
pub(super) const TTL: Duration = Duration::from_secs(3);
/// Long enough for an election.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(500);

pub(super) struct Sessions {
    stop: CancellationToken,
    tasks: Vec<JoinHandle<()>>,
}

struct Session {
    endpoint: Endpoint,
    recorder: Arc<Recorder>,
    successes: Successes,
    rng: Rng,
    /// The history of the current lease.
    history: LeaseHistory,
}

impl Sessions {
    pub(super) fn start(
        endpoints: &[Endpoint],
        recorder: &Arc<Recorder>,
        progress: &Progress,
        rng: &mut Rng,
    ) -> Self {
        let stop = CancellationToken::new();
        let start = |endpoint: &Endpoint| {
            let session = Session {
                endpoint: Endpoint { timeout: REQUEST_TIMEOUT, ..endpoint.clone() },
                recorder: Arc::clone(recorder),
                successes: progress.client("session", endpoint.number),
                rng: rng.fork(),
                history: LeaseHistory::default(),
            };
            spawn_local(session.run(stop.clone()))
        };
        let tasks = endpoints.iter().map(start).collect();
        Self { stop, tasks }
    }

    /// Stops the clients, which abandon their leases.
    pub(super) async fn stop(self) {
        self.stop.cancel();
        for task in self.tasks {
            task.await.unwrap();
        }
    }
}

impl Session {
    async fn run(mut self, stop: CancellationToken) {
        let mut sequence = 0;
        while !stop.is_cancelled() {
            sequence += 1;
            let key = format!("s/{}/{sequence}", self.endpoint.number);
            let ttl = TTL.as_micros() as u64;
            self.history = LeaseHistory { key, ttl, ..LeaseHistory::default() };
            stop.run_until_cancelled(self.hold_one_lease()).await;
            self.recorder.record().tenancies.push(std::mem::take(&mut self.history));
        }
    }

    async fn hold_one_lease(&mut self) {
        let Some(lease) = self.grant_and_attach().await else { return sleep(RETRY_DELAY).await };
        // The watches of the member need an event more often than the stall limit.
        for _ in 0..self.rng.range(1..3) {
            self.sleep_until_shortly_before_expiry().await;
            self.read_key().await;
            if !self.renew(&lease).await {
                return;
            }
        }
    }

    async fn grant_and_attach(&mut self) -> Option<String> {
        let call = self.recorder.now();
        let grant = self.endpoint.request(Method::POST, "/v1/leases");
        let reply = send(grant.json(&json!({ "ttl_seconds": TTL.as_secs() }))).await.success()?;
        self.history.renewed.push((call, self.recorder.now()));
        let lease = reply["id"].as_str().unwrap().to_owned();

        let key = self.history.key.clone();
        let call = self.recorder.now();
        let put = self.endpoint.request(Method::PUT, &format!("/v1/kv/{key}?lease={lease}"));
        let result = send(put.body("here")).await;
        self.observe(call, &result);
        let revision = result.success()?["revision"].as_u64().unwrap();
        let value = Some("here".to_owned());
        self.recorder.record().acknowledged.push(Event { revision, key, value });
        self.successes.record();
        Some(lease)
    }

    async fn sleep_until_shortly_before_expiry(&mut self) {
        let (renewed, _) = self.history.renewed.last().unwrap();
        let margin = self.rng.range(15_000..200_000);
        let remaining = (renewed + self.history.ttl - margin).saturating_sub(self.recorder.now());
        sleep(Duration::from_micros(remaining)).await;
    }

    async fn read_key(&mut self) {
        let call = self.recorder.now();
        let path = format!("/v1/kv/{}", self.history.key);
        let result = send(self.endpoint.request(Method::GET, &path)).await;
        self.observe(call, &result);
    }

    /// Returns true if the member has acknowledged the renewal.
    async fn renew(&mut self, lease: &str) -> bool {
        let call = self.recorder.now();
        let path = format!("/v1/leases/{lease}/keepalive");
        let result = send(self.endpoint.request(Method::PUT, &path)).await;
        self.observe(call, &result);
        let is_renewed = result.success().is_some();
        if is_renewed {
            self.history.renewed.push((call, self.recorder.now()));
            self.successes.record();
        }
        is_renewed
    }

    /// Records whether a response has found the lease or its key.
    fn observe(&mut self, call: u64, result: &CallResult) {
        let is_there = match result.complete() {
            Some((200..300, _)) => true,
            Some((404, _)) => false,
            _ => return,
        };
        self.history.looks.push(Observation { call, returned: self.recorder.now(), is_there });
    }
}
