//! Key-value requests and responses of the etcd client: range, put, delete and transactions.

use api::etcd::{self as wire, Blob, Enum, Int, Target};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::header::Header;
use super::lease::LeaseId;

/// A key with its value and metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "wire::KeyValue")]
pub struct KeyValue {
    pub key: Bytes,
    pub value: Bytes,
    pub create_revision: i64,
    pub mod_revision: i64,
    pub version: i64,
    /// The lease that the key is attached to, or 0.
    pub lease: LeaseId,
}

impl From<wire::KeyValue> for KeyValue {
    fn from(kv: wire::KeyValue) -> Self {
        Self {
            key: kv.key.0,
            value: kv.value.0,
            create_revision: kv.create_revision.0,
            mod_revision: kv.mod_revision.0,
            version: kv.version.0,
            lease: LeaseId(kv.lease.0),
        }
    }
}

/// Returns the first key of the range of `prefix`. etcd has no empty key, and uses a zero byte for
/// the start of the key space.
pub(super) fn prefix_start(prefix: &[u8]) -> Vec<u8> {
    if prefix.is_empty() { vec![0] } else { prefix.to_vec() }
}

/// Returns the exclusive end of the range of `prefix`, by incrementing its last byte below `0xff`.
/// If there is none, it returns a zero byte, which means the end of the key space.
#[must_use]
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let Some(last) = prefix.iter().rposition(|byte| *byte < 0xff) else { return vec![0] };
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    end
}

/// Request to read a key or a range of keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct RangeRequest {
    message: wire::RangeRequest,
}

impl RangeRequest {
    /// Reads one key.
    #[must_use]
    pub fn key(key: impl Into<Vec<u8>>) -> Self {
        Self::between(key.into(), Vec::new())
    }

    /// Reads all keys that start with `prefix`. An empty prefix selects all keys.
    #[must_use]
    pub fn prefix(prefix: &[u8]) -> Self {
        Self::between(prefix_start(prefix), prefix_end(prefix))
    }

    /// Reads the keys of `prefix` from `start` on, for the pages after the first.
    #[must_use]
    pub fn prefix_from(prefix: &[u8], start: impl Into<Vec<u8>>) -> Self {
        Self::between(start.into(), prefix_end(prefix))
    }

    /// Reads the keys from `key` up to `range_end`, or only `key` if that is empty.
    pub(super) fn between(key: Vec<u8>, range_end: Vec<u8>) -> Self {
        let key = Blob(key.into());
        let range_end = Blob(range_end.into());
        Self { message: wire::RangeRequest { key, range_end, ..Default::default() } }
    }

    /// Returns only keys modified after `revision`. The count still covers the whole range.
    pub(super) const fn modified_after(mut self, revision: i64) -> Self {
        self.message.min_mod_revision = Int(revision + 1);
        self
    }

    /// Limits the number of keys that are returned.
    #[must_use]
    pub const fn limit(mut self, limit: i64) -> Self {
        self.message.limit = Int(limit);
        self
    }

    /// Reads the state as of `revision`.
    #[must_use]
    pub const fn revision(mut self, revision: i64) -> Self {
        self.message.revision = Int(revision);
        self
    }

    /// Reads the local state of the responding member, which may be stale.
    #[must_use]
    pub const fn serializable(mut self) -> Self {
        self.message.serializable = true;
        self
    }

    /// Omits the values.
    #[must_use]
    pub const fn keys_only(mut self) -> Self {
        self.message.keys_only = true;
        self
    }

    /// Returns only the number of keys.
    #[must_use]
    pub const fn count_only(mut self) -> Self {
        self.message.count_only = true;
        self
    }
}

/// The result of a range read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "wire::RangeResponse")]
pub struct RangeResponse {
    pub header: Header,
    /// The matching keys, in byte order.
    pub kvs: Vec<KeyValue>,
    /// True if the limit truncated the result.
    pub more: bool,
    /// Number of keys in the range, regardless of the limit.
    pub count: i64,
}

impl From<wire::RangeResponse> for RangeResponse {
    fn from(response: wire::RangeResponse) -> Self {
        let kvs = response.kvs.into_iter().map(KeyValue::from).collect();
        Self { header: response.header.into(), kvs, more: response.more, count: response.count.0 }
    }
}

/// Request to write a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct PutRequest {
    message: wire::PutRequest,
}

impl PutRequest {
    /// Writes `value` to `key`, without a lease.
    #[must_use]
    pub fn new(key: impl Into<Vec<u8>>, value: impl Into<Bytes>) -> Self {
        let key = Blob(Bytes::from(key.into()));
        Self { message: wire::PutRequest { key, value: Blob(value.into()), ..Default::default() } }
    }

