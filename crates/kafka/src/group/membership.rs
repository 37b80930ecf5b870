//! The members of one classic group, and their rebalances.
//!
//! ```text
//! Stable ──a member joins, leaves or expires──▶ Joining ──all have joined──▶ Syncing ─▶ Stable
//! ```
//!
//! Only a stable generation is stored. After a failover in a rebalance, the members of the previous
//! generation join again.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::embedded::{CONSUMER_PROTOCOL_TYPE, EmbeddedSubscription};
use super::stored::{self, Key, Record};
use super::types::{
    Description, ExpectedProtocol, GroupReply, Join, JoinFeatures, Joined, MemberDescription,
    MemberRef, Outcome, State,
};
use super::{MAX_NAME_BYTES, Ticket};
use crate::ErrorCode;
use crate::mutants::{self, Mutant};

pub(super) const MAX_MEMBERS: usize = 1_000;
/// Maximum size of the subscriptions of a group, and of its assignments.
const MAX_METADATA_BYTES: usize = 4 << 20;
const MAX_PROTOCOLS: usize = 32;
const MIN_SESSION_TIMEOUT_MS: i32 = 1_000;
const MAX_SESSION_TIMEOUT_MS: i32 = 1_800_000;
/// The memory of a member besides its names and metadata.
pub(super) const MEMBER_BYTES: usize = 512;

/// The time, and the effects of one step of a group.
#[derive(Debug, Default)]
pub(super) struct Step {
    pub(super) now_ms: u64,
    pub(super) replies: Vec<(Ticket, Outcome)>,
    /// The replies that must wait until the group's current generation is durable.
    pub(super) durable_replies: Vec<(Ticket, Outcome)>,
    /// The current generation of a classic group must be stored.
    pub(super) must_store: bool,
    /// Further records, which are stored atomically with it.
    pub(super) records: Vec<Record>,
}

/// A member of a group that changes its type.
#[derive(Clone, Debug)]
pub(super) struct ClassicMember {
    pub(super) id: String,
    pub(super) join: Join,
    pub(super) assignment: Bytes,
    pub(super) last_contact_ms: u64,
}

/// The coordinator's contribution to a join.
pub(super) struct JoinOptions {
    /// The ID for a client that has none.
    pub(super) new_member_id: String,
    /// The time for which the first member of an empty group waits for others.
    pub(super) initial_delay_ms: u64,
    pub(super) features: JoinFeatures,
}

/// The relation of a joining client to the members of the current generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Arrival {
    /// A new member, or one whose protocols or subscriptions have changed.
    Changed,
    /// A member that repeats its previous join.
    Unchanged,
    /// A restarted static member, which takes over from its predecessor under a new ID.
    Replacement,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Stable,
    Joining {
        not_before_ms: u64,
        deadline_ms: u64,
    },
    Syncing {
        deadline_ms: u64,
    },
}

/// Its encoding is part of the stored format.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Membership {
    pub(super) generation: i32,
    pub(super) protocol_type: String,
    pub(super) protocol: String,
    leader: String,
    members: BTreeMap<String, Member>,
    /// The time at which the last member left.
    pub(super) empty_since_ms: u64,
    #[serde(skip)]
    phase: Phase,
    /// The IDs that were given to clients that have not joined yet, with their expiry times.
    #[serde(skip)]
    offered_ids: BTreeMap<String, u64>,
}

/// Its encoding is part of the stored format.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Member {
    join: Join,
    assignment: Bytes,
    #[serde(skip)]
    last_contact_ms: u64,
    /// Its join or sync request that has no reply yet, depending on the phase.
    #[serde(skip)]
    waiting: Option<Ticket>,
}

