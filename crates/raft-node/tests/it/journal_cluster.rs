//! Simulated members of one journal. They find each other through their membership, as coordinators do.

use std::collections::BTreeSet;

use bytes::Bytes;
use consensus::{GroupId, Membership, NodeId};
use futures_util::future::join_all;
use raft_node::{
    Changed, Config, Group, Groups, MemberError, MemberInfo, MemberRequest, ProposeError, Removed,
};
use simulator::{Machine, World};

use super::GROUP;
use super::fixture::{RunningNode, make_leader, peer_url};
use super::journal::Journal;

/// A running node, whose group may not have started yet.
pub(crate) struct Node {
    pub(crate) machine: Machine,
    pub(crate) group: Option<Group<Journal>>,
    running: RunningNode,
}

/// Returns the name and peer URL of the member on `machine`.
pub(crate) fn member_info(machine: &Machine) -> MemberInfo {
    let name = machine.name().to_owned();
    MemberInfo { name, peer_url: peer_url(machine), ..MemberInfo::default() }
}

impl Node {
    pub(crate) async fn open(machine: &Machine, config: Config) -> Self {
        let running = RunningNode::open(machine, config).await;
        running.groups().introduce(member_info(machine), None).await;
        Self { machine: machine.clone(), group: None, running }
    }

    /// Opens a member of an existing group, and starts `journal` on it.
    pub(crate) async fn resume(machine: &Machine, config: Config, journal: Journal) -> Self {
        let mut node = Self::open(machine, config).await;
        node.start(journal, Membership::default()).await;
        node
    }

    /// Bootstraps a group with one member.
    pub(crate) async fn alone(machine: &Machine, config: Config) -> Self {
        let mut node = Self::open(machine, config).await;
        let initial = Membership::of([(node.id(), member_info(machine).encode())]);
        node.start(Journal::default(), initial).await;
        node
    }

    async fn start(&mut self, journal: Journal, initial: Membership) {
        self.group = Some(self.running.start(GROUP, journal, initial.into()).await);
    }

    pub(crate) fn groups(&self) -> &Groups {
        self.running.groups()
    }

    pub(crate) fn group(&self) -> &Group<Journal> {
        self.group.as_ref().expect("the group has started")
    }

    pub(crate) fn id(&self) -> NodeId {
        self.groups().node()
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.group().leadership().borrow().is_here
    }

    pub(crate) async fn change(&self, request: &MemberRequest) -> Result<Changed, MemberError> {
        self.machine.run(self.groups().members(GROUP).change(request)).await
    }

    /// Runs membership maintenance until this node is removed.
    pub(crate) async fn maintain(&self) -> Removed {
        let members = self.groups().members(GROUP);
        self.machine.run(members.maintain(member_info(&self.machine), BTreeSet::new())).await
    }

    pub(crate) async fn propose(&self, text: &str) -> Result<(), ProposeError> {
        self.group().propose(Bytes::copy_from_slice(text.as_bytes())).await.map(drop)
    }

    pub(crate) async fn write(&self, text: &str) {
        self.propose(text).await.unwrap();
    }

    pub(crate) async fn lines(&self) -> Vec<String> {
        super::lines(self.group()).await
    }

    /// Stops the node without a drain, and returns its machine.
    pub(crate) async fn stop(self) -> Machine {
        drop(self.group);
        self.running.stop().await;
        self.machine
    }
}

/// Opens a node for each of `configs`, on new machines.
pub(crate) async fn open_nodes(world: &World, configs: Vec<Config>) -> Vec<Node> {
    let mut nodes = Vec::new();
    for (position, config) in configs.into_iter().enumerate() {
        nodes.push(Node::open(&world.machine(&format!("node{position}")), config).await);
    }
    nodes
}

/// Bootstraps a cluster with a member for each of `configs`, led by the first.
pub(crate) async fn bootstrap(world: &World, configs: Vec<Config>) -> Vec<Node> {
    let mut nodes = open_nodes(world, configs).await;
    let members = nodes.iter().map(|node| (node.id(), member_info(&node.machine).encode()));
    let initial = Membership::of(members);
    for node in &mut nodes {
        node.start(Journal::default(), initial.clone()).await;
    }
    let groups: Vec<_> = nodes.iter().map(|node| node.group().clone()).collect();
    make_leader(&groups, nodes[0].id()).await;
    nodes
}

/// Bootstraps a cluster of 3 members, led by the first.
pub(crate) async fn trio(world: &World, config: Config) -> Vec<Node> {
    bootstrap(world, vec![config; 3]).await
}

/// Starts a further group on all nodes, so that they exchange heartbeats whatever the members of [`GROUP`] are.
pub(crate) async fn start_second_group(nodes: &[Node]) -> Vec<Group<Journal>> {
    let members = nodes.iter().map(|node| (node.id(), member_info(&node.machine).encode()));
    let initial = Membership::of(members);
    let id = GroupId(GROUP.0 + 1);
    let mut groups = Vec::new();
    for node in nodes {
        groups.push(node.running.start(id, Journal::default(), initial.clone().into()).await);
    }
    groups
}

pub(crate) async fn stop_all(nodes: Vec<Node>) {
    join_all(nodes.into_iter().map(Node::stop)).await;
}
