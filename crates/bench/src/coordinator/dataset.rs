//! The keys and values of the coordinator benchmarks.

use std::ops::Range;

use serde_json::{Value, json};

use crate::etcd_api::encode;
use crate::load::{Connection, Endpoint, post_json};
use crate::payload;

pub(super) const VALUE_BYTES: usize = 256;
/// Number of keys that puts and gets choose from.
pub(super) const KEYS: usize = 10_000;
/// Puts per transaction. etcd allows at most 128.
const BATCH: usize = 100;

pub(super) fn key(number: usize) -> String {
    format!("bench/{number:08}")
}

pub(super) fn value(number: usize) -> String {
    payload::text(number, VALUE_BYTES)
}

/// Writes the keys with these numbers, in batches.
pub(super) async fn load(endpoint: &Endpoint, keys: Range<usize>) -> anyhow::Result<()> {
    let mut connection = Connection::open(endpoint).await?;
    let operation = |number| json!({ "request_put": put(&key(number), &value(number)) });
    for start in keys.clone().step_by(BATCH) {
        let puts: Vec<Value> = (start..keys.end.min(start + BATCH)).map(operation).collect();
        connection.call::<Value>(post_json("/v3/kv/txn", &json!({ "success": puts }))).await?;
    }
    Ok(())
}

/// Returns the body of a `/v3/kv/put` request.
pub(super) fn put(key: &str, value: &str) -> Value {
    json!({ "key": encode(key), "value": encode(value) })
}
