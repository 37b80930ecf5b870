//! The coordinator of some transactional IDs, as a state machine without I/O.
//!
//! It runs a two-phase commit. `docs/design/kafka-transactions.md` has the design. The caller:
//!
//! 1. [loads](Coordinator::load) the stored records, and calls [`start`](Coordinator::start);
//! 2. passes in requests and time;
//! 3. executes the [writes](Coordinator::take_writes) in order, and loads a new coordinator if one
//!    fails;
//! 4. executes the [openings](Coordinator::take_openings) and [endings](Coordinator::take_endings) in
//!    any order;
//! 5. confirms that it still leads before it passes on a reply, unless that is the success of a
//!    [`Change`], which a write has confirmed.
//!
//! Messages to participants may be delayed, repeated, or sent by a deposed coordinator. Each therefore
//! names its transaction by producer ID, epoch and number. A participant orders the transactions of a
//! producer ID by the last two, ignores a message for an earlier one than it knows, and aborts an open
//! transaction when a later one arrives. A transaction that no message ends is an orphan, which
//! [`Request::Resolve`] identifies.
//!
//! **Invariant:** no marker is sent, and no reply shows a state, before that state is durable.
//! **Invariant:** a transaction starts only after every participant has the marker of the previous one.
//! **Invariant:** the number of an opening exceeds the durable number by at most 1.
//! **Invariant:** every request gets exactly one reply.

mod changes;
mod holds;
mod participants;
mod record;
#[cfg(test)]
mod simulation;
mod table;
#[cfg(test)]
mod tests;
mod types;

use std::collections::{BTreeMap, BTreeSet};

use crate::ErrorCode;
use crate::group::{Marker, StoredRecord, Ticket, TransactionRef};
pub use holds::HOLD_LEASE_MS;
use holds::Holds;
pub use participants::{Participants, TopicRef};
use record::{Decoded, Record};
pub use record::{UnknownFormat, describe_record};
use table::Table;
pub use types::{
    Change, Description, EndReason, Ending, Filter, OpenError, Opening, Outcome, Producer, Reply,
    Request, State, Statistics, Verdict,
};

/// Maximum length of a transactional ID.
pub const MAX_ID_BYTES: usize = 1_024;
/// The longest time for which a request waits for markers or a hold. It then fails with
/// `CONCURRENT_TRANSACTIONS`, which clients retry after a backoff of 20 to 100 ms.
pub const MAX_WAIT_MS: u64 = 2_000;
/// Maximum memory of a coordinator.
const MAX_STATE_BYTES: usize = 64 << 20;
/// Maximum memory of the participants of one transaction.
const MAX_PARTICIPANT_BYTES: usize = 1 << 20;
const MAX_RECORDS_PER_WRITE: usize = 1_000;

/// Records to store atomically. If there are none, the write only waits for the earlier ones.
#[derive(Debug)]
pub struct Write {
    records: Vec<StoredRecord>,
    then: AfterWrite,
}

impl Write {
    #[must_use]
    pub fn records(&self) -> &[StoredRecord] {
        &self.records
    }
}

/// The action that a write allows once it is durable.
#[derive(Debug)]
enum AfterWrite {
    Nothing,
    Reply(Ticket, Outcome),
    /// Sends the markers, and replies to the producer's request.
    End(Ending, Option<(Ticket, Reply)>),
    FinishRecovery,
    /// Lets the ID start a transaction after the skipped number.
    FinishSkip(String, u64),
}

/// A change that is blocked.
#[derive(Debug)]
struct Waiter {
    ticket: Ticket,
    change: Change,
    deadline_ms: u64,
}

/// A [`Change::Add`] that waits for its participants.
#[derive(Debug)]
struct PendingAdd {
    id: String,
    producer: Producer,
}

/// The state of the transactional IDs that one broker coordinates. It is ahead of the log.
#[derive(Debug, Default)]
pub struct Coordinator {
    table: Table,
    /// The IDs whose transaction has completed since their last write. Usually the next transaction
    /// makes that write unnecessary. If it is lost, the next coordinator repeats the markers.
    completed: BTreeSet<String>,
    waiters: BTreeMap<String, Vec<Waiter>>,
    adds: BTreeMap<Ticket, PendingAdd>,
    /// The IDs that skip the number of an orphan, while that is not durable. An opening with the next
    /// number would abort the transaction to which another coordinator gives the skipped one.
    skips: BTreeMap<String, u64>,
    holds: Holds,
    /// No other write may start until the record of a recovery is durable, because a later write can
    /// succeed although an earlier one fails.
    is_recovering: bool,
    writes: Vec<Write>,
    openings: Vec<Opening>,
    endings: Vec<Ending>,
    replies: Vec<(Ticket, Outcome)>,
}

