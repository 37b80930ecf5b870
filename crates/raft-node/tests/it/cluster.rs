//! Multi-node tests over real connections: bootstrap, snapshot transfer and membership changes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use consensus::{GroupId, Index, Membership, NodeId, PeerStatus};
use futures_util::future::join_all;
use raft_node::{
    Commands, Config, Failure, Group, JoinConfig, MemberError, MemberInfo, MemberRequest, Members,
    ProposeError, QueryError, ReadError, join,
};
use telemetry::testing::RecordedSpan;
use telemetry::trace::{InSpan as _, Span};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::fixture::{make_leader, serve};
use super::journal::{Gate, Journal};
use super::{GROUP, Host, TIMEOUT, until};

/// An election timeout that a stalled thread or disk does not reach.
pub(crate) const LONG_ELECTION_MS: u64 = 4_000;

/// One node of a cluster, on a fixed address.
pub(crate) struct Node {
    pub(crate) host: Host,
    pub(crate) group: Option<Group<Journal>>,
    pub(crate) address: SocketAddr,
    listener: CancellationToken,
    connections: TaskTracker,
}

/// The directory and socket of a node, which survive a restart.
pub(crate) struct NodeResources {
    pub(crate) dir: TempDir,
    pub(crate) socket: TcpListener,
}

impl NodeResources {
    pub(crate) async fn new() -> Self {
        let socket = TcpListener::bind(testkit::free_address()).await.unwrap();
        Self { dir: tempfile::tempdir().unwrap(), socket }
    }

    pub(crate) fn info(&self) -> MemberInfo {
        let address = self.socket.local_addr().unwrap();
        let peer_url = format!("http://{address}");
        MemberInfo { name: address.to_string(), peer_url, ..MemberInfo::default() }
    }

    pub(crate) fn config(&self) -> Config {
        Config {
            cluster_id: 7,
            heartbeat_ms: 50,
            election_ms: 1000,
            ..Config::new(self.dir.path().to_owned())
        }
    }
}

impl Node {
    pub(crate) async fn open(resources: NodeResources, config: Config) -> (Self, TempDir) {
        let host = Host::open(config);
        host.groups.introduce(resources.info(), None).await;
        let address = resources.socket.local_addr().unwrap();
        let connections = TaskTracker::new();
        let listener =
            serve(resources.socket.into(), host.groups.peer_service(), connections.clone());
        (Self { host, group: None, address, listener, connections }, resources.dir)
    }

    pub(crate) async fn start(&mut self, machine: Journal, initial: Membership) {
        let group = self.host.groups.start_with(GROUP, machine, initial.into()).await.unwrap();
        self.group = Some(group);
    }

    pub(crate) fn node(&self) -> NodeId {
        self.host.groups.node()
    }

    pub(crate) fn members(&self) -> Members {
        self.host.groups.members(GROUP)
    }

    pub(crate) async fn write(&self, text: &str) {
        let group = self.group.as_ref().unwrap();
        // Under CPU starvation an election can interrupt the proposal.
        until("the proposal succeeds", async || {
            match group.propose(Bytes::copy_from_slice(text.as_bytes())).await {
                Ok(_) => true,
                Err(ProposeError::Indeterminate) => {
                    self.lines().await.iter().any(|line| line == text)
                }
                Err(ProposeError::NotLeader { .. } | ProposeError::Overloaded) => false,
                Err(error) => panic!("{error}"),
            }
        })
        .await;
    }

    pub(crate) async fn lines(&self) -> Vec<String> {
        let group = self.group.as_ref().unwrap();
        let mut lines = Err(QueryError::Stopped);
        until("the query succeeds", async || {
            lines = group.query(|journal| journal.lines.clone()).await;
            !matches!(lines, Err(QueryError::NotLeader { .. }))
        })
        .await;
        lines.unwrap()
    }

    pub(crate) async fn stop(self) -> SocketAddr {
        let Self { host, group, address, listener, connections } = self;
        listener.cancel();
        connections.close();
        connections.wait().await;
        drop(group);
        host.close().await;
        address
    }
}

