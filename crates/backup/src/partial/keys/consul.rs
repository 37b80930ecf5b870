//! Reads and writes the flags of Consul's keys in a live coordinator.
//!
//! The flags are in a second key, which names the create revision of the first. They can therefore be
//! written only after the value.

use anyhow::{Result, bail};
use api::coordinator::{KeyValue, OpResult, TXN, Text, TxnReply};
use client::http::Method;
use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{BATCH_LEN, LiveKey};
use crate::partial::live::{LiveCluster, status};

pub(super) const VALUE_PREFIX: &str = crate::commands::undo::CONSUL_PREFIX;
pub(super) const ATTRIBUTES_PREFIX: &str = "quartet/consul/attributes/";

/// The stored flags and lock of a key.
#[derive(Default, Serialize, Deserialize)]
struct Attributes {
    create_index: u64,
    flags: u64,
    lock_index: u64,
    session: Option<String>,
}

struct LiveAttributes {
    attributes: Attributes,
    /// The revision of the value, which every change of the attributes also writes.
    mod_revision: u64,
}

pub(super) fn is_value_key(key: &[u8]) -> bool {
    key.starts_with(VALUE_PREFIX.as_bytes())
}

fn attributes_key(value_key: &[u8]) -> Text {
    Text::from_bytes(&[ATTRIBUTES_PREFIX.as_bytes(), &value_key[VALUE_PREFIX.len()..]].concat())
}

fn is_forbidden(error: &anyhow::Error) -> bool {
    status(error) == Some(StatusCode::FORBIDDEN)
}

fn found(result: Option<OpResult>) -> Result<Option<KeyValue>> {
    let Some(OpResult::Get(mut result)) = result else {
        bail!("a transaction lacks the result of a read")
    };
    Ok(result.kvs.pop())
}

/// Returns the attributes of each key, or `None` if the key is absent.
async fn read(live: &LiveCluster, keys: &[&[u8]]) -> Result<Vec<Option<LiveAttributes>>> {
    let mut operations = Vec::new();
    for key in keys {
        operations.push(json!({ "get": { "key": Text::from_bytes(key), "keys_only": true } }));
        operations.push(json!({ "get": { "key": attributes_key(key) } }));
    }
    let request = json!({ "then": operations });
    let reply = live.read(|client| client.call(Method::POST, TXN).json(&request)).await?;
    let mut results = reply.json::<TxnReply>()?.results.into_iter();
    let mut all = Vec::new();
    for _ in keys {
        let value = found(results.next())?;
        let stored = found(results.next())?.and_then(|stored| stored.value);
        let stored = stored.map(|text| text.decode()).transpose()?.unwrap_or_default();
        all.push(value.map(|value| decode(&value, &stored)));
    }
    Ok(all)
}

fn decode(value: &KeyValue, stored: &[u8]) -> LiveAttributes {
    let create_index = value.create_revision;
    let attributes = match serde_json::from_slice::<Attributes>(stored) {
        Ok(attributes) if attributes.create_index == create_index => attributes,
        _ => Attributes { create_index, ..Attributes::default() },
    };
    LiveAttributes { attributes, mod_revision: value.mod_revision }
}

/// Adds the flags to those of `keys` that are Consul's, if the token may read them.
pub(super) async fn add_flags(live: &LiveCluster, keys: &mut [LiveKey]) -> Result<()> {
    let mut keys: Vec<&mut LiveKey> =
        keys.iter_mut().filter(|key| is_value_key(&key.record.key)).collect();
    for batch in keys.chunks_mut(BATCH_LEN / 2) {
        let names: Vec<&[u8]> = batch.iter().map(|key| &key.record.key[..]).collect();
        let all = match read(live, &names).await {
            Err(error) if is_forbidden(&error) => break,
            outcome => outcome?,
        };
        for (key, stored) in batch.iter_mut().zip(all) {
            key.consul_flags = stored.map(|stored| stored.attributes.flags);
        }
    }
    Ok(())
}

/// Returns true if the token may set the flags of `key`. Its transaction never writes.
pub(super) async fn may_set_flags(live: &LiveCluster, key: &[u8]) -> Result<bool> {
    let attributes = attributes_key(key);
    let request = json!({
        "if": [{ "key": attributes, "exists": true }, { "key": attributes, "exists": false }],
        "then": [{ "put": { "key": attributes, "value": "" } }],
    });
    match live.read(|client| client.call(Method::POST, TXN).json(&request)).await {
        Err(error) if is_forbidden(&error) => Ok(false),
        outcome => outcome.map(|_reply| true),
    }
}

/// Sets the flags of a key, and keeps its lock. Returns false if the key is not Consul's, if the token
/// lacks the permission, or if a client changes the key meanwhile.
pub(super) async fn set_flags(live: &LiveCluster, key: &[u8], flags: u64) -> Result<bool> {
    if !is_value_key(key) {
        return Ok(false);
    }
    match write(live, key, flags).await {
        Err(error) if is_forbidden(&error) => Ok(false),
        outcome => outcome,
    }
}

async fn write(live: &LiveCluster, key: &[u8], flags: u64) -> Result<bool> {
    let Some(stored) = read(live, &[key]).await?.pop().flatten() else { return Ok(false) };
    let value = serde_json::to_string(&Attributes { flags, ..stored.attributes })?;
    let request = json!({
        "if": [{ "key": Text::from_bytes(key), "mod_revision": stored.mod_revision }],
        "then": [{ "put": { "key": attributes_key(key), "value": value } }],
    });
    let reply = live.write_once(|client| client.call(Method::POST, TXN).json(&request)).await?;
    Ok(reply.json::<TxnReply>()?.succeeded)
}
