//! The coordinator of some consumer groups, as a state machine without I/O.
//!
//! The caller [loads](Coordinator::load) the stored records, passes in requests and time, and
//! executes the [writes](Coordinator::take_writes) in order. If a write fails, it discards the
//! coordinator and loads a new one.
//!
//! **Invariant:** no reply shows an offset or an assignment before it is durable.
//! **Invariant:** every request gets exactly one reply.

pub mod conversions;
mod membership;
mod stored;
#[cfg(test)]
mod tests;
mod transaction_ref;
mod types;

use std::collections::{BTreeMap, BTreeSet};

use crate::ErrorCode;
use crate::mutants::{self, Mutant};
use membership::{JoinOptions, Membership, Step};
pub use stored::{StoredRecord, UnknownFormat};
pub use transaction_ref::{Marker, TransactionRef};
pub use types::{
    Committed, Description, GroupReply, GroupRequest, Join, Joined, MemberDescription, MemberRef,
    Outcome, Partition, State,
};

/// Maximum length of a group ID and of a `group.instance.id`.
pub const MAX_NAME_BYTES: usize = 255;
/// Maximum length of the metadata of a committed offset.
pub const MAX_OFFSET_METADATA_BYTES: usize = 4_096;
/// The size at which a coordinator accepts no new members and no offsets of new partitions.
const MAX_STATE_BYTES: usize = 32 << 20;
/// The memory of a group or an offset besides its texts.
const ENTRY_BYTES: usize = 256;
const MAX_RECORDS_PER_WRITE: usize = 1_000;

/// Identifies a request until it has its reply.
pub type Ticket = u64;

/// Records to store atomically. If there are none, the write only waits for the earlier ones.
#[derive(Debug)]
pub struct Write {
    records: Vec<StoredRecord>,
    replies: Vec<(Ticket, Outcome)>,
}

impl Write {
    #[must_use]
    pub fn records(&self) -> &[StoredRecord] {
        &self.records
    }
}

#[derive(Debug, Default)]
struct Group {
    membership: Membership,
    offsets: BTreeMap<Partition, Committed>,
    offset_bytes: usize,
}

impl Group {
    fn exists(&self) -> bool {
        self.membership.is_used() || !self.offsets.is_empty()
    }

    fn size(&self, name: &str) -> usize {
        ENTRY_BYTES + name.len() + self.offset_bytes + self.membership.size()
    }

    /// `None` deletes the offset.
    fn set_offset(&mut self, partition: Partition, committed: Option<Committed>) {
        if let Some(previous) = self.offsets.remove(&partition) {
            self.offset_bytes -= offset_size(&partition, &previous);
        }
        if let Some(committed) = committed {
            self.offset_bytes += offset_size(&partition, &committed);
            self.offsets.insert(partition, committed);
        }
    }

    /// Returns the records that delete the offsets and then the group.
    fn deletion(&self, name: &str) -> Vec<StoredRecord> {
        let keys = self.offsets.keys().map(Some).chain([None]);
        keys.map(|partition| (stored::key(name, partition), Vec::new())).collect()
    }
}

fn offset_size((topic, _): &Partition, committed: &Committed) -> usize {
    ENTRY_BYTES + topic.len() + committed.metadata.len()
}

/// The state of the groups that one broker coordinates.
#[derive(Debug, Default)]
pub struct Coordinator {
    /// Distinguishes the member IDs of this coordinator from those of all others.
    id_seed: u64,
    initial_delay_ms: u64,
    groups: BTreeMap<String, Group>,
    /// The groups that have timers.
    active: BTreeSet<String>,
    bytes: usize,
    replies: Vec<(Ticket, Outcome)>,
    writes: Vec<Write>,
}

impl Coordinator {
    /// `id_seed` must be random. An empty group waits `initial_delay_ms` for further members before
    /// its first rebalance.
    #[must_use]
    pub fn new(id_seed: u64, initial_delay_ms: u64) -> Self {
        Self { id_seed, initial_delay_ms, ..Self::default() }
    }

    /// Applies a stored record. Load all of them in order before the first request.
    pub fn load(&mut self, key: &str, value: &[u8], now_ms: u64) -> Result<(), UnknownFormat> {
        let (name, partition) = stored::parse_key(key)?;
        self.change(name, now_ms, |group, _| {
            if let Some(partition) = partition {
                group.set_offset(partition, stored::decode(value)?);
            } else {
                group.membership = stored::decode(value)?.unwrap_or_default();
                group.membership.restart_sessions(now_ms);
            }
            Ok(())
        })
    }

