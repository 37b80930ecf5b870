//! Leader epochs (KIP-320), with which clients discard outdated metadata.
//!
//! A client ignores every leader whose epoch is below the highest that it has seen. librdkafka keeps
//! that epoch when a topic is re-created or restored, and the Java client also takes it from offsets
//! that were copied from Kafka. A Raft term starts low in all of these cases. The epoch is therefore
//! the second in which the topic was created or restored, plus the terms since.
//!
//! **Invariant:** no epoch exceeds the current second, so the epochs of a name never decrease.
//!
//! A partition without a leader has no epoch: the term of a failed candidate could hide a leader that is
//! still working.
//!
//! A missing epoch makes most clients forget theirs, but older releases of librdkafka 2 treat it as
//! outdated. Release 0.3.0 reports none, so the epochs start only when a rollback is no longer possible.

use broker_core::directory::{PartitionHandle, TopicHandle};
use broker_core::features::Feature;
use broker_core::topics::leader::Leader;
use kafka::{Error, ErrorCode};

use crate::client::Client;

pub(crate) const NO_EPOCH: i32 = -1;
/// Epochs count the seconds from the start of 2020, which an `i32` can hold until 2088.
const ORIGIN_MS: u64 = 1_577_836_800_000;
/// The term of a group's first election.
const FIRST_TERM: u64 = 2;

fn epoch_at(time_ms: u64) -> i32 {
    i32::try_from(time_ms.saturating_sub(ORIGIN_MS) / 1_000).unwrap_or(i32::MAX)
}

fn first_epoch(topic: &TopicHandle) -> i32 {
    // A restore keeps the creation time, but numbers later groups from its own time. Only those have
    // an epoch, because the terms of the restored partitions are out of range.
    let created_ms = topic.entry.created_ms;
    let mut groups = topic.partitions.iter().map(|partition| partition.id().0);
    epoch_at(groups.find(|group| *group > created_ms).unwrap_or(created_ms))
}

/// Returns `None` after a forced recovery, which raises the term beyond the range of an epoch.
fn unlimited_epoch(topic: &TopicHandle, leader: Leader) -> Option<i32> {
    let later_terms = i32::try_from(leader.term?.0.saturating_sub(FIRST_TERM)).ok()?;
    first_epoch(topic).checked_add(later_terms)
}

impl Client {
    pub(crate) fn leader_epoch(&self, topic: &TopicHandle, leader: Leader) -> i32 {
        if !self.broker().node.directory().supports(Feature::LeaderEpochs) {
            return NO_EPOCH;
        }
        unlimited_epoch(topic, leader).map_or(NO_EPOCH, |epoch| epoch.min(self.epoch_limit()))
    }

    fn epoch_limit(&self) -> i32 {
        epoch_at(self.broker().node.now_ms())
    }

    /// Checks the `current_leader_epoch` of a request, if this broker leads the partition.
    pub(crate) fn check_leader_epoch(
        &self,
        topic: &TopicHandle,
        partition: &PartitionHandle,
        requested: i32,
    ) -> Result<(), Error> {
        // librdkafka sends 0 if its metadata has no epoch, as that of release 0.3.0.
        if requested <= 0 {
            return Ok(());
        }
        let broker = self.broker();
        let leader = broker.topics.local_leader(partition);
        let this_broker = leader.filter(|leader| leader.node == broker.node.id());
        match this_broker.and_then(|leader| unlimited_epoch(topic, leader)) {
            Some(current) if requested > current => Err(ErrorCode::UnknownLeaderEpoch.into()),
            // An epoch that the limit holds back changes every second, under the same leader.
            Some(current) if requested < current && current <= self.epoch_limit() => {
                Err(ErrorCode::FencedLeaderEpoch.into())
            }
            _ => Ok(()),
        }
    }

    /// Returns the epoch to report with a committed offset. It omits one that the partition is not known
    /// to have reached, because the Java consumer would wait for a leader with that epoch.
    pub(crate) fn committed_epoch(&self, topic: &TopicHandle, index: i32, stored: i32) -> i32 {
        let partition = topic.partition(index.cast_unsigned()).ok();
        let leader = partition.and_then(|partition| self.broker().topics.local_leader(partition));
        let current = leader.and_then(|leader| unlimited_epoch(topic, leader));
        if stored > current.unwrap_or_else(|| first_epoch(topic)) { NO_EPOCH } else { stored }
    }
}
