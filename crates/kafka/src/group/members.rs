//! The members of one group, which is of the classic or of the consumer type.
//!
//! ```text
//! classic ──a member of the consumer protocol joins──▶ consumer
//! classic ◀──only classic members remain, or one joins the empty group── consumer
//! ```
//!
//! A group of the consumer type also serves classic members, so an application can change its protocol
//! in a rolling restart.
//!
//! **Invariant:** at most one of the two types has members, and one write stores a change of the type.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::Ticket;
use super::consumer::{ConsumerGroup, ConsumerHeartbeat, Environment};
use super::embedded::CONSUMER_PROTOCOL_TYPE;
use super::membership::{JoinOptions, Membership, Step};
use super::stored::{self, Key, Record, UnknownFormat};
use super::types::{
    Committer, ExpectedProtocol, GroupReply, GroupSummary, GroupType, Join, MemberRef, Offset,
    Partition,
};
use crate::ErrorCode;

#[derive(Debug, Default)]
pub(super) struct Members {
    /// In a group of the consumer type, it has only the IDs that were offered to classic clients.
    classic: Membership,
    consumers: ConsumerGroup,
}

impl Members {
    pub(super) fn has_members(&self) -> bool {
        self.classic.has_members() || self.consumers.has_members()
    }

    /// Returns true if the group has timers.
    pub(super) fn is_active(&self) -> bool {
        self.classic.is_active() || self.consumers.has_members()
    }

    /// Returns true once a member has joined.
    pub(super) fn is_used(&self) -> bool {
        self.classic.is_used() || self.consumers.is_used()
    }

    pub(super) fn is_consumer_type(&self) -> bool {
        self.consumers.is_used()
    }

    /// The time at which the last member left.
    pub(super) fn empty_since_ms(&self) -> u64 {
        self.classic.empty_since_ms.max(self.consumers.empty_since_ms())
    }

    pub(super) fn size(&self) -> usize {
        self.classic.size() + self.consumers.size()
    }

    /// Applies a stored record, unless it concerns no member.
    pub(super) fn load(
        &mut self,
        key: &Key,
        value: &[u8],
        step: &mut Step,
    ) -> Result<(), UnknownFormat> {
        if *key != Key::Generation {
            return self.consumers.load(key, value, step.now_ms);
        }
        self.classic = stored::decode(value)?.unwrap_or_default();
        self.classic.resume(step);
        Ok(())
    }

    /// Reports that the deletion of the classic generation is durable.
    pub(super) fn forget_generation(&mut self) {
        // A member may have joined since.
        if !self.classic.is_active() {
            self.classic = Membership::default();
        }
    }

    /// Returns the records that delete a group without members.
    pub(super) fn delete(&mut self) -> Vec<Record> {
        self.consumers.clear();
        let mut records = self.consumers.take_records();
        records.push(Key::Generation.tombstone());
        records
    }

    pub(super) fn extend_timeouts(&mut self, pause_ms: u64) {
        self.classic.extend_timeouts(pause_ms);
        self.consumers.extend_timeouts(pause_ms);
    }

    /// Applies the timeouts, advances a rebalance, and adds the records of all changes to the step.
    pub(super) fn advance(&mut self, consumer_session_ms: u64, step: &mut Step) {
        self.classic.advance(step);
        self.consumers.remove_failed_members(consumer_session_ms, step.now_ms);
        if step.must_store {
            step.records.push((Key::Generation, stored::encode(&self.classic)));
        }
        step.records.extend(self.consumers.take_records());
    }

    pub(super) fn consumer_heartbeat(
        &mut self,
        request: ConsumerHeartbeat,
        environment: &Environment<'_>,
        step: &mut Step,
    ) -> Result<GroupReply, ErrorCode> {
        if !self.consumers.is_used() {
            if !request.is_join() {
                return Err(ErrorCode::GroupIdNotFound);
            }
            self.become_consumer_type(environment, step)?;
        }
        let reply = self.consumers.heartbeat(request, environment, step.now_ms)?;
        self.become_classic_if_possible(environment, step);
        Ok(GroupReply::ConsumerHeartbeat(reply))
    }

    fn become_consumer_type(
        &mut self,
        environment: &Environment<'_>,
        step: &mut Step,
    ) -> Result<(), ErrorCode> {
        if self.classic.has_members() {
            self.consumers = ConsumerGroup::from_classic(&self.classic, environment, step.now_ms)?;
        }
        if self.classic.is_used() {
            self.classic.clear(step);
            step.records.push(Key::Generation.tombstone());
        }
        Ok(())
    }

    fn become_classic_if_possible(&mut self, environment: &Environment<'_>, step: &mut Step) {
        if let Some((generation, members)) = self.consumers.to_classic(environment) {
            self.consumers.clear();
            self.classic.import_members(generation, members, step);
        }
    }

