//! The coordinator of some consumer groups, as a state machine without I/O.
//!
//! The caller [loads](Coordinator::load) the stored records, passes in requests and time, and
//! executes the [writes](Coordinator::take_writes) in order. If a write fails, it discards the
//! coordinator and loads a new one.
//!
//! **Invariant:** no reply shows an offset or an assignment before it is durable.
//! **Invariant:** every request gets exactly one reply.

#[cfg(test)]
mod commit_tests;
mod commits;
mod consumer;
pub mod conversions;
mod embedded;
#[cfg(test)]
mod fixture;
mod members;
mod membership;
mod offsets;
mod stored;
#[cfg(test)]
mod tests;
mod topics;
mod transaction_ref;
mod transactions;
mod types;

use std::collections::{BTreeMap, BTreeSet};

use crate::ErrorCode;
use crate::mutants::{self, Mutant};
use consumer::Environment;
pub use consumer::{ConsumerGroupDescription, ConsumerHeartbeat, ConsumerHeartbeatReply};
use members::{Members, SyncRequest};
use membership::{JoinOptions, Step};
use offsets::Offsets;
use stored::{Key, Record};
pub use stored::{KeySubject, StoredRecord, UnknownFormat, resolved_producer};
pub use topics::{Topic, TopicId, Topics};
pub use transaction_ref::{Marker, TransactionRef};
use transactions::Transactions;
pub use types::{
    Committed, Committer, Description, ExpectedProtocol, FetchedOffsets, GroupReply, GroupRequest,
    GroupSummary, GroupType, Join, JoinFeatures, Joined, MemberDescription, MemberRef, Offset,
    Outcome, Partition, State,
};

/// Maximum length of a group ID, of a `group.instance.id`, and of a member ID that a client chooses.
pub const MAX_NAME_BYTES: usize = 255;
/// Maximum length of the metadata of a committed offset.
pub const MAX_OFFSET_METADATA_BYTES: usize = 4_096;
/// Kafka's default of `group.consumer.session.timeout.ms`.
pub const DEFAULT_CONSUMER_SESSION_TIMEOUT_MS: u32 = 45_000;
/// The size at which a coordinator accepts no new members and no offsets of new partitions.
const MAX_STATE_BYTES: usize = 32 << 20;
/// The size up to which existing members get further partitions, and transactions stay possible.
const MAX_GROWN_STATE_BYTES: usize = 64 << 20;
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
    members: Members,
    offsets: Offsets,
    transactions: Transactions,
}

impl Group {
    /// Returns true if clients can see the group.
    fn exists(&self) -> bool {
        self.members.is_used() || !self.offsets.is_empty()
    }

    fn has_state(&self) -> bool {
        self.exists() || self.members.is_active() || !self.transactions.is_empty()
    }

    fn has_pending_offsets(&self) -> bool {
        self.transactions.has_pending_offsets() || self.offsets.has_unstable()
    }

    fn size(&self, name: &str) -> usize {
        let parts = self.members.size() + self.offsets.size() + self.transactions.size();
        ENTRY_BYTES + name.len() + parts
    }

    /// Returns the records that delete the offsets and then the group.
    fn delete(&mut self) -> Vec<Record> {
        let mut records = self.offsets.deletion();
        records.extend(self.members.delete());
        records
    }
}

/// A request for one group, with the inputs that all of its steps share.
struct Call<'a> {
    ticket: Ticket,
    name: &'a str,
    environment: Environment<'a>,
    now_ms: u64,
}

/// The state of the groups that one broker coordinates.
#[derive(Debug)]
pub struct Coordinator {
    /// Distinguishes the member IDs of this coordinator from those of all others.
    id_seed: u64,
    initial_delay_ms: u64,
    consumer_session_ms: u64,
    groups: BTreeMap<String, Group>,
    /// The groups that have timers.
    active: BTreeSet<String>,
    bytes: usize,
    replies: Vec<(Ticket, Outcome)>,
    writes: Vec<Write>,
}

impl Default for Coordinator {
    fn default() -> Self {
        Self::new(0, 0)
    }
}

impl Coordinator {
    /// `id_seed` must be random. An empty classic group waits `initial_delay_ms` for further members
    /// before its first rebalance.
    #[must_use]
    pub fn new(id_seed: u64, initial_delay_ms: u64) -> Self {
        Self {
            id_seed,
            initial_delay_ms,
            consumer_session_ms: DEFAULT_CONSUMER_SESSION_TIMEOUT_MS.into(),
            groups: BTreeMap::new(),
            active: BTreeSet::new(),
            bytes: 0,
            replies: Vec::new(),
            writes: Vec::new(),
        }
    }

