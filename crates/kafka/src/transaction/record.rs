//! The state of one transactional ID, and the records that store it in a log that is compacted by key.
//!
//! | Key | Value |
//! | --- | --- |
//! | `t/ID` | The whole state of a transactional ID |
//! | `recovery` | Only the version. A restore or recovery has fenced the IDs of all earlier records |
//!
//! A value is the version byte 1 and a postcard encoding. An empty value deletes the key. A state that has
//! a [successor](Record::successor) has version 2, in which the successor follows the other fields.

use serde::{Deserialize, Serialize};

use super::participants::Participants;
use super::types::{Description, Filter, Producer, State, Verdict};
use crate::ErrorCode;
use crate::group::{Marker, StoredRecord, TransactionRef};

const VERSION: u8 = 1;
const VERSION_WITH_SUCCESSOR: u8 = 2;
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
    /// The earlier epoch of a running producer that may not know the current one. The producer has
    /// requested the current epoch itself, or its transaction has timed out.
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
    /// The epoch that the producer got at the end of the latest transaction. `producer` keeps the epoch
    /// of that transaction, for its markers and for retries, until the producer uses the successor.
    #[serde(skip)]
    pub(super) successor: Option<Producer>,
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
            successor: None,
        }
    }

    /// The indexes of the coordinator have up to three copies of the ID.
    pub(super) fn size(&self, id: &str) -> usize {
        ENTRY_BYTES + 3 * id.len() + self.participants.size()
    }

    pub(super) fn transaction(&self) -> TransactionRef {
        TransactionRef::new(self.producer.id, self.producer.epoch, self.number)
    }

    /// Returns the producer IDs that participants may know. They differ after the last epoch of an ID.
    pub(super) fn producer_ids(&self) -> impl Iterator<Item = i64> {
        let next_id = self.successor.map(|next| next.id).filter(|id| *id != self.producer.id);
        std::iter::once(self.producer.id).chain(next_id)
    }

    /// Returns the epoch of the open transaction, or else that of the next one.
    fn listed_producer(&self) -> Producer {
        self.successor.filter(|_| !self.state.is_open()).unwrap_or(self.producer)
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

    /// Returns the next epoch, or the first of `unused_producer_id` if the producer ID has none left.
    pub(super) const fn next_epoch(&self, unused_producer_id: i64) -> Producer {
        if self.is_retired || self.producer.epoch >= MAX_EPOCH {
            Producer::new(unused_producer_id, 0)
        } else {
            Producer::new(self.producer.id, self.producer.epoch + 1)
        }
    }

    /// Makes the successor the current epoch. The latest transaction must have all its markers.
    pub(super) const fn adopt_successor(&mut self) {
        if let Some(successor) = self.successor.take() {
            self.previous = Some(self.producer);
            self.producer = successor;
            self.state = State::Empty;
            self.started_ms = None;
        }
    }

    /// Moves to the [next epoch](Self::next_epoch).
    pub(super) const fn start_epoch(&mut self, unused_producer_id: i64) {
        self.producer = self.next_epoch(unused_producer_id);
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
        let producer_id = self.listed_producer().id;
        states.as_ref().is_none_or(|states| states.contains(&self.state))
            && producer_ids.as_ref().is_none_or(|ids| ids.binary_search(&producer_id).is_ok())
            && started_before_ms.is_none_or(|limit_ms| self.started_ms < Some(limit_ms))
    }

    pub(super) fn describe(&self, id: &str) -> Description {
        Description {
            id: id.to_owned(),
            producer: self.listed_producer(),
            state: self.state,
            number: self.number,
            timeout_ms: self.timeout_ms,
            started_ms: self.started_ms,
            participants: self.participants.clone(),
        }
    }

    pub(super) fn encode(&self, id: &str) -> StoredRecord {
        let value = match self.successor {
            None => postcard::to_extend(self, vec![VERSION]),
            Some(next) => postcard::to_extend(&(self, next), vec![VERSION_WITH_SUCCESSOR]),
        };
        (format!("{ID_PREFIX}{id}"), value.expect("encoding into a Vec cannot fail"))
    }
}

pub(super) fn deletion(id: &str) -> StoredRecord {
    (format!("{ID_PREFIX}{id}"), Vec::new())
}

pub(super) fn recovery() -> StoredRecord {
    (RECOVERY_KEY.to_owned(), vec![VERSION])
}

/// Returns the state that a stored record gives its transactional ID, or `None` for any other record.
///
/// This item is internal to Quartet.
#[doc(hidden)]
#[must_use]
pub fn describe_record(key: &str, value: &[u8]) -> Option<Description> {
    match decode(key, value).ok()? {
        Decoded::State(id, record) => Some(record.describe(id)),
        Decoded::Deletion(_) | Decoded::Recovery => None,
    }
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
        (Some(id), [VERSION_WITH_SUCCESSOR, encoded @ ..]) => {
            let (record, next) = postcard::from_bytes(encoded).map_err(|_| UnknownFormat)?;
            Ok(Decoded::State(id, Record { successor: Some(next), ..record }))
        }
        _ => Err(UnknownFormat),
    }
}
