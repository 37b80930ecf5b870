//! One member of a group of the consumer type, and its steps towards its target assignment.
//!
//! A member first gives up the partitions that its target lacks. It then moves to the epoch of the
//! target, and gets each further partition as soon as the previous owner has given it up.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::assignors::Assignor;
use super::subscription::Subscription;
use super::types::{ConsumerHeartbeat, PAUSE_EPOCH, PartitionSet, TopicPartition};
use crate::ErrorCode;
use crate::group::membership::MEMBER_BYTES;
use crate::group::types::Join;
use crate::mutants::{self, Mutant};

/// The memory of one entry in a set of partitions.
pub(super) const PARTITION_BYTES: usize = 48;

/// Partitions with the epoch in which the member got each.
pub(super) type Grants = BTreeMap<TopicPartition, i32>;

/// The settings that a member's client has stated. Its encoding is part of the stored format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Profile {
    pub(super) instance_id: Option<String>,
    pub(super) rack_id: Option<String>,
    pub(super) client_id: String,
    pub(super) client_host: String,
    pub(super) rebalance_timeout_ms: u32,
    pub(super) assignor: Option<Assignor>,
    pub(super) subscription: Subscription,
    /// The last join of a member that uses the classic protocol.
    pub(super) classic: Option<Join>,
}

impl Profile {
    /// Takes the fields that a heartbeat has.
    pub(super) fn update(&mut self, request: &ConsumerHeartbeat) {
        self.client_id.clone_from(&request.client_id);
        self.client_host.clone_from(&request.client_host);
        self.subscription.prefixes = request.topic_prefixes.clone().into();
        if request.instance_id.is_some() {
            self.instance_id.clone_from(&request.instance_id);
        }
        if request.rack_id.is_some() {
            self.rack_id.clone_from(&request.rack_id);
        }
        if let Some(timeout_ms) = request.rebalance_timeout_ms {
            self.rebalance_timeout_ms = timeout_ms;
        }
        if request.assignor.is_some() {
            self.assignor = request.assignor;
        }
        if let Some(names) = &request.topic_names {
            self.subscription.names = names.clone().into();
        }
        if let Some(pattern) = &request.pattern {
            self.subscription.pattern.clone_from(pattern);
        }
    }

    pub(super) fn size(&self) -> usize {
        let rack = self.rack_id.as_ref().map_or(0, String::len);
        let join = self.classic.as_ref().map_or(0, Join::size);
        MEMBER_BYTES + self.client_id.len() + rack + self.subscription.size() + join
    }
}

/// Its encoding is part of the stored format.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Member {
    pub(super) profile: Profile,
    pub(super) epoch: i32,
    /// The epoch that the client still uses if it has missed the reply with the current one.
    pub(super) previous_epoch: i32,
    pub(super) assigned: Grants,
    /// The partitions that the member must give up. It still owns them until it confirms that.
    pub(super) revoking: Grants,
    #[serde(skip)]
    pub(super) target: PartitionSet,
    #[serde(skip)]
    pub(super) last_contact_ms: u64,
    /// The time by which the member must take its next step in a rebalance.
    #[serde(skip)]
    pub(super) deadline_ms: Option<u64>,
}

impl Member {
    pub(super) const fn is_classic(&self) -> bool {
        self.profile.classic.is_some()
    }

    pub(super) fn size(&self) -> usize {
        // The member will also be assigned the rest of its target.
        let assigned = self.assigned.len().max(self.target.len());
        let partitions = self.target.len() + assigned + self.revoking.len();
        self.profile.size() + partitions * PARTITION_BYTES
    }

    /// Prepares a member that was loaded, or taken over from a classic group.
    pub(super) fn resume(&mut self, now_ms: u64) {
        self.target = self.assigned.keys().copied().collect();
        self.last_contact_ms = now_ms;
        if !self.revoking.is_empty() {
            self.start_deadline(now_ms);
        }
    }

    pub(super) fn start_deadline(&mut self, now_ms: u64) {
        self.deadline_ms = Some(now_ms + u64::from(self.profile.rebalance_timeout_ms));
    }

