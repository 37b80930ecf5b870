//! A cluster of brokers in the test's process, each a real server with its own data directory.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use broker::{Config, InitialState};
use chassis::Context;
use chassis::clock::Clock;
use chassis::config::PeerTls;
use chassis::testing::Running;
use reqwest::{Client, Method, RequestBuilder, Response, StatusCode};
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::{Link, Relay, eventually, free_address};

use crate::server::read;

/// Long enough that a stalled thread or disk causes no election. The peers of a killed broker do not
/// wait for it, because their connections are refused.
const ELECTION_MS: u64 = 4_000;

/// Sends requests as a client of a cluster must.
pub(crate) trait SendWhenAvailable {
    /// Sends the request, and retries after a 503. That status means that the request was not
    /// applied, for example because an election has outlasted it.
    async fn send_when_available(self) -> Response;
}

impl SendWhenAvailable for RequestBuilder {
    async fn send_when_available(self) -> Response {
        eventually("the response is not a 503", async || {
            let response = self.try_clone().unwrap().send().await.unwrap();
            match response.status() {
                StatusCode::SERVICE_UNAVAILABLE => Err(response.text().await.unwrap()),
                _ => Ok(response),
            }
        })
        .await
    }
}

/// A running cluster. Methods address a broker by its index in `nodes`.
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
    client: Client,
}

pub(crate) struct Node {
    pub(crate) name: String,
    listen: SocketAddr,
    pub(crate) peer_listen: SocketAddr,
    peer_tls: Option<PeerTls>,
    /// The relay through which the other brokers reach this one, if any.
    relay: Option<Relay>,
    /// The broker's clock, which a test can skew.
    pub(crate) clock: Clock,
    pub(crate) dir: TempDir,
    peers: BTreeMap<String, String>,
    state: InitialState,
    /// Overrides the default test settings.
    configure: fn(&mut Config),
    /// Settings that `Config` has no field for.
    settings: Option<Value>,
    running: Option<Running<Config>>,
}

impl Node {
    fn new(number: usize) -> Self {
        Self {
            name: format!("b{number}"),
            listen: free_address(),
            peer_listen: free_address(),
            peer_tls: None,
            relay: None,
            clock: Clock::shifted(),
            dir: tempfile::tempdir().unwrap(),
            peers: BTreeMap::new(),
            state: InitialState::New,
            configure: |_| (),
            settings: None,
            running: None,
        }
    }

    fn peer_url(&self) -> String {
        match &self.relay {
            Some(relay) => relay.url.clone(),
            None if self.peer_tls.is_some() => format!("https://{}", self.peer_listen),
            None => format!("http://{}", self.peer_listen),
        }
    }

    /// Makes the broker look frozen to its peers. Their connections stay open.
    pub(crate) fn pause_peer_traffic(&self) {
        self.set_peer_traffic(Link::Paused);
    }

    /// Changes the state of the connections that other brokers have dialed to this one.
    pub(crate) fn set_peer_traffic(&self, link: Link) {
        self.relay.as_ref().unwrap().set(link);
    }

    pub(crate) fn context(&self) -> &Context<Config> {
        &self.running.as_ref().unwrap().context
    }

    /// Makes the disk probe fail, or work again. A dangling link fails also for root.
    pub(crate) fn set_disk_broken(&self, is_broken: bool) {
        let probe = self.dir.path().join("disk-probe");
        let link = self.dir.path().join("link");
        if is_broken {
            std::os::unix::fs::symlink("missing/file", &link).unwrap();
            std::fs::rename(link, probe).unwrap();
        } else {
            std::fs::remove_file(probe).unwrap();
        }
    }

    pub(crate) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Replaces the settings with which the broker starts next.
    pub(crate) fn reconfigure(&mut self, configure: fn(&mut Config)) {
        self.configure = configure;
    }

    pub(crate) fn config(&self) -> Config {
        let mut config = Config::default();
        config.base.node.clone_from(&self.name);
        config.base.listen = self.listen;
        config.base.peer_listen = self.peer_listen;
        config.base.peer_tls = self.peer_tls.clone().unwrap_or_default();
        config.base.data_dir = self.dir.path().to_owned();
        config.cluster.members.initial_peers.clone_from(&self.peers);
        config.cluster.members.initial_state = self.state;
        config.cluster.members.election_ms = ELECTION_MS;
        config.cluster.settle_seconds = 0;
        (self.configure)(&mut config);
        config
    }

    pub(crate) async fn start(&mut self) {
        self.start_with(false).await;
    }

