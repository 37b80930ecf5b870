//! Service processes under test, alone and in clusters.

use std::fmt::Write;
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use reqwest::{Client, Method, RequestBuilder, Response};
use tempfile::TempDir;
use testkit::{Process, Signal, binary, eventually, free_ports};

/// Timeout of a request or a shutdown. Generous, so that a slow machine fails no test.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// A `[cluster]` setting under which a stalled thread or disk causes no election. The peers of a
/// killed node do not wait for it, because their connections are refused.
pub(crate) const LONG_ELECTION_TIMEOUT: &str = "election_ms = 4000\n";

/// A service process that is killed on drop.
pub(crate) struct Node {
    service: &'static str,
    name: String,
    /// The latest process, which may have exited.
    process: Option<Process>,
    directory: TempDir,
    port: u16,
    peer_port: u16,
    settings: String,
    /// The directory of another version's binaries, if the node runs one.
    binaries: Option<PathBuf>,
    client: Client,
}

impl Node {
    /// Starts a standalone node and waits until it is ready.
    pub(crate) async fn start(service: &'static str) -> Self {
        Self::start_with(service, "").await
    }

    /// Starts a service with further lines in its configuration file.
    pub(crate) async fn start_with(service: &'static str, settings: &str) -> Self {
        let mut node = Self::prepared(service, settings);
        node.restart().await;
        node
    }

    /// Allocates ports and a directory without starting a process.
    pub(crate) fn prepared(service: &'static str, settings: &str) -> Self {
        let [port, peer_port] = free_ports();
        Self {
            service,
            name: format!("{service}-1"),
            directory: tempfile::tempdir().expect("a temporary directory"),
            port,
            peer_port,
            settings: settings.to_owned(),
            binaries: None,
            process: None,
            client: Client::builder().no_proxy().build().expect("a client"),
        }
    }

    /// Redirects the node's log to `/dev/full`, so that every write to it fails.
    pub(crate) fn make_log_unwritable(&self) {
        std::os::unix::fs::symlink("/dev/full", self.log_file()).expect("there is no log yet");
    }

    /// Prepares a coordinator named `name` without starting it.
    pub(crate) fn coordinator(name: &str) -> Self {
        let mut node = Self::prepared("coordinator", "");
        node.name = name.to_owned();
        node
    }

    /// Starts a gateway named `name`, so that it can register beside another one.
    pub(crate) async fn start_gateway(name: &str, settings: &str) -> Self {
        let mut node = Self::prepared("gateway", settings);
        node.name = name.to_owned();
        node.restart().await;
        node
    }

    /// Selects the binaries for the next start. `None` selects the current version.
    pub(crate) fn run_as(&mut self, binaries: Option<&Path>) {
        self.binaries = binaries.map(Path::to_owned);
    }

    /// Starts the process again, on the same ports and directory.
    pub(crate) async fn restart(&mut self) {
        self.spawn();
        self.ready().await;
    }

    /// Starts the process again and waits until it serves, ready or not.
    pub(crate) async fn restart_degraded(&mut self) {
        self.spawn();
        let ended = self.exited_or_started().await;
        assert!(ended.is_err(), "{} ended: {ended:?}\n{}", self.service, self.log());
    }

    /// Starts the process and does not wait.
    pub(crate) fn spawn(&mut self) {
        let path = self.config_file();
        fs::write(&path, self.config_text()).expect("the configuration file");
        self.process = Some(self.launch(&path));
    }

    fn config_text(&self) -> String {
        let mut text = format!(
            "node = {name:?}\nlisten = \"127.0.0.1:{port}\"\npeer_listen = \"127.0.0.1:{peer}\"\ndata_dir = {data:?}\n",
            name = self.name,
            port = self.port,
            peer = self.peer_port,
            data = self.data_dir(),
        );
        let _ = writeln!(text, "{}", self.settings);
        text
    }

    fn launch(&self, config: &Path) -> Process {
        let name = format!("quartet-{}", self.service);
        let binary = self.binaries.as_ref().map_or_else(|| binary(&name), |dir| dir.join(&name));
        let mut command = Command::new(binary);
        command.arg("--config").arg(config).env_remove("OTEL_EXPORTER_OTLP_ENDPOINT");
        Process::spawn(&self.name, &mut command, self.log_file()).expect("the service starts")
    }

    fn process(&mut self) -> &mut Process {
        self.process.as_mut().expect("the node has been started")
    }

    /// Runs a second process with the same data directory and other ports, and returns its exit
    /// status.
    pub(crate) async fn run_second_process(&self) -> ExitStatus {
        let [port, peer] = free_ports();
        let path = self.directory.path().join("rival.toml");
        let text = self
            .config_text()
            .replace(&format!(":{}\"", self.port), &format!(":{port}\""))
            .replace(&format!(":{}\"", self.peer_port), &format!(":{peer}\""));
        fs::write(&path, text).expect("the configuration file");
        self.launch(&path).wait(REQUEST_TIMEOUT).await.expect("the second process exits")
    }