    pub(super) fn has_failed(&self, consumer_session_ms: u64, now_ms: u64) -> bool {
        let classic = self.profile.classic.as_ref();
        let session_ms = classic.map_or(consumer_session_ms, Join::session_timeout_ms);
        let is_late = self.deadline_ms.is_some_and(|deadline_ms| deadline_ms <= now_ms);
        is_late || self.last_contact_ms + session_ms <= now_ms
    }

    /// Returns the epoch in which the member got a partition, if it may still own it.
    pub(super) fn grant_epoch(&self, partition: &TopicPartition) -> Option<i32> {
        let revoking = self.revoking.get(partition);
        let revoking = revoking.filter(|_| !mutants::is(Mutant::AssignsUnreleasedPartition));
        self.assigned.get(partition).or(revoking).copied()
    }

    /// Returns the partitions that the member may still own.
    pub(super) fn held(&self) -> PartitionSet {
        self.assigned.keys().chain(self.revoking.keys()).copied().collect()
    }

    /// The target changes only with the epoch, and a member of that epoch has nothing beyond it.
    pub(super) fn is_reconciled(&self, target_epoch: i32) -> bool {
        self.epoch == target_epoch
            && self.revoking.is_empty()
            && self.assigned.len() == self.target.len()
    }

    /// Returns the partitions of its target that the member does not have yet.
    pub(super) fn missing(&self) -> impl Iterator<Item = &TopicPartition> {
        self.target.iter().filter(|partition| !self.assigned.contains_key(partition))
    }

    /// Checks the epoch of a heartbeat that neither joins nor leaves.
    pub(super) fn check_epoch(&self, request: &ConsumerHeartbeat) -> Result<(), ErrorCode> {
        let owns_only_its_partitions = |owned: &PartitionSet| {
            owned.iter().all(|partition| self.grant_epoch(partition).is_some())
        };
        let has_missed_reply = request.epoch == self.previous_epoch
            && request.owned.as_ref().is_some_and(owns_only_its_partitions);
        if request.epoch == self.epoch || has_missed_reply {
            Ok(())
        } else {
            Err(ErrorCode::FencedMemberEpoch)
        }
    }

    /// Records that a static member has stopped, and owns nothing.
    pub(super) fn pause(&mut self, now_ms: u64) {
        self.epoch = PAUSE_EPOCH;
        self.previous_epoch = PAUSE_EPOCH;
        self.revoking.clear();
        self.deadline_ms = None;
        self.last_contact_ms = now_ms;
    }

    /// Takes the next step towards the target. `owned` is the client's report, if it has sent one.
    /// `is_free` tells whether no other member may own a partition. Returns true if anything has changed.
    pub(super) fn reconcile(
        &mut self,
        target_epoch: i32,
        owned: Option<&PartitionSet>,
        is_free: impl Fn(&TopicPartition) -> bool,
        now_ms: u64,
    ) -> bool {
        let may_own_any = |grants: &Grants| {
            grants.keys().any(|partition| owned.is_none_or(|owned| owned.contains(partition)))
        };
        if self.is_reconciled(target_epoch) || may_own_any(&self.revoking) {
            return false;
        }
        let has_released = !self.revoking.is_empty();
        self.deadline_ms = None;

        let target = &self.target;
        self.revoking =
            self.assigned.extract_if(.., |partition, _| !target.contains(partition)).collect();
        if may_own_any(&self.revoking) {
            // The new epoch fences the member's late commits in the partitions that it has released.
            if has_released {
                self.epoch = target_epoch.min(self.epoch.saturating_add(1));
            }
            self.start_deadline(now_ms);
            return true;
        }
        let has_lost = !self.revoking.is_empty();
        self.revoking.clear();

        let granted: Vec<_> = self.missing().copied().filter(is_free).collect();
        let has_changed =
            has_released || has_lost || self.epoch != target_epoch || !granted.is_empty();
        self.epoch = target_epoch;
        self.assigned.extend(granted.into_iter().map(|partition| (partition, target_epoch)));
        has_changed
    }
}
