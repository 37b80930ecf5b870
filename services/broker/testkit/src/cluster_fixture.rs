//! A cluster of brokers in the test's process.
//!
//! A cluster is simulated, unless its test needs TLS.

use std::collections::BTreeMap;

use broker::{Config, InitialState};
use chassis::config::PeerTls;
use futures_util::future::{LocalBoxFuture, join_all};
use reqwest::{Client, Method, RequestBuilder, Response};
use serde_json::{Value, json};
use simulator::{Link, World};
use testkit::VirtualTime;

use crate::cluster_node::Node;
use crate::poll::eventually;
use crate::requests::{SendRequest as _, read, send_idempotent};

/// The token of the fixture's own requests to brokers that have [tokens](Node::set_tokens).
const ADMIN_TOKEN: &str = "admin";

/// A running cluster. Methods address a broker by its index in `nodes`.
pub struct Cluster {
    pub nodes: Vec<Node>,
    world: Option<World>,
    client: Client,
}

impl Cluster {
    /// Starts three brokers and waits until each reports all of them as up.
    pub async fn start(world: &World) -> Self {
        Self::start_sized(world, 3).await
    }

    /// Starts `count` brokers.
    pub async fn start_sized(world: &World, count: usize) -> Self {
        Self::start_prepared(world, count, |_| ()).await
    }

    /// Starts three brokers with settings adjusted by `configure`.
    pub async fn start_with(world: &World, configure: fn(&mut Config)) -> Self {
        Self::start_prepared(world, 3, |node| node.configure = configure).await
    }

    /// Starts `count` brokers with settings that `Config` has no field for.
    pub async fn start_with_settings(world: &World, count: usize, settings: &Value) -> Self {
        Self::start_prepared(world, count, |node| node.settings = Some(settings.clone())).await
    }

    /// Starts `count` brokers, after `prepare` has changed the settings or the disk of each.
    pub async fn start_prepared(world: &World, count: usize, prepare: impl Fn(&mut Node)) -> Self {
        let mut nodes: Vec<_> = (1..=count).map(|number| Node::simulated(world, number)).collect();
        nodes.iter_mut().for_each(prepare);
        Self::start_nodes(world, nodes).await
    }

    /// Starts simulated brokers that the test has created.
    pub async fn start_nodes(world: &World, nodes: Vec<Node>) -> Self {
        Self::start_of(nodes, Some(world.clone())).await
    }

    /// Starts three real brokers with mutual TLS, and with settings that `Config` has no field for.
    ///
    /// A long election timeout and [`VirtualTime`] protect the leaders on a busy machine. The test
    /// therefore needs a current-thread runtime.
    pub async fn start_with_peer_tls(peer_tls: &PeerTls, settings: &Value) -> Self {
        VirtualTime::enable();
        let mut nodes: Vec<_> = (1..=3).map(Node::real).collect();
        for node in &mut nodes {
            node.settings = Some(settings.clone());
            node.peer_tls = Some(peer_tls.clone());
            node.configure = |config| config.cluster.members.election_ms = 4_000;
        }
        Self::start_of(nodes, None).await
    }