    /// Sets the session timeout of the members that use the consumer protocol.
    #[must_use]
    pub fn with_consumer_session_ms(self, consumer_session_ms: u64) -> Self {
        Self { consumer_session_ms, ..self }
    }

    /// Applies a stored record. Load all of them in order before the first request.
    pub fn load(&mut self, key: &str, value: &[u8], now_ms: u64) -> Result<(), UnknownFormat> {
        let (name, key) = Key::parse(key)?;
        self.change(name, |group| {
            group.members.load(&key, value, &mut Step { now_ms, ..Step::default() })?;
            group.offsets.apply(&key, value)?;
            group.transactions.load(&key, value)
        })
    }

    /// Like [`Self::handle_with_topics`], for a caller that serves only classic groups.
    pub fn handle(&mut self, ticket: Ticket, name: &str, request: GroupRequest, now_ms: u64) {
        self.handle_with_topics(ticket, name, request, None, now_ms);
    }

    /// Starts a request for the group `name`. The ticket must be new.
    ///
    /// While the caller does not know the `topics`, the members of the consumer protocol get a
    /// retriable error.
    pub fn handle_with_topics(
        &mut self,
        ticket: Ticket,
        name: &str,
        request: GroupRequest,
        topics: Option<&dyn Topics>,
        now_ms: u64,
    ) {
        let free_bytes = MAX_GROWN_STATE_BYTES.saturating_sub(self.bytes);
        let call = Call { ticket, name, environment: Environment::new(topics, free_bytes), now_ms };
        let outcome = match request {
            GroupRequest::List => Ok(Some(self.list())),
            GroupRequest::ListSummaries => Ok(Some(GroupReply::Summaries(self.summaries()))),
            GroupRequest::ListTransactions => Ok(Some(self.list_transactions())),
            _ if !(1..=MAX_NAME_BYTES).contains(&name.len()) => Err(ErrorCode::InvalidGroupId),
            request => self.handle_for_group(&call, request),
        };
        let Some(outcome) = outcome.transpose() else { return };
        let is_consumer_type = |group: &Group| group.members.is_consumer_type();
        if outcome.is_err() && self.groups.get(name).is_some_and(is_consumer_type) {
            // The error can make a member give up its partitions. A deposed coordinator, whose
            // removal of that member is never stored, must not send it.
            self.write(name, Vec::new(), vec![(ticket, outcome)]);
        } else {
            self.replies.push((ticket, outcome));
        }
    }

    fn summaries(&self) -> Vec<GroupSummary> {
        let existing = self.groups.iter().filter(|(_, group)| group.exists());
        existing.map(|(name, group)| group.members.summary(name)).collect()
    }

    fn list(&self) -> GroupReply {
        let summaries = self.summaries().into_iter();
        GroupReply::Listed(summaries.map(|group| (group.name, group.protocol_type)).collect())
    }

    fn existing(&self, name: &str) -> Option<&Group> {
        self.groups.get(name).filter(|group| group.exists())
    }

    /// Returns `None` if the reply is left to a step or a write.
    fn handle_for_group(
        &mut self,
        call: &Call<'_>,
        request: GroupRequest,
    ) -> Result<Option<GroupReply>, ErrorCode> {
        match request {
            GroupRequest::Join(join) => self.join(call, *join, JoinFeatures::default())?,
            GroupRequest::JoinWith(join, features) => self.join(call, *join, features)?,
            GroupRequest::Sync(sender, assignments) => {
                let expected = ExpectedProtocol::default();
                self.sync(call, SyncRequest { sender, assignments, expected })?;
            }
            GroupRequest::SyncWith(sender, assignments, expected) => {
                self.sync(call, SyncRequest { sender, assignments, expected })?;
            }
            GroupRequest::Heartbeat(sender) => {
                self.step(call.name, call.now_ms, |members, step| {
                    members.heartbeat(&sender, &call.environment, step)
                })?;
                return Ok(Some(GroupReply::Done));
            }
            GroupRequest::ConsumerHeartbeat(request) => self.consumer_heartbeat(call, *request)?,
            GroupRequest::Leave(members) => self.leave(call, members),
            GroupRequest::Commit(sender, offsets) => {
                self.commit_without_epochs(call, &sender, offsets)?;
            }
            GroupRequest::CommitAs(committer, sender, offsets) => {
                self.commit_as(call, committer, &sender, offsets)?;
            }
            GroupRequest::Offsets => return Ok(Some(self.offsets_without_epochs(call))),
            GroupRequest::FetchOffsets(sender) => {
                return self.fetch_offsets(call, sender.as_ref()).map(Some);
            }
            GroupRequest::DeleteOffsets(partitions) => self.delete_offsets(call, partitions)?,
            GroupRequest::OpenTransaction(id) => self.open_transaction(call, id)?,
            GroupRequest::EndTransaction(id, marker) => self.end_transaction(call, id, marker),
            GroupRequest::Describe => self.describe(call)?,
            GroupRequest::Delete => self.delete(call)?,
            // They concern no single group, so the caller has handled them.
            GroupRequest::List | GroupRequest::ListSummaries | GroupRequest::ListTransactions => {
                return Err(ErrorCode::InvalidRequest);
            }
        }
        Ok(None)
    }

