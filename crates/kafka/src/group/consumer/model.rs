//! A randomized model of consumers of both protocols, with restarts, lost replies, changing topics and
//! failovers.
//!
//! - Safety: no partition ever has two owners.
//! - Liveness: once the faults end, every subscribed partition gets an owner.
//!
//! A client drops its partitions when its session may have expired, as a real one does once it learns that.

use std::collections::BTreeMap;

use bytes::Bytes;
use sim::Rng;

use super::assignors::Assignor;
use super::classic::resolve;
use super::types::{LEAVE_EPOCH, PAUSE_EPOCH, TopicAssignment};
use super::{ConsumerHeartbeat, PartitionSet, TopicPartition};
use crate::ErrorCode;
use crate::group::embedded::{ClassicAssignment, EmbeddedSubscription, NamedPartitions};
use crate::group::fixture::{Fixture, REBALANCE_MS, SESSION_MS, TestTopics, consumer_join};
use crate::group::{
    GroupReply, GroupRequest, JoinFeatures, Joined, MemberRef, Outcome, Ticket, Topics,
};

const TOPICS: [&str; 3] = ["a", "b", "c"];
const CLIENTS: usize = 4;
const FAULTY_STEPS: usize = 1_200;
const STEP_MS: u64 = 150;
/// The time in which the group must settle after the faults.
const CALM_MS: u64 = 3 * REBALANCE_MS;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Protocol {
    #[default]
    Consumer,
    /// A classic member that gives up all partitions before it joins.
    Eager,
    Cooperative,
}

/// The next request of a classic member.
#[derive(Clone, Debug, Default)]
enum ClassicStep {
    #[default]
    Join,
    Sync(Vec<(String, Bytes)>),
    Heartbeat,
}

#[derive(Debug, Default)]
struct Client {
    protocol: Protocol,
    assignor: Assignor,
    topics: Vec<&'static str>,
    member: MemberRef,
    owned: PartitionSet,
    /// The last assignment. The client takes new partitions immediately, and gives up others later.
    assignment: PartitionSet,
    /// The partitions that it has last reported, or `None` if its next request must have all fields.
    reported: Option<PartitionSet>,
    next_step: ClassicStep,
    /// The revision of the topics for which it has assigned as the leader.
    assigned_revision: Option<u64>,
    /// The ticket and the start time of its request.
    request: Option<(Ticket, u64)>,
    session_end_ms: u64,
}

fn partitions_of<'a>(
    names: impl IntoIterator<Item = &'a str>,
    topics: &TestTopics,
) -> PartitionSet {
    let mut partitions = PartitionSet::new();
    for topic in names.into_iter().filter_map(|name| topics.by_name(name)) {
        for number in 0..topic.partition_count.cast_signed() {
            partitions.insert(TopicPartition { topic: topic.id, number });
        }
    }
    partitions
}

/// The leader's assignor. It withholds a partition that another member still owns (KIP-429).
fn assign_as_leader(joined: &Joined, topics: &TestTopics) -> Vec<(String, Bytes)> {
    let mut subscribed = Vec::new();
    let mut owned = Vec::new();
    for member in &joined.members {
        let subscription = EmbeddedSubscription::decode(&member.metadata).unwrap();
        subscribed.push(partitions_of(subscription.topics.iter().map(String::as_str), topics));
        owned.push(resolve(&subscription.owned_partitions, topics));
    }
    let mut targets = vec![PartitionSet::new(); joined.members.len()];
    for partition in partitions_of(TOPICS, topics) {
        let subscribers =
            (0..targets.len()).filter(|index| subscribed[*index].contains(&partition));
        if let Some(chosen) = subscribers.min_by_key(|index| targets[*index].len()) {
            targets[chosen].insert(partition);
        }
    }
    let mut assignments = Vec::new();
    for (index, mut target) in targets.into_iter().enumerate() {
        for (_, owned) in owned.iter().enumerate().filter(|(other, _)| *other != index) {
            target.retain(|partition| !owned.contains(partition));
        }
        let bytes = TopicAssignment::encode_classic(TopicAssignment::all(&target, topics));
        assignments.push((joined.members[index].id.clone(), bytes));
    }
    assignments
}

impl Client {
    /// Clients with an even number are static, unless they are cooperative. In a classic group, the
    /// successor of such a member would not finish its predecessor's rebalance.
    fn start(number: usize, rng: &mut Rng) -> Self {
        let protocols =
            [Protocol::Consumer, Protocol::Consumer, Protocol::Eager, Protocol::Cooperative];
        let protocol = rng.one_of(&protocols);
        let is_static = number.is_multiple_of(2) && protocol != Protocol::Cooperative;
        let id = match protocol {
            Protocol::Consumer => rng.next_u64().to_string(),
            Protocol::Eager | Protocol::Cooperative => String::new(),
        };
        let instance_id = is_static.then(|| number.to_string());
        Self {
            protocol,
            assignor: rng.one_of(&Assignor::ALL),
            topics: TOPICS[..=number % TOPICS.len()].to_vec(),
            member: MemberRef { generation: 0, id, instance_id },
            ..Self::default()
        }
    }

