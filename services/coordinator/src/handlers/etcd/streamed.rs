//! The chunked JSON forms of the KV service's responses. Each has the same bytes as its serialized message.

use std::sync::Arc;

use api::etcd::{DeleteRangeResponse, Header, HeaderOnly, Int};

use super::super::json_body::{Brackets, JsonBody};
use super::convert::{self, nested_header};
use crate::store::{OpResult, RangeReads, RangeRecords, RangeResult, Record, TxnResult};

pub(super) fn range(
    body: &mut JsonBody,
    header: Header,
    result: RangeResult,
    reads: &mut RangeReads,
) {
    let keys_only = result.keys_only;
    let finish = |records: &mut RangeRecords, chunk: &mut Vec<u8>| {
        let totals = records.totals();
        if totals.more {
            chunk.extend_from_slice(br#","more":true"#);
        }
        if totals.count > 0 {
            chunk.extend(format!(r#","count":"{}""#, totals.count).bytes());
        }
    };
    let convert = move |record: Arc<Record>| convert::range_key_value(&record, keys_only);
    body.unclosed(&HeaderOnly { header }, "}");
    body.list(Brackets::array(r#","kvs":["#), reads.records(result), convert, finish).text("}");
}

pub(super) fn delete(
    body: &mut JsonBody,
    header: Header,
    deleted: u64,
    previous: Vec<Arc<Record>>,
) {
    let deleted = Int(deleted.cast_signed());
    body.unclosed(&DeleteRangeResponse { header, deleted, prev_kvs: Vec::new() }, "}");
    let previous = previous.into_iter().map(|record| convert::key_value(&record));
    body.optional_items(Brackets::array(r#","prev_kvs":["#), previous).text("}");
}

pub(super) fn txn(
    body: &mut JsonBody,
    header: Header,
    mut result: TxnResult,
    reads: &mut RangeReads,
) {
    let results = std::mem::take(&mut result.results);
    let end = if results.is_empty() { "}" } else { "]}" };
    body.unclosed(&convert::txn_response(header, &result), "}");
    for (at, result) in results.into_iter().enumerate() {
        body.text(if at == 0 { r#","responses":[{"# } else { ",{" });
        op(body, result, reads);
        body.text("}");
    }
    body.text(end);
}

fn op(body: &mut JsonBody, result: OpResult, reads: &mut RangeReads) {
    match result {
        OpResult::Range(result) => {
            range(body.text(r#""response_range":"#), nested_header(result.revision), result, reads);
        }
        OpResult::Put { revision, previous, .. } => {
            body.text(r#""response_put":"#)
                .unclosed(&HeaderOnly { header: nested_header(revision) }, "}");
            // A list of at most one item, so that the value is encoded only when it is sent.
            let previous = previous.into_iter().map(|record| convert::key_value(&record));
            body.optional_items(Brackets::field(r#","prev_kv":"#), previous).text("}");
        }
        OpResult::Delete { revision, deleted, previous } => {
            delete(
                body.text(r#""response_delete_range":"#),
                nested_header(revision),
                deleted,
                previous,
            );
        }
        OpResult::Txn(result) => {
            txn(body.text(r#""response_txn":"#), Header::default(), result, reads);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::super::json_body::sample_txn;
    use super::*;

    #[test]
    fn streamed_txn_response_equals_serialized_one() {
        let (mut complete, mut reads) = sample_txn();
        let mut body = JsonBody::default();
        reads.complete(&mut complete);
        let (result, mut reads) = sample_txn();
        txn(&mut body, Header::default(), result, &mut reads);
        let expected = serde_json::to_string(&convert::txn_response(Header::default(), &complete));
        assert!(body.into_text() == expected.unwrap());
    }
}
