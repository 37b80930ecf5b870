//! The requests that change a transactional ID. The rules are those of KIP-98, KIP-360 and KIP-890.

use super::participants::Participants;
use super::record::Record;
use super::types::{Change, EndReason, OpenError, Opening, Producer, Reply, State};
use super::{
    AfterWrite, Coordinator, MAX_ID_BYTES, MAX_PARTICIPANT_BYTES, MAX_STATE_BYTES, PendingAdd,
    Waiter, end_reply,
};
use crate::ErrorCode;
use crate::group::{Marker, Ticket};

/// Maximum number of requests that wait for one ID.
const MAX_WAITERS: usize = 8;
/// The size at which a coordinator accepts no new IDs. The rest is left to the open transactions.
const MAX_BYTES_FOR_NEW_ID: usize = MAX_STATE_BYTES / 2;

/// The result of an attempt at a change.
enum Attempt {
    /// A write has taken over the reply.
    Accepted,
    /// The request must wait for markers, for a write, or for the end of a hold.
    Blocked,
}

impl Coordinator {
    /// Executes a change, or lets it wait.
    pub(super) fn attempt(&mut self, id: &str, waiter: Waiter, now_ms: u64) {
        let ticket = waiter.ticket;
        match self.apply(ticket, id, &waiter.change, now_ms) {
            Ok(Attempt::Accepted) => (),
            Ok(Attempt::Blocked) => {
                let queued = self.waiters.get(id).map_or(0, Vec::len);
                if now_ms < waiter.deadline_ms && queued < MAX_WAITERS {
                    self.waiters.entry(id.to_owned()).or_default().push(waiter);
                } else {
                    self.reply(ticket, Err(ErrorCode::ConcurrentTransactions));
                }
            }
            Err(code) => self.reply(ticket, Err(code)),
        }
    }

    fn apply(
        &mut self,
        ticket: Ticket,
        id: &str,
        change: &Change,
        now_ms: u64,
    ) -> Result<Attempt, ErrorCode> {
        if !(1..=MAX_ID_BYTES).contains(&id.len()) {
            return Err(ErrorCode::InvalidRequest);
        }
        let stored = self.table.get(id).cloned();
        let mut record = match (stored, change) {
            (Some(record), _) => record,
            (None, Change::Init { timeout_ms, current, unused_producer_id }) => {
                let record = Record {
                    timeout_ms: *timeout_ms,
                    previous: *current,
                    updated_ms: now_ms,
                    ..Record::new(*unused_producer_id)
                };
                return self.create(ticket, id, record);
            }
            (None, Change::Terminate { .. }) => return Err(ErrorCode::TransactionalIdNotFound),
            (None, _) => return Err(ErrorCode::InvalidProducerIdMapping),
        };
        record.updated_ms = now_ms;
        if record.successor.is_some() {
            match change {
                Change::EndEpoch { producer, marker, .. } if *producer == record.producer => {
                    record.check_sender(*producer)?;
                    return self.end(ticket, id, record, *marker);
                }
                Change::Terminate { .. } => (),
                _ if record.state.is_open() => return Ok(Attempt::Blocked),
                _ => record.adopt_successor(),
            }
        }
        match change {
            Change::Init { timeout_ms, current, unused_producer_id } => {
                record.timeout_ms = *timeout_ms;
                self.init(ticket, id, record, *current, *unused_producer_id)
            }
            Change::Add { producer, participants } => {
                record.check_sender(*producer)?;
                self.add(ticket, id, record, participants, now_ms)
            }
            Change::End { producer, marker } => {
                record.check_sender(*producer)?;
                self.end(ticket, id, record, *marker)
            }
            Change::EndEpoch { producer, marker: Marker::Abort, unused_producer_id }
                if record.previous == Some(*producer) && !record.is_retired =>
            {
                self.abort_after_timeout(ticket, id, record, *unused_producer_id)
            }
            Change::EndEpoch { producer, marker, unused_producer_id } => {
                record.check_sender(*producer)?;
                record.successor = Some(record.next_epoch(*unused_producer_id));
                self.end_epoch(ticket, id, record, *marker)
            }
            Change::Terminate { number } => self.terminate(ticket, id, record, *number),
        }
    }

    fn create(&mut self, ticket: Ticket, id: &str, record: Record) -> Result<Attempt, ErrorCode> {
        if self.table.bytes() + record.size(id) > MAX_BYTES_FOR_NEW_ID {
            return Err(ErrorCode::PolicyViolation);
        }
        let reply = Reply::Initialized(record.producer);
        Ok(self.acknowledge(ticket, id, record, reply))
    }

    fn init(
        &mut self,
        ticket: Ticket,
        id: &str,
        mut record: Record,
        current: Option<Producer>,
        unused_producer_id: i64,
    ) -> Result<Attempt, ErrorCode> {
        let is_retry = current.is_some() && current == record.previous;
        let is_current = current == Some(record.producer);
        if current.is_some() && (record.is_retired || !(is_retry || is_current)) {
            return Err(ErrorCode::ProducerFenced);
        }
        match record.state {
            State::Prepare(_) => return Ok(Attempt::Blocked),
            State::Ongoing if !is_retry => {
                record.fence();
                // After the markers, the request of a running producer counts as a retry.
                record.previous = current;
                let reason = if is_current { EndReason::Aborted } else { EndReason::Fenced };
                self.store_decision(id, record, reason, None);
                return Ok(Attempt::Blocked);
            }
            _ if is_retry && record.has_usable_epoch() => (),
            _ => {
                record.start_epoch(unused_producer_id);
                record.previous = current;
            }
        }
        let reply = Reply::Initialized(record.producer);
        Ok(self.acknowledge(ticket, id, record, reply))
    }

