//! The command version of a cluster while members are upgraded, join and leave.

use std::collections::BTreeMap;

use consensus::NodeId;
use futures_util::future::select_all;
use raft_node::{
    Cluster, Commands, Config, Host, InitialState, LocalMember, MemberInfo, MemberRequest, Owner,
    ProposeError, Startup,
};
use simulator::World;
use telemetry::metrics::Registry;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::journal::Journal;
use super::journal_cluster::{Node, bootstrap, member_info, stop_all};
use super::{GROUP, fixture, until};

const OWNER: Owner = Owner {
    service: "journal",
    group: GROUP,
    has_data_groups: false,
    oldest_commands: 1,
    skipped_commands: &[],
};

/// Returns the settings of a release that supports the versions up to `newest`. Commands that start
/// with "2" require version 2.
fn release(newest: u32) -> Config {
    let needed = |command: &[u8]| if command.starts_with(b"2") { 2 } else { 0 };
    let commands = Commands { newest, needed };
    Config { commands, cluster_id: Cluster::default().id(), ..fixture::config() }
}

/// Runs `work` while the nodes maintain their membership.
async fn with_maintenance(nodes: &[Node], work: impl Future<Output = ()>) {
    let maintenance = select_all(nodes.iter().map(|node| Box::pin(node.maintain())));
    tokio::select! {
        _ = maintenance => panic!("no member should be removed"),
        () = work => (),
    }
}

#[test]
fn new_command_is_rejected_until_last_member_is_upgraded() {
    simulator::test(async |world| {
        let mut nodes = bootstrap(&world, vec![release(2), release(2), release(1)]).await;
        let member = nodes[2].id();
        let rejected = Box::pin(async {
            nodes[0].write("1: known to all").await;
            until("the error names the older member", async || {
                nodes[0].propose("2: new").await.unwrap_err() == ProposeError::Outdated { member }
            })
            .await;
            nodes[1].write("1: still taken").await;
        });
        with_maintenance(&nodes, rejected).await;

        let machine = nodes.pop().unwrap().stop().await;
        nodes.push(Node::resume(&machine, release(2), Journal::default()).await);
        let accepted =
            until("the new command is accepted", async || nodes[0].propose("2: new").await);
        with_maintenance(&nodes, accepted).await;
        assert_eq!(nodes[2].lines().await, ["1: known to all", "1: still taken", "2: new"]);
        stop_all(nodes).await;
    });
}

/// Adds a member that supports the versions up to `newest`. It stops before it has received an entry.
async fn join_without_catching_up(world: &World, leader: &Node, newest: u32) -> NodeId {
    let machine = world.machine(&format!("release{newest}"));
    let MemberInfo { name, peer_url: url, .. } = member_info(&machine);
    let node = NodeId(newest.into());
    let peer_urls = vec![url.clone()];
    let add = MemberRequest::Add { node, name: name.clone(), peer_urls, votes: false };
    leader.change(&add).await.unwrap();

    let peer = member_info(&leader.machine);
    let settings = Cluster {
        initial_peers: BTreeMap::from([(peer.name, peer.peer_url)]),
        initial_state: InitialState::Existing,
        ..Cluster::default()
    };
    let config = release(newest);
    let stop = CancellationToken::new();
    let host =
        Host { tasks: TaskTracker::new(), links: stop.clone(), stop, metrics: Registry::default() };
    let join = async {
        let startup = Startup::new(&config.data_dir, GROUP, &settings, &name, &url, &url).unwrap();
        LocalMember::open(startup, OWNER, config, host.clone(), |_| (), |_| ()).await.unwrap();
        host.stop.cancel();
        host.tasks.close();
        host.tasks.wait().await;
    };
    machine.run(join).await;
    node
}

#[test]
fn version_of_member_applies_from_its_join_until_its_removal() {
    simulator::test(async |world| {
        let nodes = vec![Node::alone(&world.machine("leader"), release(2)).await];
        let leader = &nodes[0];
        let changes = Box::pin(async {
            leader.write("2: alone").await;
            let older = join_without_catching_up(&world, leader, 1).await;
            let outdated = ProposeError::Outdated { member: older };
            assert_eq!(leader.propose("2: new").await, Err(outdated));
            leader.change(&MemberRequest::Remove { node: older, force: false }).await.unwrap();
            assert_eq!(leader.propose("2: new").await, Ok(()));
            join_without_catching_up(&world, leader, 2).await;
            assert_eq!(leader.propose("2: new").await, Ok(()));
        });
        with_maintenance(&nodes, changes).await;
        stop_all(nodes).await;
    });
}