    /// Attaches the key to a lease, so that it is deleted when the lease ends.
    #[must_use]
    pub const fn lease(mut self, lease: LeaseId) -> Self {
        self.message.lease = Int(lease.0);
        self
    }
}

/// Request to delete a key or a range of keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct DeleteRequest {
    message: wire::DeleteRangeRequest,
}

impl DeleteRequest {
    /// Deletes one key.
    #[must_use]
    pub fn key(key: impl Into<Vec<u8>>) -> Self {
        Self::between(key.into(), Vec::new())
    }

    /// Deletes all keys that start with `prefix`.
    #[must_use]
    pub fn prefix(prefix: &[u8]) -> Self {
        Self::between(prefix_start(prefix), prefix_end(prefix))
    }

    fn between(key: Vec<u8>, range_end: Vec<u8>) -> Self {
        let key = Blob(key.into());
        let range_end = Blob(range_end.into());
        Self { message: wire::DeleteRangeRequest { key, range_end, prev_kv: false } }
    }
}

/// The result of a delete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "wire::DeleteRangeResponse")]
pub struct DeleteResponse {
    pub header: Header,
    /// Number of keys deleted.
    pub deleted: i64,
}

impl From<wire::DeleteRangeResponse> for DeleteResponse {
    fn from(response: wire::DeleteRangeResponse) -> Self {
        Self { header: response.header.into(), deleted: response.deleted.0 }
    }
}

/// The required relation of the stored value to the operand.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(into = "Enum<wire::Relation>")]
pub enum Relation {
    #[default]
    Equal,
    NotEqual,
    Greater,
    Less,
}

impl From<Relation> for Enum<wire::Relation> {
    fn from(relation: Relation) -> Self {
        Self(match relation {
            Relation::Equal => wire::Relation::Equal,
            Relation::NotEqual => wire::Relation::NotEqual,
            Relation::Greater => wire::Relation::Greater,
            Relation::Less => wire::Relation::Less,
        })
    }
}

/// The property to compare, with its operand. For a missing key, every number is 0 and there is no
/// value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operand {
    Version(i64),
    CreateRevision(i64),
    ModRevision(i64),
    Value(Bytes),
}

/// One comparison of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(into = "wire::CompareRequest")]
pub struct Compare {
    pub key: Vec<u8>,
    pub relation: Relation,
    pub operand: Operand,
}

impl Compare {
    /// Requires that the key does not exist.
    #[must_use]
    pub fn absent(key: impl Into<Vec<u8>>) -> Self {
        Self { key: key.into(), relation: Relation::Equal, operand: Operand::CreateRevision(0) }
    }

    /// Requires that the key was last modified at `mod_revision`.
    #[must_use]
    pub fn unchanged(key: impl Into<Vec<u8>>, mod_revision: i64) -> Self {
        let operand = Operand::ModRevision(mod_revision);
        Self { key: key.into(), relation: Relation::Equal, operand }
    }
}

impl From<Compare> for wire::CompareRequest {
    fn from(Compare { key, relation, operand }: Compare) -> Self {
        let base = Self { key: Blob(key.into()), result: relation.into(), ..Self::default() };
        match operand {
            Operand::Version(n) => Self { target: Enum(Target::Version), version: Int(n), ..base },
            Operand::CreateRevision(n) => {
                Self { target: Enum(Target::Create), create_revision: Int(n), ..base }
            }
            Operand::ModRevision(n) => {
                Self { target: Enum(Target::Mod), mod_revision: Int(n), ..base }
            }
            Operand::Value(value) => {
                Self { target: Enum(Target::Value), value: Blob(value), ..base }
            }
        }
    }
}

/// One operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(into = "wire::OpRequest")]
pub enum TxnOp {
    Range(RangeRequest),
    Put(PutRequest),
    Delete(DeleteRequest),
}

impl From<TxnOp> for wire::OpRequest {
    fn from(op: TxnOp) -> Self {
        match op {
            TxnOp::Range(range) => Self { request_range: Some(range.message), ..Self::default() },
            TxnOp::Put(put) => Self { request_put: Some(put.message), ..Self::default() },
            TxnOp::Delete(delete) => {
                Self { request_delete_range: Some(delete.message), ..Self::default() }
            }
        }
    }
}