impl Coordinator {
    /// Applies a stored record. Load all of them in order.
    pub fn load(&mut self, key: &str, value: &[u8]) -> Result<(), UnknownFormat> {
        match record::decode(key, value)? {
            Decoded::State(id, record) => self.table.insert(id, record),
            Decoded::Deletion(id) => self.table.remove(id),
            Decoded::Recovery => self.table.retire_all(),
        }
        Ok(())
    }

    /// Repeats the markers of the decided transactions. Call it after the last [`load`](Self::load).
    pub fn start(&mut self) {
        for (id, record) in self.table.open_where(|_| true) {
            match record.state {
                State::Prepare(marker) => self.endings.push(ending(&id, &record, marker, None)),
                _ if record.is_retired => self.abort(&id, record, EndReason::Recovered),
                _ => (),
            }
        }
    }

    /// Like [`Self::start`], for a log that may have lost acknowledged records. It also fences every
    /// producer, and aborts the transactions that are not decided.
    pub fn start_after_recovery(&mut self) {
        self.table.retire_all();
        self.is_recovering = true;
        let records = vec![record::recovery()];
        self.writes.push(Write { records, then: AfterWrite::FinishRecovery });
    }

    /// Starts a request. The ticket must be new.
    pub fn handle(&mut self, ticket: Ticket, request: Request, now_ms: u64) {
        let outcome = match request {
            Request::Statistics => Ok(Reply::Statistics(self.table.statistics())),
            _ if self.is_recovering => Err(ErrorCode::CoordinatorLoadInProgress),
            Request::Change { id, change } => {
                let waiter = Waiter { ticket, change, deadline_ms: now_ms + MAX_WAIT_MS };
                return self.attempt(&id, waiter, now_ms);
            }
            Request::Describe { id } => match self.table.get(&id) {
                Some(record) => Ok(Reply::Described(record.describe(&id))),
                None => Err(ErrorCode::TransactionalIdNotFound),
            },
            Request::List { filter, after } => Ok(Reply::Listed(self.table.page(&filter, &after))),
            Request::Resolve(transactions) => {
                let verdicts = transactions.into_iter().map(|open| self.resolve(open));
                Ok(Reply::Resolved(verdicts.collect()))
            }
            Request::Hold(hold) => match self.holds.start(hold, ticket, now_ms) {
                Ok(()) => return self.grant_holds(now_ms),
                Err(code) => Err(code),
            },
            Request::RenewHold(hold) => self.holds.renew(hold, now_ms).map(|()| Reply::Done),
            Request::ReleaseHold(hold) => {
                let released = self.holds.release(hold);
                self.retry_all_waiters(now_ms);
                released.map(|()| Reply::Done)
            }
        };
        self.reply(ticket, outcome);
    }

    fn resolve(&mut self, transaction: TransactionRef) -> Verdict {
        let Some((id, record)) = self.table.find_producer(transaction.producer_id) else {
            return Verdict::UnknownProducer;
        };
        let verdict = record.verdict(transaction);
        // A deposed coordinator has opened it. After the abort, the participant rejects its number.
        if verdict != Verdict::InProgress && transaction.number > record.number {
            let id = id.to_owned();
            let record = Record { number: transaction.number, ..record.clone() };
            self.skips.insert(id.clone(), transaction.number);
            self.store(&id, record, AfterWrite::FinishSkip(id.clone(), transaction.number));
        }
        verdict
    }

    /// Reports that every participant of an [`Ending`] has its marker.
    pub fn ended(&mut self, ending: &Ending, now_ms: u64) {
        let Some(mut record) = self.table.get(&ending.id).cloned() else { return };
        if record.state != State::Prepare(ending.marker)
            || record.number != ending.transaction.number
        {
            return;
        }
        record.state = State::Complete(ending.marker);
        record.participants = Participants::default();
        self.table.insert(&ending.id, record);
        self.completed.insert(ending.id.clone());
        self.retry_waiters(&ending.id, now_ms);
        self.grant_holds(now_ms);
    }

    /// Returns true while the caller must call [`tick`](Self::tick) regularly.
    #[must_use]
    pub fn has_timers(&self) -> bool {
        self.table.has_open()
            || !self.completed.is_empty()
            || !self.waiters.is_empty()
            || self.holds.is_active()
    }

    /// Aborts the transactions that have timed out, ends waits, and stores completions.
    pub fn tick(&mut self, now_ms: u64) {
        if self.is_recovering {
            return;
        }
        for ticket in self.holds.expire(now_ms) {
            self.reply(ticket, Err(ErrorCode::ConcurrentTransactions));
        }
        for (id, record) in self.table.open_where(|record| record.is_overdue(now_ms)) {
            self.abort(&id, Record { updated_ms: now_ms, ..record }, EndReason::TimedOut);
        }
        self.retry_all_waiters(now_ms);
        let completed = std::mem::take(&mut self.completed);
        let records = completed.iter().filter_map(|id| Some(self.table.get(id)?.encode(id)));
        self.write_in_parts(records.collect());
    }