    async fn start_with(&mut self, force_new_cluster: bool) {
        let mut options = chassis::testing::Options::of::<Config>();
        options.clock = self.clock.clone();
        options.use_configured_addresses = true;
        options.extensions.force_new_cluster = force_new_cluster;
        if let Some(settings) = &self.settings {
            options.extensions = options.extensions.with_service(settings);
        }
        let running = chassis::testing::start_with(self.config(), options, broker::start).await;
        self.running = Some(running.unwrap());
    }

    /// Starts the broker with `force_new_cluster`.
    pub(crate) async fn start_forced(&mut self) {
        self.start_with(true).await;
    }

    /// Waits until the broker stops by itself, and returns the reason.
    pub(crate) async fn failure(&mut self) -> String {
        let mut running = self.running.take().unwrap();
        let reason = tokio::time::timeout(Duration::from_secs(60), running.failed()).await;
        running.abort().await;
        reason.unwrap()
    }

    /// Stops the broker gracefully.
    pub(crate) async fn stop(&mut self) {
        self.running.take().unwrap().stop().await;
    }

    /// Closes the broker's connections and stops it without draining.
    pub(crate) async fn kill(&mut self) {
        self.running.take().unwrap().abort().await;
    }
}

impl Cluster {
    /// Starts three brokers and waits until each reports all of them as up.
    pub(crate) async fn start() -> Self {
        Self::start_of((1..=3).map(Node::new).collect()).await
    }

    /// Starts three brokers with settings adjusted by `configure`.
    pub(crate) async fn start_with(configure: fn(&mut Config)) -> Self {
        let node = |number| Node { configure, ..Node::new(number) };
        Self::start_of((1..=3).map(node).collect()).await
    }

    /// Starts three brokers with settings that `Config` has no field for.
    pub(crate) async fn start_with_settings(settings: &Value) -> Self {
        let node = |number| Node { settings: Some(settings.clone()), ..Node::new(number) };
        Self::start_of((1..=3).map(node).collect()).await
    }

    /// Like [`start_with_settings`](Self::start_with_settings), for `count` brokers behind relays.
    pub(crate) async fn start_behind_relays(count: usize, settings: &Value) -> Self {
        let mut nodes: Vec<_> = (1..=count).map(Node::new).collect();
        for node in &mut nodes {
            node.settings = Some(settings.clone());
            node.relay = Some(Relay::start(Some(&node.peer_listen.to_string())).await);
        }
        Self::start_of(nodes).await
    }

    /// Like [`start_with_settings`](Self::start_with_settings), with mutual TLS between the brokers.
    pub(crate) async fn start_with_peer_tls(peer_tls: &PeerTls, settings: &Value) -> Self {
        let mut nodes: Vec<_> = (1..=3).map(Node::new).collect();
        for node in &mut nodes {
            node.settings = Some(settings.clone());
            node.peer_tls = Some(peer_tls.clone());
        }
        Self::start_of(nodes).await
    }

    /// Starts five brokers, so that the catalog survives the loss of two.
    pub(crate) async fn start_five() -> Self {
        Self::start_of((1..=5).map(Node::new).collect()).await
    }

    /// Stops all brokers and restarts them at new peer addresses. Returns the new URLs by name.
    pub(crate) async fn change_peer_addresses(&mut self) -> BTreeMap<String, String> {
        for node in &mut self.nodes {
            node.kill().await;
            node.peer_listen = free_address();
        }
        let peers: BTreeMap<_, _> =
            self.nodes.iter().map(|node| (node.name.clone(), node.peer_url())).collect();
        for node in &mut self.nodes {
            node.peers.clone_from(&peers);
            node.start().await;
        }
        peers
    }

    /// Starts four brokers, so that one of them has no replica of a given partition. Each is behind
    /// a relay.
    pub(crate) async fn start_four() -> Self {
        let mut nodes: Vec<_> = (1..=4).map(Node::new).collect();
        for node in &mut nodes {
            node.relay = Some(Relay::start(Some(&node.peer_listen.to_string())).await);
        }
        Self::start_of(nodes).await
    }

    /// Starts one broker on an existing data directory. Others can join it.
    pub(crate) async fn start_alone_in(dir: TempDir) -> Self {
        Self::start_of(vec![Node { dir, ..Node::new(1) }]).await
    }

    async fn start_of(mut nodes: Vec<Node>) -> Self {
        let peers: BTreeMap<_, _> =
            nodes.iter().map(|node| (node.name.clone(), node.peer_url())).collect();
        for node in &mut nodes {
            node.peers.clone_from(&peers);
        }
        futures_util::future::join_all(nodes.iter_mut().map(Node::start)).await;
        let cluster = Self { nodes, client: Client::new() };
        let count = cluster.nodes.len();
        for node in 0..count {
            cluster.until(node, "/v1/cluster", |view| all_up(view, count)).await;
            // This request fails until the broker has caught up with the catalog.
            cluster.until(node, "/v1/cluster/groups", |_| true).await;
            cluster.request(node, Method::GET, "/readyz/caught_up").send_when_available().await;
        }
        cluster
    }

