//! Idempotency records: the stored outcome of a request with an `Idempotency-Key`.
//!
//! For an executed write, the value is its fingerprint, followed by its slot in a sharded store,
//! and the record's version is the result. A read-modify-write operation always stores a slot, and
//! then its reply, which older releases ignore. For a failed condition, the value is the inverted
//! fingerprint, the slot and a [`FailedCondition`]. Older releases take the latter for a different
//! request, and so write nothing either.

use bytes::Bytes;
use replication::Position;
use replication::command::Record;
use replication::slots::{self, Slot};
use serde::{Deserialize, Serialize};

/// A condition that did not hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FailedCondition {
    /// Index into the request's conditions.
    pub(crate) condition: usize,
    /// The key's version, as reported to the client.
    pub(crate) version: Option<Position>,
}

/// The outcome of an earlier request with the same idempotency key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RecordedOutcome {
    /// The request was executed, with this reply.
    Written(Bytes),
    Rejected(FailedCondition),
    /// The earlier request had a different fingerprint.
    Mismatch,
}

impl RecordedOutcome {
    pub(crate) fn read(record: &Record, fingerprint: u128) -> Self {
        if slots::is_request(record, fingerprint) {
            return Self::Written(record.value.slice(HEADER_BYTES.min(record.value.len())..));
        }
        let failure = record.value.get(HEADER_BYTES..);
        let failure = failure.filter(|_| slots::is_request(record, !fingerprint));
        failure
            .and_then(|encoded| postcard::from_bytes(encoded).ok())
            .map_or(Self::Mismatch, Self::Rejected)
    }
}

/// Size of the fingerprint and the slot number.
const HEADER_BYTES: usize = size_of::<u128>() + size_of::<u16>();
/// No slot has this number.
const NO_SLOT: u16 = u16::MAX;

fn header(fingerprint: u128, slot: Option<Slot>) -> Vec<u8> {
    let mut value = Vec::with_capacity(2 * HEADER_BYTES);
    value.extend(fingerprint.to_le_bytes());
    value.extend(slot.map_or(NO_SLOT, Slot::number).to_le_bytes());
    value
}

/// Encodes the record of an executed request.
pub(crate) fn encode_result(fingerprint: u128, slot: Option<Slot>, reply: &[u8]) -> Bytes {
    if reply.is_empty() {
        return slots::request(fingerprint, slot);
    }
    let mut value = header(fingerprint, slot);
    value.extend(reply);
    value.into()
}

/// Encodes the record of a request whose condition failed.
pub(crate) fn encode_failure(
    fingerprint: u128,
    slot: Option<Slot>,
    failure: FailedCondition,
) -> Bytes {
    let value = header(!fingerprint, slot);
    postcard::to_extend(&failure, value).expect("a failed condition is always serializable").into()
}

#[cfg(test)]
mod tests {
    use replication::command::Space;
    use replication::{Epoch, Index};

    use super::*;

    fn record(value: Bytes) -> Record {
        Record { version: Position::default(), expires_at_ms: None, content_type: None, value }
    }

    #[test]
    fn failed_condition_round_trips_and_keeps_its_slot() {
        let key = Space::Request.key(b"k");
        for slot in [None, Slot::new(0), Slot::new(1023)] {
            for version in [None, Some(Position { epoch: Epoch(u64::MAX), index: Index(7) })] {
                let failure = FailedCondition { condition: 3, version };
                let value = encode_failure(5, slot, failure);
                assert_eq!(Slot::of_stored(&key, Some(&value)), slot);
                let record = record(value);
                assert!(!slots::is_request(&record, 5), "older releases see a different request");
                assert_eq!(RecordedOutcome::read(&record, 5), RecordedOutcome::Rejected(failure));
                assert_eq!(RecordedOutcome::read(&record, 6), RecordedOutcome::Mismatch);
            }
        }
    }

    #[test]
    fn reply_follows_slot_in_stable_format() {
        let value = encode_result(5, Slot::new(258), &[0, 84]);
        assert_eq!(value, [&5_u128.to_le_bytes()[..], &[2, 1, 0, 84]].concat());
        assert_eq!(Slot::of_stored(&Space::Request.key(b"k"), Some(&value)), Slot::new(258));
        let reply = Bytes::from_static(&[0, 84]);
        assert_eq!(RecordedOutcome::read(&record(value), 5), RecordedOutcome::Written(reply));
    }

    #[test]
    fn different_fingerprint_is_mismatch() {
        let record = record(slots::request(5, None));
        assert_eq!(RecordedOutcome::read(&record, 5), RecordedOutcome::Written(Bytes::new()));
        assert_eq!(
            [!5, 6].map(|fingerprint| RecordedOutcome::read(&record, fingerprint)),
            [RecordedOutcome::Mismatch, RecordedOutcome::Mismatch]
        );
    }
}
