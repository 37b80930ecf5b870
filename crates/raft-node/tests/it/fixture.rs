//! Test nodes that find each other through an address book, as brokers do.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::Path;

use consensus::NodeId;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use raft_node::{Config, Group, Groups, PeerService, StateMachine};
use runtime::Spawn as _;
use telemetry::metrics::Format;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::Host;

/// An election timeout that a stalled thread or disk does not reach.
pub(crate) const LONG_ELECTION_MS: u64 = 4_000;

/// The directory and address of a node, which survive a restart.
pub(crate) struct NodeSlot {
    pub(crate) dir: TempDir,
    address: SocketAddr,
    pub(crate) node: NodeId,
}

/// A running node.
pub(crate) struct RunningNode {
    host: Host,
    listener: CancellationToken,
    connections: TaskTracker,
}

impl NodeSlot {
    /// Creates the resources and starts a node on them.
    pub(crate) async fn new(configure: impl Fn(Config) -> Config) -> (Self, RunningNode) {
        let dir = tempfile::tempdir().unwrap();
        let socket = TcpListener::bind(testkit::free_address()).await.unwrap();
        let address = socket.local_addr().unwrap();
        let running = open(socket, configure(config(dir.path())));
        (Self { dir, address, node: running.groups().node() }, running)
    }

    /// Restarts the node.
    pub(crate) async fn open(&self, configure: impl Fn(Config) -> Config) -> RunningNode {
        let socket = TcpListener::bind(self.address).await.unwrap();
        open(socket, configure(config(self.dir.path())))
    }
}

fn config(dir: &Path) -> Config {
    Config {
        cluster_id: 7,
        heartbeat_ms: 50,
        election_ms: LONG_ELECTION_MS,
        ..Config::new(dir.to_owned())
    }
}

fn open(socket: TcpListener, config: Config) -> RunningNode {
    let host = Host::open(config);
    let connections = TaskTracker::new();
    let listener = serve(socket, host.groups.peer_service(), connections.clone());
    RunningNode { host, listener, connections }
}

impl RunningNode {
    pub(crate) fn groups(&self) -> &Groups {
        &self.host.groups
    }

    /// Returns the number of Raft messages sent.
    pub(crate) fn messages(&self) -> u64 {
        let metrics = self.host.metrics.encode(Format::Prometheus);
        let sent = metrics.lines().filter(|line| line.starts_with("raft_peer_sent_messages_total"));
        sent.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap() as u64).sum()
    }

    /// Stops the node without a drain.
    pub(crate) async fn stop(self) {
        let Self { host, listener, connections } = self;
        listener.cancel();
        connections.close();
        connections.wait().await;
        host.close().await;
    }
}

/// Returns the peer URL of every node.
pub(crate) fn peer_urls<'a>(
    slots: impl IntoIterator<Item = &'a NodeSlot>,
) -> BTreeMap<NodeId, String> {
    slots.into_iter().map(|slot| (slot.node, format!("http://{}", slot.address))).collect()
}

/// Waits until `node` leads, so that stopping another member causes no election.
pub(crate) async fn make_leader<M: StateMachine>(groups: &[Group<M>], node: NodeId) {
    testkit::eventually("the chosen member leads", async || {
        for group in groups.iter().filter(|group| group.leadership().borrow().is_here) {
            if group.leadership().borrow().leader == Some(node) {
                return group.leading().await.is_some();
            }
            let _may_be_refused = group.transfer(node).await.unwrap();
        }
        false
    })
    .await;
}

/// Serves peer requests until the returned token is cancelled. `tasks` also tracks the blocking reads of
/// the requests, which keep the log open.
pub(crate) fn serve(
    socket: TcpListener,
    service: PeerService,
    tasks: TaskTracker,
) -> CancellationToken {
    let stop = CancellationToken::new();
    let ended = stop.clone();
    let connections = tasks.clone();
    tasks.spawn_until("listener", stop.clone(), async move {
        loop {
            let Ok((stream, _)) = socket.accept().await else { return };
            let service = service.clone();
            let handler = service_fn(move |request| {
                let service = service.clone();
                async move { Ok::<_, Infallible>(service.handle(request).await) }
            });
            let mut server = http1::Builder::new();
            let served =
                server.timer(TokioTimer::new()).serve_connection(TokioIo::new(stream), handler);
            connections.spawn_for_request_until("connection", ended.clone(), async move {
                let _closed = served.await;
            });
        }
    });
    stop
}
