//! A group of the consumer type, in which the coordinator assigns the partitions (KIP-848).
//!
//! The group's epoch rises when its members, their subscriptions or their topics change. The next
//! heartbeat then computes a target assignment, and each [member](member) moves towards its part of it
//! with its own heartbeats. Members that keep their partitions never stop consuming.
//!
//! The log has the epoch and each member's current partitions. It does not have the target, so a
//! heartbeat writes at most two records regardless of the group's size.
//!
//! **Invariant:** a member gets a partition only after its previous owner has confirmed that it gave
//! the partition up, or has been removed.

#[cfg(test)]
mod assignor_tests;
mod assignors;
mod classic;
pub(super) mod conversions;
mod member;
#[cfg(test)]
pub(super) mod model;
mod subscription;
#[cfg(test)]
mod tests;
mod types;
mod uniform;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::membership::MAX_MEMBERS;
use super::stored::{self, Key, Record, UnknownFormat};
use super::topics::Topics;
use super::types::{Committer, MemberRef, Offset, Partition, State};
use crate::ErrorCode;
use crate::mutants::{self, Mutant};
use assignors::{Assignor, Problem};
use member::{Member, PARTITION_BYTES, Profile};
use types::{ConsumerDescription, JOIN_EPOCH, LEAVE_EPOCH, PAUSE_EPOCH, TopicAssignment};
pub use types::{ConsumerGroupDescription, ConsumerHeartbeat, ConsumerHeartbeatReply};
use types::{PartitionSet, TopicPartition};

/// Maximum memory of the subscriptions and other settings of a group's members.
const MAX_PROFILE_BYTES: usize = 8 << 20;
/// Maximum number of distinct subscriptions with a pattern. Each is matched against every topic.
const MAX_PATTERNS: usize = 100;

/// The inputs of a request that lie outside its group.
pub(super) struct Environment<'a> {
    topics: Option<&'a dyn Topics>,
    /// The memory by which the group may grow.
    free_bytes: usize,
}

impl<'a> Environment<'a> {
    pub(super) const fn new(topics: Option<&'a dyn Topics>, free_bytes: usize) -> Self {
        Self { topics, free_bytes }
    }

    pub(super) fn topics(&self) -> Result<&'a dyn Topics, ErrorCode> {
        self.topics.ok_or(ErrorCode::CoordinatorNotAvailable)
    }
}

/// Its encoding is part of the stored format.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Header {
    /// 0 while the group is not of the consumer type.
    epoch: i32,
    /// The time at which the last member left.
    empty_since_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct ConsumerGroup {
    header: Header,
    members: BTreeMap<String, Member>,
    /// The epoch for which the members' targets were computed.
    target_epoch: i32,
    /// The revision of the topics from which they were computed.
    topics_revision: Option<u64>,
    /// No reply has reported the current target yet.
    is_target_new: bool,
    is_header_changed: bool,
    /// The members whose records are out of date, including removed ones.
    changed_members: BTreeSet<String>,
}

impl ConsumerGroup {
    pub(super) fn has_members(&self) -> bool {
        !self.members.is_empty()
    }

    pub(super) fn is_used(&self) -> bool {
        self.has_members() || self.header.epoch > 0
    }

    pub(super) const fn empty_since_ms(&self) -> u64 {
        self.header.empty_since_ms
    }

    pub(super) fn size(&self) -> usize {
        self.members.values().map(Member::size).sum()
    }

    /// Applies a stored record, unless it concerns neither the epoch nor a member.
    pub(super) fn load(
        &mut self,
        key: &Key,
        value: &[u8],
        now_ms: u64,
    ) -> Result<(), UnknownFormat> {
        if *key == Key::Epoch {
            self.header = stored::decode(value)?.unwrap_or_default();
            self.target_epoch = self.header.epoch;
        } else if let Key::Member(id) = key {
            self.members.remove(id);
            if let Some(mut member) = stored::decode::<Member>(value)? {
                member.resume(now_ms);
                self.members.insert(id.clone(), member);
            }
        }
        Ok(())
    }