    fn add(
        &mut self,
        ticket: Ticket,
        id: &str,
        mut record: Record,
        participants: &Participants,
        now_ms: u64,
    ) -> Result<Attempt, ErrorCode> {
        match record.state {
            State::Prepare(_) => return Ok(Attempt::Blocked),
            State::Ongoing => (),
            _ if self.skips.contains_key(id) => return Ok(Attempt::Blocked),
            State::Empty | State::Complete(_) => record.begin(now_ms),
        }
        let size_before = record.participants.size();
        record.participants.merge(participants);
        let size = record.participants.size();
        if size > MAX_PARTICIPANT_BYTES || self.table.bytes() + size - size_before > MAX_STATE_BYTES
        {
            return Err(ErrorCode::PolicyViolation);
        }
        // The opening does not wait for the write. If the write is lost, the opening is an orphan.
        let transaction = record.transaction();
        self.openings.push(Opening { ticket, transaction, participants: participants.clone() });
        self.adds.insert(ticket, PendingAdd { id: id.to_owned(), producer: record.producer });
        self.store(id, record, AfterWrite::Nothing);
        Ok(Attempt::Accepted)
    }

    /// Reports the result of an [`Opening`].
    pub fn opened(&mut self, ticket: Ticket, result: Result<(), OpenError>) {
        let Some(PendingAdd { id, producer }) = self.adds.remove(&ticket) else { return };
        let outcome = match (result, self.table.get(&id)) {
            (Ok(()), _) => Ok(Reply::Done),
            // Clients retry this error without a search for the coordinator.
            (Err(OpenError::Unavailable), _) => Err(ErrorCode::ConcurrentTransactions),
            (Err(OpenError::Stale), Some(record)) if record.producer == producer => {
                Err(ErrorCode::InvalidTxnState)
            }
            (Err(OpenError::Stale), _) => Err(ErrorCode::ProducerFenced),
        };
        // The reply follows the write of the participants.
        self.reply(ticket, outcome);
    }

    fn end(
        &mut self,
        ticket: Ticket,
        id: &str,
        mut record: Record,
        marker: Marker,
    ) -> Result<Attempt, ErrorCode> {
        match record.state {
            State::Ongoing if marker == Marker::Commit && self.holds.is_active() => {
                Ok(Attempt::Blocked)
            }
            State::Ongoing => {
                record.decide(marker);
                let reason = if marker == Marker::Commit {
                    EndReason::Committed
                } else {
                    EndReason::Aborted
                };
                self.store_decision(id, record, reason, Some(ticket));
                Ok(Attempt::Accepted)
            }
            // This is a retry.
            State::Prepare(decided) | State::Complete(decided) if decided == marker => {
                let reply = end_reply(&record);
                Ok(self.acknowledge(ticket, id, record, reply))
            }
            _ => Err(ErrorCode::InvalidTxnState),
        }
    }

    /// Ends the current epoch. `record` already has its successor.
    fn end_epoch(
        &mut self,
        ticket: Ticket,
        id: &str,
        mut record: Record,
        marker: Marker,
    ) -> Result<Attempt, ErrorCode> {
        match record.state {
            State::Prepare(_) => return Ok(Attempt::Blocked),
            // The producer cannot know whether a failed write has started its transaction. The new epoch
            // keeps that write from starting it later.
            State::Empty | State::Complete(_) if marker == Marker::Abort => {
                record.begin(record.updated_ms);
                record.state = State::Complete(Marker::Abort);
            }
            _ => (),
        }
        self.end(ticket, id, record, marker)
    }

    /// Returns the current epoch to a producer whose transaction the coordinator has aborted.
    fn abort_after_timeout(
        &mut self,
        ticket: Ticket,
        id: &str,
        mut record: Record,
        unused_producer_id: i64,
    ) -> Result<Attempt, ErrorCode> {
        match record.state {
            State::Prepare(Marker::Abort) => return Ok(Attempt::Blocked),
            State::Complete(Marker::Abort) => (),
            _ => return Err(ErrorCode::ProducerFenced),
        }
        if !record.has_usable_epoch() {
            record.producer = record.next_epoch(unused_producer_id);
        }
        let reply = Reply::Initialized(record.producer);
        Ok(self.acknowledge(ticket, id, record, reply))
    }

    /// Replies once the participants have their markers.
    fn terminate(
        &mut self,
        ticket: Ticket,
        id: &str,
        mut record: Record,
        number: u64,
    ) -> Result<Attempt, ErrorCode> {
        match record.state {
            _ if number != record.number => Err(ErrorCode::InvalidTxnState),
            State::Ongoing => {
                record.fence();
                self.store_decision(id, record, EndReason::Terminated, None);
                Ok(Attempt::Blocked)
            }
            State::Prepare(Marker::Abort) => Ok(Attempt::Blocked),
            State::Complete(Marker::Abort) => Ok(self.acknowledge(ticket, id, record, Reply::Done)),
            _ => Err(ErrorCode::InvalidTxnState),
        }
    }

    /// Writes the record even if it is unchanged, because the write proves that this coordinator has
    /// not been deposed. A deposed one could acknowledge the retry of an earlier transaction.
    fn acknowledge(&mut self, ticket: Ticket, id: &str, record: Record, reply: Reply) -> Attempt {
        self.store(id, record, AfterWrite::Reply(ticket, Ok(reply)));
        Attempt::Accepted
    }
}
