//! The command version of a cluster while members join and leave.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use consensus::{Membership, NodeId};
use raft_node::{
    Cluster, Commands, Config, Host, InitialState, LocalMember, MemberRequest, Owner, ProposeError,
    Startup,
};
use telemetry::metrics::Registry;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::GROUP;
use super::cluster::{Node, NodeResources};
use super::journal::Journal;

/// The version that every command requires.
const VERSION: u32 = 2;
const OWNER: Owner = Owner {
    service: "journal",
    group: GROUP,
    has_data_groups: false,
    oldest_commands: 1,
    skipped_commands: &[],
};

fn config(resources: &NodeResources, newest: u32) -> Config {
    let commands = Commands { newest, needed: |_| VERSION };
    Config { commands, cluster_id: Cluster::default().id(), ..resources.config() }
}

/// Adds a member that supports the versions up to `newest`. It stops before it has received an entry.
async fn join_without_catching_up(leader: &Node, newest: u32) -> NodeId {
    let resources = NodeResources::new().await;
    let info = resources.info();
    let node = NodeId(newest.into());
    let peer_urls = vec![info.peer_url];
    let add = MemberRequest::Add { node, name: info.name.clone(), peer_urls, votes: false };
    leader.members().change(&add).await.unwrap();

    let peer = (leader.address.to_string(), format!("http://{}", leader.address));
    let settings = Cluster {
        initial_peers: BTreeMap::from([peer]),
        initial_state: InitialState::Existing,
        ..Cluster::default()
    };
    let own = &info.name;
    let startup = Startup::new(resources.dir.path(), GROUP, &settings, own, own, own).unwrap();
    let stop = CancellationToken::new();
    let host =
        Host { tasks: TaskTracker::new(), links: stop.clone(), stop, metrics: Registry::default() };
    let config = config(&resources, newest);
    LocalMember::open(startup, OWNER, config, host.clone(), |_| (), |_| ()).await.unwrap();
    host.stop.cancel();
    host.tasks.close();
    host.tasks.wait().await;
    node
}

#[tokio::test(flavor = "multi_thread")]
async fn version_of_member_applies_from_its_join_until_its_removal() {
    let resources = NodeResources::new().await;
    let info = resources.info();
    let config = config(&resources, VERSION);
    let (mut leader, _dir) = Node::open(resources, config).await;
    leader.start(Journal::default(), Membership::of([(leader.node(), info.encode())])).await;
    let group = leader.group.clone().unwrap();
    let propose = async || group.propose(Bytes::from_static(b"new")).await.map(drop);

    let changes = Box::pin(async {
        leader.write("alone").await;
        let older = join_without_catching_up(&leader, VERSION - 1).await;
        assert_eq!(propose().await, Err(ProposeError::Outdated { member: older }));
        let remove = MemberRequest::Remove { node: older, force: false };
        leader.members().change(&remove).await.unwrap();
        assert_eq!(propose().await, Ok(()));
        join_without_catching_up(&leader, VERSION).await;
        assert_eq!(propose().await, Ok(()));
    });
    tokio::select! {
        _ = leader.members().maintain(info, BTreeSet::new()) => panic!("the leader was removed"),
        () = changes => (),
    }
    leader.stop().await;
}
