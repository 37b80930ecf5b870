//! Bootstrap, snapshot transfer, membership changes and traces of a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use consensus::{Change, GroupId, Index, NodeId, PeerStatus};
use futures_util::future::join_all;
use raft_node::{
    Config, Failure, JoinConfig, JoinError, MemberError, MemberInfo, MemberRequest, Members,
    ProposeError, QueryError, ReadError, join,
};
use simulator::{Machine, World};
use telemetry::testing::{RecordedSpan, Recorder};
use telemetry::trace::{ActiveSpan, InSpan as _, Span, TraceContext, TraceId};
use tokio::time::timeout;
use tokio_util::task::TaskTracker;

use super::fixture::{DATA_DIR, PEER_PORT, config, data_path, peer_url, snapshot_path};
use super::journal::{Journal, SnapshotStall};
use super::journal_cluster::{
    Node, bootstrap, member_info, open_nodes, start_second_group, stop_all, trio,
};
use super::{GROUP, TIMEOUT, until};

#[test]
fn isolated_leader_is_replaced_fails_its_proposals_and_rejoins() {
    simulator::test(async |world| {
        let nodes = trio(&world, config()).await;
        let while_isolated = Box::pin(async {
            assert!(timeout(TIMEOUT, nodes[0].propose("lost")).await.unwrap().is_err());
            nodes[1].write("kept").await;
        });
        nodes[0].groups().isolate_until(while_isolated).await;
        timeout(TIMEOUT, nodes[0].group().quorum_contact()).await.unwrap();
        assert_eq!(nodes[0].lines().await.last().unwrap(), "kept");
        stop_all(nodes).await;
    });
}

/// The log of the new leader ends before the index that the isolated one gave the proposal.
#[test]
fn proposal_forwarded_to_replaced_leader_finishes_in_idle_group() {
    simulator::test(async |world| {
        let nodes = trio(&world, config()).await;
        nodes[1].write("first").await;
        let while_isolated = Box::pin(async {
            let lost = join_all(["a", "b", "c"].map(|line| nodes[0].propose(line)));
            let both = async { tokio::join!(lost, nodes[1].write("forwarded")) };
            timeout(TIMEOUT, both).await.expect("every proposal finishes");
        });
        nodes[0].groups().isolate_until(while_isolated).await;
        assert_eq!(nodes[1].lines().await, ["first", "forwarded"]);
        stop_all(nodes).await;
    });
}

/// The leader appends the proposal, but sends the removed node no more entries.
#[test]
fn abandoned_proposal_of_removed_replica_is_indeterminate() {
    simulator::test(async |world| {
        let nodes = trio(&world, config()).await;
        let _second = start_second_group(&nodes).await;
        let leader = nodes[0].group();
        let removed = &nodes[2];
        removed.write("first").await;
        let term = leader.leading().await.unwrap();
        leader.change(term, vec![Change::Remove { node: removed.id() }]).await.unwrap().unwrap();
        until("the removal is complete", async || {
            let (_, membership) = leader.status().await.unwrap().settled;
            !membership.is_joint() && !membership.is_voter(removed.id())
        })
        .await;

        let mut proposal = Box::pin(removed.propose("unseen"));
        assert!(
            timeout(TIMEOUT, &mut proposal).await.is_err(),
            "the node cannot learn the outcome"
        );
        assert_eq!(nodes[0].lines().await, ["first", "unseen"]);
        removed.groups().abandon_proposals(vec![GROUP]).await;
        assert_eq!(timeout(TIMEOUT, proposal).await, Ok(Err(ProposeError::Indeterminate)));
    });
}