impl Join {
    /// Checks the fields that do not depend on the group.
    pub(super) fn validate(&self) -> Result<(), ErrorCode> {
        if !(MIN_SESSION_TIMEOUT_MS..=MAX_SESSION_TIMEOUT_MS).contains(&self.session_timeout_ms) {
            return Err(ErrorCode::InvalidSessionTimeout);
        }
        if self.instance_id.as_ref().is_some_and(|id| id.len() > MAX_NAME_BYTES) {
            return Err(ErrorCode::InvalidRequest);
        }
        if self.protocol_type.is_empty() || self.protocols.len() > MAX_PROTOCOLS {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        Ok(())
    }

    /// Returns true if the client first learns its ID, and then joins with that (KIP-394). Otherwise
    /// each retry of a join whose reply was lost would leave another member behind.
    pub(super) const fn needs_offered_id(&self) -> bool {
        self.member_id.is_empty() && self.instance_id.is_none() && self.can_repeat_with_id
    }

    /// Returns `None` if the member is not a consumer.
    pub(super) fn subscription(&self) -> Option<EmbeddedSubscription> {
        let (_, metadata) = self.protocols.first()?;
        if self.protocol_type != CONSUMER_PROTOCOL_TYPE {
            return None;
        }
        EmbeddedSubscription::decode(metadata)
    }

    pub(super) fn size(&self) -> usize {
        let names = [&self.client_id, &self.client_host, &self.protocol_type].map(String::len);
        let protocols = self.protocols.iter().map(|(name, metadata)| name.len() + metadata.len());
        MEMBER_BYTES + names.into_iter().chain(protocols).sum::<usize>()
    }

    pub(super) fn metadata(&self, protocol: &str) -> Option<&Bytes> {
        self.protocols.iter().find(|(name, _)| name == protocol).map(|(_, metadata)| metadata)
    }

    pub(super) fn session_timeout_ms(&self) -> u64 {
        self.session_timeout_ms.unsigned_abs().into()
    }
}

impl Member {
    /// Ends the request that the member waits for, if there is one.
    fn interrupt(&mut self, error: ErrorCode, step: &mut Step) {
        if let Some(ticket) = self.waiting.take() {
            self.last_contact_ms = step.now_ms;
            if !mutants::is(Mutant::InterruptedRequestDropped) {
                step.replies.push((ticket, Err(error)));
            }
        }
    }
}

impl Membership {
    pub(super) fn has_members(&self) -> bool {
        !self.members.is_empty()
    }

    /// Returns true if the group has timers.
    pub(super) fn is_active(&self) -> bool {
        self.has_members() || !self.offered_ids.is_empty()
    }

    /// Returns true once a member has joined.
    pub(super) fn is_used(&self) -> bool {
        self.has_members() || self.generation > 0
    }

    pub(super) fn size(&self) -> usize {
        let members =
            self.members.values().map(|member| member.join.size() + member.assignment.len());
        members.sum::<usize>() + self.offered_ids.len() * MEMBER_BYTES
    }

    /// Gives the members of a loaded group a full session.
    pub(super) fn resume(&mut self, step: &mut Step) {
        if mutants::is(Mutant::SessionsNotRestarted) {
            return;
        }
        for member in self.members.values_mut() {
            member.last_contact_ms = step.now_ms;
        }
        // Only a group that has just left the consumer protocol is stored without a leader.
        if self.has_members() && self.leader.is_empty() {
            self.start_rebalance(0, step);
        }
    }

    /// Returns the reply that makes a client repeat its join with `member_id`.
    pub(super) fn offer_id(
        &mut self,
        member_id: String,
        join: &Join,
        now_ms: u64,
    ) -> Result<GroupReply, ErrorCode> {
        if self.offered_ids.len() >= MAX_MEMBERS {
            return Err(ErrorCode::GroupMaxSizeReached);
        }
        self.offered_ids.insert(member_id.clone(), now_ms + join.session_timeout_ms());
        Ok(GroupReply::MemberIdRequired(member_id))
    }

    /// Returns true if the ID was offered to a client, which now uses it.
    pub(super) fn take_offered_id(&mut self, member_id: &str) -> bool {
        self.offered_ids.remove(member_id).is_some()
    }

