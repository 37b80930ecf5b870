//! Converts between etcd's messages and the store's types.

use api::etcd::{
    self, Alarm, Blob, CompareRequest, DeleteRangeRequest, DeleteRangeResponse, Enum, EventType,
    Header, Int, KeyValue, OpRequest, OpResponse, PermissionMessage, PutRequest, PutResponse,
    RangeRequest, RangeResponse, Target, TxnRequest, TxnResponse,
};
use bytes::Bytes;

use super::error::{self, EtcdError};
use crate::store::{
    AlarmKind, Compare, Delete, Event, KeyRange, LeaseId, Op, OpResult, Operand, Permission,
    PermissionKind, Put, RangeQuery, RangeResult, Record, Relation, Revision, RevisionFilter,
    SortOrder, SortTarget, Txn, TxnResult,
};

/// Converts an optional revision. Zero or a negative number means that it is not set.
pub(super) fn revision(revision: Int) -> Option<Revision> {
    u64::try_from(revision.0).ok().filter(|revision| *revision > 0).map(Revision)
}

/// Converts a bound of a revision filter. Only zero means that it is not set.
fn bound(revision: Int) -> Option<Revision> {
    (revision.0 != 0).then(|| Revision(u64::try_from(revision.0).unwrap_or(0)))
}

fn required_range(key: Blob, range_end: Blob) -> Result<KeyRange, EtcdError> {
    if key.0.is_empty() {
        return Err(error::EMPTY_KEY);
    }
    Ok(KeyRange::with_etcd_end(key.0, range_end.0))
}

pub(super) fn range_query(request: RangeRequest) -> Result<RangeQuery, EtcdError> {
    Ok(RangeQuery {
        range: required_range(request.key, request.range_end)?,
        revision: revision(request.revision),
        limit: u64::try_from(request.limit.0).unwrap_or(0),
        order: match request.sort_order.0 {
            etcd::SortOrder::None => SortOrder::None,
            etcd::SortOrder::Ascend => SortOrder::Ascend,
            etcd::SortOrder::Descend => SortOrder::Descend,
        },
        target: match request.sort_target.0 {
            etcd::SortTarget::Key => SortTarget::Key,
            etcd::SortTarget::Version => SortTarget::Version,
            etcd::SortTarget::Create => SortTarget::Create,
            etcd::SortTarget::Mod => SortTarget::Mod,
            etcd::SortTarget::Value => SortTarget::Value,
        },
        keys_only: request.keys_only,
        count_only: request.count_only,
        filter: RevisionFilter {
            min_mod: bound(request.min_mod_revision),
            max_mod: bound(request.max_mod_revision),
            min_create: bound(request.min_create_revision),
            max_create: bound(request.max_create_revision),
        },
    })
}

pub(super) fn put(request: PutRequest) -> Result<Put, EtcdError> {
    if request.key.0.is_empty() {
        return Err(error::EMPTY_KEY);
    }
    if request.ignore_value && !request.value.0.is_empty() {
        return Err(error::VALUE_PROVIDED);
    }
    if request.ignore_lease && request.lease.0 != 0 {
        return Err(error::LEASE_PROVIDED);
    }
    Ok(Put {
        key: request.key.0,
        value: (!request.ignore_value).then_some(request.value.0),
        lease: (!request.ignore_lease).then_some(LeaseId(request.lease.0)),
        previous: request.prev_kv,
    })
}

pub(super) fn delete(request: DeleteRangeRequest) -> Result<Delete, EtcdError> {
    Ok(Delete { range: required_range(request.key, request.range_end)?, previous: request.prev_kv })
}

/// Converts a transaction whose lists may each have `max_ops` entries. Nested transactions share
/// what the longest list leaves. Of several errors, this returns the same one as etcd.
pub(super) fn txn(request: TxnRequest, max_ops: usize) -> Result<Txn, EtcdError> {
    let longest = request.compare.len().max(request.success.len()).max(request.failure.len());
    let remaining = max_ops.checked_sub(longest).ok_or(error::TOO_MANY_OPS)?;
    let ops = |ops: Vec<OpRequest>| -> Result<_, EtcdError> {
        ops.into_iter().map(|request| op(request, remaining)).collect()
    };
    Ok(Txn {
        compares: request.compare.into_iter().map(compare).collect::<Result<_, _>>()?,
        success: ops(request.success)?,
        failure: ops(request.failure)?,
    })
}

fn compare(request: CompareRequest) -> Result<Compare, EtcdError> {
    let operand = match request.target.0 {
        Target::Version => Operand::Version(request.version.0),
        Target::Create => Operand::Create(request.create_revision.0),
        Target::Mod => Operand::Mod(request.mod_revision.0),
        Target::Value => Operand::Value(request.value.0),
        Target::Lease => Operand::Lease(LeaseId(request.lease.0)),
    };
    let relation = match request.result.0 {
        etcd::Relation::Equal => Relation::Equal,
        etcd::Relation::Greater => Relation::Greater,
        etcd::Relation::Less => Relation::Less,
        etcd::Relation::NotEqual => Relation::NotEqual,
    };
    Ok(Compare { range: required_range(request.key, request.range_end)?, relation, operand })
}

