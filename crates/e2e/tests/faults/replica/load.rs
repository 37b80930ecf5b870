//! The replica workload: writes at every ack level and reads at every consistency level.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use reqwest::{Method, RequestBuilder};
use serde_json::Value;
use sim::Rng;
use testkit::eventually;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::call::{Reply, send};
use super::record::{ClientHistory, Consistency, ReadRecord, Step, WriteOutcome, WriteRecord};
use super::registers::Register;
use crate::cluster::Endpoint;
use crate::load::Intensity;
use crate::network::MEMBERS;
use crate::record::Recorder;

/// Delay between two operations of one client.
const THINK_DELAY: Duration = Duration::from_millis(15);
pub(super) const LEVELS: [&str; 4] = ["async", "semi", "quorum", "all"];
/// The staleness bound of bounded reads.
const LAG_MS: u64 = 500;

pub(super) struct Load {
    pub(super) shared: Arc<Shared>,
    clients: JoinSet<()>,
}

pub(super) struct Shared {
    endpoints: Vec<Endpoint>,
    pub(super) recorder: Arc<Recorder>,
    pub(super) intensity: Intensity,
    client_history: Mutex<ClientHistory>,
    over: AtomicBool,
    /// The number of acknowledged writes.
    done: AtomicU64,
}

impl Load {
    pub(super) fn start(
        endpoints: Vec<Endpoint>,
        recorder: Arc<Recorder>,
        intensity: Intensity,
        rng: &mut Rng,
    ) -> Self {
        let client_history = Mutex::default();
        let over = AtomicBool::new(false);
        let done = AtomicU64::new(0);
        let shared =
            Arc::new(Shared { endpoints, recorder, intensity, client_history, over, done });
        let mut clients = JoinSet::new();
        for process in 0..3 {
            clients.spawn(Register::new(process, Arc::clone(&shared), rng.fork()).run());
        }
        for (session, level) in (0..).zip(LEVELS) {
            clients.spawn(Arc::clone(&shared).write(session, level, rng.fork()));
            clients.spawn(Arc::clone(&shared).read(100 + session, rng.fork()));
        }
        clients.spawn(Arc::clone(&shared).watch_primaries());
        Self { shared, clients }
    }

    /// Adds a client that stops with the others.
    pub(super) fn add_client(&mut self, client: impl Future<Output = ()> + Send + 'static) {
        self.clients.spawn(client);
    }

    /// Waits for `more` further acknowledged writes.
    pub(super) async fn progress(&self, more: u64) {
        let count = || self.shared.done.load(Ordering::Relaxed);
        let goal = count() + more;
        eventually("more writes are acknowledged", || async { goal <= count() }).await;
    }

    pub(super) async fn stop(&mut self) {
        self.shared.over.store(true, Ordering::Relaxed);
        while let Some(ended) = self.clients.join_next().await {
            ended.expect("a client does not panic");
        }
    }
}