/// The node's ID changes between the polls of two other members.
#[test]
fn bootstrap_agrees_when_member_loses_disk_midway() {
    simulator::test(async |world| {
        let mut nodes = open_nodes(&world, vec![config(); 3]).await;
        let infos = nodes.iter().map(|node| member_info(&node.machine));
        let initial: BTreeMap<_, _> = infos.map(|info| (info.name, info.peer_url)).collect();
        let agree = async |node: &Node| {
            let own = member_info(&node.machine);
            let agreeing = node.groups().bootstrap_membership(GROUP, &own, None, &initial);
            node.machine.run(agreeing).await.unwrap()
        };
        let third = nodes.pop().unwrap();
        let mut early = Box::pin(agree(&nodes[0]));
        // Long enough to poll the other two nodes.
        let result = timeout(Duration::from_millis(500), &mut early).await;
        assert!(result.is_err(), "the other members have not started to bootstrap");

        let machine = third.stop().await;
        let third = Node::open(&machine, Config { data_dir: "/empty".into(), ..config() }).await;
        let all = async { tokio::join!(early, agree(&nodes[1]), agree(&third)) };
        let (membership, two, three) = timeout(TIMEOUT, all).await.expect("the members agree");
        assert_eq!(two, membership);
        assert_eq!(three, membership);
        let ids: BTreeSet<NodeId> = nodes.iter().chain([&third]).map(Node::id).collect();
        assert_eq!(membership.voters.iter().copied().collect::<BTreeSet<_>>(), ids);
    });
}

/// Returns two running nodes, and the machine of a third that is too far behind to catch up from
/// the log.
async fn left_behind(world: &World) -> (Vec<Node>, Machine) {
    let mut nodes = trio(world, Config { snapshot_entries: 20, ..config() }).await;
    for n in 0..10 {
        nodes[0].write(&format!("early {n}")).await;
    }
    let late = nodes.pop().unwrap();
    assert_eq!(late.lines().await, nodes[0].lines().await);
    let machine = late.stop().await;
    for n in 0..100 {
        nodes[0].write(&format!("later {n}")).await;
    }
    (nodes, machine)
}

/// Restarts the stopped node and asserts that it catches up.
async fn assert_catches_up(machine: &Machine, config: Config, nodes: Vec<Node>) {
    let late = Node::resume(machine, config, Journal::default()).await;
    assert_eq!(late.lines().await, nodes[0].lines().await);
    late.stop().await;
    stop_all(nodes).await;
}

/// Returns the number of lines that the node has from a snapshot.
async fn restored(node: &Node) -> usize {
    node.group().local(|journal| journal.restored).await.unwrap()
}

fn has_snapshot(machine: &Machine) -> bool {
    machine.disk().files().contains(&snapshot_path(GROUP))
}

/// The log does not reach the fetched snapshot yet, so the older local snapshot must not compact
/// it.
#[test]
fn local_snapshot_superseded_by_fetched_one_does_not_compact() {
    simulator::test(async |world| {
        let (nodes, machine) = left_behind(&world).await;
        // The node replays its log and starts a snapshot that stalls.
        let config = Config { snapshot_entries: 1, ..config() };
        let stall = SnapshotStall::on(&machine);
        let journal = Journal { stall: Some(stall.clone()), ..Journal::default() };
        let late = Node::resume(&machine, config.clone(), journal).await;
        until("the local snapshot has started", async || stall.has_started()).await;
        until("the leader's snapshot is installed", async || restored(&late).await > 0).await;
        assert!(!has_snapshot(&machine));
        stall.release();
        nodes[0].write("last").await;
        assert_eq!(late.lines().await, nodes[0].lines().await, "replication resumes");

        late.stop().await;
        assert_catches_up(&machine, config, nodes).await;
    });
}

/// The follower cannot save the first snapshot, and the leader offers a newer one meanwhile.
#[test]
fn newer_fetched_snapshot_supersedes_unsaved_one() {
    simulator::test(async |world| {
        let (nodes, machine) = left_behind(&world).await;
        let late = Node::resume(&machine, config(), Journal::default()).await;
        // The log has preallocated its segment, so only the save fails.
        let disk = machine.disk();
        disk.set_capacity(Some(disk.used()));
        until("a snapshot is installed", async || restored(&late).await > 0).await;
        let first = restored(&late).await;
        for n in 0..100 {
            nodes[0].write(&format!("last {n}")).await;
        }
        until("a newer one is installed", async || restored(&late).await > first).await;
        assert!(!has_snapshot(&machine));
        disk.set_capacity(None);
        assert_eq!(late.lines().await, nodes[0].lines().await, "replication resumes");

        late.stop().await;
        assert_catches_up(&machine, config(), nodes).await;
    });
}