fn op(request: OpRequest, max_ops: usize) -> Result<Op, EtcdError> {
    if let Some(request) = request.request_range {
        return range_query(request).map(Op::Range);
    }
    if let Some(request) = request.request_put {
        return put(request).map(Op::Put);
    }
    if let Some(request) = request.request_delete_range {
        return delete(request).map(Op::Delete);
    }
    txn(request.request_txn.ok_or(error::KEY_NOT_FOUND)?, max_ops).map(Op::Txn)
}

const fn int(revision: Revision) -> Int {
    Int(revision.0.cast_signed())
}

pub(super) fn key_value(record: &Record) -> KeyValue {
    KeyValue {
        key: Blob(record.key.to_bytes()),
        create_revision: int(record.create_revision),
        mod_revision: int(record.mod_revision),
        version: Int(record.version.cast_signed()),
        value: Blob(record.value.clone()),
        lease: Int(record.lease.0),
    }
}

pub(super) fn range_key_value(record: &Record, keys_only: bool) -> KeyValue {
    let full = key_value(record);
    if keys_only { KeyValue { value: Blob::default(), ..full } } else { full }
}

pub(super) fn range_response(header: Header, result: &RangeResult) -> RangeResponse {
    let kvs =
        result.records.iter().map(|record| range_key_value(record, result.keys_only)).collect();
    RangeResponse { header, kvs, more: result.more, count: Int(result.count.cast_signed()) }
}

pub(super) fn txn_response(header: Header, result: &TxnResult) -> TxnResponse {
    let responses = result.results.iter().map(op_response).collect();
    TxnResponse { header, succeeded: result.succeeded, responses }
}

/// Returns the header of a response inside a transaction, which has only the revision.
pub(super) fn nested_header(revision: Revision) -> Header {
    Header { revision: int(revision), ..Header::default() }
}

fn op_response(result: &OpResult) -> OpResponse {
    match result {
        OpResult::Range(result) => {
            OpResponse::Range(range_response(nested_header(result.revision), result))
        }
        OpResult::Put { revision, previous, .. } => OpResponse::Put(PutResponse {
            header: nested_header(*revision),
            prev_kv: previous.as_deref().map(key_value),
        }),
        OpResult::Delete { revision, deleted, previous } => {
            OpResponse::DeleteRange(DeleteRangeResponse {
                header: nested_header(*revision),
                deleted: Int(deleted.cast_signed()),
                prev_kvs: previous.iter().map(|record| key_value(record)).collect(),
            })
        }
        OpResult::Txn(result) => OpResponse::Txn(txn_response(Header::default(), result)),
    }
}

pub(super) fn event(event: &Event) -> etcd::Event {
    let kind = if event.record.is_delete() { EventType::Delete } else { EventType::Put };
    let prev_kv = event.previous.as_deref().map(key_value);
    etcd::Event { kind: Enum(kind), kv: key_value(&event.record), prev_kv }
}

pub(super) fn permission(message: PermissionMessage) -> Permission {
    let kind = match message.kind.0 {
        etcd::PermissionKind::Read => PermissionKind::Read,
        etcd::PermissionKind::Write => PermissionKind::Write,
        etcd::PermissionKind::ReadWrite => PermissionKind::ReadWrite,
    };
    Permission { kind, range: KeyRange::with_etcd_end(message.key.0, message.range_end.0) }
}

pub(super) fn permission_message(permission: &Permission) -> PermissionMessage {
    let kind = match permission.kind {
        PermissionKind::Read => etcd::PermissionKind::Read,
        PermissionKind::Write => etcd::PermissionKind::Write,
        PermissionKind::ReadWrite => etcd::PermissionKind::ReadWrite,
    };
    let range_end = match &permission.range {
        KeyRange::One(_) => Bytes::new(),
        KeyRange::From(_) => Bytes::from_static(b"\0"),
        KeyRange::Between { end, .. } => end.clone(),
    };
    let key = Blob(permission.range.start().clone());
    PermissionMessage { kind: Enum(kind), key, range_end: Blob(range_end) }
}

pub(super) const fn alarm(kind: AlarmKind) -> Alarm {
    match kind {
        AlarmKind::NoSpace => Alarm::NoSpace,
        AlarmKind::Corrupt => Alarm::Corrupt,
    }
}

pub(super) const fn alarm_kind(alarm: Alarm) -> Option<AlarmKind> {
    match alarm {
        Alarm::None => None,
        Alarm::NoSpace => Some(AlarmKind::NoSpace),
        Alarm::Corrupt => Some(AlarmKind::Corrupt),
    }
}