    fn lose_membership(&mut self) {
        self.owned.clear();
        self.assignment.clear();
        self.reported = None;
        self.request = None;
        self.member.generation = 0;
        self.next_step = ClassicStep::Join;
        if self.protocol != Protocol::Consumer {
            self.member.id.clear();
        }
    }

    fn leave_request(&self, rng: &mut Rng) -> GroupRequest {
        if self.protocol != Protocol::Consumer {
            return GroupRequest::Leave(vec![self.member.clone()]);
        }
        let pauses = self.member.instance_id.is_some() && rng.chance(1, 2);
        let epoch = if pauses { PAUSE_EPOCH } else { LEAVE_EPOCH };
        GroupRequest::ConsumerHeartbeat(Box::new(ConsumerHeartbeat { epoch, ..self.heartbeat() }))
    }

    fn heartbeat(&self) -> ConsumerHeartbeat {
        let is_complete = self.reported.is_none();
        let names = self.topics.iter().map(|name| (*name).to_owned());
        ConsumerHeartbeat {
            member_id: self.member.id.clone(),
            epoch: self.member.generation,
            instance_id: self.member.instance_id.clone(),
            rebalance_timeout_ms: is_complete.then_some(REBALANCE_MS as u32),
            topic_names: is_complete.then(|| names.collect()),
            assignor: is_complete.then_some(self.assignor),
            owned: (self.reported.as_ref() != Some(&self.owned)).then(|| self.owned.clone()),
            ..ConsumerHeartbeat::default()
        }
    }

    fn next_request(&mut self, topics: &TestTopics) -> GroupRequest {
        if self.protocol == Protocol::Consumer {
            let heartbeat = self.heartbeat();
            self.reported = Some(self.owned.clone());
            return GroupRequest::ConsumerHeartbeat(Box::new(heartbeat));
        }
        match &self.next_step {
            ClassicStep::Join => {
                if self.protocol == Protocol::Eager {
                    self.assignment.clear();
                }
                self.owned.clone_from(&self.assignment);
                self.reported = Some(self.owned.clone());
                let owned = TopicAssignment::all(&self.owned, topics).into_iter().map(|topic| {
                    NamedPartitions::default().topic(topic.name).partitions(topic.partitions)
                });
                let MemberRef { id, instance_id, .. } = &self.member;
                let mut join =
                    consumer_join(id, instance_id.as_deref(), &self.topics, owned.collect());
                join.can_repeat_with_id = true;
                let features = JoinFeatures { can_skip_assignment: true, ..Default::default() };
                GroupRequest::JoinWith(join, features)
            }
            ClassicStep::Sync(assignments) => {
                GroupRequest::Sync(self.member.clone(), assignments.clone())
            }
            ClassicStep::Heartbeat => GroupRequest::Heartbeat(self.member.clone()),
        }
    }

    fn miss_reply(&mut self) {
        self.request = None;
        if self.protocol == Protocol::Consumer {
            self.reported = None;
        }
    }

    fn accept(&mut self, assignment: PartitionSet) {
        self.owned.extend(&assignment);
        self.assignment = assignment;
    }

    fn receive(
        &mut self,
        outcome: Outcome,
        sent_ms: u64,
        topics: &TestTopics,
    ) -> Result<(), String> {
        let is_leader_outdated =
            self.assigned_revision.is_some_and(|revision| revision != topics.revision());
        match outcome {
            Ok(GroupReply::ConsumerHeartbeat(reply)) => {
                self.member.generation = reply.epoch;
                if let Some(assignment) = reply.assignment {
                    self.accept(assignment);
                }
            }
            Ok(GroupReply::MemberIdRequired(id)) => self.member.id = id,
            Ok(GroupReply::Joined(joined)) => {
                self.assigned_revision = (!joined.members.is_empty()).then(|| topics.revision());
                self.next_step = ClassicStep::Sync(assign_as_leader(&joined, topics));
                self.member.generation = joined.generation;
                self.member.id = joined.member_id;
            }
            Ok(GroupReply::ResumedAsLeader(joined)) => {
                // It cannot know the topics for which its predecessor has assigned.
                self.assigned_revision = Some(u64::MAX);
                self.next_step = ClassicStep::Sync(Vec::new());
                self.member.generation = joined.generation;
                self.member.id = joined.member_id;
            }
            Ok(GroupReply::Assigned(bytes)) => {
                self.accept(resolve(&ClassicAssignment::decode(&bytes).unwrap().topics, topics));
                self.next_step = ClassicStep::Heartbeat;
            }
            Ok(GroupReply::Done) => {
                let has_revoked =
                    self.reported.as_ref().is_some_and(|owned| !owned.is_subset(&self.owned));
                if has_revoked || is_leader_outdated {
                    self.next_step = ClassicStep::Join;
                }
            }
            Err(ErrorCode::RebalanceInProgress) => {
                self.next_step = ClassicStep::Join;
                return Ok(());
            }
            Err(
                ErrorCode::UnknownMemberId
                | ErrorCode::IllegalGeneration
                | ErrorCode::FencedInstanceId
                | ErrorCode::UnreleasedInstanceId
                | ErrorCode::GroupIdNotFound,
            ) => self.lose_membership(),
            unexpected => return Err(format!("{self:?} has received {unexpected:?}")),
        }
        self.session_end_ms = sent_ms + SESSION_MS;
        Ok(())
    }
}

