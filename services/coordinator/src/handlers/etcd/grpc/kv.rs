//! The chunked forms of the KV service's responses. Each has the same bytes as its encoded message,
//! apart from the order of fields and the leases in a key listing.

use std::sync::Arc;

use api::etcd::{DeleteRangeResponse, Header, HeaderOnly, Int, KeyValue, RangeResponse};

use super::super::EtcdError;
use super::super::convert::{self, nested_header};
use super::body::ProtobufBody;
use crate::store::{OpResult, RangeReads, RangeResult, Record, TxnResult};

const RANGE_KVS: u32 = 2;
const PUT_PREV_KV: u32 = 2;
const DELETE_PREV_KVS: u32 = 3;
const TXN_RESPONSES: u32 = 3;

/// The field numbers of the variants of `ResponseOp`.
const OP_RANGE: u32 = 1;
const OP_PUT: u32 = 2;
const OP_DELETE: u32 = 3;
const OP_TXN: u32 = 4;

pub(in super::super) fn range(
    header: Header,
    result: RangeResult,
    reads: &mut RangeReads,
) -> Result<ProtobufBody, EtcdError> {
    let keys_only = result.keys_only;
    let records = reads.records(result);
    // etcd 3.7 serves a key listing from its index, which has no leases.
    let omits_lease = records.is_key_listing;
    let convert = move |record: Arc<Record>| {
        let kv = convert::range_key_value(&record, keys_only);
        if omits_lease { KeyValue { lease: Int(0), ..kv } } else { kv }
    };
    let mut measured = records.clone();
    let kvs =
        ProtobufBody::repeated(RANGE_KVS, measured.by_ref().map(convert), records.map(convert))?;
    let totals = measured.totals();
    let count = Int(totals.count.cast_signed());
    ProtobufBody::of(&RangeResponse { header, kvs: Vec::new(), more: totals.more, count }).and(kvs)
}

pub(in super::super) fn delete(
    header: Header,
    deleted: u64,
    previous: Vec<Arc<Record>>,
) -> Result<ProtobufBody, EtcdError> {
    let head =
        DeleteRangeResponse { header, deleted: Int(deleted.cast_signed()), prev_kvs: Vec::new() };
    ProtobufBody::of(&head).and(key_values(DELETE_PREV_KVS, previous)?)
}

pub(in super::super) fn txn(
    header: Header,
    mut result: TxnResult,
    reads: &mut RangeReads,
) -> Result<ProtobufBody, EtcdError> {
    let results = std::mem::take(&mut result.results);
    let mut body = ProtobufBody::of(&convert::txn_response(header, &result));
    for result in results {
        let response = op(result, reads)?.nested(TXN_RESPONSES)?;
        body = body.and(response)?;
    }
    Ok(body)
}

/// Returns a `ResponseOp`, whose field number tells the kind of operation.
fn op(result: OpResult, reads: &mut RangeReads) -> Result<ProtobufBody, EtcdError> {
    match result {
        OpResult::Range(result) => {
            range(nested_header(result.revision), result, reads)?.nested(OP_RANGE)
        }
        OpResult::Put { revision, previous, .. } => {
            let head = ProtobufBody::of(&HeaderOnly { header: nested_header(revision) });
            head.and(key_values(PUT_PREV_KV, previous.into_iter().collect())?)?.nested(OP_PUT)
        }
        OpResult::Delete { revision, deleted, previous } => {
            delete(nested_header(revision), deleted, previous)?.nested(OP_DELETE)
        }
        OpResult::Txn(result) => txn(Header::default(), result, reads)?.nested(OP_TXN),
    }
}

fn key_values(number: u32, records: Vec<Arc<Record>>) -> Result<ProtobufBody, EtcdError> {
    let convert = |record: Arc<Record>| convert::key_value(&record);
    let measured = records.clone().into_iter().map(convert);
    ProtobufBody::repeated(number, measured, records.into_iter().map(convert))
}

#[cfg(test)]
mod tests {
    use api::etcd::TxnResponse;

    use super::super::super::super::json_body::sample_txn;
    use super::super::frame;
    use super::*;

    #[test]
    fn chunked_txn_response_decodes_to_complete_message() {
        let (mut complete, mut reads) = sample_txn();
        reads.complete(&mut complete);
        let expected = frame::encode(&convert::txn_response(Header::default(), &complete));
        let (result, mut reads) = sample_txn();
        let sent = txn(Header::default(), result, &mut reads).unwrap().framed().chunk(usize::MAX);
        assert_eq!(frame::frame_len(&sent, usize::MAX), Ok(Some(sent.len())));
        assert!(frame::encode(&frame::decode::<TxnResponse>(&sent).unwrap()) == expected);
    }
}