    /// Starts a request for the group `name`. The ticket must be new.
    pub fn handle(&mut self, ticket: Ticket, name: &str, request: GroupRequest, now_ms: u64) {
        let outcome = match request {
            GroupRequest::List => Ok(Some(self.list())),
            _ if !(1..=MAX_NAME_BYTES).contains(&name.len()) => Err(ErrorCode::InvalidGroupId),
            request => self.handle_for_group(ticket, name, request, now_ms),
        };
        if let Some(outcome) = outcome.transpose() {
            self.replies.push((ticket, outcome));
        }
    }

    fn list(&self) -> GroupReply {
        let existing = self.groups.iter().filter(|(_, group)| group.exists());
        let entries =
            existing.map(|(name, group)| (name.clone(), group.membership.protocol_type.clone()));
        GroupReply::Listed(entries.collect())
    }

    /// Returns `None` if the reply is left to a step or a write.
    fn handle_for_group(
        &mut self,
        ticket: Ticket,
        name: &str,
        request: GroupRequest,
        now_ms: u64,
    ) -> Result<Option<GroupReply>, ErrorCode> {
        let group = self.groups.get(name).filter(|group| group.exists());
        match request {
            GroupRequest::Join(join) => self.join(ticket, name, *join, now_ms)?,
            GroupRequest::Sync(sender, assignments) => {
                self.step(name, now_ms, |membership, step| {
                    membership.sync(ticket, &sender, assignments, step)
                })?;
            }
            GroupRequest::Heartbeat(sender) => {
                self.step(name, now_ms, |membership, _| membership.heartbeat(&sender, now_ms))?;
                return Ok(Some(GroupReply::Done));
            }
            GroupRequest::Leave(members) => self.leave(ticket, name, members, now_ms),
            GroupRequest::Commit(sender, offsets) => {
                self.commit(ticket, name, &sender, offsets, now_ms)?;
            }
            GroupRequest::Offsets => {
                let offsets = group.map(|group| group.offsets.clone()).unwrap_or_default();
                return Ok(Some(GroupReply::Offsets(offsets.into_iter().collect())));
            }
            GroupRequest::Describe | GroupRequest::List => {
                let description =
                    group.map(|group| group.membership.describe()).unwrap_or_default();
                // The description shows assignments, so it waits until earlier writes are durable.
                self.write(Vec::new(), vec![(ticket, Ok(GroupReply::Described(description)))]);
            }
            GroupRequest::Delete => {
                let group = group.ok_or(ErrorCode::GroupIdNotFound)?;
                if group.membership.has_members() && !mutants::is(Mutant::DeletesActiveGroup) {
                    return Err(ErrorCode::NonEmptyGroup);
                }
                self.write(group.deletion(name), vec![(ticket, Ok(GroupReply::Done))]);
            }
        }
        Ok(None)
    }

    fn leave(&mut self, ticket: Ticket, name: &str, members: Vec<MemberRef>, now_ms: u64) {
        self.step(name, now_ms, |membership, step| {
            let mut results = Vec::new();
            for member in members {
                let error = membership.leave(&member, step).err();
                results.push((member, error));
            }
            step.durable_replies.push((ticket, Ok(GroupReply::Left(results))));
        });
    }

    fn join(
        &mut self,
        ticket: Ticket,
        name: &str,
        join: Join,
        now_ms: u64,
    ) -> Result<(), ErrorCode> {
        if self.bytes > MAX_STATE_BYTES && join.member_id.is_empty() {
            return Err(ErrorCode::GroupMaxSizeReached);
        }
        // Clients recognize the ID of a static member by this prefix.
        let prefix = join.instance_id.as_ref().unwrap_or(&join.client_id);
        let prefix = &prefix[..prefix.floor_char_boundary(MAX_NAME_BYTES)];
        let options = JoinOptions {
            new_member_id: format!("{prefix}-{:016x}-{ticket:x}", self.id_seed),
            initial_delay_ms: self.initial_delay_ms,
        };
        self.step(name, now_ms, |membership, step| membership.join(ticket, join, options, step))
    }

    fn commit(
        &mut self,
        ticket: Ticket,
        name: &str,
        sender: &MemberRef,
        offsets: Vec<(Partition, Committed)>,
        now_ms: u64,
    ) -> Result<(), ErrorCode> {
        self.step(name, now_ms, |membership, _| membership.check_commit(sender, now_ms))?;
        let stored = |partition| self.groups.get(name)?.offsets.get(partition);
        let growth = offsets.iter().map(|(partition, new)| {
            let old = stored(partition).map_or(0, |old| offset_size(partition, old));
            offset_size(partition, new).saturating_sub(old)
        });
        let growth = growth.sum::<usize>();
        // A full coordinator still accepts the commits of existing consumers, which add nothing.
        if growth > 0 && self.bytes + growth > MAX_STATE_BYTES {
            return Err(ErrorCode::InvalidCommitOffsetSize);
        }
        let records = offsets.into_iter().map(|(partition, committed)| {
            let committed = Committed { at_ms: now_ms, ..committed };
            (stored::key(name, Some(&partition)), stored::encode(&committed))
        });
        let mut replies = vec![(ticket, Ok(GroupReply::Done))];
        if mutants::is(Mutant::CommitsBeforeDurable) {
            self.replies.append(&mut replies);
        }
        self.write(records.collect(), replies);
        Ok(())
    }

