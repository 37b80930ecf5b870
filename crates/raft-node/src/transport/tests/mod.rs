//! Transport tests over real TCP connections on loopback.

mod links;
mod load;
mod measure;
mod network;
mod requests;
mod snapshot;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use consensus::{Append, Entry, GroupId, Heartbeat, Index, Message, NodeId, Term};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use storage::RealFileSystem;
use storage::snapshot::SnapshotStore;
use telemetry::metrics::Registry;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::*;

const GROUP: GroupId = GroupId(1);
const CLUSTER: u64 = 0xc1;
/// Maximum wait for an expected event.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A node with its transport and its listener.
struct Node {
    id: NodeId,
    transport: Transport,
    inbox: mpsc::Receiver<Incoming>,
    address: SocketAddr,
    listener: Listener,
    stop: CancellationToken,
    dir: TempDir,
}

/// Closes the listener and its connections when dropped, like a process exit.
struct Listener(CancellationToken);

impl Drop for Listener {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

fn config(id: u64) -> TransportConfig {
    let mut config = TransportConfig::new(CLUSTER, NodeId(id), 100 + id);
    config.keepalive = Duration::from_millis(100);
    config.idle_timeout = TIMEOUT;
    config
}

impl Node {
    async fn start(id: u64) -> Self {
        Self::start_with(config(id), 64).await
    }

    async fn start_with(config: TransportConfig, inbox_max: usize) -> Self {
        let id = config.node;
        let stop = CancellationToken::new();
        let dir = tempfile::tempdir().unwrap();
        let snapshots = SnapshotStore::open(Arc::new(RealFileSystem), dir.path()).unwrap();
        let (sender, inbox) = mpsc::channel(inbox_max);
        let host = Host {
            snapshots: Arc::new(snapshots),
            metrics: Registry::default(),
            tasks: TaskTracker::new(),
            stop: stop.clone(),
        };
        let transport = Transport::new(config, sender, &host);
        let socket = TcpListener::bind(testkit::free_address()).await.unwrap();
        let address = socket.local_addr().unwrap();
        let listener = serve(socket, transport.service());
        Self { id, transport, inbox, address, listener, stop, dir }
    }

    /// Replaces the node's peers.
    fn set_peers(&self, peers: &[(NodeId, SocketAddr)]) {
        let urls = peers.iter().map(|(node, address)| (*node, url(*address)));
        self.transport.set_peers(urls.collect());
    }

    /// Closes the listener and all accepted connections.
    async fn kill_listener(&mut self) {
        let dead = std::mem::replace(&mut self.listener, Listener(CancellationToken::new()));
        drop(dead);
        // Wait until connections are refused.
        let closed = async {
            while tokio::net::TcpStream::connect(self.address).await.is_ok() {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(TIMEOUT, closed).await.expect("the socket closes");
    }

    async fn revive_listener(&mut self) {
        let socket = TcpListener::bind(self.address).await.unwrap();
        self.listener = serve(socket, self.transport.service());
    }

    async fn next(&mut self) -> Incoming {
        let next = tokio::time::timeout(TIMEOUT, self.inbox.recv()).await;
        next.expect("an event arrives in time").expect("the transport is running")
    }

    /// Skips events until one matches.
    async fn until(&mut self, matches: impl Fn(&Incoming) -> bool) -> Incoming {
        loop {
            let event = self.next().await;
            if matches(&event) {
                return event;
            }
        }
    }

    async fn until_connected(&mut self, node: NodeId) {
        self.until(|event| *event == Incoming::Connected { node }).await;
    }

    /// Returns the messages of the next frame that has any.
    async fn next_messages(&mut self) -> Vec<Message> {
        loop {
            if let Incoming::Frame { frame, .. } = self.next().await
                && !frame.messages.is_empty()
            {
                return frame.messages.into_iter().map(|(_, message)| message).collect();
            }
        }
    }

    /// Sends a frame and asserts that no forward was rejected.
    fn send(&self, to: NodeId, frame: PeerFrame) {
        assert!(self.transport.send(to, frame).forwards.is_empty());
    }

    fn peer_metrics(&self, node: NodeId) -> metrics::PeerMetrics {
        self.transport.shared.metrics.peer(node)
    }
}

/// Returns two nodes that are connected in both directions.
async fn pair() -> (Node, Node) {
    let mut one = Node::start(1).await;
    let mut two = Node::start(2).await;
    one.set_peers(&[(two.id, two.address)]);
    two.set_peers(&[(one.id, one.address)]);
    one.until_connected(two.id).await;
    two.until_connected(one.id).await;
    (one, two)
}

fn url(address: SocketAddr) -> String {
    format!("http://{address}")
}

fn serve(socket: TcpListener, service: PeerService) -> Listener {
    let stop = CancellationToken::new();
    let ended = stop.clone();
    let tasks = TaskTracker::new();
    tasks.clone().spawn_until("listener", ended.clone(), async move {
        loop {
            let (stream, _peer) = socket.accept().await.unwrap();
            stream.set_nodelay(true).unwrap();
            let service = service.clone();
            let handler = service_fn(move |request| {
                let service = service.clone();
                async move { Ok::<_, std::convert::Infallible>(service.handle(request).await) }
            });
            let connection = http1::Builder::new()
                .timer(TokioTimer::new())
                .serve_connection(TokioIo::new(stream), handler);
            tasks.spawn_for_request_until("connection", ended.clone(), async move {
                let _closed = connection.await;
            });
        }
    });
    Listener(stop)
}

fn append(index: u64, payload: Bytes) -> Message {
    Message::Append(Append {
        term: Term(1),
        prev_index: Index(index - 1),
        prev_term: Term(1),
        commit: Index::ZERO,
        entries: vec![Entry::command(Term(1), Index(index), payload)],
    })
}

fn of(message: Message) -> PeerFrame {
    PeerFrame { messages: vec![(GROUP, message)], ..PeerFrame::default() }
}

fn small(index: u64) -> PeerFrame {
    of(append(index, Bytes::from_static(b"payload")))
}

fn beat(sent_ms: u64) -> PeerFrame {
    let heartbeat = Heartbeat { epoch: 1, sent_ms, ..Heartbeat::default() };
    PeerFrame { heartbeat: Some(heartbeat), ..PeerFrame::default() }
}

fn forward(id: u64) -> PeerFrame {
    let forward = Forward {
        id,
        group: GROUP,
        command: Bytes::from_static(b"command"),
        freeing: false,
        trace: Bytes::new(),
    };
    PeerFrame { forwards: vec![forward], ..PeerFrame::default() }
}

/// The index of the first entry of an append.
fn index_of(message: &Message) -> u64 {
    let Message::Append(append) = message else { panic!("only appends are sent") };
    append.entries[0].index.0
}

/// Polls until the condition holds.
async fn eventually(mut condition: impl FnMut() -> bool) {
    let polled = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, polled).await.expect("the condition holds in time");
}
