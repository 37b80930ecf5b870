//! What is kept of a request with an `Idempotency-Key`, so that a repeat is answered like the first.
//!
//! Of one that was carried out: its fingerprint, then its slot if there are several groups. The record's
//! version is the result. Of one that was refused by a condition: the same with the fingerprint inverted, then
//! what decided. Versions that know no refusals take it for another request's and write nothing either.

use bytes::Bytes;
use replication::Position;
use replication::command::Record;
use replication::slots::{self, Slot};
use serde::{Deserialize, Serialize};

/// A condition that did not hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Refusal {
    /// Which of the request's.
    pub(crate) condition: usize,
    /// What its key had, as users are told it.
    pub(crate) version: Option<Position>,
}

/// What a request came to that has the same key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum First {
    Written,
    Refused(Refusal),
    /// It asked for something else.
    Other,
}

impl First {
    pub(crate) fn read(record: &Record, fingerprint: u128) -> Self {
        if slots::is_request(record, fingerprint) {
            return Self::Written;
        }
        let refusal = record.value.get(REFUSED_BYTES..);
        let refusal = refusal.filter(|_| slots::is_request(record, !fingerprint));
        refusal.and_then(|it| postcard::from_bytes(it).ok()).map_or(Self::Other, Self::Refused)
    }
}

/// The fingerprint and the number of the slot.
const REFUSED_BYTES: usize = size_of::<u128>() + size_of::<u16>();
/// No slot has this number.
const NO_SLOT: u16 = u16::MAX;

/// What to keep of a request that was refused.
pub(crate) fn refused(fingerprint: u128, slot: Option<Slot>, refusal: Refusal) -> Bytes {
    let mut value = Vec::with_capacity(2 * REFUSED_BYTES);
    value.extend((!fingerprint).to_le_bytes());
    value.extend(slot.map_or(NO_SLOT, Slot::number).to_le_bytes());
    postcard::to_extend(&refusal, value).expect("a failed condition is always serializable").into()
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
    fn a_refusal_is_no_write_and_moves_with_its_slot() {
        let key = Space::Request.key(b"k");
        for slot in [None, Slot::new(0), Slot::new(1023)] {
            for version in [None, Some(Position { epoch: Epoch(u64::MAX), index: Index(7) })] {
                let refusal = Refusal { condition: 3, version };
                let value = refused(5, slot, refusal);
                assert_eq!(Slot::of_stored(&key, Some(&value)), slot);
                let record = record(value);
                assert!(!slots::is_request(&record, 5), "as versions before this one judge");
                assert_eq!(First::read(&record, 5), First::Refused(refusal));
                assert_eq!(First::read(&record, 6), First::Other);
            }
        }
    }

    #[test]
    fn what_was_written_is_told_from_another_request() {
        let record = record(slots::request(5, None));
        assert_eq!(First::read(&record, 5), First::Written);
        assert_eq!([!5, 6].map(|it| First::read(&record, it)), [First::Other; 2]);
    }
}