    pub(super) fn export_members(&self) -> Vec<ClassicMember> {
        let members = self.members.iter().map(|(id, member)| ClassicMember {
            id: id.clone(),
            join: member.join.clone(),
            assignment: member.assignment.clone(),
            last_contact_ms: member.last_contact_ms,
        });
        members.collect()
    }

    /// Forgets the members and the generation, and makes the waiting members join again.
    pub(super) fn clear(&mut self, step: &mut Step) {
        for member in self.members.values_mut() {
            member.interrupt(ErrorCode::RebalanceInProgress, step);
        }
        *self = Self { offered_ids: std::mem::take(&mut self.offered_ids), ..Self::default() };
    }

    /// Takes over the members of a group that leaves the consumer protocol. Their rebalance elects a
    /// leader, whose assignor then applies.
    pub(super) fn import_members(
        &mut self,
        generation: i32,
        members: Vec<ClassicMember>,
        step: &mut Step,
    ) {
        self.clear(step);
        for ClassicMember { id, join, assignment, last_contact_ms } in members {
            self.members.insert(id, Member { join, assignment, last_contact_ms, waiting: None });
        }
        self.generation = generation;
        CONSUMER_PROTOCOL_TYPE.clone_into(&mut self.protocol_type);
        self.protocol = self.select_protocol();
        // The rest of the step can start a generation, which must not be stored before its sync.
        step.records.push((Key::Generation, stored::encode(self)));
        self.start_rebalance(0, step);
    }

    /// Returns the topics of the members, or `None` if a subscription has an unknown format.
    pub(super) fn subscribed_topics(&self) -> Option<BTreeSet<String>> {
        let mut topics = BTreeSet::new();
        for member in self.members.values() {
            topics.extend(member.join.subscription()?.topics);
        }
        Some(topics)
    }

    /// Handles a join. The reply waits for the next generation, unless the current one can continue.
    pub(super) fn join(
        &mut self,
        ticket: Ticket,
        mut join: Join,
        options: JoinOptions,
        step: &mut Step,
    ) -> Result<(), ErrorCode> {
        let previous_id = self.admit(&join)?;
        if join.needs_offered_id() {
            let reply = self.offer_id(options.new_member_id, &join, step.now_ms)?;
            step.replies.push((ticket, Ok(reply)));
            return Ok(());
        }

        let has_id = !join.member_id.is_empty();
        // The ID is the member's key, so the stored join does not repeat it.
        let member_id =
            if has_id { std::mem::take(&mut join.member_id) } else { options.new_member_id };
        // Consumers often start together, and the delay saves a rebalance for each of them.
        let delay_ms = if self.has_members() { 0 } else { options.initial_delay_ms };
        let arrival = self.put_member(&member_id, previous_id.as_deref(), join, step);

        let was_leader = previous_id.as_ref() == Some(&self.leader);
        if self.can_keep_generation(&member_id, arrival) {
            let replaces_leader = was_leader && arrival == Arrival::Replacement;
            let reply = if replaces_leader && options.features.can_skip_assignment {
                // Only a client that knows that it leads watches the topics for new partitions.
                self.leader.clone_from(&member_id);
                GroupReply::ResumedAsLeader(self.joined(&member_id))
            } else {
                // This reply precedes the change of the leader below. An older client that replaces
                // the leader thus sees the old ID as the leader's, and computes no assignment.
                GroupReply::Joined(self.joined(&member_id))
            };
            step.durable_replies.push((ticket, Ok(reply)));
            // After a failover, the predecessor must stay fenced.
            if arrival == Arrival::Replacement && !mutants::is(Mutant::ReplacementNotStored) {
                step.must_store = true;
            }
        } else {
            // The rebalance interrupts all waiting requests, so this one starts to wait after it.
            self.start_rebalance(delay_ms, step);
            if let Some(member) = self.members.get_mut(&member_id) {
                member.waiting = Some(ticket);
            }
        }
        if was_leader {
            self.leader = member_id;
        }
        Ok(())
    }