#[test]
fn member_that_rejects_snapshot_stops_and_keeps_data() {
    simulator::test(async |world| {
        let (nodes, machine) = left_behind(&world).await;
        // A local snapshot is being written at the same time.
        let config = Config { snapshot_entries: 1, ..config() };
        let stall = SnapshotStall::on(&machine);
        let journal =
            Journal { stall: Some(stall.clone()), rejects_snapshot: true, ..Journal::default() };
        let late = Node::resume(&machine, config.clone(), journal).await;
        let ended = timeout(TIMEOUT, late.group().ended()).await;
        let ended = ended.expect("the group reports its failure");
        assert!(matches!(ended, Failure::Group(GROUP)), "{ended}");
        assert_eq!(late.group().local(|_| ()).await, Err(QueryError::Stopped));
        assert!(!late.is_leader());
        assert!(!has_snapshot(&machine));
        stall.release();
        until("its own snapshot is written", async || has_snapshot(&machine)).await;
        // This round trip ensures that the apply task has handled the finished snapshot.
        machine.run(late.groups().start(GroupId(2), Journal::default())).await.unwrap();
        nodes[0].write("last").await;

        late.stop().await;
        assert!(has_snapshot(&machine), "the group was not removed");
        assert_catches_up(&machine, config, nodes).await;
    });
}

/// Its node keeps sending heartbeats, so the group must step down explicitly.
#[test]
fn leader_with_corrupt_log_steps_down() {
    simulator::test(async |world| {
        let wal = storage::Config { cache_bytes: 4 << 10, ..storage::Config::default() };
        let nodes = trio(&world, Config { wal, ..config() }).await;
        let leader = &nodes[0];
        let other = &nodes[1];
        leader.write("needle").await;
        leader.write(&"x".repeat(64 << 10)).await;
        assert!(leader.is_leader());
        corrupt_log(&leader.machine, b"needle");
        let ended = leader.group().ended();
        let read = leader.machine.run(leader.group().read(Index(1), 1 << 20)).await;
        assert!(matches!(read, Err(ReadError::Corrupt { .. })), "{read:?}");
        // The leader detects the corruption at its next write, and another member takes over.
        until("a new leader accepts a write", async || other.propose("after").await).await;
        let ended = timeout(TIMEOUT, ended).await.expect("the group reports its failure");
        assert!(matches!(ended, Failure::Group(GROUP)), "{ended}");
        assert!(!leader.is_leader());
        assert_eq!(other.lines().await.last().map(String::as_str), Some("after"));
        stop_all(nodes).await;
    });
}

/// Flips a bit of `needle` in the first WAL segment.
fn corrupt_log(machine: &Machine, needle: &[u8]) {
    let segment = data_path(&format!("wal/{:016x}.wal", 1));
    let bytes = machine.disk().contents(&segment).unwrap();
    let offset = bytes.windows(needle.len()).position(|window| window == needle).unwrap();
    machine.disk().flip_bit(&segment, offset as u64 * 8);
}

#[test]
fn leader_applies_own_size_limit_to_forwarded_proposal() {
    simulator::test(async |world| {
        let configs = [100, 200, 300].map(|limit| Config { max_command_bytes: limit, ..config() });
        let nodes = bootstrap(&world, configs.into()).await;
        nodes[0].write("first").await;
        let rejected = nodes[2].propose(&"x".repeat(150)).await;
        assert_eq!(rejected, Err(ProposeError::TooLarge { len: 150, max: 100 }));
        stop_all(nodes).await;
    });
}

/// Joins the cluster of `member` with a directory on `machine`. The request must not be delayed.
async fn join_at_once(machine: &Machine, data_dir: &str, member: &Node) -> Result<(), JoinError> {
    let joining = JoinConfig {
        data_dir: data_dir.into(),
        cluster_id: config().cluster_id,
        group: GROUP,
        own: member_info(machine),
        peers: BTreeSet::from([peer_url(&member.machine)]),
        trust: Default::default(),
    };
    let on_wait = |reason: &str| panic!("nothing to wait for: {reason}");
    machine.run(join(&joining, &TaskTracker::new(), on_wait)).await
}