impl Shared {
    pub(super) fn client_history(&self) -> MutexGuard<'_, ClientHistory> {
        self.client_history.lock().expect("mutex is not poisoned")
    }

    pub(super) fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }

    pub(super) fn any_endpoint(&self, rng: &mut Rng) -> &Endpoint {
        rng.pick(&self.endpoints).expect("the list is not empty")
    }

    /// Counts an acknowledged write and records which primary accepted it.
    pub(super) fn acknowledged(&self, response: &Reply) {
        if let (WriteOutcome::Done, Some(version)) = (response.outcome(), response.version) {
            self.record_primary(&response.node, version.epoch);
            self.done.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn record_primary(&self, node: &str, epoch: u64) {
        // Strip the group tag.
        let epoch = epoch & u64::from(u32::MAX);
        let reign = (group_of(node), epoch);
        self.client_history().primaries.entry(reign).or_default().insert(node.to_owned());
    }

    /// Repeatedly writes one key, and reads it back from a random node in the same session.
    async fn write(self: Arc<Self>, session: u64, level: &'static str, mut rng: Rng) {
        let key = format!("w/{level}");
        let mut token = None;
        for number in 0_u64.. {
            if self.is_over() {
                return;
            }
            let value = format!("{level}-{number}");
            let number = {
                // Record the write first, since a reader may see it before the response arrives.
                let mut history = self.client_history();
                let key = key.clone();
                let value = value.clone();
                let outcome = WriteOutcome::Unknown;
                let at = None;
                let started = self.recorder.now();
                history.written.push(WriteRecord {
                    key,
                    value,
                    level,
                    outcome,
                    at,
                    started,
                    ended: 0,
                });
                history.written.len() - 1
            };
            let path = format!("/v1/kv/{key}?ack={level}");
            let put = self.any_endpoint(&mut rng).request(Method::PUT, &path).body(value.clone());
            let response = send(in_session(put, token.as_ref())).await;
            let ended = self.recorder.now();
            let (outcome, at) = match &response {
                Ok(response) => (response.outcome(), response.version),
                Err(outcome) => (*outcome, None),
            };
            let written =
                WriteRecord { outcome, at, ended, ..self.client_history().written[number].clone() };
            self.client_history().written[number] = written;
            if let (Ok(response), WriteOutcome::Done, Some(at)) = (&response, outcome, at) {
                self.acknowledged(response);
                self.step(session, Step::Wrote(key.clone(), (value, at)));
                token.clone_from(&response.session);
                self.read_in_session(session, &key, &mut token, &mut rng).await;
            }
            sleep(self.intensity.pause(THINK_DELAY)).await;
        }
    }

    /// Reads the writers' keys with session, eventual or bounded consistency.
    async fn read(self: Arc<Self>, session: u64, mut rng: Rng) {
        let mut token = None;
        while !self.is_over() {
            let key = format!("w/{}", rng.pick(&LEVELS).expect("the list is not empty"));
            match rng.index(3) {
                0 => self.read_in_session(session, &key, &mut token, &mut rng).await,
                1 => {
                    self.read_without_session(
                        &key,
                        "consistency=eventual",
                        Consistency::Eventual,
                        &mut rng,
                    )
                    .await
                }
                _ => {
                    let query = format!("consistency=bounded&max_lag_ms={LAG_MS}");
                    self.read_without_session(
                        &key,
                        &query,
                        Consistency::Bounded(LAG_MS * 1000),
                        &mut rng,
                    )
                    .await;
                }
            }
            sleep(self.intensity.pause(THINK_DELAY)).await;
        }
    }

    async fn read_without_session(
        &self,
        key: &str,
        query: &str,
        consistency: Consistency,
        rng: &mut Rng,
    ) {
        let endpoint = self.any_endpoint(rng);
        let started = self.recorder.now();
        let get = endpoint.request(Method::GET, &format!("/v1/kv/{key}?{query}"));
        let Ok(response) = send(get).await else { return };
        let Some(found) = response.found() else { return };
        let key = key.to_owned();
        let node = response.node;
        self.client_history().observed.push(ReadRecord { key, found, consistency, started, node });
    }

    async fn read_in_session(
        &self,
        session: u64,
        key: &str,
        token: &mut Option<String>,
        rng: &mut Rng,
    ) {
        let started = self.recorder.now();
        let get = self.any_endpoint(rng).request(Method::GET, &format!("/v1/kv/{key}"));
        let Ok(response) = send(in_session(get, token.as_ref())).await else { return };
        if response.status == 409 {
            *token = None;
            return self.step(session, Step::Lost);
        }
        let Some(found) = response.found() else { return };
        token.clone_from(&response.session);
        let key = key.to_owned();
        let node = response.node;
        let consistency = Consistency::Session;
        self.step(session, Step::Read(ReadRecord { key, found, consistency, started, node }));
    }

    fn step(&self, session: u64, step: Step) {
        self.client_history().sessions.entry(session).or_default().push(step);
    }

    /// Polls every node and records those that claim to be the primary.
    async fn watch_primaries(self: Arc<Self>) {
        while !self.is_over() {
            for endpoint in &self.endpoints {
                let Some(status) = status(endpoint).await else { continue };
                if let (Some(epoch), Some("primary"), Some(node)) =
                    (status["epoch"].as_u64(), status["role"].as_str(), status["node"].as_str())
                {
                    self.record_primary(node, epoch);
                }
            }
            sleep(5 * THINK_DELAY).await;
        }
    }
}

fn in_session(request: RequestBuilder, token: Option<&String>) -> RequestBuilder {
    match token {
        Some(token) => request.header("x-session", token),
        None => request,
    }
}

/// Returns the group of a node. `replica-1` to `replica-3` form the first group.
fn group_of(node: &str) -> usize {
    let number = node.rsplit('-').next().and_then(|number| number.parse::<usize>().ok());
    (number.expect("nodes are numbered") - 1) / MEMBERS
}

/// Returns the body of `GET /v1/replication`, if the node responds.
pub(super) async fn status(endpoint: &Endpoint) -> Option<Value> {
    let response = send(endpoint.request(Method::GET, "/v1/replication")).await.ok()?;
    serde_json::from_str(&response.text).ok()
}