    /// Waits until `/readyz` returns 200.
    pub(crate) async fn ready(&mut self) {
        let address = (Ipv4Addr::LOCALHOST, self.port).into();
        self.process().wait_ready(address, "/readyz").await;
    }

    /// Simulates a crash with SIGKILL.
    pub(crate) async fn kill(&mut self) {
        self.process().kill().await.expect("SIGKILL is delivered");
    }

    /// Sends SIGTERM and waits for the exit.
    pub(crate) async fn terminate(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.exit().await
    }

    pub(crate) fn signal(&self, signal: Signal) {
        let process = self.process.as_ref().expect("the node has been started");
        process.signal(signal).expect("the signal is delivered");
    }

    /// Waits for the process to exit.
    pub(crate) async fn exit(&mut self) -> ExitStatus {
        let status = self.process().wait(REQUEST_TIMEOUT).await;
        status.unwrap_or_else(|| panic!("{} did not exit", self.name))
    }

    /// Waits until the process exits or finishes starting. In the second case, returns the status
    /// and body of `/readyz?verbose` as the error.
    pub(crate) async fn exited_or_started(&mut self) -> Result<ExitStatus, (u16, String)> {
        eventually("the node has exited or started", async || {
            if let Some(status) = self.process().exit_status() {
                return Some(Ok(status));
            }
            let response = self.get("/readyz?verbose").send().await.ok()?;
            let status = response.status().as_u16();
            let body = response.text().await.ok()?;
            (!body.contains("is starting")).then_some(Err((status, body)))
        })
        .await
    }

    pub(crate) fn url(&self, path: &str) -> String {
        format!("http://127.0.0.1:{}{path}", self.port)
    }

    pub(crate) fn peer_url(&self) -> String {
        format!("http://127.0.0.1:{}", self.peer_port)
    }

    /// Replaces all settings except the name, addresses and data directory.
    pub(crate) fn set_settings(&mut self, settings: String) {
        self.settings = settings;
    }