/// Bootstraps a cluster of 3 nodes, led by the first.
pub(crate) async fn trio(configure: impl Fn(Config) -> Config) -> (Vec<Node>, Vec<TempDir>) {
    let mut nodes = Vec::new();
    let mut dirs = Vec::new();
    let mut initial = Vec::new();
    for _ in 0..3 {
        let resources = NodeResources::new().await;
        let info = resources.info();
        let config = configure(resources.config());
        let (node, dir) = Node::open(resources, config).await;
        initial.push((node.node(), info.encode()));
        nodes.push(node);
        dirs.push(dir);
    }
    for node in &mut nodes {
        node.start(Journal::default(), Membership::of(initial.clone())).await;
    }
    let groups: Vec<_> = nodes.iter().filter_map(|node| node.group.clone()).collect();
    make_leader(&groups, nodes[0].node()).await;
    (nodes, dirs)
}

#[tokio::test(flavor = "multi_thread")]
async fn isolated_leader_is_replaced_fails_its_proposals_and_rejoins() {
    let (nodes, _dirs) = trio(|config| config).await;
    let group = nodes[0].group.as_ref().unwrap();
    let while_isolated = Box::pin(async {
        let proposal = tokio::time::timeout(TIMEOUT, group.propose(Bytes::from_static(b"lost")));
        assert!(proposal.await.unwrap().is_err());
        nodes[1].write("kept").await;
    });
    nodes[0].host.groups.isolate_until(while_isolated).await;
    tokio::time::timeout(TIMEOUT, group.quorum_contact()).await.unwrap();
    assert_eq!(nodes[0].lines().await.last().unwrap(), "kept");
    join_all(nodes.into_iter().map(Node::stop)).await;
}

/// The node's ID changes between the polls of two other members.
#[tokio::test(flavor = "multi_thread")]
async fn bootstrap_agrees_when_member_loses_disk_midway() {
    let mut nodes = Vec::new();
    let mut dirs = Vec::new();
    let mut infos = Vec::new();
    for _ in 0..3 {
        let resources = NodeResources::new().await;
        infos.push(resources.info());
        let config = resources.config();
        let (node, dir) = Node::open(resources, config).await;
        nodes.push(node);
        dirs.push(dir);
    }
    let initial: BTreeMap<String, String> =
        infos.iter().map(|info| (info.name.clone(), info.peer_url.clone())).collect();
    let [first, second] = [0, 1].map(|at: usize| nodes[at].host.groups.clone());
    let early = first.bootstrap_membership(GROUP, &infos[0], None, &initial);
    tokio::pin!(early);
    // Long enough to poll the other two nodes.
    let result = tokio::time::timeout(Duration::from_millis(500), &mut early).await;
    assert!(result.is_err(), "the other members have not started to bootstrap");

    let address = nodes.pop().unwrap().stop().await;
    dirs.pop();
    let dir = tempfile::tempdir().unwrap();
    let resources = NodeResources { dir, socket: TcpListener::bind(address).await.unwrap() };
    let config = resources.config();
    let (node, dir) = Node::open(resources, config).await;
    nodes.push(node);
    dirs.push(dir);
    let third = nodes[2].host.groups.clone();
    let all = async {
        tokio::join!(
            early,
            second.bootstrap_membership(GROUP, &infos[1], None, &initial),
            third.bootstrap_membership(GROUP, &infos[2], None, &initial),
        )
    };
    let (one, two, three) = tokio::time::timeout(TIMEOUT, all).await.expect("the members agree");
    let membership = one.unwrap();
    assert_eq!(two.unwrap(), membership);
    assert_eq!(three.unwrap(), membership);
    let ids: BTreeSet<NodeId> = nodes.iter().map(Node::node).collect();
    assert_eq!(membership.voters.iter().copied().collect::<BTreeSet<_>>(), ids);
}