    /// Returns true while the caller must call [`tick`](Self::tick) regularly.
    #[must_use]
    pub fn has_timers(&self) -> bool {
        !self.active.is_empty()
    }

    /// Expires sessions and completes the rebalances that are due.
    pub fn tick(&mut self, now_ms: u64) {
        for name in self.active.clone() {
            self.step(&name, now_ms, |_, _| ());
        }
    }

    /// Deletes the groups that have had no member and no commit since `before_ms`, and the offsets
    /// of deleted topics. Call it only while no write is in progress.
    pub fn expire(&mut self, before_ms: u64, is_deleted: impl Fn(&str, &Committed) -> bool) {
        let mut records = Vec::new();
        for (name, group) in self.groups.iter().filter(|(_, group)| group.exists()) {
            let commits = group.offsets.values().map(|committed| committed.at_ms);
            let last_use_ms = commits.fold(group.membership.empty_since_ms, u64::max);
            let is_idle = !group.membership.is_active() || mutants::is(Mutant::ExpiresActiveGroup);
            if is_idle && last_use_ms < before_ms {
                records.extend(group.deletion(name));
            } else {
                for (partition @ (topic, _), committed) in &group.offsets {
                    if is_deleted(topic, committed) {
                        records.push((stored::key(name, Some(partition)), Vec::new()));
                    }
                }
            }
        }
        self.write(records, Vec::new());
    }

    /// Returns the writes that have not been started, in order.
    pub fn take_writes(&mut self) -> Vec<Write> {
        std::mem::take(&mut self.writes)
    }

    /// Reports that a write and all earlier ones are durable.
    pub fn complete(&mut self, write: Write, now_ms: u64) {
        for (key, value) in &write.records {
            let Ok((name, partition)) = stored::parse_key(key) else { continue };
            self.change(name, now_ms, |group, _| match partition {
                Some(partition) => {
                    group.set_offset(partition, stored::decode(value).ok().flatten())
                }
                // The memory is ahead of every other record of the members.
                None if value.is_empty() && !group.membership.is_active() => {
                    group.membership = Membership::default();
                }
                None => {}
            });
        }
        self.replies.extend(write.replies);
    }

    /// Returns the replies that are ready.
    pub fn take_replies(&mut self) -> Vec<(Ticket, Outcome)> {
        std::mem::take(&mut self.replies)
    }

    /// Changes the members of a group, and then advances its rebalance.
    fn step<T>(
        &mut self,
        name: &str,
        now_ms: u64,
        change: impl FnOnce(&mut Membership, &mut Step) -> T,
    ) -> T {
        self.change(name, now_ms, |group, step| {
            let result = change(&mut group.membership, step);
            group.membership.advance(step);
            result
        })
    }

    /// Changes a group, which exists in memory only while it has any state.
    fn change<T>(
        &mut self,
        name: &str,
        now_ms: u64,
        change: impl FnOnce(&mut Group, &mut Step) -> T,
    ) -> T {
        let existing = self.groups.remove_entry(name);
        self.bytes -= existing.as_ref().map_or(0, |(_, group)| group.size(name));
        let (name, mut group) = existing.unwrap_or_else(|| (name.to_owned(), Group::default()));
        let mut step = Step { now_ms, ..Step::default() };
        let result = change(&mut group, &mut step);
        let mut records = Vec::new();
        if step.must_store {
            records.push((stored::key(&name, None), stored::encode(&group.membership)));
        }
        self.write(records, step.durable_replies);
        self.replies.append(&mut step.replies);
        if !group.membership.is_active() {
            self.active.remove(&name);
        } else if !self.active.contains(&name) {
            self.active.insert(name.clone());
        }
        if group.exists() || group.membership.is_active() {
            self.bytes += group.size(&name);
            self.groups.insert(name, group);
        }
        result
    }

    fn write(&mut self, mut records: Vec<StoredRecord>, replies: Vec<(Ticket, Outcome)>) {
        while records.len() > MAX_RECORDS_PER_WRITE {
            let first = records.drain(..MAX_RECORDS_PER_WRITE).collect();
            self.writes.push(Write { records: first, replies: Vec::new() });
        }
        if !records.is_empty() || !replies.is_empty() {
            self.writes.push(Write { records, replies });
        }
    }
}
