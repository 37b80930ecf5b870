//! Transaction messages: `/v3/kv/txn`.

use serde::ser::{SerializeMap as _, Serializer};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::codec::{Blob, Enum, Int, is_default, nullable, proto_enum};
use super::{
    DeleteRangeRequest, DeleteRangeResponse, Header, PutRequest, PutResponse, RangeRequest,
    RangeResponse,
};

/// A transaction.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct TxnRequest {
    /// Comparisons that must all be true for `success` to run.
    #[serde(deserialize_with = "nullable")]
    pub compare: Vec<CompareRequest>,
    /// Operations to run if all comparisons are true. Each key may be changed only once.
    #[serde(deserialize_with = "nullable")]
    pub success: Vec<OpRequest>,
    /// Operations to run otherwise.
    #[serde(deserialize_with = "nullable")]
    pub failure: Vec<OpRequest>,
}

impl TxnRequest {
    /// Returns true if every read in the transaction, including nested ones, is serializable.
    #[must_use]
    pub fn is_serializable(&self) -> bool {
        self.success.iter().chain(&self.failure).all(|op| {
            op.request_range.as_ref().is_none_or(|range| range.serializable)
                && op.request_txn.as_ref().is_none_or(Self::is_serializable)
        })
    }
}

/// A comparison of a key, or of every key in a range, with the field that `target` selects.
#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub struct CompareRequest {
    /// Required relation of the stored value to the given one. Default: `EQUAL`.
    #[schema(value_type = Relation)]
    pub result: Enum<Relation>,
    /// Property to compare. Default: `VERSION`.
    #[schema(value_type = Target)]
    pub target: Enum<Target>,
    /// The key, or the first key of the range.
    pub key: Blob,
    /// End of the range, exclusive. Empty selects only `key`; a single zero byte (`AA==`) selects
    /// every key from `key` on.
    #[serde(alias = "rangeEnd")]
    pub range_end: Blob,
    /// Operand for the target `VERSION`.
    pub version: Int,
    /// Operand for the target `CREATE`.
    #[serde(alias = "createRevision")]
    pub create_revision: Int,
    /// Operand for the target `MOD`.
    #[serde(alias = "modRevision")]
    pub mod_revision: Int,
    /// Operand for the target `VALUE`.
    pub value: Blob,
    /// Operand for the target `LEASE`.
    pub lease: Int,
}

/// The operands form a protobuf `oneof`, so only the one that `target` selects is written.
impl Serialize for CompareRequest {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("key", &self.key)?;
        if !self.range_end.is_empty() {
            map.serialize_entry("range_end", &self.range_end)?;
        }
        map.serialize_entry("result", &self.result)?;
        map.serialize_entry("target", &self.target)?;
        match self.target.0 {
            Target::Version => map.serialize_entry("version", &self.version)?,
            Target::Create => map.serialize_entry("create_revision", &self.create_revision)?,
            Target::Mod => map.serialize_entry("mod_revision", &self.mod_revision)?,
            Target::Value => map.serialize_entry("value", &self.value)?,
            Target::Lease => map.serialize_entry("lease", &self.lease)?,
        }
        map.end()
    }
}

proto_enum! {
    /// Property of a key to compare.
    Target {
        Version = "VERSION",
        Create = "CREATE",
        Mod = "MOD",
        Value = "VALUE",
        Lease = "LEASE",
    }
}

proto_enum! {
    /// Comparison operator.
    Relation {
        Equal = "EQUAL",
        Greater = "GREATER",
        Less = "LESS",
        NotEqual = "NOT_EQUAL",
    }
}

/// One operation of a transaction. Set exactly one field.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct OpRequest {
    /// Reads keys.
    #[serde(alias = "requestRange", skip_serializing_if = "Option::is_none")]
    pub request_range: Option<RangeRequest>,
    /// Writes a key.
    #[serde(alias = "requestPut", skip_serializing_if = "Option::is_none")]
    pub request_put: Option<PutRequest>,
    /// Deletes keys.
    #[serde(alias = "requestDeleteRange", skip_serializing_if = "Option::is_none")]
    pub request_delete_range: Option<DeleteRangeRequest>,
    /// Runs a nested transaction.
    #[serde(alias = "requestTxn", skip_serializing_if = "Option::is_none")]
    #[schema(no_recursion)]
    pub request_txn: Option<TxnRequest>,
}

/// Result of a transaction.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct TxnResponse {
    /// Response header.
    #[serde(default)]
    #[schema(required = true)]
    pub header: Header,
    /// True if `success` ran. Absent if `failure` ran.
    #[serde(default, skip_serializing_if = "is_default")]
    pub succeeded: bool,
    /// One result for each operation of the branch that ran.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub responses: Vec<OpResponse>,
}

/// Result of one operation of a transaction. The field is present even if the result is empty.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub enum OpResponse {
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

impl Default for OpResponse {
    fn default() -> Self {
        Self::Range(RangeResponse::default())
    }
}