/// Returns two running nodes, and the resources of a third that is too far behind to catch up from
/// the log.
async fn left_behind() -> (Vec<Node>, Vec<TempDir>, NodeResources) {
    let short = |config| Config { snapshot_entries: 20, ..config };
    let (mut nodes, mut dirs) = trio(short).await;
    for n in 0..10 {
        nodes[0].write(&format!("early {n}")).await;
    }
    let late = nodes.pop().unwrap();
    let dir = dirs.pop().unwrap();
    let expected = nodes[0].lines().await;
    until("the third member has caught up", async || late.lines().await == expected).await;
    let address = late.stop().await;
    for n in 0..100 {
        nodes[0].write(&format!("later {n}")).await;
    }
    (nodes, dirs, NodeResources { dir, socket: TcpListener::bind(address).await.unwrap() })
}

/// Restarts the stopped node and asserts that it catches up.
async fn assert_catches_up(address: SocketAddr, dir: TempDir, config: Config, nodes: Vec<Node>) {
    let resources = NodeResources { dir, socket: TcpListener::bind(address).await.unwrap() };
    let (mut late, _dir) = Node::open(resources, config).await;
    late.start(Journal::default(), Membership::default()).await;
    assert_eq!(late.lines().await, nodes[0].lines().await);
    late.stop().await;
    for node in nodes {
        node.stop().await;
    }
}

/// The log does not reach the fetched snapshot yet, so the older local snapshot must not compact
/// it.
#[tokio::test(flavor = "multi_thread")]
async fn local_snapshot_superseded_by_fetched_one_does_not_compact() {
    let (nodes, _dirs, resources) = left_behind().await;
    // The node replays its log and starts a snapshot that blocks.
    let config = Config { snapshot_entries: 1, ..resources.config() };
    let gate = Gate::closed();
    let machine = Journal { gate: Some(gate.clone()), ..Journal::default() };
    let (mut late, dir) = Node::open(resources, config.clone()).await;
    late.start(machine, Membership::default()).await;
    until("the local snapshot has started", async || gate.is_waited_for()).await;
    let group = late.group.clone().unwrap();
    until("the leader's snapshot is installed", async || {
        group.local(|journal| journal.restored > 0).await.unwrap()
    })
    .await;
    drop(group);
    gate.open();
    nodes[0].write("last").await;
    let expected = nodes[0].lines().await;
    until("replication resumes", async || late.lines().await == expected).await;

    assert_catches_up(late.stop().await, dir, config, nodes).await;
}