    /// Adds a new broker to the cluster and starts it.
    pub(crate) async fn join(&mut self) {
        self.join_with(self.nodes[0].configure).await;
    }

    /// Like [`join`](Self::join), with settings adjusted by `configure`.
    pub(crate) async fn join_with(&mut self, configure: fn(&mut Config)) {
        let mut node = Node::new(self.nodes.len() + 1);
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

    pub(crate) async fn stop(mut self) {
        for node in &mut self.nodes {
            if let Some(running) = node.running.take() {
                running.stop().await;
            }
        }
    }

    pub(crate) fn request(&self, node: usize, method: Method, path: &str) -> RequestBuilder {
        self.client.request(method, format!("http://{}{path}", self.nodes[node].listen))
    }

    /// The first election of a new group can outlast the request. The broker then returns a 504,
    /// and a retry completes the change.
    pub(crate) async fn put(&self, node: usize, path: &str, body: Value) -> Value {
        read(send_idempotent(self.request(node, Method::PUT, path).json(&body)).await).await
    }

    pub(crate) async fn post(&self, node: usize, path: &str, body: Value) -> Value {
        read(self.request(node, Method::POST, path).json(&body).send_when_available().await).await
    }

    pub(crate) async fn get(&self, node: usize, path: &str) -> Value {
        read(self.request(node, Method::GET, path).send_when_available().await).await
    }

    pub(crate) async fn send(&self, node: usize, path: &str, body: &str) -> Response {
        let request = self.request(node, Method::POST, path).body(body.to_owned());
        request.send_when_available().await
    }

    /// Sends a message during a failover. A 504 leaves the outcome unknown, so the send is retried
    /// with the same deduplication id.
    pub(crate) async fn send_retrying(&self, node: usize, path: &str, body: &str) {
        let send = self.request(node, Method::POST, path).header("x-dedup-id", body);
        send_idempotent(send.body(body.to_owned())).await;
    }

    /// Polls `GET path` until it succeeds with a body that `matches`.
    pub(crate) async fn until(&self, node: usize, path: &str, matches: impl Fn(&Value) -> bool) {
        eventually(&format!("GET {path} matches"), async || {
            let response = self.request(node, Method::GET, path).send().await;
            let response = response.map_err(|error| error.to_string())?;
            let is_success = response.status().is_success();
            let body: Value = response.json().await.unwrap();
            if is_success && matches(&body) { Ok(()) } else { Err(body.to_string()) }
        })
        .await;
    }

    /// Polls `/readyz?verbose` until it contains `text`. The broker must stay ready meanwhile.
    pub(crate) async fn until_ready(&self, node: usize, text: &str) {
        eventually(&format!("/readyz reports {text}"), async || {
            let response = self.request(node, Method::GET, "/readyz?verbose").send().await.unwrap();
            assert_eq!(response.status(), 200);
            let body = response.text().await.unwrap();
            if body.contains(text) { Ok(()) } else { Err(body) }
        })
        .await;
    }

    /// Waits until the broker that `node` reports as the queue's preferred leader leads, and returns
    /// its index. Any other leader is about to transfer its leadership.
    pub(crate) async fn leader_of(&self, node: usize, queue: &str) -> usize {
        self.leader(node, "queue", queue).await
    }

    /// Like [`leader_of`](Self::leader_of), for the only partition of a topic.
    pub(crate) async fn leader_of_topic(&self, node: usize, topic: &str) -> usize {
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

/// Sends a request that is safe to apply twice, and also retries after an unknown outcome (504).
/// Asserts that it succeeds.
pub(crate) async fn send_idempotent(request: RequestBuilder) -> Response {
    let response = eventually("the outcome is known", async || {
        let response = request.try_clone().unwrap().send_when_available().await;
        (response.status() != StatusCode::GATEWAY_TIMEOUT).then_some(response)
    })
    .await;
    assert!(response.status().is_success(), "{}", response.text().await.unwrap());
    response
}

/// Returns true if the cluster has `count` brokers and all are up.
pub(crate) fn all_up(view: &Value, count: usize) -> bool {
    let brokers = view["brokers"].as_array().unwrap();
    brokers.len() == count && brokers.iter().all(|broker| broker["up"] == true)
}