    /// Returns the records of all changes since the previous call.
    pub(super) fn take_records(&mut self) -> Vec<Record> {
        let mut records = Vec::new();
        if std::mem::take(&mut self.is_header_changed) {
            let value = if self.is_used() { stored::encode(&self.header) } else { Vec::new() };
            records.push((Key::Epoch, value));
        }
        for id in std::mem::take(&mut self.changed_members) {
            let value = self.members.get(&id).map(stored::encode).unwrap_or_default();
            records.push((Key::Member(id), value));
        }
        records
    }

    /// Ends the group's time as one of the consumer type.
    pub(super) fn clear(&mut self) {
        if !self.is_used() {
            return;
        }
        let mut changed_members = std::mem::take(&mut self.changed_members);
        changed_members.extend(self.members.keys().cloned());
        *self = Self { is_header_changed: true, changed_members, ..Self::default() };
    }

    pub(super) fn heartbeat(
        &mut self,
        request: ConsumerHeartbeat,
        environment: &Environment<'_>,
        now_ms: u64,
    ) -> Result<ConsumerHeartbeatReply, ErrorCode> {
        if matches!(request.epoch, LEAVE_EPOCH | PAUSE_EPOCH) {
            return self.leave(request, now_ms);
        }
        environment.topics()?;
        let id = &request.member_id;
        let mut profile = Profile::default();
        if request.epoch != JOIN_EPOCH {
            let member = self.consumer(id, request.instance_id.as_ref())?;
            member.check_epoch(&request)?;
            profile = member.profile.clone();
        }
        profile.update(&request);
        self.put(id, profile, environment, now_ms)?;
        self.update_target(id, environment, now_ms)?;

        let is_assignment_changed = self.reconcile(id, request.owned.as_ref(), now_ms);
        let member = self.members.get_mut(id).ok_or(ErrorCode::UnknownMemberId)?;
        // The client stays in the epoch of its request until it receives a reply.
        if request.epoch != member.epoch && request.epoch != member.previous_epoch {
            member.previous_epoch = request.epoch;
            self.changed_members.insert(id.clone());
        }
        let needs_assignment = is_assignment_changed || request.is_complete();
        let assignment = needs_assignment.then(|| member.assigned.keys().copied().collect());
        Ok(ConsumerHeartbeatReply {
            epoch: member.epoch,
            assignment,
            new_group_epoch: std::mem::take(&mut self.is_target_new).then_some(self.target_epoch),
            member_id: request.member_id,
        })
    }

    fn leave(
        &mut self,
        request: ConsumerHeartbeat,
        now_ms: u64,
    ) -> Result<ConsumerHeartbeatReply, ErrorCode> {
        let ConsumerHeartbeat { member_id, epoch, instance_id, .. } = request;
        self.consumer(&member_id, instance_id.as_ref())?;
        if epoch == LEAVE_EPOCH {
            self.remove(&member_id, now_ms);
        } else if let Some(member) = self.members.get_mut(&member_id) {
            member.pause(now_ms);
            self.changed_members.insert(member_id.clone());
        }
        Ok(ConsumerHeartbeatReply { member_id, epoch, ..ConsumerHeartbeatReply::default() })
    }

    /// Returns the ID of the member that has this `group.instance.id`.
    fn static_member(&self, instance_id: Option<&String>) -> Option<&String> {
        let instance_id = instance_id?;
        let mut members = self.members.iter();
        let (id, _) =
            members.find(|(_, member)| member.profile.instance_id.as_ref() == Some(instance_id))?;
        Some(id)
    }

    /// Returns a member, unless a successor has taken over the instance ID that it states.
    fn member(&self, id: &str, instance_id: Option<&String>) -> Result<&Member, ErrorCode> {
        match self.static_member(instance_id) {
            Some(current) if current != id => Err(ErrorCode::FencedInstanceId),
            None if instance_id.is_some() => Err(ErrorCode::UnknownMemberId),
            _ => self.members.get(id).ok_or(ErrorCode::UnknownMemberId),
        }
    }

