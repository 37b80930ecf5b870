//! The clients of a soak run: one for each node, and one for each service through the gateway.
//!
//! The clients of the two stores record a history of registers. Those of the broker only measure
//! availability, because [`crate::broker::load`] records its history.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use reqwest::{Method, RequestBuilder};
use sim::Rng;
use sim::history::{History, Outcome};
use sim::linearizability::kv::{Kv, Op, Ret};
use tokio::sync::RwLock;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::deployment::{GATEWAY, Service};
use super::http::{get, require, until};
use super::timeline::Timeline;
use crate::checker::{resolve_unknown, search};
use crate::cluster::Endpoint;
use crate::load::http::send;
use crate::record::{Completion, Recorder};

/// A compacted topic, to which the broker's clients publish.
pub(super) const COMPACTED_TOPIC: &str = "/v1/topics/compacted";
/// A topic with a short retention, which receives the large messages.
pub(super) const BULK_TOPIC: &str = "/v1/topics/bulk";
const THINK_DELAY: Duration = Duration::from_millis(400);
const CLIENT_TIMEOUT: Duration = Duration::from_secs(2);
/// Fills a WAL segment in about two minutes.
const BULK_BYTES: usize = 256 << 10;

pub(super) struct Clients {
    pub(super) endpoints: Vec<Endpoint>,
    pub(super) recorder: Arc<Recorder>,
    pub(super) timeline: Arc<Timeline>,
    /// A write lock suspends the clients of one service between two requests.
    pub(super) gates: [RwLock<()>; 3],
}

impl Clients {
    pub(super) fn start(self: &Arc<Self>, tasks: &mut JoinSet<()>, rng: &mut Rng) {
        for service in Service::ALL {
            for node in service.nodes().chain([GATEWAY]) {
                tasks.spawn(Arc::clone(self).run(service, node, rng.fork()));
            }
            tasks.spawn(Arc::clone(self).write_bulk(service, rng.fork()));
        }
    }

    async fn run(self: Arc<Self>, service: Service, node: usize, mut rng: Rng) {
        let mut endpoint = self.endpoints[node].clone();
        endpoint.timeout = CLIENT_TIMEOUT;
        if node == GATEWAY {
            endpoint.url += &format!("/{}", service.name());
        }
        for sequence in 0..u64::MAX {
            sleep(THINK_DELAY).await;
            let _open = self.gates[service as usize].read().await;
            let started = self.timeline.now();
            let value = format!("{node}-{sequence}");
            let key = key_at(service, started);
            let is_acknowledged = if service == Service::Broker {
                let post = endpoint.request(Method::POST, &format!("{COMPACTED_TOPIC}/messages"));
                send(post.header("x-key", node).body(value)).await.success().is_some()
            } else {
                self.put(&endpoint, key.clone(), value).await
            };
            self.timeline.record_write(service, node, started, is_acknowledged);
            if service != Service::Broker && rng.chance(1, 2) {
                self.read(service, &endpoint, key).await;
            }
        }
    }

    async fn put(&self, endpoint: &Endpoint, key: String, value: String) -> bool {
        let mut request = endpoint.request(Method::PUT, &format!("/v1/kv/{key}"));
        if endpoint.number == GATEWAY {
            // The gateway retries a PUT, which could otherwise be applied twice.
            request = request.header("idempotency-key", &value);
        }
        let request = request.body(value.clone());
        let call = self.recorder.call(endpoint.number as u64, Op::Put { key, value });
        let result = send(request).await;
        let outcome = result.success().map_or(result.failure(), |_| Outcome::Done(Ret::Written));
        self.recorder.end(call, Completion::without(outcome));
        result.success().is_some()
    }

    async fn read(&self, service: Service, endpoint: &Endpoint, key: String) {
        let path = format!("/v1/kv/{key}?consistency={}", consistency_levels(service).0);
        let call = self.recorder.call(endpoint.number as u64, Op::Get { key });
        let outcome = match send(endpoint.request(Method::GET, &path)).await.complete() {
            Some((200, value)) => Outcome::Done(Ret::Value(Some(value.to_owned()))),
            Some((404, body)) if body.contains("key-not-found") => Outcome::Done(Ret::Value(None)),
            _ => Outcome::Failed,
        };
        self.recorder.end(call, Completion::without(outcome));
    }