/// Covers the member lifecycle: add, join, promote, transfer leadership, remove.
#[test]
fn member_slot_belongs_to_first_claimant() {
    simulator::test(async |world| {
        let nodes = trio(&world, config()).await;
        nodes[0].write("first").await;
        let machine = world.machine("new");
        let node = Members::new_id();
        let MemberInfo { name, peer_url, .. } = member_info(&machine);
        let request = MemberRequest::Add { node, name, peer_urls: vec![peer_url], votes: false };
        // Any member accepts the request, and it is idempotent.
        for member in &nodes {
            member.change(&request).await.unwrap();
        }
        let promote = MemberRequest::Promote { node };
        let behind = nodes[1].change(&promote).await.unwrap_err();
        assert!(matches!(behind, MemberError::Behind { reachable: false, .. }), "{behind}");

        join_at_once(&machine, DATA_DIR, &nodes[1]).await.unwrap();
        // Joining is idempotent, but another directory at the same address is rejected.
        join_at_once(&machine, DATA_DIR, &nodes[1]).await.unwrap();
        let rejected = join_at_once(&machine, "/wiped", &nodes[1]).await.unwrap_err();
        assert!(rejected.to_string().contains("a different data directory"), "{rejected}");

        let new = Node::resume(&machine, config(), Journal::default()).await;
        assert_eq!((new.id(), new.groups().was_added()), (node, true));
        assert_eq!(new.lines().await, ["first"]);
        // A learner applies committed entries before it has synced and acknowledged them.
        until("the leader has the acknowledgement", async || {
            let status = nodes[0].group().status().await.unwrap();
            let learner = status.peers.iter().find(|peer| peer.node == node);
            learner.is_some_and(|learner| learner.reachable && learner.matched >= status.commit)
        })
        .await;
        new.change(&promote).await.unwrap();
        assert_eq!(nodes[2].change(&promote).await, Err(MemberError::NotLearner { node }));

        nodes[0].change(&MemberRequest::Transfer { to: node }).await.unwrap();
        new.write("second").await;
        let left = new.change(&MemberRequest::Remove { node, force: false }).await.unwrap();
        assert_eq!(left.list.members.len(), 3);
        let removed = timeout(TIMEOUT, new.maintain()).await.expect("the removal is detected");
        assert_eq!(removed.node, node);
        nodes[1].write("third").await;
        assert_eq!(nodes[2].lines().await, ["first", "second", "third"]);
        new.stop().await;
        stop_all(nodes).await;
    });
}

#[test]
fn initial_member_configured_to_join_keeps_its_data() {
    simulator::test(async |world| {
        let mut nodes = trio(&world, config()).await;
        nodes[0].write("first").await;
        let node = nodes[2].id();
        let machine = nodes.pop().unwrap().stop().await;

        join_at_once(&machine, DATA_DIR, &nodes[0]).await.unwrap();
        let member = Node::resume(&machine, config(), Journal::default()).await;
        assert_eq!((member.id(), member.groups().was_added()), (node, false));
        assert_eq!(member.lines().await, ["first"]);
        member.stop().await;
        stop_all(nodes).await;
    });
}

/// The removal is not in its log, so it must query its peers.
#[test]
fn member_removed_while_offline_detects_removal() {
    simulator::test(async |world| {
        let mut nodes = trio(&world, config()).await;
        nodes[0].write("first").await;
        let node = nodes[2].id();
        let machine = nodes.pop().unwrap().stop().await;
        nodes[0].change(&MemberRequest::Remove { node, force: false }).await.unwrap();

        let back = Node::resume(&machine, config(), Journal::default()).await;
        let removed = timeout(TIMEOUT, back.maintain()).await.expect("the removal is detected");
        assert_eq!(removed.node, node);
        nodes[0].write("second").await;
        back.stop().await;
        stop_all(nodes).await;
    });
}