    /// Like [`Self::member`], for a member that uses the consumer protocol.
    fn consumer(&self, id: &str, instance_id: Option<&String>) -> Result<&Member, ErrorCode> {
        let member = self.member(id, instance_id)?;
        if member.is_classic() { Err(ErrorCode::UnknownMemberId) } else { Ok(member) }
    }

    /// Returns the ID of the member whose partitions a client takes over, which can be its own.
    fn predecessor(&self, id: &str, profile: &Profile) -> Result<Option<String>, ErrorCode> {
        if let Some(member) = self.members.get(id) {
            let is_same_client = member.profile.instance_id == profile.instance_id
                && member.is_classic() == profile.classic.is_some();
            return if is_same_client {
                Ok(Some(id.to_owned()))
            } else {
                Err(ErrorCode::UnknownMemberId)
            };
        }
        let Some(holder_id) = self.static_member(profile.instance_id.as_ref()) else {
            return Ok(None);
        };
        // The classic protocol cannot announce a restart, so its successors fence instead.
        let holder = &self.members[holder_id];
        if holder.epoch == PAUSE_EPOCH || holder.is_classic() || profile.classic.is_some() {
            Ok(Some(holder_id.clone()))
        } else {
            Err(ErrorCode::UnreleasedInstanceId)
        }
    }

    /// Checks that the group can have a member with this profile instead of `predecessor`.
    fn check_limits(
        &self,
        predecessor: Option<&String>,
        profile: &Profile,
        environment: &Environment<'_>,
    ) -> Result<(), ErrorCode> {
        let others = self.members.iter().filter(|(id, _)| Some(*id) != predecessor);
        let mut count = 0;
        let mut bytes = 0;
        let mut with_pattern = BTreeSet::new();
        for profile in others.map(|(_, member)| &member.profile).chain([profile]) {
            count += 1;
            bytes += profile.size();
            if !profile.subscription.pattern.is_empty() {
                with_pattern.insert(&profile.subscription);
            }
        }
        let previous_size = predecessor.map_or(0, |id| self.members[id].profile.size());
        if count > MAX_MEMBERS
            || bytes > MAX_PROFILE_BYTES
            || with_pattern.len() > MAX_PATTERNS
            || profile.size() > previous_size + environment.free_bytes
        {
            return Err(ErrorCode::GroupMaxSizeReached);
        }
        Ok(())
    }

    /// Adds or updates a member, and extends its session.
    fn put(
        &mut self,
        id: &str,
        profile: Profile,
        environment: &Environment<'_>,
        now_ms: u64,
    ) -> Result<(), ErrorCode> {
        if let Some(member) = self.members.get_mut(id)
            && member.profile == profile
        {
            member.last_contact_ms = now_ms;
            return Ok(());
        }
        let predecessor = self.predecessor(id, &profile)?;
        self.check_limits(predecessor.as_ref(), &profile, environment)?;

        let previous = predecessor.as_ref().and_then(|id| self.members.remove(id));
        let keeps_target = previous.as_ref().is_some_and(|previous| {
            previous.profile.subscription == profile.subscription
                && previous.profile.assignor == profile.assignor
        });
        if !keeps_target {
            self.raise_epoch();
        }
        let member = Member { profile, last_contact_ms: now_ms, ..previous.unwrap_or_default() };
        self.members.insert(id.to_owned(), member);
        self.changed_members.extend(predecessor);
        self.changed_members.insert(id.to_owned());
        Ok(())
    }

    /// As in Kafka, epoch 1 is that of a new group before its first member.
    fn raise_epoch(&mut self) {
        self.header.epoch = self.header.epoch.max(1).saturating_add(1);
        self.is_header_changed = true;
    }

    fn remove(&mut self, id: &str, now_ms: u64) {
        self.members.remove(id);
        self.changed_members.insert(id.to_owned());
        self.raise_epoch();
        if !self.has_members() {
            self.header.empty_since_ms = now_ms;
            self.target_epoch = self.header.epoch;
        }
    }

