//! `/v3/kv/txn`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::super::error::{self, EtcdError};
use super::codec::{Blob, Enum, Int, Named, described, nullable, zero};
use super::kv::{int, required_range};
use super::{
    DeleteRangeRequest, DeleteRangeResponse, Header, KeyValue, PutRequest, PutResponse,
    RangeRequest, RangeResponse,
};
use crate::store::{Compare, LeaseId, Op, OpResult, Operand, Relation, Revision, Txn, TxnResult};

/// A transaction.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct TxnRequest {
    /// Comparisons that must all be true for `success` to run.
    #[serde(deserialize_with = "nullable")]
    compare: Vec<CompareRequest>,
    /// Operations to run if all comparisons are true. Each key may be changed only once.
    #[serde(deserialize_with = "nullable")]
    success: Vec<OpRequest>,
    /// Operations to run otherwise.
    #[serde(deserialize_with = "nullable")]
    failure: Vec<OpRequest>,
}

/// A comparison of a key, or of every key in a range, with the field that `target` selects.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
struct CompareRequest {
    /// Required relation of the stored value to the given one. Default: `EQUAL`.
    #[schema(value_type = Relation)]
    result: Enum<Relation>,
    /// Property to compare. Default: `VERSION`.
    #[schema(value_type = Target)]
    target: Enum<Target>,
    /// The key, or the first key of the range.
    key: Blob,
    /// End of the range, exclusive. Empty selects only `key`; a single zero byte (`AA==`) selects
    /// every key from `key` on.
    #[serde(alias = "rangeEnd")]
    range_end: Blob,
    /// Operand for the target `VERSION`.
    version: Int,
    /// Operand for the target `CREATE`.
    #[serde(alias = "createRevision")]
    create_revision: Int,
    /// Operand for the target `MOD`.
    #[serde(alias = "modRevision")]
    mod_revision: Int,
    /// Operand for the target `VALUE`.
    value: Blob,
    /// Operand for the target `LEASE`.
    lease: Int,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Target {
    #[default]
    Version,
    Create,
    Mod,
    Value,
    Lease,
}

described!(Target = "Property of a key to compare.", Relation = "Comparison operator.");

impl Named for Target {
    const VALUES: &[(&'static str, Self)] = &[
        ("VERSION", Self::Version),
        ("CREATE", Self::Create),
        ("MOD", Self::Mod),
        ("VALUE", Self::Value),
        ("LEASE", Self::Lease),
    ];
}

impl Named for Relation {
    const VALUES: &[(&'static str, Self)] = &[
        ("EQUAL", Self::Equal),
        ("GREATER", Self::Greater),
        ("LESS", Self::Less),
        ("NOT_EQUAL", Self::NotEqual),
    ];
}

/// One operation of a transaction. Set exactly one field.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
struct OpRequest {
    /// Reads keys.
    #[serde(alias = "requestRange")]
    request_range: Option<RangeRequest>,
    /// Writes a key.
    #[serde(alias = "requestPut")]
    request_put: Option<PutRequest>,
    /// Deletes keys.
    #[serde(alias = "requestDeleteRange")]
    request_delete_range: Option<DeleteRangeRequest>,
    /// Runs a nested transaction.
    #[serde(alias = "requestTxn")]
    #[schema(no_recursion)]
    request_txn: Option<TxnRequest>,
}

impl TxnRequest {
    /// True if every read in it may be answered by any node from what it has.
    pub(crate) fn is_serializable(&self) -> bool {
        self.success.iter().chain(&self.failure).all(|op| {
            op.request_range.as_ref().is_none_or(|range| range.serializable)
                && op.request_txn.as_ref().is_none_or(Self::is_serializable)
        })
    }

    pub(crate) fn txn(self) -> Result<Txn, EtcdError> {
        Ok(Txn {
            compares: all(self.compare, CompareRequest::compare)?,
            success: all(self.success, OpRequest::op)?,
            failure: all(self.failure, OpRequest::op)?,
        })
    }
}

fn all<T, U>(
    list: Vec<T>,
    convert: impl Fn(T) -> Result<U, EtcdError>,
) -> Result<Vec<U>, EtcdError> {
    list.into_iter().map(convert).collect()
}

impl CompareRequest {
    fn compare(self) -> Result<Compare, EtcdError> {
        let operand = match self.target.0 {
            Target::Version => Operand::Version(self.version.0),
            Target::Create => Operand::Create(self.create_revision.0),
            Target::Mod => Operand::Mod(self.mod_revision.0),
            Target::Value => Operand::Value(self.value.0),
            Target::Lease => Operand::Lease(LeaseId(self.lease.0)),
        };
        let range = required_range(self.key, self.range_end)?;
        Ok(Compare { range, relation: self.result.0, operand })
    }
}

impl OpRequest {
    fn op(self) -> Result<Op, EtcdError> {
        if let Some(range) = self.request_range {
            return range.query().map(Op::Range);
        }
        if let Some(put) = self.request_put {
            return put.put().map(Op::Put);
        }
        if let Some(delete) = self.request_delete_range {
            return delete.delete().map(Op::Delete);
        }
        match self.request_txn {
            Some(txn) => txn.txn().map(Op::Txn),
            None => Err(error::KEY_NOT_FOUND),
        }
    }
}

/// Result of a transaction.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct TxnResponse {
    /// Response header.
    header: Header,
    /// True if `success` ran. Absent if `failure` ran.
    #[serde(skip_serializing_if = "zero")]
    succeeded: bool,
    /// One result for each operation of the branch that ran.
    #[serde(skip_serializing_if = "zero")]
    responses: Vec<OpResponse>,
}

/// Result of one operation of a transaction. The field is present even if the result is empty.
#[derive(Clone, Debug, Serialize, ToSchema)]
enum OpResponse {
    /// Result of a range read.
    #[serde(rename = "response_range")]
    Range(RangeResponse),
    /// Result of a put.
    #[serde(rename = "response_put")]
    Put(PutResponse),
    /// Result of a delete.
    #[serde(rename = "response_delete_range")]
    DeleteRange(DeleteRangeResponse),
    /// Result of a nested transaction.
    #[serde(rename = "response_txn")]
    #[schema(no_recursion)]
    Txn(TxnResponse),
}

impl TxnResponse {
    pub(crate) fn new(header: Header, result: &TxnResult) -> Self {
        let responses = result.results.iter().map(OpResponse::from).collect();
        Self { header, succeeded: result.succeeded, responses }
    }
}

impl From<&OpResult> for OpResponse {
    fn from(result: &OpResult) -> Self {
        let nested = |revision: &Revision| Header { revision: int(*revision), ..Header::default() };
        match result {
            OpResult::Range(result) => {
                Self::Range(RangeResponse::new(nested(&result.revision), result))
            }
            OpResult::Put { revision, previous, .. } => Self::Put(PutResponse {
                header: nested(revision),
                prev_kv: previous.as_deref().map(KeyValue::from),
            }),
            OpResult::Delete { revision, deleted, previous } => {
                Self::DeleteRange(DeleteRangeResponse {
                    header: nested(revision),
                    deleted: Int(deleted.cast_signed()),
                    prev_kvs: previous.iter().map(|record| KeyValue::from(&**record)).collect(),
                })
            }
            OpResult::Txn(result) => Self::Txn(TxnResponse::new(Header::default(), result)),
        }
    }
}