    fn describe(&mut self, call: &Call<'_>) -> Result<(), ErrorCode> {
        let reply = match self.existing(call.name) {
            Some(group) => group.members.describe(&call.environment)?,
            None => GroupReply::Described(Description::default()),
        };
        // The description shows assignments, so it waits until earlier writes are durable.
        self.write_and_reply(call, Vec::new(), reply);
        Ok(())
    }

    fn delete(&mut self, call: &Call<'_>) -> Result<(), ErrorCode> {
        let group = self.existing(call.name).ok_or(ErrorCode::GroupIdNotFound)?;
        let has_members = group.members.has_members() && !mutants::is(Mutant::DeletesActiveGroup);
        // Without its offsets, a transaction would commit only a part of its work.
        if has_members || group.has_pending_offsets() {
            return Err(ErrorCode::NonEmptyGroup);
        }
        let records = self.change(call.name, Group::delete);
        self.write_and_reply(call, records, GroupReply::Done);
        Ok(())
    }

    fn leave(&mut self, call: &Call<'_>, leaving: Vec<MemberRef>) {
        self.step(call.name, call.now_ms, |members, step| {
            let mut results = Vec::new();
            for member in leaving {
                let error = members.leave(&member, step).err();
                results.push((member, error));
            }
            step.durable_replies.push((call.ticket, Ok(GroupReply::Left(results))));
        });
    }

    /// Clients recognize the ID of a static member by its prefix, which is the instance ID.
    fn new_member_id(&self, prefix: &str, ticket: Ticket) -> String {
        let prefix = &prefix[..prefix.floor_char_boundary(MAX_NAME_BYTES)];
        format!("{prefix}-{:016x}-{ticket:x}", self.id_seed)
    }

    fn join(
        &mut self,
        call: &Call<'_>,
        join: Join,
        features: JoinFeatures,
    ) -> Result<(), ErrorCode> {
        if self.bytes > MAX_STATE_BYTES && join.member_id.is_empty() {
            return Err(ErrorCode::GroupMaxSizeReached);
        }
        let prefix = join.instance_id.as_ref().unwrap_or(&join.client_id);
        let options = JoinOptions {
            new_member_id: self.new_member_id(prefix, call.ticket),
            initial_delay_ms: self.initial_delay_ms,
            features,
        };
        self.step(call.name, call.now_ms, |members, step| {
            members.join(call.ticket, join, options, &call.environment, step)
        })
    }

    fn sync(&mut self, call: &Call<'_>, request: SyncRequest) -> Result<(), ErrorCode> {
        self.step(call.name, call.now_ms, |members, step| {
            members.sync(call.ticket, request, &call.environment, step)
        })
    }

    fn consumer_heartbeat(
        &mut self,
        call: &Call<'_>,
        mut request: ConsumerHeartbeat,
    ) -> Result<(), ErrorCode> {
        if request.is_join() {
            if self.bytes > MAX_STATE_BYTES {
                return Err(ErrorCode::GroupMaxSizeReached);
            }
            // Only in version 0 can a client leave the choice to the coordinator.
            if request.member_id.is_empty() {
                request.member_id = self.new_member_id("member", call.ticket);
            }
        }
        self.step(call.name, call.now_ms, |members, step| {
            let reply = members.consumer_heartbeat(request, &call.environment, step)?;
            step.durable_replies.push((call.ticket, Ok(reply)));
            Ok(())
        })
    }

    /// Returns true while the caller must call [`tick`](Self::tick) regularly.
    #[must_use]
    pub fn has_timers(&self) -> bool {
        !self.active.is_empty()
    }