    /// An administrator names a static member only by its instance ID.
    pub(super) fn remove_on_request(
        &mut self,
        member: &MemberRef,
        now_ms: u64,
    ) -> Result<(), ErrorCode> {
        let by_instance = self.static_member(member.instance_id.as_ref());
        let id = by_instance.filter(|_| member.id.is_empty()).unwrap_or(&member.id).clone();
        self.member(&id, member.instance_id.as_ref())?;
        self.remove(&id, now_ms);
        Ok(())
    }

    pub(super) fn extend_timeouts(&mut self, pause_ms: u64) {
        for member in self.members.values_mut() {
            member.last_contact_ms += pause_ms;
            if let Some(deadline_ms) = &mut member.deadline_ms {
                *deadline_ms += pause_ms;
            }
        }
    }

    /// Removes the members that have missed their session timeout or their rebalance timeout.
    pub(super) fn remove_failed_members(&mut self, consumer_session_ms: u64, now_ms: u64) {
        let mut failed = Vec::new();
        for (id, member) in &self.members {
            if member.has_failed(consumer_session_ms, now_ms) {
                failed.push(id.clone());
            }
        }
        for id in failed {
            self.remove(&id, now_ms);
        }
    }

    /// Returns the assignor that most members have named.
    fn assignor(&self) -> Assignor {
        let votes = |assignor| {
            self.members.values().filter(|member| member.profile.assignor == Some(assignor)).count()
        };
        if votes(Assignor::Range) > votes(Assignor::Uniform) {
            Assignor::Range
        } else {
            Assignor::Uniform
        }
    }