    pub(crate) fn settings(&self) -> &str {
        &self.settings
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn port(&self) -> u16 {
        self.port
    }

    pub(crate) fn service(&self) -> &'static str {
        self.service
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    pub(crate) fn get(&self, path: &str) -> RequestBuilder {
        self.client.get(self.url(path)).timeout(REQUEST_TIMEOUT)
    }

    pub(crate) fn put(&self, path: &str) -> RequestBuilder {
        self.client.put(self.url(path)).timeout(REQUEST_TIMEOUT)
    }

    pub(crate) fn post(&self, path: &str) -> RequestBuilder {
        self.client.post(self.url(path)).timeout(REQUEST_TIMEOUT)
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    pub(crate) fn config_file(&self) -> PathBuf {
        self.directory.path().join("config.toml")
    }

    fn log_file(&self) -> PathBuf {
        self.directory.path().join("log")
    }

    /// Returns the stderr of all processes that have run in this directory.
    pub(crate) fn log(&self) -> String {
        self.process.as_ref().map(Process::log).unwrap_or_default()
    }
}

/// Starts a group of three replicas with the given `[replication]` settings.
pub(crate) async fn replicas(replication: &str) -> [Node; 3] {
    replicas_with_tls(replication, "").await
}

/// Like [`replicas`], with the given `[peer_tls]` section.
pub(crate) async fn replicas_with_tls(replication: &str, peer_tls: &str) -> [Node; 3] {
    started(prepared_replicas(replication, peer_tls)).await
}

/// Prepares a group of three replicas without starting them.
pub(crate) fn prepared_replicas(replication: &str, peer_tls: &str) -> [Node; 3] {
    let mut nodes = [1, 2, 3].map(|number| {
        let mut node = Node::prepared("replica", "");
        node.name = format!("replica-{number}");
        node
    });
    let member =
        |node: &Node| member(node).replace(&node.peer_url(), &secured(&node.peer_url(), peer_tls));
    let members: String = nodes.iter().map(member).collect();
    for node in &mut nodes {
        node.settings = format!("{peer_tls}\n[replication]\n{replication}\n{members}");
    }
    nodes
}

/// Spawns all nodes and then waits for them, since none becomes ready alone.
pub(crate) async fn started(mut nodes: [Node; 3]) -> [Node; 3] {
    nodes.iter_mut().for_each(Node::spawn);
    for node in &mut nodes {
        node.ready().await;
    }
    nodes
}

/// Switches a peer URL to HTTPS if `peer_tls` is set.
fn secured(url: &str, peer_tls: &str) -> String {
    if peer_tls.is_empty() { url.to_owned() } else { url.replace("http://", "https://") }
}

fn member(node: &Node) -> String {
    let name = &node.name;
    let url = node.url("");
    let peer_url = node.peer_url();
    format!("[[replication.members]]\nname = {name:?}\nurl = {url:?}\npeer_url = {peer_url:?}\n")
}

/// Starts a primary and its replica.
pub(crate) async fn pair() -> (Node, Node) {
    let (mut primary, mut replica) = prepared_pair();
    primary.spawn();
    replica.spawn();
    primary.ready().await;
    replica.ready().await;
    (primary, replica)
}

/// Prepares a primary and its replica without starting them.
pub(crate) fn prepared_pair() -> (Node, Node) {
    let mut primary = Node::prepared("replica", "");
    let mut replica = Node::prepared("replica", "");
    replica.name = "replica-2".to_owned();
    let members = [&primary, &replica].map(member).concat();
    primary.settings = format!("[replication]\nrole = \"primary\"\n{members}");
    replica.settings = format!("[replication]\nrole = \"replica\"\n{members}");
    (primary, replica)
}

/// Prepares one node for each of the groups `a` and `b` of a sharded store.
pub(crate) fn groups() -> [Node; 2] {
    let mut nodes = ["a", "b"].map(|group| {
        let mut node = Node::prepared("replica", "");
        node.name = format!("replica-{group}");
        node
    });
    let group = |(name, node): (&str, &Node)| {
        let member = member(node).replace("replication.members", "replication.groups.members");
        format!("[[replication.groups]]\nname = {name:?}\n{member}")
    };
    let groups: String = ["a", "b"].into_iter().zip(&nodes).map(group).collect();
    for (name, node) in ["a", "b"].into_iter().zip(&mut nodes) {
        node.settings = format!("[replication]\ngroup = {name:?}\n{}{groups}", member(node));
    }
    nodes
}

/// Bootstraps a cluster of three coordinators.
pub(crate) async fn trio() -> [Node; 3] {
    trio_with(LONG_ELECTION_TIMEOUT).await
}

/// Like [`trio`], with other `[cluster]` settings.
pub(crate) async fn trio_with(cluster: &str) -> [Node; 3] {
    trio_of("coordinator", cluster).await
}

/// Like [`trio_with`], for any service.
pub(crate) async fn trio_of(service: &'static str, cluster: &str) -> [Node; 3] {
    trio_with_tls(service, cluster, "").await
}

/// Like [`trio_of`], with the given `[peer_tls]` section.
pub(crate) async fn trio_with_tls(
    service: &'static str,
    cluster: &str,
    peer_tls: &str,
) -> [Node; 3] {
    started(prepared_trio(service, cluster, peer_tls)).await
}

/// Prepares a cluster of three nodes without starting them.
pub(crate) fn prepared_trio(service: &'static str, cluster: &str, peer_tls: &str) -> [Node; 3] {
    let mut nodes = [1, 2, 3].map(|number| {
        let mut node = Node::prepared(service, "");
        node.name = format!("{service}-{number}");
        node
    });
    let peer = |node: &Node| format!("{} = {:?}\n", node.name, secured(&node.peer_url(), peer_tls));
    let peers: String = nodes.iter().map(peer).collect();
    for node in &mut nodes {
        node.settings =
            format!("{peer_tls}\n[cluster]\n{cluster}\n[cluster.initial_peers]\n{peers}");
    }
    nodes
}

/// Prepares a coordinator that joins the cluster of `members`.
pub(crate) fn joiner(name: &str, members: &[&Node]) -> Node {
    let mut node = Node::prepared("coordinator", "");
    node.name = name.to_owned();
    node.settings = format!(
        "[cluster]\n{LONG_ELECTION_TIMEOUT}initial_state = \"existing\"\n[cluster.initial_peers]\n"
    );
    let _ = writeln!(node.settings, "{name} = {:?}", node.peer_url());
    for member in members {
        let _ = writeln!(node.settings, "{} = {:?}", member.name, member.peer_url());
    }
    node
}

/// Waits until the node knows a leader, and returns its name.
pub(crate) async fn leader_name(node: &Node) -> String {
    eventually("there is a leader", async || {
        let cluster: serde_json::Value = ok(node.get("/v1/cluster")).await.json().await.ok()?;
        cluster["leader"].as_str().filter(|name| !name.is_empty()).map(str::to_owned)
    })
    .await
}

/// Sends a request and returns the response. Panics with the body unless the status is 2xx.
///
/// An election or a slow disk can outlast a request. Like a real client, it therefore retries a 503
/// (not applied), and a 504 (unknown outcome) if the request is idempotent.
pub(crate) async fn ok(request: RequestBuilder) -> Response {
    let (client, request) = request.build_split();
    let request = request.expect("a valid request");
    let is_idempotent = matches!(*request.method(), Method::GET | Method::PUT)
        || request.headers().contains_key("idempotency-key");
    let response = eventually(&format!("{} is available", request.url()), async || {
        let attempt = request.try_clone().expect("the body is not a stream");
        let response = client.execute(attempt).await.expect("a response");
        if response.status() == 503 || response.status() == 504 && is_idempotent {
            return Err(response.text().await.unwrap_or_default());
        }
        Ok(response)
    })
    .await;
    let status = response.status();
    if status.is_success() {
        return response;
    }
    panic!("{} {status}: {}", response.url().clone(), response.text().await.unwrap_or_default());
}