/// The follower cannot save the first snapshot, and the leader offers a newer one meanwhile.
#[tokio::test(flavor = "multi_thread")]
async fn newer_fetched_snapshot_supersedes_unsaved_one() {
    let (nodes, _dirs, resources) = left_behind().await;
    let config = resources.config();
    let (mut late, dir) = Node::open(resources, config.clone()).await;
    // A directory at the temporary path makes the save fail.
    let obstacle = dir.path().join(format!("snapshots/{:016x}.snapshot-new", GROUP.0));
    std::fs::create_dir(&obstacle).unwrap();
    late.start(Journal::default(), Membership::default()).await;
    let group = late.group.clone().unwrap();
    let restored = async || group.local(|journal| journal.restored).await.unwrap();
    until("a snapshot is installed", async || restored().await > 0).await;
    let first = restored().await;
    for n in 0..100 {
        nodes[0].write(&format!("last {n}")).await;
    }
    until("a newer one is installed", async || first < restored().await).await;
    std::fs::remove_dir(&obstacle).unwrap();
    let expected = nodes[0].lines().await;
    until("replication resumes", async || late.lines().await == expected).await;
    drop(group);

    assert_catches_up(late.stop().await, dir, config, nodes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_that_rejects_snapshot_stops_and_keeps_data() {
    let (nodes, _dirs, resources) = left_behind().await;
    // A local snapshot is being written at the same time.
    let config = Config { snapshot_entries: 1, ..resources.config() };
    let gate = Gate::closed();
    let machine =
        Journal { gate: Some(gate.clone()), rejects_snapshot: true, ..Journal::default() };
    let (mut late, dir) = Node::open(resources, config.clone()).await;
    late.start(machine, Membership::default()).await;
    let group = late.group.clone().unwrap();
    let ended =
        tokio::time::timeout(TIMEOUT, group.ended()).await.expect("the group reports its failure");
    assert!(matches!(ended, Failure::Group(GROUP)), "{ended}");
    assert_eq!(group.local(|_| ()).await, Err(QueryError::Stopped));
    assert!(!group.leadership().borrow().is_here);
    drop(group);
    gate.open();
    let file = dir.path().join(format!("snapshots/{:016x}.snapshot", GROUP.0));
    until("its own snapshot is written", async || file.exists()).await;
    // This round trip ensures that the apply task has handled the finished snapshot.
    late.host.groups.start(GroupId(2), Journal::default()).await.unwrap();
    nodes[0].write("last").await;

    let address = late.stop().await;
    assert!(file.exists(), "the group was not removed");
    assert_catches_up(address, dir, config, nodes).await;
}

/// Its node keeps sending heartbeats, so the group must step down explicitly.
#[tokio::test(flavor = "multi_thread")]
async fn leader_with_corrupt_log_steps_down() {
    let small = storage::Config { cache_bytes: 4 << 10, ..storage::Config::default() };
    let (nodes, dirs) = trio(|config| Config { wal: small.clone(), ..config }).await;
    nodes[0].write("needle").await;
    nodes[0].write(&"x".repeat(64 << 10)).await;
    let leads = |node: &Node| node.group.as_ref().unwrap().leadership().borrow().is_here;
    until("a leader is elected", async || nodes.iter().any(leads)).await;
    let position = nodes.iter().position(leads).unwrap();
    let leader = &nodes[position];
    let other = &nodes[(position + 1) % 3];
    corrupt(&dirs[position].path().join("wal"), b"needle");
    let group = leader.group.as_ref().unwrap();
    let ended = group.ended();
    let read = group.read(Index(1), 1 << 20).await;
    assert!(matches!(read, Err(ReadError::Corrupt { .. })), "{read:?}");
    // The leader detects the corruption at its next write, and another member takes over.
    until("a new leader accepts a write", async || {
        let after = Bytes::from_static(b"after");
        other.group.as_ref().unwrap().propose(after).await.is_ok()
    })
    .await;
    let ended = tokio::time::timeout(TIMEOUT, ended).await.expect("the group reports its failure");
    assert!(matches!(ended, Failure::Group(GROUP)), "{ended}");
    assert!(!leads(leader));
    assert_eq!(other.lines().await.last().map(String::as_str), Some("after"));
    for node in nodes {
        node.stop().await;
    }
}

/// Flips a bit at every occurrence of `needle` in the WAL files.
fn corrupt(dir: &Path, needle: &[u8]) {
    for file in std::fs::read_dir(dir).unwrap() {
        let path = file.unwrap().path();
        if path.extension().is_none_or(|extension| extension != "wal") {
            continue;
        }
        let bytes = std::fs::read(&path).unwrap();
        // Write single bytes, because the node may be appending to the file.
        let file = std::fs::File::options().write(true).open(&path).unwrap();
        // The rest of the segment is preallocated space, which is slow to search.
        for at in (0..1 << 20).filter(|at| bytes[*at..].starts_with(needle)) {
            file.write_all_at(&[bytes[at] ^ 1], at as u64).unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_applies_own_size_limit_to_forwarded_proposal() {
    let limits = std::sync::atomic::AtomicUsize::new(100);
    let next = || limits.fetch_add(100, Ordering::Relaxed);
    let (nodes, _dirs) = trio(|config| Config { max_command_bytes: next(), ..config }).await;
    // Make the node with the lowest limit the leader.
    nodes[0].write("first").await;
    let [low, high] = [0, 2].map(|at: usize| &nodes[at]);
    let to = low.node();
    let transfer = MemberRequest::Transfer { to };
    let leads = || low.group.as_ref().unwrap().leadership().borrow().is_here;
    until("the first leads", async || {
        leads() || high.members().change(&transfer).await.is_ok() && leads()
    })
    .await;
    let long = Bytes::from(vec![b'x'; 150]);
    let rejected = high.group.as_ref().unwrap().propose(long).await;
    assert_eq!(rejected.map(|_| ()), Err(ProposeError::TooLarge { len: 150, max: 100 }));
    for node in nodes {
        node.stop().await;
    }
}

/// Covers the member lifecycle: add, join, promote, transfer leadership, remove.
#[tokio::test(flavor = "multi_thread")]
async fn member_slot_belongs_to_first_claimant() {
    // The long timeout prevents elections on a busy machine.
    let stable = |config| Config { election_ms: LONG_ELECTION_MS, ..config };
    let (nodes, _dirs) = trio(stable).await;
    nodes[0].write("first").await;
    let resources = NodeResources::new().await;
    let tasks = TaskTracker::new();
    let joining = JoinConfig {
        data_dir: resources.dir.path().to_owned(),
        cluster_id: 7,
        group: GROUP,
        own: resources.info(),
        peers: BTreeSet::from([format!("http://{}", nodes[1].address)]),
        trust: Default::default(),
    };
    let node = Members::new_id();
    let info = resources.info();
    let name = info.name.clone();
    let peer_urls = vec![info.peer_url.clone()];
    let request = MemberRequest::Add { node, name, peer_urls, votes: false };
    // Any member accepts the request, and it is idempotent.
    for member in &nodes {
        member.members().change(&request).await.unwrap();
    }
    let promote = MemberRequest::Promote { node };
    let behind = nodes[1].members().change(&promote).await.unwrap_err();
    assert!(matches!(behind, MemberError::Behind { reachable: false, .. }), "{behind}");

    join(&joining, &tasks, |reason| panic!("nothing to wait for: {reason}")).await.unwrap();
    // Joining is idempotent, but another directory at the same address is rejected.
    join(&joining, &tasks, |_| ()).await.unwrap();
    let other = tempfile::tempdir().unwrap();
    let wiped = JoinConfig { data_dir: other.path().to_owned(), ..joining.clone() };
    let rejected = join(&wiped, &tasks, |_| ()).await.unwrap_err();
    assert!(rejected.to_string().contains("a different data directory"), "{rejected}");

    let config = stable(resources.config());
    let (mut new, _dir) = Node::open(resources, config).await;
    assert_eq!((new.node(), new.host.groups.was_added()), (node, true));
    new.start(Journal::default(), Membership::default()).await;
    until("the new member has caught up", async || new.lines().await == ["first"]).await;
    // A learner applies committed entries before it has synced and acknowledged them.
    until("the leader has the acknowledgement", async || {
        let status = nodes[0].group.as_ref().unwrap().status().await.unwrap();
        let learner = status.peers.iter().find(|peer| peer.node == node);
        learner.is_some_and(|learner| learner.reachable && learner.matched >= status.commit)
    })
    .await;
    new.members().change(&promote).await.unwrap();
    let again = nodes[2].members().change(&promote).await;
    assert_eq!(again, Err(MemberError::NotLearner { node }));

    nodes[0].members().change(&MemberRequest::Transfer { to: node }).await.unwrap();
    new.write("second").await;
    let maintenance = new.members().maintain(info, BTreeSet::new());
    let remove = MemberRequest::Remove { node, force: false };
    let left = new.members().change(&remove).await.unwrap();
    assert_eq!(left.list.members.len(), 3);
    let removed =
        tokio::time::timeout(TIMEOUT, maintenance).await.expect("the removal is detected");
    assert_eq!(removed.node, node);
    nodes[1].write("third").await;
    assert_eq!(nodes[2].lines().await, ["first", "second", "third"]);
    new.stop().await;
    for node in nodes {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn initial_member_configured_to_join_keeps_its_data() {
    let (mut nodes, mut dirs) = trio(|config| config).await;
    nodes[0].write("first").await;
    let member = nodes.pop().unwrap();
    let dir = dirs.pop().unwrap();
    let node = member.node();
    let address = member.stop().await;

    let resources = NodeResources { dir, socket: TcpListener::bind(address).await.unwrap() };
    let joining = JoinConfig {
        data_dir: resources.dir.path().to_owned(),
        cluster_id: 7,
        group: GROUP,
        own: resources.info(),
        peers: BTreeSet::from([format!("http://{}", nodes[0].address)]),
        trust: Default::default(),
    };
    let on_wait = |reason: &str| panic!("nothing to wait for: {reason}");
    join(&joining, &TaskTracker::new(), on_wait).await.unwrap();
    let config = resources.config();
    let (mut member, _dir) = Node::open(resources, config).await;
    assert_eq!((member.node(), member.host.groups.was_added()), (node, false));
    member.start(Journal::default(), Membership::default()).await;
    assert_eq!(member.lines().await, ["first"]);
    member.stop().await;
    for node in nodes {
        node.stop().await;
    }
}

/// The removal is not in its log, so it must query its peers.
#[tokio::test(flavor = "multi_thread")]
async fn member_removed_while_offline_detects_removal() {
    let (mut nodes, mut dirs) = trio(|config| config).await;
    nodes[0].write("first").await;
    let away = nodes.pop().unwrap();
    let dir = dirs.pop().unwrap();
    let node = away.node();
    let address = away.stop().await;
    let remove = MemberRequest::Remove { node, force: false };
    until("the removal succeeds", async || nodes[0].members().change(&remove).await.is_ok()).await;

    let resources = NodeResources { dir, socket: TcpListener::bind(address).await.unwrap() };
    let info = resources.info();
    let config = resources.config();
    let (mut back, _dir) = Node::open(resources, config).await;
    back.start(Journal::default(), Membership::default()).await;
    let maintenance = back.members().maintain(info, BTreeSet::new());
    let removed =
        tokio::time::timeout(TIMEOUT, maintenance).await.expect("the removal is detected");
    assert_eq!(removed.node, node);
    nodes[0].write("second").await;
    back.stop().await;
    for node in nodes {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn removal_that_would_lose_quorum_is_rejected() {
    let (mut nodes, _dirs) = trio(|config| config).await;
    nodes[0].write("first").await;
    let dead = nodes.pop().unwrap();
    let gone = dead.node();
    dead.stop().await;
    let alive = nodes[1].node();
    let remove = |node, force| MemberRequest::Remove { node, force };
    // Poll the status, because the removal would succeed while all members seem reachable.
    until("the leader sees the member as unreachable", async || {
        let mut statuses = Vec::new();
        for node in &nodes {
            statuses.push(node.group.as_ref().unwrap().status().await.unwrap());
        }
        let is_gone = |peer: &PeerStatus| peer.node == gone && !peer.reachable;
        statuses.iter().any(|status| status.peers.iter().any(is_gone))
    })
    .await;
    let rejected = nodes[0].members().change(&remove(alive, false)).await;
    assert_eq!(rejected, Err(MemberError::Unhealthy { healthy: 1, voters: 2, needed: 2 }));
    let list = nodes[0].members().change(&remove(gone, false)).await.unwrap().list;
    assert_eq!(list.members.len(), 2);
    let list = nodes[0].members().change(&remove(alive, false)).await.unwrap().list;
    assert_eq!(list.members.len(), 1);
    let last = list.members[0].node;
    let rejected = nodes[0].members().change(&remove(last, true)).await;
    assert_eq!(rejected, Err(MemberError::LastVoter { node: last }));
    assert_eq!(nodes[0].lines().await, ["first"]);
    for node in nodes {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn traced_command_shows_quorum_and_followers_from_any_member() {
    let recorder = telemetry::testing::record();
    let (nodes, _dirs) = trio(|config| config).await;
    let names: BTreeSet<_> = nodes.iter().map(|node| node.address.to_string()).collect();
    for node in &nodes {
        node.write("before").await;
        let span = Span::internal("caller").start();
        let trace_id = span.context().trace_id;
        node.write("traced").in_span(&span).await;
        let committed = |span: &RecordedSpan| span.name == "append" && !span.failed;
        until("both followers are in the trace", async || {
            let spans = recorder.trace(trace_id);
            let parent = spans.iter().find(|span| committed(span)).map(|span| span.context.span_id);
            let persisted = |span: &&RecordedSpan| span.name == "persist" && span.parent == parent;
            parent.is_some() && spans.iter().filter(persisted).count() == 2
        })
        .await;
        let append = recorder.trace(trace_id).into_iter().find(committed).unwrap();
        let acknowledged = members_in(&append, "quartet.replication.acknowledged");
        assert!(acknowledged.len() >= 2, "{append:?}");
        assert_eq!(&acknowledged | &members_in(&append, "quartet.replication.pending"), names);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn traced_command_without_quorum_names_missing_members() {
    let recorder = telemetry::testing::record();
    // The leader must persist the entry before it steps down for lack of a quorum.
    let (mut nodes, _dirs) =
        trio(|config| Config { election_ms: LONG_ELECTION_MS, ..config }).await;
    nodes[0].write("before").await;
    let leads = |node: &Node| node.group.as_ref().unwrap().leadership().borrow().is_here;
    until("a member leads", async || nodes.iter().any(leads)).await;
    let leader = nodes.swap_remove(nodes.iter().position(leads).unwrap());
    // Stopping only the listeners keeps the followers from receiving the entry.
    let followers: BTreeSet<_> = nodes.iter().map(|node| node.address.to_string()).collect();
    for node in &nodes {
        node.listener.cancel();
        node.connections.close();
        node.connections.wait().await;
    }

    let span = Span::internal("caller").start();
    let trace_id = span.context().trace_id;
    let propose = leader.group.as_ref().unwrap().propose(Bytes::from_static(b"lost"));
    let ended = until("the append span ends", async || !recorder.trace(trace_id).is_empty());
    let propose = async {
        propose.in_span(&span).await.unwrap_err();
        std::future::pending::<()>().await;
    };
    tokio::select! {
        () = propose => {}
        () = ended => {}
    }
    let append = &recorder.trace(trace_id)[0];
    assert_eq!(append.attributes["quartet.problem.code"], "indeterminate");
    assert_eq!(members_in(append, "quartet.replication.missing"), followers);
    assert_eq!(append.attributes["quartet.replication.acknowledged"], leader.address.to_string());
}

fn members_in(span: &RecordedSpan, attribute: &str) -> BTreeSet<String> {
    let list = span.attributes.get(attribute).into_iter();
    list.flat_map(|list| list.split(',')).map(str::to_owned).collect()
}

/// Commands that start with "2" require version 2.
fn release(newest: u32) -> Commands {
    Commands { newest, needed: |command| if command.starts_with(b"2") { 2 } else { 0 } }
}

#[tokio::test(flavor = "multi_thread")]
async fn new_command_is_rejected_until_last_member_is_upgraded() {
    let count = AtomicU32::new(0);
    // The third member runs the older release.
    let newest = || if count.fetch_add(1, Ordering::Relaxed) < 2 { 2 } else { 1 };
    let (mut nodes, mut dirs) =
        trio(|config| Config { commands: release(newest()), ..config }).await;
    let maintain = |node: &Node| {
        let name = node.address.to_string();
        let peer_url = format!("http://{}", node.address);
        let info = MemberInfo { name, peer_url, ..MemberInfo::default() };
        node.members().maintain(info, BTreeSet::new())
    };
    let propose = async |node: &Node| {
        let command = Bytes::from_static(b"2: new");
        node.group.as_ref().unwrap().propose(command).await.map(|_| ())
    };
    let member = nodes[2].node();
    let rejected = async {
        nodes[0].write("1: known to all").await;
        until("the error names the older member", async || {
            let rejected = propose(&nodes[0]).await.unwrap_err();
            rejected == ProposeError::Outdated { member }
        })
        .await;
        nodes[1].write("1: still taken").await;
    };
    tokio::select! {
        _ = join_all(nodes.iter().map(maintain)) => panic!("no member should be removed"),
        () = rejected => (),
    }

    let older = nodes.pop().unwrap();
    let dir = dirs.pop().unwrap();
    let socket = TcpListener::bind(older.stop().await).await.unwrap();
    let resources = NodeResources { dir, socket };
    let config = Config { commands: release(2), ..resources.config() };
    let (mut upgraded, _dir) = Node::open(resources, config).await;
    upgraded.start(Journal::default(), Membership::default()).await;
    nodes.push(upgraded);
    let accepted = until("the new command is accepted", async || propose(&nodes[0]).await.is_ok());
    tokio::select! {
        _ = join_all(nodes.iter().map(maintain)) => panic!("no member should be removed"),
        () = accepted => (),
    }
    assert_eq!(nodes[2].lines().await, ["1: known to all", "1: still taken", "2: new"]);
    for node in nodes {
        node.stop().await;
    }
}