    /// Handles the join of a classic member.
    pub(super) fn join(
        &mut self,
        ticket: Ticket,
        mut join: Join,
        options: JoinOptions,
        environment: &Environment<'_>,
        step: &mut Step,
    ) -> Result<(), ErrorCode> {
        self.become_classic_if_possible(environment, step);
        if !self.consumers.has_members() {
            self.classic.join(ticket, join, options, step)?;
            if self.classic.has_members() {
                self.consumers.clear();
            }
            return Ok(());
        }

        self.consumers.check_classic_protocols(&join)?;
        if join.needs_offered_id() {
            let reply = self.classic.offer_id(options.new_member_id, &join, step.now_ms)?;
            step.replies.push((ticket, Ok(reply)));
            return Ok(());
        }
        let mut member_id = std::mem::take(&mut join.member_id);
        if member_id.is_empty() {
            member_id = options.new_member_id;
        } else if !self.classic.take_offered_id(&member_id) {
            self.consumers.check_classic_id(&member_id, join.instance_id.as_ref())?;
        }
        let prefixes = options.features.topic_prefixes;
        let joined =
            self.consumers.classic_join(member_id, join, prefixes, environment, step.now_ms)?;
        step.durable_replies.push((ticket, Ok(GroupReply::Joined(joined))));
        Ok(())
    }

    pub(super) fn sync(
        &mut self,
        ticket: Ticket,
        request: SyncRequest,
        environment: &Environment<'_>,
        step: &mut Step,
    ) -> Result<(), ErrorCode> {
        let SyncRequest { sender, assignments, expected } = request;
        if !self.consumers.has_members() {
            return self.classic.sync(ticket, &sender, assignments, &expected, step);
        }
        let assignment =
            self.consumers.classic_sync(&sender, &expected, environment, step.now_ms)?;
        step.durable_replies.push((ticket, Ok(GroupReply::Assigned(assignment))));
        Ok(())
    }

    /// Handles the heartbeat of a classic member.
    pub(super) fn heartbeat(
        &mut self,
        sender: &MemberRef,
        environment: &Environment<'_>,
        step: &mut Step,
    ) -> Result<(), ErrorCode> {
        self.become_classic_if_possible(environment, step);
        if self.consumers.has_members() {
            self.consumers.classic_heartbeat(sender, environment, step.now_ms)
        } else {
            self.classic.heartbeat(sender, step.now_ms)
        }
    }

    /// Removes a classic member at its own request, or any member at that of an administrator.
    pub(super) fn leave(&mut self, member: &MemberRef, step: &mut Step) -> Result<(), ErrorCode> {
        if !self.consumers.has_members() {
            return self.classic.leave(member, step);
        }
        if self.classic.take_offered_id(&member.id) {
            return Ok(());
        }
        self.consumers.remove_on_request(member, step.now_ms)
    }

    pub(super) fn check_commit(
        &mut self,
        committer: Committer,
        sender: &MemberRef,
        offsets: &[(Partition, Offset)],
        environment: &Environment<'_>,
        now_ms: u64,
    ) -> Result<(), ErrorCode> {
        if self.consumers.has_members() {
            return self.consumers.check_commit(committer, sender, offsets, environment);
        }
        match committer {
            Committer::Producer { .. } => self.classic.check_transactional_commit(sender, now_ms),
            Committer::Client | Committer::ClassicClient => {
                self.classic.check_commit(sender, now_ms)
            }
        }
    }

    /// Only a group of the consumer type checks the member that fetches its offsets.
    pub(super) fn check_fetch(&self, sender: Option<&MemberRef>) -> Result<(), ErrorCode> {
        match sender {
            Some(sender) if self.consumers.is_used() => self.consumers.check_fetch(sender),
            _ => Ok(()),
        }
    }

    /// Returns those topics of `partitions` whose offsets the members may still need.
    pub(super) fn topics_in_use(
        &self,
        partitions: &[Partition],
        environment: &Environment<'_>,
    ) -> Result<BTreeSet<String>, ErrorCode> {
        let subscribed = if self.consumers.has_members() {
            Some(self.consumers.subscribed_topics(environment)?)
        } else if self.classic.has_members() && self.classic.protocol_type != CONSUMER_PROTOCOL_TYPE
        {
            return Err(ErrorCode::NonEmptyGroup);
        } else {
            self.classic.subscribed_topics()
        };
        let mut in_use = BTreeSet::new();
        for (topic, _) in partitions {
            if subscribed.as_ref().is_none_or(|subscribed| subscribed.contains(topic)) {
                in_use.insert(topic.clone());
            }
        }
        Ok(in_use)
    }

    pub(super) fn summary(&self, name: &str) -> GroupSummary {
        if self.consumers.is_used() {
            return GroupSummary {
                name: name.to_owned(),
                group_type: GroupType::Consumer,
                protocol_type: CONSUMER_PROTOCOL_TYPE.to_owned(),
                state: self.consumers.state(),
            };
        }
        GroupSummary {
            name: name.to_owned(),
            group_type: GroupType::Classic,
            protocol_type: self.classic.protocol_type.clone(),
            state: self.classic.state(),
        }
    }

    pub(super) fn describe(&self, environment: &Environment<'_>) -> Result<GroupReply, ErrorCode> {
        if self.consumers.is_used() {
            Ok(GroupReply::DescribedConsumers(self.consumers.describe(environment.topics()?)))
        } else {
            Ok(GroupReply::Described(self.classic.describe()))
        }
    }
}

/// The sync of a classic member.
pub(super) struct SyncRequest {
    pub(super) sender: MemberRef,
    /// Empty unless the sender is the leader of a classic group.
    pub(super) assignments: Vec<(String, Bytes)>,
    pub(super) expected: ExpectedProtocol,
}
