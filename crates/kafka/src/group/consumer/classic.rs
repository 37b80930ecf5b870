//! The members of the classic protocol in a group of the consumer type, and the change of the type.
//!
//! Such a member never leads. Its generation is its epoch, its join reports the partitions that it owns,
//! and its sync returns its assignment. The error `REBALANCE_IN_PROGRESS` makes it take the next step.

use bytes::Bytes;

use super::member::{Member, Profile};
use super::subscription::Subscription;
use super::types::{PartitionSet, TopicAssignment, TopicPartition};
use super::{ConsumerGroup, Environment, Header, MAX_PROFILE_BYTES};
use crate::ErrorCode;
use crate::group::embedded::{CONSUMER_PROTOCOL_TYPE, ClassicAssignment, NamedPartitions};
use crate::group::membership::{ClassicMember, Membership};
use crate::group::topics::Topics;
use crate::group::types::{ExpectedProtocol, Join, Joined, MemberRef};

/// The clients' own assignors. They work without the user data that some clients add to an assignment.
const STANDARD_ASSIGNORS: [&str; 4] = ["range", "roundrobin", "sticky", "cooperative-sticky"];

/// Omits the partitions that do not exist.
pub(super) fn resolve(named: &[NamedPartitions], topics: &dyn Topics) -> PartitionSet {
    let mut partitions = PartitionSet::new();
    for NamedPartitions { topic, partitions: numbers, .. } in named {
        let Some(topic) = topics.by_name(topic) else { continue };
        for &number in numbers {
            if (0..topic.partition_count.cast_signed()).contains(&number) {
                partitions.insert(TopicPartition { topic: topic.id, number });
            }
        }
    }
    partitions
}

/// Returns the profile of a classic consumer, and the partitions that it owned when it sent `join`.
fn read_join(
    join: Join,
    prefixes: Vec<String>,
    topics: &dyn Topics,
) -> Option<(Profile, PartitionSet)> {
    let embedded = join.subscription()?;
    let owned = resolve(&embedded.owned_partitions, topics);
    let timeout_ms = if join.rebalance_timeout_ms > 0 {
        join.rebalance_timeout_ms
    } else {
        join.session_timeout_ms
    };
    let profile = Profile {
        instance_id: join.instance_id.clone(),
        rack_id: embedded.rack_id.filter(|rack_id| !rack_id.is_empty()),
        client_id: join.client_id.clone(),
        client_host: join.client_host.clone(),
        rebalance_timeout_ms: timeout_ms.unsigned_abs(),
        assignor: None,
        subscription: Subscription {
            names: embedded.topics.into(),
            pattern: String::new(),
            prefixes: prefixes.into(),
        },
        classic: Some(join),
    };
    Some((profile, owned))
}

/// Returns `None` for a member that only its own leader can assign partitions to.
fn import_member(
    classic: ClassicMember,
    group: &Membership,
    topics: &dyn Topics,
) -> Option<(String, Member)> {
    let assignment = ClassicAssignment::decode(&classic.assignment)?;
    if assignment.has_user_data && !STANDARD_ASSIGNORS.contains(&group.protocol.as_str()) {
        return None;
    }
    let assigned = resolve(&assignment.topics, topics);
    // The member gets further partitions only after a join, which has the prefixes of its token.
    let (profile, owned) = read_join(classic.join, Vec::new(), topics)?;
    let epoch = group.generation;
    let grant = |partition: &TopicPartition| (*partition, epoch);
    let member = Member {
        profile,
        epoch,
        previous_epoch: epoch,
        assigned: assigned.iter().map(grant).collect(),
        // Between the two rounds of a cooperative rebalance, no assignment has these partitions.
        revoking: owned.difference(&assigned).map(grant).collect(),
        ..Member::default()
    };
    Some((classic.id, member))
}

/// The member's preferred assignor, which the replies name although the coordinator assigns.
fn protocol_name(member: &Member) -> &str {
    let preferred = member.profile.classic.as_ref().and_then(|join| join.protocols.first());
    preferred.map_or("", |(name, _)| name)
}

impl ConsumerGroup {
    /// Takes over the members of a classic group with their partitions.
    pub(in crate::group) fn from_classic(
        classic: &Membership,
        environment: &Environment<'_>,
        now_ms: u64,
    ) -> Result<Self, ErrorCode> {
        let topics = environment.topics()?;
        let epoch = classic.generation.max(1);
        let mut group = Self {
            header: Header { epoch, empty_since_ms: 0 },
            target_epoch: epoch,
            is_header_changed: true,
            ..Self::default()
        };
        let mut profile_bytes = 0;
        let mut bytes = 0;
        for exported in classic.export_members() {
            // As in Kafka, this is the error for a group that cannot change its type.
            let (id, mut member) =
                import_member(exported, classic, topics).ok_or(ErrorCode::GroupIdNotFound)?;
            // A member sends no heartbeats while its join waits, so each gets a full session.
            member.resume(now_ms);
            profile_bytes += member.profile.size();
            bytes += member.size();
            if profile_bytes > MAX_PROFILE_BYTES || bytes > environment.free_bytes {
                return Err(ErrorCode::GroupMaxSizeReached);
            }
            group.changed_members.insert(id.clone());
            group.members.insert(id, member);
        }
        Ok(group)
    }

