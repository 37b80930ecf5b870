//! The conditions that a service must reach by itself during and after a fault.

use reqwest::Method;
use serde_json::json;

use super::Soak;
use super::clients::{BULK_TOPIC, COMPACTED_TOPIC};
use super::deployment::{GATEWAY, Service};
use super::http::{fails_with, get, json, readiness, require, until};
use crate::network::MEMBERS;

/// A queue without consumers, whose messages expire.
pub(super) const EXPIRING_QUEUE: &str = "/v1/queues/expiring";
pub(super) const TTL_SECONDS: u64 = 4;

impl Soak {
    /// Returns the node that orders the writes of the service's clients.
    pub(super) async fn leader(&self, service: Service) -> usize {
        until("the service has a leader", async || {
            let (path, pointer) = match service {
                Service::Replica => ("/v1/replication", "/lease/holder"),
                Service::Coordinator => ("/v1/cluster", "/leader"),
                Service::Broker => (COMPACTED_TOPIC, "/placement/0/leader"),
            };
            let view = get(&self.clients.endpoints[service.nodes().start], path).await?;
            let name = view.pointer(pointer).and_then(|name| name.as_str());
            let leader = self.cluster.members.iter().position(|member| name == Some(member.name()));
            leader.ok_or(view.to_string())
        })
        .await
    }

    pub(super) fn serves(&self, service: Service, node: usize, since: f64) -> Result<(), String> {
        let count = self.timeline.acknowledgements(service, &[node], since).len();
        let name = self.cluster.members[node].name();
        require(count >= 3, format!("{name} has acknowledged {count} writes"))
    }

    /// Waits until each of `nodes` and the gateway acknowledge new writes.
    pub(super) async fn await_writes(&self, service: Service, nodes: impl Iterator<Item = usize>) {
        let since = self.timeline.now();
        let condition = format!("{} writes resume", service.name());
        for node in nodes.chain([GATEWAY]) {
            until(&condition, async || self.serves(service, node, since)).await;
        }
    }

    /// Waits until the REST clients and the libraries advance while `faulty` has its fault.
    pub(super) async fn await_progress_beside(&mut self, service: Service, faulty: usize) {
        self.await_writes(service, service.peers_of(faulty)).await;
        let healthy: Vec<usize> = service.peers_of(faulty).collect();
        self.libraries.await_progress(service, &healthy).await;
    }

    /// Waits until all nodes are ready and the service again tolerates the loss of any of them.
    pub(super) async fn await_redundancy(&self, service: Service) {
        until("all nodes are ready and safe to stop", async || {
            for endpoint in &self.clients.endpoints[service.nodes()] {
                readiness(endpoint).await?;
                match get(endpoint, "/v1/node/safe-to-stop").await {
                    Ok(verdict) => require(verdict["safe"] == true, verdict)?,
                    // 0.1.0 does not have the endpoint.
                    Err(error) => require(error.starts_with("404"), error)?,
                }
                if service == Service::Broker {
                    let view = get(endpoint, "/v1/cluster/groups").await?;
                    for group in view["groups"].as_array().into_iter().flatten() {
                        let replicas = group["replicas"].as_array().map(Vec::len);
                        require(replicas == Some(MEMBERS) && group["moving"].is_null(), group)?;
                    }
                }
            }
            Ok(())
        })
        .await;
    }

    /// Stores data that must expire. Returns the current revision or offset, which must be trimmed.
    pub(super) async fn store_expiring(&self, service: Service, key: &str) -> u64 {
        let endpoint = &self.clients.endpoints[service.nodes().start];
        let post = |path: &str| endpoint.request(Method::POST, path);
        let put = |query| json(endpoint.request(Method::PUT, &format!("/v1/kv/{key}?{query}")));
        until("data with a TTL is stored", async || {
            let position = match service {
                // The replica trims whole segments, which the check of the disk use covers.
                Service::Replica => {
                    return put(format!("ttl_seconds={TTL_SECONDS}")).await.and(Ok(0));
                }
                Service::Coordinator => {
                    let grant = post("/v1/leases").json(&json!({ "ttl_seconds": TTL_SECONDS }));
                    let lease = json(grant).await?;
                    let query = format!("lease={}", lease["id"].as_str().unwrap_or_default());
                    put(query).await?["revision"].as_u64()
                }
                Service::Broker => {
                    json(post(&format!("{EXPIRING_QUEUE}/messages")).body("x")).await?;
                    json(post(&format!("{BULK_TOPIC}/messages")).body("x")).await?[0]["last"]
                        .as_u64()
                }
            };
            Ok(position.expect("the response has a position"))
        })
        .await
    }

    /// Waits until the data of [`Self::store_expiring`] is gone on every node.
    pub(super) async fn await_expiry(&self, service: Service, key: &str, position: u64) {
        let path = format!("/v1/kv/{key}");
        for endpoint in &self.clients.endpoints[service.nodes()] {
            if service == Service::Broker {
                until("messages expire and topics shrink", async || {
                    let queue = get(endpoint, EXPIRING_QUEUE).await?;
                    require(queue["stats"]["messages"] == 0, queue)?;
                    let bulk = get(endpoint, BULK_TOPIC).await?;
                    require(
                        bulk["partition_stats"][0]["earliest"].as_u64() > Some(position),
                        bulk,
                    )?;
                    // Compaction keeps a superseded message for one minute.
                    let compacted = get(endpoint, COMPACTED_TOPIC).await?;
                    require(
                        compacted["oldest_age_seconds"].as_f64().is_some_and(|age| age < 120.0),
                        compacted,
                    )
                })
                .await;
                continue;
            }
            until("the key expires", async || fails_with(endpoint, &path, 404).await).await;
            if service == Service::Coordinator {
                let path = format!("{path}?revision={position}");
                until("history is compacted", async || fails_with(endpoint, &path, 410).await)
                    .await;
            }
        }
    }
}