    /// Deletes the IDs that have no open transaction, and have not been used since `before_ms`.
    pub fn expire(&mut self, before_ms: u64) {
        if self.is_recovering {
            return;
        }
        let mut deletions = Vec::new();
        for id in self.table.idle_since(before_ms) {
            self.table.remove(&id);
            deletions.push(record::deletion(&id));
        }
        self.write_in_parts(deletions);
    }

    /// Returns the writes that have not been started, in order.
    pub fn take_writes(&mut self) -> Vec<Write> {
        std::mem::take(&mut self.writes)
    }

    /// Reports that a write and all earlier ones are durable.
    pub fn complete(&mut self, write: Write) {
        match write.then {
            AfterWrite::Nothing => (),
            AfterWrite::Reply(ticket, outcome) => self.replies.push((ticket, outcome)),
            AfterWrite::End(ending, reply) => {
                self.endings.push(ending);
                if let Some((ticket, reply)) = reply {
                    self.replies.push((ticket, Ok(reply)));
                }
            }
            AfterWrite::FinishRecovery => {
                self.is_recovering = false;
                self.start();
            }
            AfterWrite::FinishSkip(id, number) => {
                if self.skips.get(&id) == Some(&number) {
                    self.skips.remove(&id);
                }
            }
        }
    }

    /// Returns the openings that have not been started.
    pub fn take_openings(&mut self) -> Vec<Opening> {
        std::mem::take(&mut self.openings)
    }

    /// Returns the endings that have not been started.
    pub fn take_endings(&mut self) -> Vec<Ending> {
        std::mem::take(&mut self.endings)
    }

    /// Returns the replies that are ready.
    pub fn take_replies(&mut self) -> Vec<(Ticket, Outcome)> {
        std::mem::take(&mut self.replies)
    }

    fn grant_holds(&mut self, now_ms: u64) {
        let is_committing = |record: &Record| record.state == State::Prepare(Marker::Commit);
        if !self.holds.is_active() || self.table.open_records().any(|(_, open)| is_committing(open))
        {
            return;
        }
        for ticket in self.holds.grant(now_ms) {
            self.reply(ticket, Ok(Reply::Done));
        }
    }

    fn retry_waiters(&mut self, id: &str, now_ms: u64) {
        for waiter in self.waiters.remove(id).unwrap_or_default() {
            self.attempt(id, waiter, now_ms);
        }
    }

    fn retry_all_waiters(&mut self, now_ms: u64) {
        for (id, waiters) in std::mem::take(&mut self.waiters) {
            for waiter in waiters {
                self.attempt(&id, waiter, now_ms);
            }
        }
    }

    /// Aborts an ongoing transaction, and fences its producer.
    fn abort(&mut self, id: &str, mut record: Record, reason: EndReason) {
        let producer = record.producer;
        record.fence();
        // No other instance has taken over, so the producer may abort and continue.
        if reason == EndReason::TimedOut {
            record.previous = Some(producer);
        }
        self.store_decision(id, record, reason, None);
    }

    fn store_decision(
        &mut self,
        id: &str,
        record: Record,
        reason: EndReason,
        ticket: Option<Ticket>,
    ) {
        let marker = if reason == EndReason::Committed { Marker::Commit } else { Marker::Abort };
        let ending = ending(id, &record, marker, Some(reason));
        let reply = ticket.map(|ticket| (ticket, end_reply(&record)));
        self.store(id, record, AfterWrite::End(ending, reply));
    }

    fn store(&mut self, id: &str, record: Record, then: AfterWrite) {
        self.writes.push(Write { records: vec![record.encode(id)], then });
        self.table.insert(id, record);
        self.completed.remove(id);
    }

    /// Replies once the earlier writes are durable.
    fn reply(&mut self, ticket: Ticket, outcome: Outcome) {
        self.writes.push(Write { records: Vec::new(), then: AfterWrite::Reply(ticket, outcome) });
    }

    fn write_in_parts(&mut self, records: Vec<StoredRecord>) {
        let mut records = records.into_iter().peekable();
        while records.peek().is_some() {
            let part = records.by_ref().take(MAX_RECORDS_PER_WRITE).collect();
            self.writes.push(Write { records: part, then: AfterWrite::Nothing });
        }
    }
}

/// Returns the reply to the request that has ended the latest transaction.
fn end_reply(record: &Record) -> Reply {
    record.successor.map_or(Reply::Done, Reply::Initialized)
}

fn ending(id: &str, record: &Record, marker: Marker, reason: Option<EndReason>) -> Ending {
    Ending {
        id: id.to_owned(),
        transaction: record.transaction(),
        marker,
        participants: record.participants.clone(),
        reason,
    }
}
