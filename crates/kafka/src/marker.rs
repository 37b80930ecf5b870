//! The control batch that ends a transaction, <https://kafka.apache.org/documentation/#controlbatch>.

use bytes::Bytes;

use crate::batch::{BatchHeader, BatchWriter, CONTROL_BIT, Record, TRANSACTIONAL_BIT};

/// The version of the key and of the value of a control record.
const RECORD_VERSION: i16 = 0;
/// Partitions fence a deposed coordinator by the number of its transaction, not by this field.
pub const COORDINATOR_EPOCH: i32 = 0;

/// The type of a control record, with its number in the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ControlType {
    Abort = 0,
    Commit = 1,
}

/// Encodes a marker with the base offset 0. `timestamp` is a Unix time in milliseconds.
#[must_use]
pub fn encode(
    control: ControlType,
    producer_id: i64,
    producer_epoch: i16,
    timestamp: i64,
) -> Bytes {
    let key = [RECORD_VERSION.to_be_bytes(), (control as i16).to_be_bytes()].concat();
    let value = [&RECORD_VERSION.to_be_bytes()[..], &COORDINATOR_EPOCH.to_be_bytes()].concat();
    let record = Record { timestamp, key: Some(&key), value: Some(&value), headers: Vec::new() };
    let mut writer = BatchWriter::default();
    writer.try_push(0, &record, usize::MAX);
    let mut batch = Vec::from(writer.finish());
    let header = BatchHeader {
        attributes: TRANSACTIONAL_BIT | CONTROL_BIT,
        base_timestamp: timestamp,
        max_timestamp: timestamp,
        producer_id,
        producer_epoch,
        records_count: 1,
        ..BatchHeader::default()
    };
    header.seal(&mut batch);
    batch.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{ATTRIBUTES_AT, HEADER_BYTES};

    #[test]
    fn marker_has_layout_of_specification() {
        let batch = encode(ControlType::Commit, 7, 2, 1_000);
        assert_eq!(batch[ATTRIBUTES_AT..ATTRIBUTES_AT + 2], [0, 0x30]);
        let producer_and_count = [0, 0, 0, 0, 0, 0, 0, 7, 0, 2, 255, 255, 255, 255, 0, 0, 0, 1];
        assert!(batch[..HEADER_BYTES].ends_with(&producer_and_count));
        assert_eq!(batch[HEADER_BYTES..], [32, 0, 0, 0, 8, 0, 0, 0, 1, 12, 0, 0, 0, 0, 0, 0, 0]);
    }
}