#[test]
fn removal_that_would_lose_quorum_is_rejected() {
    simulator::test(async |world| {
        let mut nodes = trio(&world, config()).await;
        nodes[0].write("first").await;
        let alive = nodes[1].id();
        let gone = nodes[2].id();
        nodes.pop().unwrap().stop().await;
        let remove = |node, force| MemberRequest::Remove { node, force };
        // Poll the status, because the removal would succeed while all members seem reachable.
        until("the leader sees the member as unreachable", async || {
            let is_gone = |peer: &PeerStatus| peer.node == gone && !peer.reachable;
            nodes[0].group().status().await.unwrap().peers.iter().any(is_gone)
        })
        .await;
        let rejected = nodes[0].change(&remove(alive, false)).await;
        assert_eq!(rejected, Err(MemberError::Unhealthy { healthy: 1, voters: 2, needed: 2 }));
        let list = nodes[0].change(&remove(gone, false)).await.unwrap().list;
        assert_eq!(list.members.len(), 2);
        let list = nodes[0].change(&remove(alive, false)).await.unwrap().list;
        assert_eq!(list.members.len(), 1);
        let last = list.members[0].node;
        let rejected = nodes[0].change(&remove(last, true)).await;
        assert_eq!(rejected, Err(MemberError::LastVoter { node: last }));
        assert_eq!(nodes[0].lines().await, ["first"]);
        stop_all(nodes).await;
    });
}

/// Runs a simulation whose spans are recorded. The recorder replaces the simulator's log.
fn traced_test(body: impl AsyncFn(World, Recorder) + Sync) {
    let recorder = telemetry::testing::record();
    let subscriber = tracing::dispatcher::get_default(Clone::clone);
    simulator::test(async |world| {
        let _subscribed = tracing::dispatcher::set_default(&subscriber);
        body(world, recorder.clone()).await;
    });
}

/// Starts a span in a new trace. A random ID would repeat in the runs that share a seed and the recorder.
fn start_trace() -> ActiveSpan {
    static TRACES: AtomicU64 = AtomicU64::new(1);
    let trace_id = TraceId(u128::from(TRACES.fetch_add(1, Ordering::Relaxed)).to_be_bytes());
    let parent = TraceContext { trace_id, sampled: true, ..TraceContext::random() };
    Span::internal("caller").parent(parent).start()
}

#[test]
fn traced_command_shows_quorum_and_followers_from_any_member() {
    traced_test(async |world, recorder| {
        let nodes = trio(&world, config()).await;
        for node in &nodes {
            node.write("before").await;
            let span = start_trace();
            let trace_id = span.context().trace_id;
            node.write("traced").in_span(&span).await;
            let committed = |span: &RecordedSpan| span.name == "append" && !span.failed;
            until("both followers are in the trace", async || {
                let spans = recorder.trace(trace_id);
                let append = spans.iter().find(|span| committed(span));
                let parent = append.map(|span| span.context.span_id);
                let persisted =
                    |span: &&RecordedSpan| span.name == "persist" && span.parent == parent;
                parent.is_some() && spans.iter().filter(persisted).count() == 2
            })
            .await;
            let append = recorder.trace(trace_id).into_iter().find(committed).unwrap();
            let acknowledged = members_in(&append, "quartet.replication.acknowledged");
            assert!(acknowledged.len() >= 2, "{append:?}");
            let pending = members_in(&append, "quartet.replication.pending");
            assert_eq!(&acknowledged | &pending, names(&nodes));
        }
    });
}

#[test]
fn traced_command_without_quorum_names_missing_members() {
    traced_test(async |world, recorder| {
        let mut followers = trio(&world, config()).await;
        let leader = followers.remove(0);
        leader.write("before").await;
        // Closing only the listeners keeps the followers from receiving the entry.
        for follower in &followers {
            follower.machine.set_port_rejected(PEER_PORT, true);
        }

        let span = start_trace();
        let trace_id = span.context().trace_id;
        leader.propose("lost").in_span(&span).await.unwrap_err();
        until("the append span ends", async || !recorder.trace(trace_id).is_empty()).await;
        let append = &recorder.trace(trace_id)[0];
        assert_eq!(append.attributes["quartet.problem.code"], "indeterminate");
        assert_eq!(members_in(append, "quartet.replication.missing"), names(&followers));
        assert_eq!(append.attributes["quartet.replication.acknowledged"], leader.machine.name());
    });
}

fn names(nodes: &[Node]) -> BTreeSet<String> {
    nodes.iter().map(|node| node.machine.name().to_owned()).collect()
}

fn members_in(span: &RecordedSpan, attribute: &str) -> BTreeSet<String> {
    let list = span.attributes.get(attribute).into_iter();
    list.flat_map(|list| list.split(',')).map(str::to_owned).collect()
}
