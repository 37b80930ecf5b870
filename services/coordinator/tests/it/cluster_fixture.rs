//! A cluster of coordinators in the test's own process. The nodes run under the simulator, unless a
//! program must use their files.

use std::collections::BTreeMap;
use std::time::Duration;

use chassis::StartError;
use chassis::progress::Progress;
use chassis::testing::{Options, Running, start_with};
use coordinator::Config;
use futures_util::future::join_all;
use reqwest::{Client, RequestBuilder, Response};
use serde_json::Value;
use simulator::{Machine, World};
use tempfile::TempDir;
use testkit::{eventually, free_port};

/// The election timeout of a node in real time. A starved thread does not reach it.
const REAL_ELECTION_MS: u64 = 4_000;

pub(crate) struct Node {
    pub(crate) config: Config,
    pub(crate) options: Options,
    running: Option<Running<Config>>,
    host: Host,
}

enum Host {
    Real { _data_dir: TempDir },
    Simulated(Machine),
}

impl Node {
    /// A node that is not running yet, with real sockets and an empty temporary directory.
    pub(crate) fn new(name: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut config = Config::default();
        config.base.data_dir = dir.path().to_owned();
        config.base.listen.set_port(free_port());
        config.base.peer_listen.set_port(free_port());
        config.cluster.members.election_ms = REAL_ELECTION_MS;
        Self::on(Host::Real { _data_dir: dir }, name, config)
    }

    /// A node that is not running yet, on its own simulated machine.
    pub(crate) fn simulated(world: &World, name: &str) -> Self {
        let machine = world.machine(name);
        let mut config = Config::default();
        config.base.data_dir = "/data".into();
        config.base.listen = machine.address(2379);
        config.base.peer_listen = machine.address(2380);
        Self::on(Host::Simulated(machine), name, config)
    }

    fn on(host: Host, name: &str, mut config: Config) -> Self {
        name.clone_into(&mut config.base.node);
        let mut options = Options::of::<Config>();
        options.use_configured_addresses = true;
        Self { config, options, running: None, host }
    }

    pub(crate) fn machine(&self) -> &Machine {
        let Host::Simulated(machine) = &self.host else { panic!("the node is not simulated") };
        machine
    }

    async fn run<T>(&self, work: impl Future<Output = T>) -> T {
        match &self.host {
            Host::Real { .. } => work.await,
            Host::Simulated(machine) => machine.run(work).await,
        }
    }

    pub(crate) async fn start(&mut self) {
        self.try_start().await.unwrap();
    }

    pub(crate) async fn try_start(&mut self) -> Result<(), StartError> {
        let start = start_with(self.config.clone(), self.options.clone(), coordinator::start);
        self.running = Some(self.run(Box::pin(start)).await?);
        Ok(())
    }

    /// Stops the node gracefully, as SIGTERM does.
    pub(crate) async fn drain(&mut self) {
        let running = self.running.take().unwrap();
        self.run(Box::pin(running.stop())).await;
    }

    /// Stops the node without a drain.
    pub(crate) async fn abort(&mut self) {
        let running = self.running.take().unwrap();
        self.run(Box::pin(running.abort())).await;
    }

    /// Kills a simulated node, as SIGKILL does.
    pub(crate) fn kill(&mut self) {
        self.machine().kill();
        self.running = None;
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

    /// Transfers the leadership to this node.
    pub(crate) async fn lead(&self) {
        let request = serde_json::json!({ "to": self.config.base.node });
        eventually("the node leads", async || {
            status_of(self.post("/v1/cluster/transfer", &request)).await == 200
        })
        .await;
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

/// Starts `nodes` as the initial members of a cluster.
pub(crate) async fn bootstrap(mut nodes: [Node; 3]) -> [Node; 3] {
    let peers = peers(&nodes);
    for node in &mut nodes {
        node.config.cluster.members.initial_peers = peers.clone();
    }
    start_all(&mut nodes).await;
    nodes
}

/// Bootstraps a simulated cluster of the nodes `a`, `b` and `c`.
pub(crate) async fn three_nodes(world: &World) -> [Node; 3] {
    Box::pin(bootstrap(["a", "b", "c"].map(|name| Node::simulated(world, name)))).await
}

/// Waits until the response to `GET url` contains `text`. The node may not be listening yet.
pub(crate) async fn until_response_contains(url: &str, text: &str) {
    let client = Client::new();
    eventually(&format!("the response contains {text:?}"), async || {
        let Ok(response) = simulator::http::execute(client.get(url)).await else { return false };
        response.text().await.is_ok_and(|body| body.contains(text))
    })
    .await;
}

/// Sends a request and returns its response, whose body must end within 30 s.
pub(crate) async fn open(request: RequestBuilder) -> Response {
    simulator::http::execute(request.timeout(Duration::from_secs(30))).await.unwrap()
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
    let response = open(request).await;
    (response.status().as_u16(), response.text().await.unwrap())
}