    /// Writes data that soon becomes garbage, so that segments, snapshots and compactions cycle.
    async fn write_bulk(self: Arc<Self>, service: Service, mut rng: Rng) {
        let body = rng.bytes(BULK_BYTES);
        for node in service.nodes().cycle() {
            sleep(THINK_DELAY).await;
            let _open = self.gates[service as usize].read().await;
            send(bulk_request(service, &self.endpoints[node]).body(body.clone())).await;
        }
    }

    /// Reads every key that was ever used, and checks that the whole history is linearizable and
    /// that all nodes have the same data.
    pub(super) async fn check_store(&self, service: Service) {
        let _suspended = self.gates[service as usize].write().await;
        let (_, local) = consistency_levels(service);
        let stored = until("all nodes have the same data", async || {
            let stored = stored_keys(service, &self.endpoints[service.nodes().start]).await?;
            for endpoint in &self.endpoints[service.nodes()] {
                require(list(service, endpoint, local).await? == stored, &endpoint.url)?;
            }
            Ok(stored)
        })
        .await;
        self.check_contents(service, &stored);
    }

    /// Records `stored` as a read of every key that was ever used, and checks that the whole history
    /// is linearizable. The clients of `service` must be suspended.
    pub(super) fn check_contents(&self, service: Service, stored: &BTreeMap<String, String>) {
        let history = self.recorder.record().kv.clone();
        let keys =
            history.operations().iter().filter_map(|operation| key_in(service, &operation.op));
        for key in keys.collect::<BTreeSet<_>>() {
            let call = self.recorder.call(u64::MAX, Op::Get { key: key.clone() });
            self.recorder.end(call, Completion::saw(Ret::Value(stored.get(key).cloned()), None));
        }
        let history = self.recorder.record().kv.clone();
        if let Err(anomaly) = check_linearizable(service, &history) {
            panic!("{anomaly}");
        }
    }
}

/// Returns the key that is written `seconds` into the run. Each key is in use for a short time, so
/// it keeps the evidence of a lost write.
pub(super) fn key_at(service: Service, seconds: f64) -> String {
    format!("{}/{}", service.name(), seconds as u64 / 2)
}

/// Checks the operations of `history` on the keys of `service`.
pub(super) fn check_linearizable(
    service: Service,
    history: &History<Op, Ret>,
) -> Result<(), String> {
    let own = history.operations().iter().filter(|own| key_in(service, &own.op).is_some());
    let values_read: BTreeSet<&String> = own
        .clone()
        .filter_map(|operation| match operation.result()? {
            Ret::Value(value) => value.as_ref(),
            _ => None,
        })
        .collect();
    // An indeterminate write that no client has read explains nothing.
    let was_read = |op: &Op| matches!(op, Op::Put { value, .. } if values_read.contains(value));
    search(&Kv, &resolve_unknown(&own.cloned().collect(), was_read)).map(drop)
}

pub(super) fn bulk_request(service: Service, endpoint: &Endpoint) -> RequestBuilder {
    match service {
        Service::Broker => endpoint.request(Method::POST, &format!("{BULK_TOPIC}/messages")),
        _ => endpoint.request(Method::PUT, "/v1/kv/bulk"),
    }
}

/// Returns the names of a linearizable read and of a local read.
fn consistency_levels(service: Service) -> (&'static str, &'static str) {
    match service {
        Service::Replica => ("strong", "eventual"),
        _ => ("linearizable", "serializable"),
    }
}

fn key_in(service: Service, op: &Op) -> Option<&String> {
    let (Op::Get { key } | Op::Put { key, .. }) = op else { return None };
    key.starts_with(service.name()).then_some(key)
}

/// Lists the keys of the clients with a linearizable read.
pub(super) async fn stored_keys(
    service: Service,
    endpoint: &Endpoint,
) -> Result<BTreeMap<String, String>, String> {
    list(service, endpoint, consistency_levels(service).0).await
}

async fn list(
    service: Service,
    endpoint: &Endpoint,
    consistency: &str,
) -> Result<BTreeMap<String, String>, String> {
    let mut stored = BTreeMap::new();
    let mut start = String::new();
    loop {
        let prefix = service.name();
        let path = format!("/v1/kv?prefix={prefix}/&limit=500&consistency={consistency}{start}");
        let page = get(endpoint, &path).await?;
        for item in page["kvs"].as_array().or(page["items"].as_array()).into_iter().flatten() {
            let field = |name: &str| item[name].as_str().unwrap_or_default().to_owned();
            stored.insert(field("key"), field("value"));
        }
        let Some(next) = page["next"].as_str() else { return Ok(stored) };
        start = format!("&start={next}");
    }
}