    /// Stores a member under `member_id`. It keeps the assignment that it had under `previous_id`.
    fn put_member(
        &mut self,
        member_id: &str,
        previous_id: Option<&str>,
        join: Join,
        step: &mut Step,
    ) -> Arrival {
        let mut previous = previous_id.and_then(|id| self.members.remove(id)).unwrap_or_default();
        let arrival = if previous_id.is_some_and(|id| id != member_id) {
            Arrival::Replacement
        } else if previous.join.protocols == join.protocols {
            Arrival::Unchanged
        } else {
            Arrival::Changed
        };
        // A member has at most one waiting request, and every request needs a reply.
        let error = match arrival {
            Arrival::Replacement => ErrorCode::FencedInstanceId,
            Arrival::Changed | Arrival::Unchanged => ErrorCode::RebalanceInProgress,
        };
        previous.interrupt(error, step);

        self.offered_ids.remove(member_id);
        self.protocol_type.clone_from(&join.protocol_type);
        let member = Member { join, last_contact_ms: step.now_ms, ..previous };
        self.members.insert(member_id.to_owned(), member);
        arrival
    }

    /// Returns true if a member's join needs no rebalance.
    fn can_keep_generation(&self, member_id: &str, arrival: Arrival) -> bool {
        match (self.phase, arrival) {
            // Static membership exists so that a restart moves no partitions (KIP-345).
            (Phase::Stable, Arrival::Replacement) => self.select_protocol() == self.protocol,
            // The leader joins again when it has a reason for a new assignment, such as new partitions.
            (Phase::Stable, Arrival::Unchanged) => member_id != self.leader,
            // The member has missed the reply to its join.
            (Phase::Syncing { .. }, Arrival::Unchanged) => true,
            // While syncing, the leader computes an assignment that has the predecessor's ID.
            (Phase::Syncing { .. }, Arrival::Replacement)
            | (Phase::Joining { .. }, _)
            | (_, Arrival::Changed) => false,
        }
    }

