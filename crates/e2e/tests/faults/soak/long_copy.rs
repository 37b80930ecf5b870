//! The fault `long-copy`: a node returns far behind, and must catch up while writes continue.
//!
//! Slow syncs stretch the copy, so that it outlasts several snapshots of the leader.

use reqwest::Method;
use serde_json::json;

use super::Soak;
use super::deployment::Service;
use super::faults::SLOW_SYNC_MS;
use super::http::{readiness, text, until};
use crate::cluster::Endpoint;

const TOPIC: &str = "/v1/topics/long-copy";
const VALUE_BYTES: usize = 256 << 10;
/// Keys of a store. Further writes overwrite them, which limits the coordinator's memory.
const KEYS: usize = 80;
/// Writes that the node misses: 48 MiB, which is more than any service keeps in its log.
const MISSED_WRITES: usize = 192;
/// Writes at the start of the copy: 34 MiB, after which a broker has taken two more snapshots.
const BURST_WRITES: usize = 136;

/// Writes data that stays until the fault ends.
struct BacklogWriter {
    service: Service,
    endpoint: Endpoint,
    value: Vec<u8>,
    written: usize,
}

impl BacklogWriter {
    async fn prepare(&self) {
        if self.service == Service::Broker {
            let create =
                async || text(self.endpoint.request(Method::PUT, TOPIC).json(&json!({}))).await;
            until("the topic exists", create).await;
        }
    }

    async fn write(&mut self, count: usize) {
        for _ in 0..count {
            let (method, path) = match self.service {
                Service::Broker => (Method::POST, format!("{TOPIC}/messages")),
                _ => (Method::PUT, key_path(self.written % KEYS)),
            };
            until("a write of the backlog succeeds", async || {
                text(self.endpoint.request(method.clone(), &path).body(self.value.clone())).await
            })
            .await;
            self.written += 1;
        }
    }

    async fn delete_all(&self) {
        let paths = match self.service {
            Service::Broker => vec![TOPIC.to_owned()],
            _ => (0..KEYS).map(key_path).collect(),
        };
        for path in paths {
            until("the backlog is deleted", async || {
                match text(self.endpoint.request(Method::DELETE, &path)).await {
                    // An earlier attempt has succeeded.
                    Err(error) if error.starts_with("404") => Ok(()),
                    deleted => deleted.map(drop),
                }
            })
            .await;
        }
    }
}

fn key_path(number: usize) -> String {
    format!("/v1/kv/long-copy-{number}")
}

impl Soak {
    pub(super) async fn long_copy(&mut self, service: Service, node: usize) {
        let peer = service.peers_of(node).next().expect("a service has three nodes");
        let mut writer = BacklogWriter {
            service,
            endpoint: self.clients.endpoints[peer].clone(),
            value: self.rng.bytes(VALUE_BYTES),
            written: 0,
        };
        writer.prepare().await;
        self.cluster.members[node].kill().await;
        writer.write(MISSED_WRITES).await;
        self.await_progress_beside(service, node).await;

        self.delay_syncs(node, SLOW_SYNC_MS);
        self.cluster.spawn(node);
        let endpoint = self.clients.endpoints[node].clone();
        until("the node runs", async || text(endpoint.request(Method::GET, "/livez")).await).await;
        writer.write(BURST_WRITES).await;
        self.cluster.members[node].kill().await;
        self.cluster.spawn(node);
        until("the node catches up under writes", async || {
            writer.write(1).await;
            readiness(&endpoint).await
        })
        .await;
        self.delay_syncs(node, 0);
        writer.delete_all().await;
    }
}