    /// Returns the generation and the members of a classic group that can continue this one. That needs
    /// a common epoch, because a member of another generation would drop its partitions uncommitted.
    pub(in crate::group) fn to_classic(
        &self,
        environment: &Environment<'_>,
    ) -> Option<(i32, Vec<ClassicMember>)> {
        let epoch = self.members.values().next()?.epoch;
        if !self.members.values().all(|member| member.is_classic() && member.epoch == epoch) {
            return None;
        }
        let topics = environment.topics().ok()?;
        let mut members = Vec::new();
        for (id, member) in &self.members {
            let held = member.held();
            members.push(ClassicMember {
                id: id.clone(),
                join: member.profile.classic.clone()?,
                assignment: TopicAssignment::encode_classic(TopicAssignment::all(&held, topics)),
                last_contact_ms: member.last_contact_ms,
            });
        }
        Some((epoch, members))
    }

    /// The classic members must share an assignor, so that the group can become classic again.
    pub(in crate::group) fn check_classic_protocols(&self, join: &Join) -> Result<(), ErrorCode> {
        join.validate()?;
        let replaced = self.static_member(join.instance_id.as_ref()).unwrap_or(&join.member_id);
        let is_shared = |(name, _): &(String, Bytes)| {
            let others = self.members.iter().filter(|(id, _)| *id != replaced);
            let mut joins = others.filter_map(|(_, member)| member.profile.classic.as_ref());
            joins.all(|other| other.metadata(name).is_some())
        };
        if join.subscription().is_none() || !join.protocols.iter().any(is_shared) {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        Ok(())
    }

    pub(in crate::group) fn check_classic_id(
        &self,
        id: &str,
        instance_id: Option<&String>,
    ) -> Result<(), ErrorCode> {
        let member = self.member(id, instance_id)?;
        if member.is_classic() { Ok(()) } else { Err(ErrorCode::UnknownMemberId) }
    }

    /// Checks that the sender is a classic member in its current epoch, and extends its session.
    fn contact(&mut self, sender: &MemberRef, now_ms: u64) -> Result<&mut Member, ErrorCode> {
        self.check_classic_id(&sender.id, sender.instance_id.as_ref())?;
        let member = self.members.get_mut(&sender.id).ok_or(ErrorCode::UnknownMemberId)?;
        if sender.generation != member.epoch {
            return Err(ErrorCode::IllegalGeneration);
        }
        member.last_contact_ms = now_ms;
        Ok(member)
    }

    pub(in crate::group) fn classic_join(
        &mut self,
        member_id: String,
        join: Join,
        prefixes: Vec<String>,
        environment: &Environment<'_>,
        now_ms: u64,
    ) -> Result<Joined, ErrorCode> {
        let (profile, owned) = read_join(join, prefixes, environment.topics()?)
            .ok_or(ErrorCode::InconsistentGroupProtocol)?;
        self.put(&member_id, profile, environment, now_ms)?;
        self.update_target(&member_id, environment, now_ms)?;
        self.reconcile(&member_id, Some(&owned), now_ms);

        let member = self.members.get_mut(&member_id).ok_or(ErrorCode::UnknownMemberId)?;
        // The member must now sync.
        member.start_deadline(now_ms);
        Ok(Joined {
            generation: member.epoch,
            protocol: protocol_name(member).to_owned(),
            member_id,
            ..Joined::default()
        })
    }

    pub(in crate::group) fn classic_sync(
        &mut self,
        sender: &MemberRef,
        expected: &ExpectedProtocol,
        environment: &Environment<'_>,
        now_ms: u64,
    ) -> Result<Bytes, ErrorCode> {
        let topics = environment.topics()?;
        let member = self.contact(sender, now_ms)?;
        // The member may have joined while the group was classic, and agreed on any of its assignors.
        let is_supported = |name: &&String| {
            member.profile.classic.as_ref().is_some_and(|join| join.metadata(name).is_some())
        };
        let name = expected.name.as_ref().filter(is_supported).map_or("", String::as_str);
        expected.check(CONSUMER_PROTOCOL_TYPE, name)?;
        member.deadline_ms = None;
        Ok(TopicAssignment::encode_classic(TopicAssignment::all(member.assigned.keys(), topics)))
    }

    pub(in crate::group) fn classic_heartbeat(
        &mut self,
        sender: &MemberRef,
        environment: &Environment<'_>,
        now_ms: u64,
    ) -> Result<(), ErrorCode> {
        self.contact(sender, now_ms)?;
        self.update_target(&sender.id, environment, now_ms)?;
        let member = self.member(&sender.id, None)?;
        // A rebalance stops an eager consumer, so it waits until all of its new partitions are free.
        let must_join = member.epoch != self.target_epoch
            || !member.revoking.is_empty()
            || (!member.is_reconciled(self.target_epoch)
                && member.missing().all(|partition| self.is_free(partition)));
        if !must_join {
            return Ok(());
        }
        let member = self.contact(sender, now_ms)?;
        if member.deadline_ms.is_none() {
            member.start_deadline(now_ms);
        }
        Err(ErrorCode::RebalanceInProgress)
    }
}