    /// Validates a join. Returns the ID under which the client is a member already.
    fn admit(&self, join: &Join) -> Result<Option<String>, ErrorCode> {
        join.validate()?;
        let previous_id = match join.member_id.as_str() {
            "" => self.static_member(join.instance_id.as_ref()).cloned(),
            id if self.offered_ids.contains_key(id) && join.instance_id.is_none() => None,
            id => {
                self.check_id(id, join.instance_id.as_ref())?;
                Some(id.to_owned())
            }
        };
        let others = || {
            let others = self.members.iter().filter(|(id, _)| Some(*id) != previous_id.as_ref());
            others.map(|(_, member)| &member.join)
        };
        let is_shared =
            |(name, _): &(String, Bytes)| others().all(|other| other.metadata(name).is_some());
        let shares_protocol =
            join.protocols.iter().any(is_shared) || mutants::is(Mutant::AnyProtocolAdmitted);
        if !shares_protocol || others().any(|other| other.protocol_type != join.protocol_type) {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        let size = others().chain([join]).map(Join::size).sum::<usize>();
        if others().count() >= MAX_MEMBERS || size > MAX_METADATA_BYTES {
            return Err(ErrorCode::GroupMaxSizeReached);
        }
        Ok(previous_id)
    }

    /// Returns the member ID that currently has this `group.instance.id`.
    fn static_member(&self, instance_id: Option<&String>) -> Option<&String> {
        let instance_id = instance_id?;
        let mut members = self.members.iter();
        let (id, _) =
            members.find(|(_, member)| member.join.instance_id.as_ref() == Some(instance_id))?;
        Some(id)
    }

    /// Checks that `id` is a member, and that no successor has taken over its instance ID.
    fn check_id(&self, id: &str, instance_id: Option<&String>) -> Result<(), ErrorCode> {
        let fences = !mutants::is(Mutant::ReplacedInstanceNotFenced);
        match self.static_member(instance_id) {
            Some(current) if current != id && fences => Err(ErrorCode::FencedInstanceId),
            _ if self.members.contains_key(id) => Ok(()),
            _ => Err(ErrorCode::UnknownMemberId),
        }
    }

    /// Checks that the sender is a member of the current generation, and extends its session.
    fn contact(&mut self, sender: &MemberRef, now_ms: u64) -> Result<&mut Member, ErrorCode> {
        self.check_id(&sender.id, sender.instance_id.as_ref())?;
        if sender.generation != self.generation && !mutants::is(Mutant::OldGenerationAccepted) {
            return Err(ErrorCode::IllegalGeneration);
        }
        let member = self.members.get_mut(&sender.id).ok_or(ErrorCode::UnknownMemberId)?;
        member.last_contact_ms = now_ms;
        Ok(member)
    }

    pub(super) fn heartbeat(&mut self, sender: &MemberRef, now_ms: u64) -> Result<(), ErrorCode> {
        self.contact(sender, now_ms)?;
        match self.phase {
            Phase::Joining { .. } if mutants::is(Mutant::HeartbeatHidesRebalance) => Ok(()),
            Phase::Joining { .. } => Err(ErrorCode::RebalanceInProgress),
            Phase::Stable | Phase::Syncing { .. } => Ok(()),
        }
    }

    /// Members commit while a rebalance is prepared. A client outside the group may commit only
    /// while it is empty.
    pub(super) fn check_commit(
        &mut self,
        sender: &MemberRef,
        now_ms: u64,
    ) -> Result<(), ErrorCode> {
        let admits_outsider = !self.has_members() || mutants::is(Mutant::OutsiderCommits);
        if sender.generation < 0 && admits_outsider {
            return Ok(());
        }
        self.contact(sender, now_ms)?;
        match self.phase {
            Phase::Syncing { .. } if mutants::is(Mutant::CommitsBeforeAssignment) => Ok(()),
            Phase::Syncing { .. } => Err(ErrorCode::RebalanceInProgress),
            Phase::Stable | Phase::Joining { .. } => Ok(()),
        }
    }

    /// As in Kafka, a producer may commit in every phase, and need not name a member (KIP-447).
    pub(super) fn check_transactional_commit(
        &mut self,
        sender: &MemberRef,
        now_ms: u64,
    ) -> Result<(), ErrorCode> {
        if sender.is_anonymous() || (sender.generation < 0 && !self.has_members()) {
            return Ok(());
        }
        self.contact(sender, now_ms).map(drop)
    }

    /// Handles a sync. All members wait for the leader's, which has their assignments.
    pub(super) fn sync(
        &mut self,
        ticket: Ticket,
        sender: &MemberRef,
        assignments: Vec<(String, Bytes)>,
        expected: &ExpectedProtocol,
        step: &mut Step,
    ) -> Result<(), ErrorCode> {
        self.heartbeat(sender, step.now_ms)?;
        expected.check(&self.protocol_type, &self.protocol)?;
        let size: usize = assignments.iter().map(|(_, assignment)| assignment.len()).sum();
        if size > MAX_METADATA_BYTES {
            return Err(ErrorCode::GroupMaxSizeReached);
        }
        let member = self.contact(sender, step.now_ms)?;
        member.interrupt(ErrorCode::RebalanceInProgress, step);
        member.waiting = Some(ticket);
        if self.phase != Phase::Stable {
            if sender.id != self.leader && !mutants::is(Mutant::FollowerAssigns) {
                return Ok(());
            }
            let mut assignments = BTreeMap::from_iter(assignments);
            for (id, member) in &mut self.members {
                member.assignment = assignments.remove(id).unwrap_or_default();
            }
            self.phase = Phase::Stable;
            step.must_store = !mutants::is(Mutant::GenerationNotStored);
        }
        for member in self.members.values_mut() {
            if let Some(ticket) = member.waiting.take() {
                member.last_contact_ms = step.now_ms;
                let reply = Ok(GroupReply::Assigned(member.assignment.clone()));
                if mutants::is(Mutant::AssignsBeforeDurable) {
                    step.replies.push((ticket, reply));
                    continue;
                }
                step.durable_replies.push((ticket, reply));
            }
        }
        Ok(())
    }

    /// An administrator names a static member only by its instance ID.
    pub(super) fn leave(&mut self, member: &MemberRef, step: &mut Step) -> Result<(), ErrorCode> {
        let by_instance = self.static_member(member.instance_id.as_ref());
        let id = by_instance.filter(|_| member.id.is_empty()).unwrap_or(&member.id).clone();
        if self.offered_ids.remove(&id).is_none() {
            self.check_id(&id, member.instance_id.as_ref())?;
            self.remove(|other, _| other == id, step);
        }
        Ok(())
    }

    /// Removes the members that match, and starts a rebalance if there were any.
    fn remove(&mut self, matches: impl Fn(&str, &Member) -> bool, step: &mut Step) {
        let removed: Vec<_> =
            self.members.extract_if(.., |id, member| matches(id, member)).collect();
        let skips_rebalance = mutants::is(Mutant::RemovalWithoutRebalance) && self.has_members();
        if !removed.is_empty() && !skips_rebalance {
            self.start_rebalance(0, step);
        }
        for (_, mut member) in removed {
            member.interrupt(ErrorCode::UnknownMemberId, step);
        }
    }

    fn rebalance_deadline_ms(&self, now_ms: u64) -> u64 {
        let timeouts = self.members.values().map(|member| member.join.rebalance_timeout_ms);
        now_ms + timeouts.max().and_then(|longest| u64::try_from(longest).ok()).unwrap_or(0)
    }

    fn start_rebalance(&mut self, delay_ms: u64, step: &mut Step) {
        if matches!(self.phase, Phase::Joining { .. }) {
            return;
        }
        for member in self.members.values_mut() {
            member.interrupt(ErrorCode::RebalanceInProgress, step);
        }
        let deadline_ms = self.rebalance_deadline_ms(step.now_ms);
        let not_before_ms = deadline_ms.min(step.now_ms + delay_ms);
        self.phase = Phase::Joining { not_before_ms, deadline_ms };
    }

    pub(super) fn extend_timeouts(&mut self, pause_ms: u64) {
        for member in self.members.values_mut() {
            member.last_contact_ms += pause_ms;
        }
        if let Phase::Joining { deadline_ms, .. } | Phase::Syncing { deadline_ms } = &mut self.phase
        {
            *deadline_ms += pause_ms;
        }
    }

    /// Removes the members that have missed a deadline, and completes a join that is ready.
    pub(super) fn advance(&mut self, step: &mut Step) {
        self.offered_ids.retain(|_, expiry_ms| *expiry_ms > step.now_ms);
        self.remove_failed_members(step);

        let Phase::Joining { not_before_ms, deadline_ms } = self.phase else { return };
        if !self.has_members() {
            self.become_empty(step);
            return;
        }
        let joined = self.members.values().filter(|member| member.waiting.is_some()).count();
        let have_all_joined =
            joined == self.members.len() || mutants::is(Mutant::GenerationStartsEarly);
        let is_ready = have_all_joined && step.now_ms >= not_before_ms;
        // Only static members can still be missing at the deadline.
        let is_overdue = joined > 0 && step.now_ms >= deadline_ms;
        if is_ready || is_overdue {
            self.start_generation(step);
        }
    }

    /// A member with a waiting request cannot send heartbeats, so it never counts as failed.
    fn remove_failed_members(&mut self, step: &mut Step) {
        let now_ms = step.now_ms;
        let phase = self.phase;
        let is_late = |member: &Member| match phase {
            _ if mutants::is(Mutant::LateMemberKept) => false,
            // A static member keeps its partitions until its session expires.
            Phase::Joining { deadline_ms, .. } => {
                deadline_ms <= now_ms && member.join.instance_id.is_none()
            }
            Phase::Syncing { deadline_ms } => deadline_ms <= now_ms,
            Phase::Stable => false,
        };
        let has_expired = |member: &Member| {
            let expiry_ms = member.last_contact_ms + member.join.session_timeout_ms();
            expiry_ms <= now_ms && !mutants::is(Mutant::SessionNeverExpires)
        };
        let has_failed = |member: &Member| has_expired(member) || is_late(member);
        self.remove(|_, member| member.waiting.is_none() && has_failed(member), step);
    }

    /// Starts a generation without members.
    fn become_empty(&mut self, step: &mut Step) {
        *self = Self {
            generation: self.generation.saturating_add(1),
            protocol_type: std::mem::take(&mut self.protocol_type),
            empty_since_ms: step.now_ms,
            offered_ids: std::mem::take(&mut self.offered_ids),
            ..Self::default()
        };
        step.must_store = !mutants::is(Mutant::EmptyGroupNotStored);
    }

    /// Replies to the waiting joins. The leader stays the same if it is among them.
    fn start_generation(&mut self, step: &mut Step) {
        self.generation = self.generation.saturating_add(1);
        self.protocol = self.select_protocol();
        self.phase = Phase::Syncing {
            deadline_ms: self.rebalance_deadline_ms(step.now_ms).max(step.now_ms + 1),
        };
        let mut joined = Vec::new();
        for (id, member) in &mut self.members {
            if let Some(ticket) = member.waiting.take() {
                member.last_contact_ms = step.now_ms;
                joined.push((id.clone(), ticket));
            }
        }
        if let Some((first, _)) = joined.first()
            && joined.iter().all(|(id, _)| *id != self.leader)
        {
            self.leader.clone_from(first);
        }
        for (id, ticket) in joined {
            step.replies.push((ticket, Ok(GroupReply::Joined(self.joined(&id)))));
        }
    }

    /// Each member votes for its first protocol that all members support.
    fn select_protocol(&self) -> String {
        let joins = || self.members.values().map(|member| &member.join);
        let names = joins().take(1).flat_map(|join| &join.protocols).map(|(name, _)| name);
        let shared = names.filter(|name| joins().all(|join| join.metadata(name).is_some()));
        let mut votes: BTreeMap<_, usize> = shared.map(|name| (name, 0)).collect();
        for join in joins() {
            let mut preferences = join.protocols.iter().map(|(name, _)| name);
            if let Some(name) = preferences.find(|name| votes.contains_key(name)) {
                *votes.entry(name).or_default() += 1;
            }
        }
        let winner = votes.into_iter().max_by_key(|(_, count)| *count);
        winner.map(|(name, _)| name.clone()).unwrap_or_default()
    }

    fn joined(&self, id: &str) -> Joined {
        Joined {
            generation: self.generation,
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            member_id: id.to_owned(),
            members: if id == self.leader { self.describe().members } else { Vec::new() },
        }
    }

    pub(super) fn state(&self) -> State {
        match self.phase {
            Phase::Stable if self.has_members() => State::Stable,
            Phase::Stable => State::Empty,
            Phase::Joining { .. } => State::PreparingRebalance,
            Phase::Syncing { .. } => State::CompletingRebalance,
        }
    }

    pub(super) fn describe(&self) -> Description {
        let state = self.state();
        let members =
            self.members.iter().map(|(id, Member { join, assignment, .. })| MemberDescription {
                id: id.clone(),
                instance_id: join.instance_id.clone(),
                client_id: join.client_id.clone(),
                client_host: join.client_host.clone(),
                metadata: join.metadata(&self.protocol).cloned().unwrap_or_default(),
                assignment: if state == State::Stable { assignment.clone() } else { Bytes::new() },
            });
        Description {
            state,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            members: members.collect(),
        }
    }
}