    /// Extends all sessions and rebalances by a time in which the coordinator could not receive
    /// requests. This item is internal to Quartet.
    #[doc(hidden)]
    pub fn extend_timeouts(&mut self, pause_ms: u64) {
        for group in self.groups.values_mut() {
            group.members.extend_timeouts(pause_ms);
        }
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
        self.change_all(|group| {
            let commits = group.offsets.iter().map(|(_, offset)| offset.committed.at_ms);
            let last_use_ms = commits.fold(group.members.empty_since_ms(), u64::max);
            let is_idle = !group.members.is_active() || mutants::is(Mutant::ExpiresActiveGroup);
            let is_unused = is_idle && last_use_ms < before_ms && !group.has_pending_offsets();
            if is_unused && group.exists() {
                return group.delete();
            }
            let mut records = Vec::new();
            for (partition @ (topic, _), offset) in group.offsets.iter() {
                if is_deleted(topic, &offset.committed) {
                    records.push(Key::Offset(partition.clone()).tombstone());
                }
            }
            records
        });
    }

    /// Returns the writes that have not been started, in order.
    pub fn take_writes(&mut self) -> Vec<Write> {
        std::mem::take(&mut self.writes)
    }

    /// Reports that a write and all earlier ones are durable.
    pub fn complete(&mut self, write: Write, _now_ms: u64) {
        for (key, value) in &write.records {
            let Ok((name, key)) = Key::parse(key) else { continue };
            match key {
                Key::Offset(_) | Key::PendingOffset { .. } => {
                    let applied = self.change(name, |group| group.offsets.apply(&key, value));
                    applied.expect("the coordinator has encoded the record itself");
                }
                Key::Generation if value.is_empty() => {
                    self.change(name, |group| group.members.forget_generation());
                }
                // The memory is ahead of these records.
                Key::Generation | Key::Epoch | Key::Member(_) | Key::Transaction { .. } => {}
            }
        }
        self.replies.extend(write.replies);
    }

    /// Returns the replies that are ready.
    pub fn take_replies(&mut self) -> Vec<(Ticket, Outcome)> {
        std::mem::take(&mut self.replies)
    }

    /// Changes the members of a group, advances its rebalance, and stores the result in one write.
    fn step<T>(
        &mut self,
        name: &str,
        now_ms: u64,
        change: impl FnOnce(&mut Members, &mut Step) -> T,
    ) -> T {
        let consumer_session_ms = self.consumer_session_ms;
        let mut step = Step { now_ms, ..Step::default() };
        let result = self.change(name, |group| {
            let result = change(&mut group.members, &mut step);
            group.members.advance(consumer_session_ms, &mut step);
            result
        });
        self.write_atomically(with_group(name, step.records), step.durable_replies);
        self.replies.append(&mut step.replies);
        result
    }

    /// Changes a group, which exists in memory only while it has any state.
    fn change<T>(&mut self, name: &str, change: impl FnOnce(&mut Group) -> T) -> T {
        let existing = self.groups.remove_entry(name);
        self.bytes -= existing.as_ref().map_or(0, |(_, group)| group.size(name));
        let (name, mut group) = existing.unwrap_or_else(|| (name.to_owned(), Group::default()));
        let result = change(&mut group);
        if !group.members.is_active() {
            self.active.remove(&name);
        } else if !self.active.contains(&name) {
            self.active.insert(name.clone());
        }
        if group.has_state() {
            self.bytes += group.size(&name);
            self.groups.insert(name, group);
        }
        result
    }

    /// Changes every group, and stores the records that `change` returns.
    fn change_all(&mut self, change: impl Fn(&mut Group) -> Vec<Record>) {
        let names: Vec<_> = self.groups.keys().cloned().collect();
        let mut records = Vec::new();
        for name in names {
            records.extend(with_group(&name, self.change(&name, &change)));
        }
        self.write_in_parts(records, Vec::new());
    }

    fn write_and_reply(&mut self, call: &Call<'_>, records: Vec<Record>, reply: GroupReply) {
        self.write(call.name, records, vec![(call.ticket, Ok(reply))]);
    }

    fn write(&mut self, name: &str, records: Vec<Record>, replies: Vec<(Ticket, Outcome)>) {
        self.write_in_parts(with_group(name, records), replies);
    }

    fn write_in_parts(&mut self, mut records: Vec<StoredRecord>, replies: Vec<(Ticket, Outcome)>) {
        while records.len() > MAX_RECORDS_PER_WRITE {
            self.write_atomically(records.drain(..MAX_RECORDS_PER_WRITE).collect(), Vec::new());
        }
        self.write_atomically(records, replies);
    }

    fn write_atomically(&mut self, records: Vec<StoredRecord>, replies: Vec<(Ticket, Outcome)>) {
        if !records.is_empty() || !replies.is_empty() {
            self.writes.push(Write { records, replies });
        }
    }
}

/// Adds the name of their group to the keys of records.
fn with_group(name: &str, records: Vec<Record>) -> Vec<StoredRecord> {
    records.into_iter().map(|(key, value)| (key.encode(name), value)).collect()
}