struct Model {
    rng: Rng,
    group: Fixture,
    clients: Vec<Client>,
    has_faults: bool,
}

impl Model {
    fn inject_fault(&mut self) {
        let number = self.rng.index(CLIENTS);
        let topic = self.rng.one_of(&TOPICS);
        match self.rng.index(7) {
            0 => {
                if self.rng.chance(1, 2) {
                    self.group.compact();
                }
                self.group.fail_over();
                self.clients.iter_mut().for_each(Client::miss_reply);
            }
            1 => self.group.topics.delete(topic),
            2 | 3 => {
                let count = self.group.topics.by_name(topic).map_or(0, |old| old.partition_count);
                self.group.topics.put(topic, count + 2);
            }
            4 if self.clients[number].protocol == Protocol::Consumer => {
                self.clients[number].topics = self.rng.subset(TOPICS);
                self.clients[number].reported = None;
            }
            _ => {
                if self.rng.chance(3, 4) {
                    self.group.start(self.clients[number].leave_request(&mut self.rng));
                }
                self.clients[number] = Client::start(number, &mut self.rng);
            }
        }
    }

    fn run_client(&mut self, number: usize) -> Result<(), String> {
        let client = &mut self.clients[number];
        if self.rng.chance(1, 2) {
            client.owned.clone_from(&client.assignment);
        }
        let Some((ticket, sent_ms)) = client.request else {
            let request = client.next_request(&self.group.topics);
            client.request = Some((self.group.start(request), self.group.now_ms));
            return Ok(());
        };
        let Some(outcome) = self.group.replies.remove(&ticket) else { return Ok(()) };
        let is_join = matches!(outcome, Ok(GroupReply::Joined(_)));
        let is_outdated = !is_join && self.group.now_ms >= sent_ms + SESSION_MS;
        if is_outdated || (self.has_faults && self.rng.chance(1, 10)) {
            client.miss_reply();
            return Ok(());
        }
        client.request = None;
        client.receive(outcome, sent_ms, &self.group.topics)
    }

    fn step(&mut self) -> Result<(), String> {
        self.group.now_ms += STEP_MS;
        for client in &mut self.clients {
            if !client.owned.is_empty() && client.session_end_ms <= self.group.now_ms {
                client.lose_membership();
            }
        }
        self.group.coordinator.tick(self.group.now_ms);
        if self.has_faults && self.rng.chance(1, 25) {
            self.inject_fault();
        }
        for number in 0..CLIENTS {
            if !self.has_faults || self.rng.chance(1, 2) {
                self.run_client(number)?;
                self.owners()?;
            }
        }
        let durable_count = if self.has_faults { self.rng.index(5) } else { usize::MAX };
        self.group.complete_writes(durable_count);
        Ok(())
    }

    fn owners(&self) -> Result<BTreeMap<TopicPartition, usize>, String> {
        let mut owners = BTreeMap::new();
        for (number, client) in self.clients.iter().enumerate() {
            for partition in &client.owned {
                if let Some(other) = owners.insert(*partition, number) {
                    let other = &self.clients[other];
                    return Err(format!("{partition:?} has two owners: {client:?} and {other:?}"));
                }
            }
        }
        Ok(owners)
    }
}

fn run(seed: u64) -> Result<(), String> {
    let mut rng = Rng::new(seed);
    let clients = (0..CLIENTS).map(|number| Client::start(number, &mut rng)).collect();
    let mut model = Model { rng, group: Fixture::default(), clients, has_faults: true };
    model.group.topics.put("a", 4);
    for _ in 0..FAULTY_STEPS {
        model.step()?;
    }
    model.has_faults = false;
    for _ in 0..CALM_MS / STEP_MS {
        model.step()?;
    }
    let names = model.clients.iter().flat_map(|client| client.topics.iter().copied());
    let subscribed = partitions_of(names, &model.group.topics);
    if !model.owners()?.keys().eq(&subscribed) {
        return Err(format!("the group has not settled: {:?}", model.clients));
    }
    Ok(())
}

#[test]
fn partition_never_has_two_owners_and_finally_has_one() {
    for seed in sim::seeds(30) {
        assert_eq!(run(seed), Ok(()), "seed {seed}");
    }
}

/// Returns the violation that the model finds.
#[cfg(feature = "mutants")]
pub(in crate::group) fn find_violation() -> Option<String> {
    sim::mutants::seed(100, run)
}
