//! Lists and writes the keys of a live coordinator.

use std::collections::HashMap;

use anyhow::{Context as _, Result};
use api::coordinator::{KEYS, KeyValue, LEASE, LEASES, Lease, LeaseId, TXN, Text, TxnReply};
use archive::extract::KeyRecord;
use client::http::{Method, Path, Query};
use serde::Deserialize;
use serde_json::json;

use super::{KeyPut, KeyWrite, LiveKey, LivePage, consul};
use crate::partial::live::LiveCluster;
use crate::partial::report::printable;

/// The shortest TTL of a new lease, which must outlast the write of its keys.
const MIN_LEASE_SECONDS: u64 = 5;

/// The leases of the restored keys. Keys that shared a lease share one again.
pub(super) struct Leases {
    /// A key gets its archived lease if that still exists.
    pub(super) reuses_archived: bool,
    /// The new leases, by the IDs of the archived ones.
    pub(super) granted: HashMap<i64, LeaseId>,
}

#[derive(Deserialize)]
struct KeyPage {
    kvs: Vec<KeyValue>,
    cursor: Option<String>,
}

pub(super) async fn list(live: &LiveCluster, query: Query) -> Result<LivePage> {
    let reply = live.read(|client| client.call(Method::GET, KEYS).query(query.clone())).await?;
    let KeyPage { kvs, cursor } = reply.json()?;
    let mut keys = Vec::new();
    for listed in kvs {
        let mut record = KeyRecord::default();
        record.key = listed.key.decode()?;
        record.value = listed.value.map(|value| value.decode()).transpose()?.unwrap_or_default();
        record.lease_id = listed.lease.map(|lease| lease.0);
        keys.push(LiveKey { record, version: listed.mod_revision.to_string(), consul_flags: None });
    }
    consul::add_flags(live, &mut keys).await?;
    Ok(LivePage { keys, cursor })
}

/// Returns for each write whether its condition held.
pub(super) async fn write(
    live: &LiveCluster,
    writes: &[KeyWrite],
    leases: &mut Leases,
) -> Result<Vec<bool>> {
    let mut live_leases = HashMap::new();
    for write in writes {
        if let KeyWrite::Put(KeyPut { record, .. }) = write
            && let Some(id) = record.lease_id
            && !live_leases.contains_key(&id)
        {
            live_leases.insert(id, live_lease(live, id, record.lease_seconds, leases).await?);
        }
    }
    if transact(live, writes, &live_leases).await? {
        return Ok(vec![true; writes.len()]);
    }
    let mut applied = Vec::new();
    for write in writes.chunks(1) {
        applied.push(transact(live, write, &live_leases).await?);
    }
    Ok(applied)
}

async fn live_lease(
    live: &LiveCluster,
    id: i64,
    seconds: u64,
    leases: &mut Leases,
) -> Result<LeaseId> {
    let granted = leases.granted.get(&id).map(|lease| lease.0);
    if let Some(live_id) = granted.or(leases.reuses_archived.then_some(id))
        && let Some(lease) =
            live.find::<Lease>(&Path::fill(LEASE, &[&live_id.to_string()])?).await?
        && lease.remaining_seconds > 0
    {
        return Ok(lease.id);
    }
    let request = json!({ "ttl_seconds": seconds.max(MIN_LEASE_SECONDS) });
    let reply = live.write_once(|client| client.call(Method::POST, LEASES).json(&request)).await?;
    let lease: Lease = reply.json()?;
    leases.granted.insert(id, lease.id);
    Ok(lease.id)
}

/// Applies all writes or none.
async fn transact(
    live: &LiveCluster,
    writes: &[KeyWrite],
    live_leases: &HashMap<i64, LeaseId>,
) -> Result<bool> {
    let mut conditions = Vec::new();
    let mut operations = Vec::new();
    for write in writes {
        let key = Text::from_bytes(&write.record().key);
        match write {
            KeyWrite::Put(KeyPut { record, overwrites, .. }) => {
                if !overwrites {
                    conditions.push(json!({ "key": key, "exists": false }));
                }
                let value = Text::from_bytes(&record.value);
                let lease = record.lease_id.and_then(|id| live_leases.get(&id));
                operations.push(json!({ "put": { "key": key, "value": value, "lease": lease } }));
            }
            KeyWrite::Delete(LiveKey { version, .. }) => {
                conditions.push(json!({ "key": key, "mod_revision": version.parse::<u64>()? }));
                operations.push(json!({ "delete": { "key": key } }));
            }
        }
    }
    let request = json!({ "if": conditions, "then": operations });
    let reply = live.write_once(|client| client.call(Method::POST, TXN).json(&request)).await;
    let first = || printable(&writes[0].record().key);
    let reply = reply.with_context(|| format!("cannot write the keys from {:?} on", first()))?;
    Ok(reply.json::<TxnReply>()?.succeeded)
}
