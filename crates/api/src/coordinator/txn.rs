//! `POST /v1/txn`: transactions. One list of operations runs if all comparisons are true, and
//! another list otherwise.
//!
//! ```json
//! {"if":   [{"key": "leader", "exists": false}],
//!  "then": [{"put": {"key": "leader", "value": "a", "lease": "17"}}],
//!  "else": [{"get": {"key": "leader"}}]}
//! ```
//!
//! All writes of a transaction share one revision and become visible atomically.

use serde::{Deserialize, Serialize};

use super::{KeyValue, LeaseId, Text};

/// A transaction. The `max_txn_ops` setting (default 128) limits the comparisons and the operations
/// in each branch, including nested ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({
    "if": [{"key": "leader", "exists": false}],
    "then": [{"put": {"key": "leader", "value": "worker-1"}}],
    "else": [{"get": {"key": "leader"}}]
}))]
pub struct TxnRequest {
    /// Comparisons that must all be true for `then` to run. An empty list is true.
    #[serde(default, rename = "if", skip_serializing_if = "Vec::is_empty")]
    pub compares: Vec<Compare>,
    /// Operations to run if all comparisons are true. Each key may be changed only once.
    #[serde(default, rename = "then", skip_serializing_if = "Vec::is_empty")]
    #[schema(no_recursion)]
    pub success: Vec<Op>,
    /// Operations to run otherwise.
    #[serde(default, rename = "else", skip_serializing_if = "Vec::is_empty")]
    #[schema(no_recursion)]
    pub failure: Vec<Op>,
}

/// A comparison. Set `key` or `prefix`, and exactly one of `exists`, `value`, `version`,
/// `create_revision`, `mod_revision` and `lease`. For a missing key, every number is 0 and there is
/// no value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Compare {
    /// Key to compare.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<Text>,
    /// Compare every key with this prefix.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<Text>,
    /// Relation of the stored value to the given one. Default: `equal`. Cannot be combined with
    /// `exists`.
    #[serde(default)]
    pub op: CompareOp,
    /// True to require that the key exists, false to require that it does not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exists: Option<bool>,
    /// Value to compare the stored value with, byte by byte.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<Text>,
    /// Number to compare the key's version with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// Revision to compare the key's create revision with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub create_revision: Option<u64>,
    /// Revision to compare the key's mod revision with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mod_revision: Option<u64>,
    /// Lease ID to compare the key's lease with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<LeaseId>,
}

/// Comparison operator. `=`, `!=`, `>` and `<` are accepted as aliases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum CompareOp {
    /// The stored value equals the given one.
    #[default]
    #[serde(alias = "=")]
    Equal,
    /// The stored value differs from the given one.
    #[serde(alias = "!=")]
    NotEqual,
    /// The stored value is greater than the given one.
    #[serde(alias = ">")]
    Greater,
    /// The stored value is less than the given one.
    #[serde(alias = "<")]
    Less,
}

/// One operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Op {
    /// Writes a key.
    Put(PutOp),
    /// Reads a key or a prefix.
    Get(GetOp),
    /// Deletes a key or a prefix.
    Delete(RangeOp),
    /// A nested transaction. Its comparisons see the state before the outer transaction.
    #[schema(no_recursion)]
    Txn(TxnRequest),
}

/// Writes a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PutOp {
    /// Key to write, 1 to 4,096 bytes.
    pub key: Text,
    /// Value to store.
    pub value: Text,
    /// Lease to attach the key to. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<LeaseId>,
}

/// Selects the keys to delete. Set either `key` or `prefix`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RangeOp {
    /// Key to delete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<Text>,
    /// Delete every key with this prefix.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<Text>,
}

/// Reads keys, including earlier writes of the same transaction. Set either `key` or `prefix`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub struct GetOp {
    /// Key to read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<Text>,
    /// Read every key with this prefix.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<Text>,
    /// Maximum number of keys to return. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<u32>,
    /// If true, omit the values. Default: false.
    #[serde(default)]
    pub keys_only: bool,
}

/// Result of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct TxnReply {
    /// True if `then` ran, false if `else` ran.
    pub succeeded: bool,
    /// Revision of the store after the transaction.
    pub revision: u64,
    /// One result for each operation of the branch that ran.
    #[schema(no_recursion)]
    pub results: Vec<OpResult>,
}

/// Result of one operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum OpResult {
    /// Result of a `put`.
    Put(PutResult),
    /// Result of a `get`.
    Get(GetResult),
    /// Result of a `delete`.
    Delete(DeleteResult),
    /// Result of a nested transaction.
    #[schema(no_recursion)]
    Txn(TxnReply),
}

/// Result of a `put` operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct PutResult {
    /// New mod revision of the key.
    pub revision: u64,
}

/// Result of a `get` operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct GetResult {
    /// The matching keys, in byte order.
    pub kvs: Vec<KeyValue>,
    /// Number of matching keys, regardless of `limit`.
    pub count: u64,
}

/// Result of a `delete` operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct DeleteResult {
    /// Number of keys deleted.
    pub deleted: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documented_example_parses() {
        let request: TxnRequest = serde_json::from_str(
            r#"{"if":   [{"key": "leader", "exists": false}],
                "then": [{"put": {"key": "leader", "value": "a", "lease": "17"}}],
                "else": [{"get": {"key": "leader"}}]}"#,
        )
        .unwrap();
        assert_eq!(request.compares[0].exists, Some(false));
        assert!(matches!(&request.success[0], Op::Put(put) if put.lease == Some(LeaseId(17))));
    }

    #[test]
    fn unknown_field_is_rejected() {
        let error = serde_json::from_str::<TxnRequest>(r#"{"than":[]}"#).unwrap_err();
        assert!(error.to_string().contains("unknown field `than`"), "{error}");
    }
}
