//! The state of one transactional ID, and the records that store it in a log that is compacted by key.
//!
//! | Key | Value |
//! | --- | --- |
//! | `t/ID` | The whole state of a transactional ID |
//! | `recovery` | Only the version. A restore or recovery has fenced the IDs of all earlier records |
//!
//! A value is the version byte 1 and a postcard encoding. An empty value deletes the key.

use serde::{Deserialize, Serialize};

use super::participants::Participants;
use super::types::{Description, Filter, Producer, State, Verdict};
use crate::ErrorCode;
use crate::group::{Marker, StoredRecord, TransactionRef};

const VERSION: u8 = 1;
const ID_PREFIX: &str = "t/";
const RECOVERY_KEY: &str = "recovery";
/// The highest epoch that a producer gets. The next one is reserved for the markers that fence it.
const MAX_EPOCH: i16 = i16::MAX - 1;
/// The memory of an ID besides its text and its participants.
const ENTRY_BYTES: usize = 256;

/// A stored record was written by a later release, or is corrupt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a stored record of a transactional ID has an unknown format")]
#[non_exhaustive]
pub struct UnknownFormat;

/// The state of one transactional ID. The order of the fields is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) producer: Producer,
    /// The instance that has requested the current epoch for itself. It may retry that request.
    pub(super) previous: Option<Producer>,
    /// Set by a restore or recovery. The lost history may have issued any later epoch of the producer
    /// ID, so none of them is accepted.
    pub(super) is_retired: bool,
    pub(super) timeout_ms: u32,
    pub(super) state: State,
    /// The number of the latest transaction. The first has 1.
    pub(super) number: u64,
    pub(super) last_commit: Option<TransactionRef>,
    pub(super) participants: Participants,
    pub(super) started_ms: Option<u64>,
    pub(super) updated_ms: u64,
}

impl Record {
    pub(super) fn new(producer_id: i64) -> Self {
        Self {
            producer: Producer::new(producer_id, 0),
            previous: None,
            is_retired: false,
            timeout_ms: 0,
            state: State::Empty,
            number: 0,
            last_commit: None,
            participants: Participants::default(),
            started_ms: None,
            updated_ms: 0,
        }
    }

    /// The indexes of the coordinator have up to three copies of the ID.
    pub(super) fn size(&self, id: &str) -> usize {
        ENTRY_BYTES + 3 * id.len() + self.participants.size()
    }

    pub(super) fn transaction(&self) -> TransactionRef {
        TransactionRef::new(self.producer.id, self.producer.epoch, self.number)
    }

    /// Fails unless `sender` is the current instance of the producer.
    pub(super) fn check_sender(&self, sender: Producer) -> Result<(), ErrorCode> {
        if sender.id != self.producer.id {
            return Err(ErrorCode::InvalidProducerIdMapping);
        }
        if sender.epoch != self.producer.epoch || !self.has_usable_epoch() {
            return Err(ErrorCode::ProducerFenced);
        }
        Ok(())
    }

    pub(super) const fn has_usable_epoch(&self) -> bool {
        !self.is_retired && self.producer.epoch <= MAX_EPOCH
    }

    /// Moves to the next epoch, or to `unused_producer_id` if the producer ID has none left.
    pub(super) const fn start_epoch(&mut self, unused_producer_id: i64) {
        if self.is_retired || self.producer.epoch >= MAX_EPOCH {
            self.producer = Producer::new(unused_producer_id, 0);
        } else {
            self.producer.epoch += 1;
        }
        self.is_retired = false;
        self.state = State::Empty;
        self.started_ms = None;
    }

    pub(super) const fn begin(&mut self, now_ms: u64) {
        self.number += 1;
        self.state = State::Ongoing;
        self.started_ms = Some(now_ms);
    }

    pub(super) fn decide(&mut self, marker: Marker) {
        self.state = State::Prepare(marker);
        if marker == Marker::Commit {
            self.last_commit = Some(self.transaction());
        }
    }

    /// Aborts the ongoing transaction against the will of its producer. The markers have the next
    /// epoch, so the participants reject the producer too.
    pub(super) fn fence(&mut self) {
        self.producer.epoch += 1;
        self.previous = None;
        self.decide(Marker::Abort);
    }

    pub(super) fn is_overdue(&self, now_ms: u64) -> bool {
        let deadline_ms = self.started_ms.unwrap_or(0) + u64::from(self.timeout_ms);
        self.state == State::Ongoing && now_ms > deadline_ms
    }

    /// Classifies a transaction of this producer ID that is open in a participant.
    pub(super) fn verdict(&self, transaction: TransactionRef) -> Verdict {
        if self.state.is_open() && transaction.number >= self.number {
            Verdict::InProgress
        } else if self.last_commit == Some(transaction) {
            // A forced recovery has cost the participant its marker.
            Verdict::Ended(Marker::Commit)
        } else {
            Verdict::Ended(Marker::Abort)
        }
    }

    pub(super) fn matches(&self, filter: &Filter) -> bool {
        let Filter { states, producer_ids, started_before_ms } = filter;
        states.as_ref().is_none_or(|states| states.contains(&self.state))
            && producer_ids.as_ref().is_none_or(|ids| ids.binary_search(&self.producer.id).is_ok())
            && started_before_ms.is_none_or(|limit_ms| self.started_ms < Some(limit_ms))
    }

    pub(super) fn describe(&self, id: &str) -> Description {
        Description {
            id: id.to_owned(),
            producer: self.producer,
            state: self.state,
            number: self.number,
            timeout_ms: self.timeout_ms,
            started_ms: self.started_ms,
            participants: self.participants.clone(),
        }
    }

    pub(super) fn encode(&self, id: &str) -> StoredRecord {
        let value = postcard::to_extend(self, vec![VERSION]);
        (format!("{ID_PREFIX}{id}"), value.expect("encoding into a Vec cannot fail"))
    }
}

pub(super) fn deletion(id: &str) -> StoredRecord {
    (format!("{ID_PREFIX}{id}"), Vec::new())
}

pub(super) fn recovery() -> StoredRecord {
    (RECOVERY_KEY.to_owned(), vec![VERSION])
}

/// The meaning of a stored record.
pub(super) enum Decoded<'a> {
    State(&'a str, Record),
    Deletion(&'a str),
    Recovery,
}

pub(super) fn decode<'a>(key: &'a str, value: &[u8]) -> Result<Decoded<'a>, UnknownFormat> {
    match (key.strip_prefix(ID_PREFIX), value) {
        (None, [VERSION]) if key == RECOVERY_KEY => Ok(Decoded::Recovery),
        (Some(id), []) => Ok(Decoded::Deletion(id)),
        (Some(id), [VERSION, encoded @ ..]) => {
            let record = postcard::from_bytes(encoded).map_err(|_| UnknownFormat)?;
            Ok(Decoded::State(id, record))
        }
        _ => Err(UnknownFormat),
    }
}
