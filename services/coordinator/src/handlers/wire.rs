//! Converts between the native API's JSON types and the store's types.

use api::coordinator::{self as wire, KeyValue, Text};
use bytes::Bytes;
use chassis::problem::Problem;

use super::json_body::{Brackets, JsonBody};
use super::params::{check_key, invalid};
use crate::store::{
    Compare, Delete, KeyRange, Lease, LeaseId, MAX_TTL_SECONDS, Op, OpResult, Operand, Put,
    RangeQuery, RangeReads, RangeRecords, Record, Relation, Txn, TxnResult,
};

pub(super) fn key_value(record: &Record, keys_only: bool) -> KeyValue {
    KeyValue {
        key: Text::from_bytes(&record.key),
        value: (!keys_only).then(|| Text::from_bytes(&record.value)),
        create_revision: record.create_revision.0,
        mod_revision: record.mod_revision.0,
        version: record.version,
        lease: attached(record.lease),
    }
}

pub(super) fn attached(lease: LeaseId) -> Option<wire::LeaseId> {
    (lease != LeaseId::NONE).then_some(wire::LeaseId(lease.0))
}

/// Converts an optional lease ID. An explicit 0 is rejected, because the store reads it as no
/// lease.
pub(super) fn lease_id(id: Option<i64>) -> Result<LeaseId, Problem> {
    match id {
        Some(0) => Err(invalid("0 is not a valid lease ID; use another ID or omit it")),
        id => Ok(id.map_or(LeaseId::NONE, LeaseId)),
    }
}

/// Validates the two ways to limit the lifetime of a key, of which a request may use one.
pub(super) fn lease_or_ttl(
    lease: Option<i64>,
    ttl_seconds: Option<u64>,
) -> Result<(LeaseId, Option<u64>), Problem> {
    match (lease, ttl_seconds) {
        (Some(_), Some(_)) => Err(invalid(
            "send either `lease` or `ttl_seconds`, not both: an existing lease has its own TTL",
        )),
        (_, None | Some(1..=MAX_TTL_SECONDS)) => Ok((lease_id(lease)?, ttl_seconds)),
        (None, Some(_)) => {
            Err(invalid(format!("ttl_seconds must be between 1 and {MAX_TTL_SECONDS}")))
        }
    }
}

/// Converts a lease, without its keys.
pub(super) fn lease(lease: &Lease, now_ms: u64) -> wire::Lease {
    wire::Lease {
        id: wire::LeaseId(lease.id.0),
        ttl_seconds: lease.ttl_seconds,
        remaining_seconds: lease.remaining_seconds(now_ms),
        keys: None,
    }
}

/// Converts a lease that was just granted or renewed, and so has its full TTL left.
pub(super) fn renewed(lease: &Lease) -> wire::Lease {
    wire::Lease { remaining_seconds: lease.ttl_seconds, ..self::lease(lease, 0) }
}

pub(super) fn txn(request: wire::TxnRequest) -> Result<Txn, Problem> {
    Ok(Txn {
        compares: all(request.compares, compare)?,
        success: all(request.success, op)?,
        failure: all(request.failure, op)?,
    })
}

fn all<T, U>(list: Vec<T>, convert: fn(T) -> Result<U, Problem>) -> Result<Vec<U>, Problem> {
    list.into_iter().map(convert).collect()
}

fn bytes(field: &str, text: &Text) -> Result<Bytes, Problem> {
    text.decode().map_err(|error| invalid(format!("{field}: {error}")))
}

fn key(text: &Text) -> Result<Bytes, Problem> {
    check_key(bytes("key", text)?)
}

fn range(one: Option<&Text>, prefix: Option<&Text>) -> Result<KeyRange, Problem> {
    match (one, prefix) {
        (Some(one), None) => key(one).map(KeyRange::One),
        (None, Some(prefix)) => bytes("prefix", prefix).map(KeyRange::prefix),
        _ => Err(invalid("each operation and comparison needs exactly one of `key` and `prefix`")),
    }
}