    /// Returns the input of the assignor, and the ID of each of its members.
    fn problem<'a>(&'a self, topics: &'a dyn Topics) -> (Problem<'a>, Vec<String>) {
        // A static member keeps its rank when it restarts under a new ID.
        let mut ranked = BTreeMap::new();
        for (id, member) in &self.members {
            let instance_id = member.profile.instance_id.as_ref();
            ranked.insert((instance_id.is_none(), instance_id, id), member);
        }
        let mut problem = Problem::default();
        let mut ids = Vec::new();
        for ((_, _, id), member) in ranked {
            problem.add_member(&member.profile.subscription, &member.target, topics);
            ids.push(id.clone());
        }
        (problem, ids)
    }

    /// Computes the members' targets, unless they are current. If the coordinator lacks the memory for
    /// them, it removes the member `sender`, whose request fails.
    fn update_target(
        &mut self,
        sender: &str,
        environment: &Environment<'_>,
        now_ms: u64,
    ) -> Result<(), ErrorCode> {
        let topics = environment.topics()?;
        let has_current_epoch = self.target_epoch == self.header.epoch;
        if has_current_epoch && self.topics_revision == Some(topics.revision()) {
            return Ok(());
        }
        let (problem, ids) = self.problem(topics);
        let previous_count: usize = self.members.values().map(|member| member.target.len()).sum();
        let added_count = problem.partition_count().saturating_sub(previous_count);
        // A partition is in a target, and then also in an assignment.
        if added_count * 2 * PARTITION_BYTES > environment.free_bytes {
            self.remove(sender, now_ms);
            return Err(ErrorCode::GroupMaxSizeReached);
        }
        let targets = self.assignor().assign(&problem);

        let mut has_changed = false;
        for (id, target) in ids.iter().zip(targets) {
            if let Some(member) = self.members.get_mut(id) {
                has_changed |= member.target != target;
                member.target = target;
            }
        }
        if has_changed && has_current_epoch {
            self.raise_epoch();
        }
        self.is_target_new |= self.target_epoch != self.header.epoch;
        self.target_epoch = self.header.epoch;
        self.topics_revision = Some(topics.revision());
        Ok(())
    }

    fn is_free(&self, partition: &TopicPartition) -> bool {
        self.members.values().all(|member| member.grant_epoch(partition).is_none())
    }

    /// Moves a member towards its target. Returns true if its assignment has changed.
    fn reconcile(&mut self, id: &str, owned: Option<&PartitionSet>, now_ms: u64) -> bool {
        let Some((id, mut member)) = self.members.remove_entry(id) else { return false };
        let mut is_assignment_changed = false;
        if !member.is_reconciled(self.target_epoch) {
            let previous = member.assigned.clone();
            let is_free = |partition: &TopicPartition| self.is_free(partition);
            let has_changed = member.reconcile(self.target_epoch, owned, is_free, now_ms);
            if has_changed && !mutants::is(Mutant::AssignmentNotStored) {
                self.changed_members.insert(id.clone());
            }
            is_assignment_changed = member.assigned != previous;
        }
        self.members.insert(id, member);
        is_assignment_changed
    }

    /// A member may commit with an older epoch in the partitions that it has had since then (KIP-1251).
    /// Otherwise every rebalance would fail the commits and transactions that are in flight.
    pub(super) fn check_commit(
        &self,
        committer: Committer,
        sender: &MemberRef,
        offsets: &[(Partition, Offset)],
        environment: &Environment<'_>,
    ) -> Result<(), ErrorCode> {
        if matches!(committer, Committer::Producer { .. }) && sender.is_anonymous() {
            return Ok(());
        }
        let member = self.member(&sender.id, sender.instance_id.as_ref())?;
        if committer == Committer::ClassicClient && !member.is_classic() {
            return Err(ErrorCode::UnsupportedVersion);
        }
        if !(1..member.epoch).contains(&sender.generation) {
            return check_current_epoch(member, sender);
        }
        let topics = environment.topics()?;
        let has_kept = |(name, number): &Partition| {
            let Some(topic) = topics.by_name(name) else { return false };
            let partition = TopicPartition { topic: topic.id, number: *number };
            member.grant_epoch(&partition).is_some_and(|epoch| epoch <= sender.generation)
        };
        if offsets.iter().all(|(partition, _)| has_kept(partition)) {
            return Ok(());
        }
        check_current_epoch(member, sender)
    }

    pub(super) fn check_fetch(&self, sender: &MemberRef) -> Result<(), ErrorCode> {
        check_current_epoch(self.member(&sender.id, None)?, sender)
    }

    pub(super) fn subscribed_topics(
        &self,
        environment: &Environment<'_>,
    ) -> Result<BTreeSet<String>, ErrorCode> {
        let (problem, _) = self.problem(environment.topics()?);
        Ok(problem.topics.iter().map(|subscribed| subscribed.topic.name.to_owned()).collect())
    }

    pub(super) fn state(&self) -> State {
        if !self.has_members() {
            State::Empty
        } else if self.target_epoch != self.header.epoch {
            State::Assigning
        } else if self.members.values().all(|member| member.is_reconciled(self.target_epoch)) {
            State::Stable
        } else {
            State::Reconciling
        }
    }

    pub(super) fn describe(&self, topics: &dyn Topics) -> ConsumerGroupDescription {
        let members = self.members.iter().map(|(id, member)| ConsumerDescription {
            id: id.clone(),
            instance_id: member.profile.instance_id.clone(),
            rack_id: member.profile.rack_id.clone(),
            epoch: member.epoch,
            client_id: member.profile.client_id.clone(),
            client_host: member.profile.client_host.clone(),
            topic_names: member.profile.subscription.names.clone().into(),
            pattern: member.profile.subscription.pattern.clone(),
            assigned: TopicAssignment::all(&member.held(), topics),
            target: TopicAssignment::all(&member.target, topics),
            is_classic: member.is_classic(),
        });
        ConsumerGroupDescription {
            state: self.state(),
            epoch: self.header.epoch,
            target_epoch: self.target_epoch,
            assignor: self.assignor(),
            members: members.collect(),
        }
    }
}

fn check_current_epoch(member: &Member, sender: &MemberRef) -> Result<(), ErrorCode> {
    if sender.generation == member.epoch && member.epoch != PAUSE_EPOCH {
        Ok(())
    } else if member.is_classic() {
        Err(ErrorCode::IllegalGeneration)
    } else {
        Err(ErrorCode::StaleMemberEpoch)
    }
}