    fn start_of(nodes: Vec<Node>, world: Option<World>) -> LocalBoxFuture<'static, Self> {
        Box::pin(async move {
            let mut cluster = Self { nodes, world, client: Client::new() };
            cluster.share_peer_urls();
            join_all(cluster.nodes.iter_mut().map(Node::start)).await;
            let count = cluster.nodes.len();
            for node in 0..count {
                cluster.until(node, "/v1/cluster", |view| all_up(view, count)).await;
                // This request fails until the broker has caught up with the catalog.
                cluster.until(node, "/v1/cluster/groups", |_| true).await;
                let readiness = cluster.admin_request(node, Method::GET, "/readyz/caught_up");
                readiness.send_when_available().await;
            }
            cluster
        })
    }

    fn world(&self) -> &World {
        self.world.as_ref().expect("the cluster is simulated")
    }

    /// Gives each broker the peer URLs of all, and returns them by name.
    fn share_peer_urls(&mut self) -> BTreeMap<String, String> {
        let peers: BTreeMap<_, _> =
            self.nodes.iter().map(|node| (node.name.clone(), node.peer_url())).collect();
        for node in &mut self.nodes {
            node.peers.clone_from(&peers);
        }
        peers
    }

    /// Stops all brokers and restarts them at new peer addresses. Returns the new URLs by name.
    pub async fn change_peer_addresses(&mut self) -> BTreeMap<String, String> {
        for node in &mut self.nodes {
            node.kill().await;
            node.peer_listen = node.machine().address(node.peer_listen.port() + 1);
        }
        let peers = self.share_peer_urls();
        for node in &mut self.nodes {
            node.start().await;
        }
        peers
    }

    /// Adds a new broker to the cluster and starts it.
    pub async fn join(&mut self) {
        self.join_with(self.nodes[0].configure).await;
    }

    /// Like [`join`](Self::join), with settings adjusted by `configure`.
    pub async fn join_with(&mut self, configure: fn(&mut Config)) {
        let number = self.nodes.len() + 1;
        let mut node = Node::simulated(self.world(), number);
        let spec = json!({ "name": node.name, "peer_url": node.peer_url() });
        self.post(0, "/v1/cluster/members", spec).await;
        node.peers.clone_from(&self.nodes[0].peers);
        node.peers.insert(node.name.clone(), node.peer_url());
        node.state = InitialState::Existing;
        node.configure = configure;
        node.settings.clone_from(&self.nodes[0].settings);
        node.start().await;
        self.nodes.push(node);
    }

    /// Changes the simulated links between all brokers. `up` leads from each broker to those with a
    /// higher index, and `down` leads back.
    pub fn set_links(&self, up: Link, down: Link) {
        let world = self.world();
        for (index, lower) in self.nodes.iter().enumerate() {
            for higher in &self.nodes[index + 1..] {
                world.set_link(lower.machine(), higher.machine(), up);
                world.set_link(higher.machine(), lower.machine(), down);
            }
        }
    }

    /// Cuts the links between one broker and the others. Clients still reach it.
    pub fn isolate(&self, node: usize) {
        let mut others: Vec<_> = self.nodes.iter().map(|node| node.machine().clone()).collect();
        let isolated = others.remove(node);
        self.world().set_links(&isolated, &others, Link::CUT);
    }

    pub async fn stop(mut self) {
        for node in self.nodes.iter_mut().filter(|node| node.is_running()) {
            node.stop().await;
        }
    }

    /// Returns a request without a token.
    pub fn request(&self, node: usize, method: Method, path: &str) -> RequestBuilder {
        self.client.request(method, format!("http://{}{path}", self.nodes[node].listen))
    }

    fn admin_request(&self, node: usize, method: Method, path: &str) -> RequestBuilder {
        let request = self.request(node, method, path);
        if self.nodes[node].has_tokens() { request.bearer_auth(ADMIN_TOKEN) } else { request }
    }

    /// The first election of a new group can outlast the request. The broker then returns a 504,
    /// and a retry completes the change.
    pub async fn put(&self, node: usize, path: &str, body: Value) -> Value {
        read(send_idempotent(self.admin_request(node, Method::PUT, path).json(&body)).await).await
    }

    pub async fn post(&self, node: usize, path: &str, body: Value) -> Value {
        read(self.admin_request(node, Method::POST, path).json(&body).send_when_available().await)
            .await
    }

    pub async fn get(&self, node: usize, path: &str) -> Value {
        read(self.admin_request(node, Method::GET, path).send_when_available().await).await
    }

    pub async fn send(&self, node: usize, path: &str, body: &str) -> Response {
        let request = self.admin_request(node, Method::POST, path).body(body.to_owned());
        request.send_when_available().await
    }

    /// Sends a message during a failover. A 504 leaves the outcome unknown, so the send is retried
    /// with the same deduplication id.
    pub async fn send_retrying(&self, node: usize, path: &str, body: &str) {
        let send = self.admin_request(node, Method::POST, path).header("x-dedup-id", body);
        send_idempotent(send.body(body.to_owned())).await;
    }

    /// Polls `GET path` until it succeeds with a body that `matches`.
    pub async fn until(&self, node: usize, path: &str, matches: impl Fn(&Value) -> bool) {
        eventually(&format!("GET {path} matches"), async || {
            let response = self.admin_request(node, Method::GET, path).send_once().await?;
            let is_success = response.status().is_success();
            let body: Value = response.json().await.unwrap();
            if is_success && matches(&body) { Ok(()) } else { Err(body.to_string()) }
        })
        .await;
    }

    /// Polls `/readyz?verbose` until it contains `text`. The broker must stay ready meanwhile.
    pub async fn until_ready(&self, node: usize, text: &str) {
        eventually(&format!("/readyz reports {text}"), async || {
            let response =
                self.admin_request(node, Method::GET, "/readyz?verbose").send_once().await.unwrap();
            assert_eq!(response.status(), 200);
            let body = response.text().await.unwrap();
            if body.contains(text) { Ok(()) } else { Err(body) }
        })
        .await;
    }

    /// Waits until the broker that `node` reports as the queue's preferred leader leads, and returns
    /// its index. Any other leader is about to transfer its leadership.
    pub async fn leader_of(&self, node: usize, queue: &str) -> usize {
        self.leader(node, "queue", queue).await
    }

    /// Like [`leader_of`](Self::leader_of), for the only partition of a topic.
    pub async fn leader_of_topic(&self, node: usize, topic: &str) -> usize {
        self.leader(node, "topic", topic).await
    }

    async fn leader(&self, node: usize, kind: &str, name: &str) -> usize {
        eventually(&format!("{kind} `{name}` has its preferred leader"), async || {
            let view_at = async |node: usize| {
                let response = self.get(node, "/v1/cluster/groups").await;
                let groups = response["groups"].as_array().unwrap();
                groups.iter().find(|group| group[kind] == name).cloned()
            };
            let preferred = view_at(node).await?["preferred"].take();
            let leader = self.nodes.iter().position(|node| preferred == node.name.as_str())?;
            // A broker without a replica has only a hint, which may be outdated.
            (view_at(leader).await?["leader"] == preferred).then_some(leader)
        })
        .await
    }
}

/// Returns true if the cluster has `count` brokers and all are up.
pub fn all_up(view: &Value, count: usize) -> bool {
    let brokers = view["brokers"].as_array().unwrap();
    brokers.len() == count && brokers.iter().all(|broker| broker["up"] == true)
}
