//! The coordinator's requests that commit, read and delete offsets, with and without transactions.

use super::offsets::offset_size;
use super::stored::{self, Key};
use super::transaction_ref::{Marker, TransactionRef};
use super::types::{
    Committed, Committer, FetchedOffsets, GroupReply, MemberRef, Offset, Partition,
};
use super::{Call, Coordinator, MAX_GROWN_STATE_BYTES, MAX_STATE_BYTES};
use crate::ErrorCode;
use crate::mutants::{self, Mutant};

impl Coordinator {
    pub(super) fn commit_without_epochs(
        &mut self,
        call: &Call<'_>,
        sender: &MemberRef,
        committed: Vec<(Partition, Committed)>,
    ) -> Result<(), ErrorCode> {
        let mut offsets = Vec::new();
        for (partition, committed) in committed {
            offsets.push((partition, Offset::without_leader_epoch(committed)));
        }
        self.commit(call, Committer::Client, sender, offsets)
    }

    pub(super) fn commit_as(
        &mut self,
        call: &Call<'_>,
        committer: Committer,
        sender: &MemberRef,
        offsets: Vec<(Partition, Offset)>,
    ) -> Result<(), ErrorCode> {
        if let Committer::Producer { id, epoch } = committer {
            let group = self.groups.get(call.name).ok_or(ErrorCode::InvalidTxnState)?;
            group.transactions.check_open(id, epoch)?;
        }
        if sender.generation >= 0 && self.existing(call.name).is_none() {
            return Err(ErrorCode::GroupIdNotFound);
        }
        self.commit(call, committer, sender, offsets)
    }

    fn commit(
        &mut self,
        call: &Call<'_>,
        committer: Committer,
        sender: &MemberRef,
        mut offsets: Vec<(Partition, Offset)>,
    ) -> Result<(), ErrorCode> {
        self.step(call.name, call.now_ms, |members, _| {
            members.check_commit(committer, sender, &offsets, &call.environment, call.now_ms)
        })?;
        self.check_capacity(call, committer, &offsets)?;
        for (_, offset) in &mut offsets {
            offset.committed.at_ms = call.now_ms;
        }
        let records = self.change(call.name, |group| {
            if let Committer::Producer { id, .. } = committer {
                return group.transactions.add(id, offsets);
            }
            let mut records = Vec::new();
            for (partition, offset) in offsets {
                records.push((Key::Offset(partition.clone()), stored::encode_offset(&offset)));
                records.extend(group.transactions.supersede(&partition));
            }
            records
        });
        let mut replies = vec![(call.ticket, Ok(GroupReply::Done))];
        if mutants::is(Mutant::CommitsBeforeDurable) {
            self.replies.append(&mut replies);
        }
        self.write(call.name, records, replies);
        Ok(())
    }

    fn check_capacity(
        &self,
        call: &Call<'_>,
        committer: Committer,
        offsets: &[(Partition, Offset)],
    ) -> Result<(), ErrorCode> {
        let sizes = offsets.iter().map(|(partition, offset)| offset_size(partition, offset));
        let size: usize = sizes.sum();
        let growth = self.groups.get(call.name).map_or(size, |group| group.offsets.growth(offsets));
        // A full coordinator still accepts the commits of existing consumers, which add nothing.
        let exceeds_limit = growth > 0 && self.bytes + growth > MAX_STATE_BYTES;
        let is_pending = matches!(committer, Committer::Producer { .. });
        if exceeds_limit || (is_pending && self.bytes + size > MAX_GROWN_STATE_BYTES) {
            return Err(ErrorCode::InvalidCommitOffsetSize);
        }
        Ok(())
    }

    pub(super) fn offsets_without_epochs(&self, call: &Call<'_>) -> GroupReply {
        let mut committed = Vec::new();
        if let Some(group) = self.existing(call.name) {
            // The sender may not have learned yet that all brokers support transactions.
            if group.offsets.has_unstable() {
                return GroupReply::FetchedOffsets(group.offsets.fetch());
            }
            for (partition, offset) in group.offsets.iter() {
                committed.push((partition.clone(), offset.committed.clone()));
            }
        }
        GroupReply::Offsets(committed)
    }

    pub(super) fn fetch_offsets(
        &self,
        call: &Call<'_>,
        sender: Option<&MemberRef>,
    ) -> Result<GroupReply, ErrorCode> {
        let Some(group) = self.existing(call.name) else {
            return Ok(GroupReply::FetchedOffsets(FetchedOffsets::default()));
        };
        group.members.check_fetch(sender)?;
        Ok(GroupReply::FetchedOffsets(group.offsets.fetch()))
    }

    pub(super) fn delete_offsets(
        &mut self,
        call: &Call<'_>,
        mut partitions: Vec<Partition>,
    ) -> Result<(), ErrorCode> {
        let group = self.existing(call.name).ok_or(ErrorCode::GroupIdNotFound)?;
        let in_use = group.members.topics_in_use(&partitions, &call.environment)?;
        partitions.retain(|(topic, _)| !in_use.contains(topic));
        let records = self.change(call.name, |group| {
            let mut records = Vec::new();
            for partition in partitions {
                records.extend(group.transactions.supersede(&partition));
                records.push(Key::Offset(partition).tombstone());
            }
            records
        });
        self.write_and_reply(call, records, GroupReply::DeletedOffsets(in_use));
        Ok(())
    }

    /// Returns false if a producer would need memory that the coordinator does not have.
    fn can_track(&self, name: &str, producer_id: i64) -> bool {
        self.bytes < MAX_GROWN_STATE_BYTES
            || self.groups.get(name).is_some_and(|group| group.transactions.knows(producer_id))
    }

    pub(super) fn open_transaction(
        &mut self,
        call: &Call<'_>,
        id: TransactionRef,
    ) -> Result<(), ErrorCode> {
        if !self.can_track(call.name, id.producer_id) {
            return Err(ErrorCode::InvalidCommitOffsetSize);
        }
        let records = self.change(call.name, |group| group.transactions.open(id))?;
        self.write_and_reply(call, records, GroupReply::Done);
        Ok(())
    }

    pub(super) fn end_transaction(&mut self, call: &Call<'_>, id: TransactionRef, marker: Marker) {
        let mut records = Vec::new();
        if self.can_track(call.name, id.producer_id) {
            records =
                self.change(call.name, |group| group.transactions.end(id, marker, call.now_ms));
        }
        self.write_and_reply(call, records, GroupReply::Done);
    }

    pub(super) fn list_transactions(&self) -> GroupReply {
        let mut open = Vec::new();
        for (name, group) in &self.groups {
            open.extend(group.transactions.open_ones().map(|id| (name.clone(), id)));
        }
        GroupReply::Transactions(open)
    }

    /// Drops what the coordinator knows of the transactions that ended before `before_ms`.
    pub fn forget_transactions(&mut self, before_ms: u64) {
        self.change_all(|group| group.transactions.forget(before_ms));
    }
}
