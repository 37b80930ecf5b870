//! Simulated nodes that find each other through an address book, as brokers do.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use consensus::{GroupId, Index, NodeId};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use raft_node::{Config, Group, Groups, InitialMembership, PeerService, StateMachine};
use runtime::Spawn as _;
use runtime::net::TcpListener;
use simulator::{Machine, World};
use storage::snapshot::SnapshotStore;
use telemetry::metrics::Format;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::Host;

pub(crate) const DATA_DIR: &str = "/data";
pub(crate) const PEER_PORT: u16 = 2380;

/// The machine and ID of a node, which survive a restart.
pub(crate) struct NodeSlot {
    pub(crate) machine: Machine,
    pub(crate) node: NodeId,
}

/// A running node.
pub(crate) struct RunningNode {
    machine: Machine,
    host: Host,
    listener: CancellationToken,
}

/// Returns the path of a file in the data directory, on the disk of any machine.
pub(crate) fn data_path(file: &str) -> PathBuf {
    Path::new(DATA_DIR).join(file)
}

pub(crate) fn snapshot_path(group: GroupId) -> PathBuf {
    data_path(&format!("snapshots/{:016x}.snapshot", group.0))
}

/// Returns the default settings of a node.
pub(crate) fn config() -> Config {
    Config { cluster_id: 7, ..Config::new(DATA_DIR.into()) }
}

pub(crate) fn peer_url(machine: &Machine) -> String {
    format!("http://{}", machine.address(PEER_PORT))
}

/// Starts `count` nodes on new machines. They know each other's addresses.
pub(crate) async fn start_nodes(
    world: &World,
    count: usize,
    configure: fn(Config) -> Config,
) -> (Vec<NodeSlot>, Vec<RunningNode>) {
    let mut slots = Vec::new();
    let mut nodes = Vec::new();
    for position in 0..count {
        let machine = world.machine(&format!("node{position}"));
        let running = RunningNode::open(&machine, configure(config())).await;
        slots.push(NodeSlot { machine, node: running.groups().node() });
        nodes.push(running);
    }
    for node in &nodes {
        node.groups().set_peer_urls(peer_urls(&slots)).await;
    }
    (slots, nodes)
}

impl NodeSlot {
    /// Restarts the node.
    pub(crate) async fn open(&self, configure: fn(Config) -> Config) -> RunningNode {
        RunningNode::open(&self.machine, configure(config())).await
    }

    /// Returns the index of the snapshot on the disk.
    pub(crate) fn snapshot_index(&self, group: GroupId) -> Index {
        // Opening a store deletes its temporary files, so this reads a copy of the disk.
        let copy = Arc::new(self.machine.disk().fork(0));
        let store = SnapshotStore::open(copy, &data_path("snapshots")).unwrap();
        store.reader(group).unwrap().map_or(Index::ZERO, |reader| reader.index())
    }
}

impl RunningNode {
    pub(crate) async fn open(machine: &Machine, config: Config) -> Self {
        let start = async {
            let socket = TcpListener::bind(machine.address(PEER_PORT)).await.unwrap();
            let host = Host::open(config);
            let listener = serve(socket, host.groups.peer_service(), host.tasks.clone());
            Self { machine: machine.clone(), host, listener }
        };
        machine.run(start).await
    }

    pub(crate) fn groups(&self) -> &Groups {
        &self.host.groups
    }

    pub(crate) async fn start<M: StateMachine>(
        &self,
        group: GroupId,
        state: M,
        initial: InitialMembership,
    ) -> Group<M> {
        self.machine.run(self.groups().start_with(group, state, initial)).await.unwrap()
    }

    /// Returns the number of Raft messages sent.
    pub(crate) fn messages(&self) -> u64 {
        let metrics = self.host.metrics.encode(Format::Prometheus);
        let sent = metrics.lines().filter(|line| line.starts_with("raft_peer_sent_messages_total"));
        sent.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap() as u64).sum()
    }

    /// Stops the node without a drain.
    pub(crate) async fn stop(self) {
        let Self { machine, host, listener } = self;
        listener.cancel();
        machine.run(host.close()).await;
    }
}

/// Returns the peer URL of every node.
pub(crate) fn peer_urls<'a>(
    slots: impl IntoIterator<Item = &'a NodeSlot>,
) -> BTreeMap<NodeId, String> {
    slots.into_iter().map(|slot| (slot.node, peer_url(&slot.machine))).collect()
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