fn compare(request: wire::Compare) -> Result<Compare, Problem> {
    let range = range(request.key.as_ref(), request.prefix.as_ref())?;
    let number = |number: u64| {
        i64::try_from(number).map_err(|_| {
            invalid(
                "`version`, `create_revision` and `mod_revision` \
            in a comparison must be less than 2^63",
            )
        })
    };
    let mut operands = Vec::new();
    if let Some(value) = &request.value {
        operands.push(Operand::Value(bytes("value", value)?));
    }
    if let Some(version) = request.version {
        operands.push(Operand::Version(number(version)?));
    }
    if let Some(revision) = request.create_revision {
        operands.push(Operand::Create(number(revision)?));
    }
    if let Some(revision) = request.mod_revision {
        operands.push(Operand::Mod(number(revision)?));
    }
    if let Some(lease) = request.lease {
        operands.push(Operand::Lease(LeaseId(lease.0)));
    }
    let relation = match (request.op, request.exists) {
        (wire::CompareOp::Equal, Some(exists)) => {
            operands.push(Operand::Version(0));
            if exists { Relation::NotEqual } else { Relation::Equal }
        }
        (_, Some(_)) => return Err(invalid("`exists` cannot be combined with `op`")),
        (wire::CompareOp::Equal, None) => Relation::Equal,
        (wire::CompareOp::NotEqual, None) => Relation::NotEqual,
        (wire::CompareOp::Greater, None) => Relation::Greater,
        (wire::CompareOp::Less, None) => Relation::Less,
    };
    let operand = if operands.len() == 1 { operands.pop() } else { None };
    let operand = operand.ok_or_else(|| {
        invalid(
            "a comparison needs exactly one of `exists`, `value`, `version`, `create_revision`, \
             `mod_revision`, `lease`",
        )
    })?;
    Ok(Compare { range, relation, operand })
}

fn op(request: wire::Op) -> Result<Op, Problem> {
    Ok(match request {
        wire::Op::Put(put) => Op::Put(Put {
            key: key(&put.key)?,
            value: Some(bytes("value", &put.value)?),
            lease: Some(lease_id(put.lease.map(|lease| lease.0))?),
            previous: false,
        }),
        wire::Op::Get(get) => Op::Range(RangeQuery {
            limit: get.limit.unwrap_or(0).into(),
            keys_only: get.keys_only,
            ..RangeQuery::of(range(get.key.as_ref(), get.prefix.as_ref())?)
        }),
        wire::Op::Delete(delete) => Op::Delete(Delete {
            range: range(delete.key.as_ref(), delete.prefix.as_ref())?,
            previous: false,
        }),
        wire::Op::Txn(nested) => Op::Txn(txn(nested)?),
    })
}

pub(super) fn txn_reply(result: &TxnResult) -> wire::TxnReply {
    wire::TxnReply {
        succeeded: result.succeeded,
        revision: result.revision.0,
        results: result.results.iter().map(op_result).collect(),
    }
}

fn op_result(result: &OpResult) -> wire::OpResult {
    match result {
        OpResult::Put { revision, .. } => {
            wire::OpResult::Put(wire::PutResult { revision: revision.0 })
        }
        OpResult::Range(range) => {
            let kvs = range.records.iter().map(|record| key_value(record, range.keys_only));
            wire::OpResult::Get(wire::GetResult { kvs: kvs.collect(), count: range.count })
        }
        OpResult::Delete { deleted, .. } => {
            wire::OpResult::Delete(wire::DeleteResult { deleted: *deleted })
        }
        OpResult::Txn(result) => wire::OpResult::Txn(txn_reply(result)),
    }
}

/// Appends the JSON of [`txn_reply`], including the deferred reads, to a streamed body.
pub(super) fn stream_txn_reply(body: &mut JsonBody, result: TxnResult, reads: &mut RangeReads) {
    let TxnResult { succeeded, revision, results } = result;
    body.unclosed(&wire::TxnReply { succeeded, revision: revision.0, results: Vec::new() }, "]}");
    for (at, result) in results.into_iter().enumerate() {
        body.text(if at > 0 { "," } else { "" });
        match result {
            OpResult::Range(range) => {
                let keys_only = range.keys_only;
                let finish = |records: &mut RangeRecords, chunk: &mut Vec<u8>| {
                    chunk.extend(format!(r#"],"count":{}}}}}"#, records.totals().count).bytes());
                };
                body.text(r#"{"get":{"kvs":["#);
                let records = reads.records(range);
                body.list(
                    Brackets::NONE,
                    records,
                    move |record| key_value(&record, keys_only),
                    finish,
                );
            }
            OpResult::Txn(nested) => {
                stream_txn_reply(body.text(r#"{"txn":"#), nested, reads);
                body.text("}");
            }
            OpResult::Put { .. } | OpResult::Delete { .. } => {
                body.value(&op_result(&result));
            }
        }
    }
    body.text("]}");
}

#[cfg(test)]
mod tests {
    use super::super::json_body::sample_txn;
    use super::*;

    #[test]
    fn streamed_txn_reply_equals_serialized_one() {
        let (mut complete, mut reads) = sample_txn();
        let mut body = JsonBody::default();
        reads.complete(&mut complete);
        let (result, mut reads) = sample_txn();
        stream_txn_reply(&mut body, result, &mut reads);
        assert!(body.into_text() == serde_json::to_string(&txn_reply(&complete)).unwrap());
    }
}
