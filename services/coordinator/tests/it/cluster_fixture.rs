//! A cluster of coordinators in the test's own process.

use std::collections::BTreeMap;
use std::time::Duration;

use chassis::clock::Clock;
use chassis::progress::Progress;
use chassis::testing::{Running, start_where_configured};
use coordinator::Config;
use futures_util::future::join_all;
use reqwest::{Client, RequestBuilder};
use serde_json::Value;
use tempfile::TempDir;
use testkit::{eventually, free_port};

pub(crate) struct Node {
    pub(crate) config: Config,
    running: Option<Running<Config>>,
    _dir: TempDir,
}

impl Node {
    /// A node that is not running yet, with an empty data directory.
    pub(crate) fn new(name: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut config = Config::default();
        name.clone_into(&mut config.base.node);
        config.base.data_dir = dir.path().to_owned();
        config.base.listen.set_port(free_port());
        config.base.peer_listen.set_port(free_port());
        config.cluster.members.heartbeat_ms = 50;

        Self { config, running: None, _dir: dir }
    }

    pub(crate) async fn start(&mut self) {
        let start =
            start_where_configured(self.config.clone(), Clock::system(), coordinator::start);
        self.running = Some(Box::pin(start).await);
    }

    /// Stops the node without a drain.
    pub(crate) async fn abort(&mut self) {
        self.running.take().unwrap().abort().await;
    }

    pub(crate) fn progress(&self) -> &Progress {
        self.running.as_ref().unwrap().context.progress()
    }

    pub(crate) fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.config.base.listen)
    }

    pub(crate) fn peer_url(&self) -> String {
        format!("http://{}", self.config.base.peer_listen)
    }

    pub(crate) fn get(&self, path: &str) -> RequestBuilder {
        Client::new().get(self.url(path))
    }

    pub(crate) fn post(&self, path: &str, body: &Value) -> RequestBuilder {
        Client::new().post(self.url(path)).body(body.to_string())
    }

    /// Writes a key and waits until this node has applied it.
    pub(crate) async fn put(&self, key: &str) {
        let put = || Client::new().put(self.url(&format!("/v1/kv/{key}"))).body("v");
        eventually("the write succeeds", async || status_of(put()).await < 300).await;
    }

    /// Grants a lease and returns its ID.
    pub(crate) async fn grant(&self, ttl_seconds: u64) -> String {
        let request = serde_json::json!({ "ttl_seconds": ttl_seconds });
        let lease = eventually("the lease is granted", async || {
            let (status, text) = send(self.post("/v1/leases", &request)).await;
            if status == 201 { Ok(text) } else { Err(text) }
        })
        .await;
        serde_json::from_str::<Value>(&lease).unwrap()["id"].as_str().unwrap().to_owned()
    }
}

/// The peer URLs of `nodes` by name.
pub(crate) fn peers(nodes: &[Node]) -> BTreeMap<String, String> {
    nodes.iter().map(|node| (node.config.base.node.clone(), node.peer_url())).collect()
}

/// Starts all nodes and waits until they are ready.
pub(crate) async fn start_all(nodes: &mut [Node]) {
    join_all(nodes.iter_mut().map(Node::start)).await;
    for node in nodes {
        eventually("the node is ready", async || status_of(node.get("/readyz")).await == 200).await;
    }
}

/// Bootstraps a cluster of the nodes `a`, `b` and `c`.
pub(crate) async fn three_nodes() -> [Node; 3] {
    let mut nodes = ["a", "b", "c"].map(Node::new);
    let peers = peers(&nodes);
    for node in &mut nodes {
        node.config.cluster.members.initial_peers = peers.clone();
    }
    start_all(&mut nodes).await;
    nodes
}

/// Sends a request and returns the status of its response.
pub(crate) async fn status_of(request: RequestBuilder) -> u16 {
    let (status, _) = send(request).await;
    status
}

/// Sends a request and returns the body of its response.
pub(crate) async fn body_of(request: RequestBuilder) -> String {
    let (_, body) = send(request).await;
    body
}

/// Returns the status and the whole body.
pub(crate) async fn send(request: RequestBuilder) -> (u16, String) {
    let response = request.timeout(Duration::from_secs(30)).send().await.unwrap();
    (response.status().as_u16(), response.text().await.unwrap())
}