/// A transaction: `success` runs if all comparisons are true, and `failure` otherwise.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(into = "wire::TxnRequest")]
pub struct TxnRequest {
    pub compare: Vec<Compare>,
    pub success: Vec<TxnOp>,
    pub failure: Vec<TxnOp>,
}

impl From<TxnRequest> for wire::TxnRequest {
    fn from(txn: TxnRequest) -> Self {
        Self {
            compare: txn.compare.into_iter().map(Into::into).collect(),
            success: txn.success.into_iter().map(Into::into).collect(),
            failure: txn.failure.into_iter().map(Into::into).collect(),
        }
    }
}

/// The result of one operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "wire::OpResponse")]
pub enum TxnResult {
    Range(RangeResponse),
    Put { header: Header },
    Delete(DeleteResponse),
}

impl TryFrom<wire::OpResponse> for TxnResult {
    type Error = &'static str;

    fn try_from(response: wire::OpResponse) -> Result<Self, Self::Error> {
        match response {
            wire::OpResponse::Range(range) => Ok(Self::Range(range.into())),
            wire::OpResponse::Put(put) => Ok(Self::Put { header: put.header.into() }),
            wire::OpResponse::DeleteRange(delete) => Ok(Self::Delete(delete.into())),
            wire::OpResponse::Txn(_) => Err("unexpected result of a nested transaction"),
        }
    }
}

/// The result of a transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "wire::TxnResponse")]
pub struct TxnResponse {
    pub header: Header,
    /// True if `success` ran, false if `failure` ran.
    pub succeeded: bool,
    /// One result for each operation of the branch that ran.
    pub responses: Vec<TxnResult>,
}

impl TryFrom<wire::TxnResponse> for TxnResponse {
    type Error = &'static str;

    fn try_from(txn: wire::TxnResponse) -> Result<Self, Self::Error> {
        let responses =
            txn.responses.into_iter().map(TxnResult::try_from).collect::<Result<_, _>>()?;
        Ok(Self { header: txn.header.into(), succeeded: txn.succeeded, responses })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_end_increments_last_byte_below_0xff() {
        assert_eq!(prefix_end(b"a/"), b"a0");
        assert_eq!(prefix_end(&[b'a', 0xff, 0xff]), b"b");
        assert_eq!(prefix_end(&[0xff]), [0]);
        assert_eq!(prefix_end(b""), [0]);
    }

    #[test]
    fn requests_serialize_as_etcd_documents() {
        let check = |request: &dyn Fn() -> serde_json::Value, json: &str| {
            assert_eq!(request().to_string(), json);
        };
        let value = |request| serde_json::to_value::<TxnRequest>(request).unwrap();
        check(
            &|| serde_json::to_value(RangeRequest::prefix(b"foo").limit(5)).unwrap(),
            r#"{"key":"Zm9v","limit":"5","range_end":"Zm9w"}"#,
        );
        check(
            &|| serde_json::to_value(PutRequest::new("foo", "bar").lease(LeaseId(7))).unwrap(),
            r#"{"key":"Zm9v","lease":"7","value":"YmFy"}"#,
        );
        let txn = TxnRequest {
            compare: vec![Compare::absent("foo")],
            success: vec![TxnOp::Put(PutRequest::new("foo", "bar"))],
            failure: vec![TxnOp::Range(RangeRequest::key("foo"))],
        };
        check(
            &|| value(txn.clone()),
            r#"{"compare":[{"create_revision":"0","key":"Zm9v","result":"EQUAL","target":"CREATE"}],"failure":[{"request_range":{"key":"Zm9v"}}],"success":[{"request_put":{"key":"Zm9v","value":"YmFy"}}]}"#,
        );
    }

    #[test]
    fn missing_response_fields_have_default_values() {
        let range: RangeResponse = serde_json::from_str(
            r#"{"header":{"revision":"3"},"kvs":[{"key":"Zm9v","mod_revision":"3"}],"count":"1"}"#,
        )
        .unwrap();
        assert_eq!(range.kvs[0].key, "foo");
        assert_eq!((range.kvs[0].value.len(), range.kvs[0].lease), (0, LeaseId(0)));
        assert_eq!(serde_json::from_str::<RangeResponse>("{}").unwrap(), RangeResponse::default());
        let txn: TxnResponse = serde_json::from_str(
            r#"{"succeeded":true,"responses":[{"response_put":{}},{"response_delete_range":{"deleted":"1"}}]}"#,
        )
        .unwrap();
        assert!(txn.succeeded);
        assert!(matches!(txn.responses[1], TxnResult::Delete(DeleteResponse { deleted: 1, .. })));
    }
}
