//! Lists and writes the keys of a live replica service. Each key is a write of its own, because the keys
//! of a sharded store are in different groups.

use anyhow::{Context as _, Result};
use api::coordinator::Text;
use api::replica::{Item, KEY, KEYS, MAX_VALUE_BYTES};
use archive::extract::{KEY_IMPORT_ROUTE, KeyImport, KeyRecord};
use archive::partial::{LargeKeyStep, PIECE_BYTES};
use bytes::Bytes;
use client::http::{Call, Client, Method, Path, Query};
use futures_util::future::try_join_all;
use http::StatusCode;
use serde::Deserialize;
use xxhash_rust::xxh3::xxh3_128;

use super::{KeyPut, KeyWrite, LiveKey, LivePage};
use crate::partial::Job;
use crate::partial::extract::Extract;
use crate::partial::live::{LiveCluster, status};
use crate::partial::report::printable;

/// The largest element record that a request carries whole. It includes all that release 0.3.0 stores.
const MAX_PLAIN_ELEMENT_BYTES: usize = 6 << 20;

#[derive(Deserialize)]
struct ItemPage {
    items: Vec<Item>,
    cursor: Option<String>,
}

pub(super) async fn list(live: &LiveCluster, query: Query) -> Result<LivePage> {
    let query = query.with("consistency", "strong");
    let reply = live.read(|client| client.call(Method::GET, KEYS).query(query.clone())).await?;
    let ItemPage { items, cursor } = reply.json()?;
    let mut keys = Vec::new();
    for item in items {
        let mut record = KeyRecord::default();
        record.key = percent_encoding::percent_decode_str(&item.key).collect();
        record.value = match item.value_base64 {
            Some(base64) => Text::deserialize(serde_json::json!({ "base64": base64 }))?.decode()?,
            None => item.value.unwrap_or_default().into(),
        };
        record.content_type = item.content_type;
        record.expires_at_ms = item.expires_at_ms;
        keys.push(LiveKey { record, version: item.version.to_string(), consul_flags: None });
    }
    Ok(LivePage { keys, cursor })
}

fn import(client: &Client, body: &Bytes) -> Call {
    client.call(Method::POST, KEY_IMPORT_ROUTE).body(archive::MEDIA_TYPE, body.clone())
}

/// Returns true if only a [`LargeKeyStep`] can carry the value.
fn is_large(value: &[u8]) -> bool {
    value.len() > MAX_VALUE_BYTES
}

fn large_request(record: &KeyRecord, step: LargeKeyStep) -> Bytes {
    let mut record = record.clone();
    record.value = Bytes::new();
    archive::encode(&KeyImport::Large { record, step })
}

/// Uploads a request in pieces, and returns the request that executes it.
async fn upload_pieces(live: &LiveCluster, record: &KeyRecord, request: &[u8]) -> Result<Bytes> {
    let upload = client::idempotency_key();
    for (number, piece) in request.chunks(PIECE_BYTES).enumerate() {
        let data = Bytes::copy_from_slice(piece);
        let body =
            large_request(record, LargeKeyStep::Piece { upload: upload.clone(), number, data });
        let reply = live.write(|client| import(client, &body)).await;
        reply.context("cannot upload a value above 4 MiB, which needs 0.4.0 on all nodes")?;
    }
    Ok(large_request(record, LargeKeyStep::Execute { upload, bytes: request.len() }))
}

/// Returns the size of the elements at a position of the extract.
pub(super) fn element_bytes(extract: &Extract, position: u64) -> Result<u64> {
    let mut items = extract.items_from(position)?;
    let mut bytes = 0;
    while let Some(elements) = items.next_elements()? {
        bytes += elements.iter().map(|(subkey, value)| subkey.len() + value.len()).sum::<usize>();
    }
    Ok(bytes as u64)
}

/// Returns true if the live key is the archived collection or stream.
pub(super) async fn has_same_collection(job: Job<'_>, put: &KeyPut) -> Result<bool> {
    // No request can compare such a header, so it counts as a conflict.
    if is_large(&put.record.value) {
        return Ok(false);
    }
    let mut items = job.extract.items_from(put.elements_at)?;
    let mut next = items.next_elements()?;
    // A short stream has only its header.
    let has_elements = next.is_some();
    loop {
        let mut elements = Vec::new();
        let mut requests = Vec::new();
        for (subkey, value) in next.unwrap_or_default() {
            if value.len() > MAX_PLAIN_ELEMENT_BYTES {
                let step = LargeKeyStep::CompareElement { subkey, hash: xxh3_128(&value) };
                requests.push(large_request(&put.record, step));
            } else {
                elements.push((subkey, value));
            }
        }
        requests
            .push(archive::encode(&KeyImport::Compare { record: put.record.clone(), elements }));
        for body in &requests {
            if !job.live.read(|client| import(client, body)).await?.json::<bool>()? {
                return Ok(false);
            }
        }
        next = if has_elements { items.next_elements()? } else { None };
        if next.is_none() {
            return Ok(true);
        }
    }
}

/// Returns for each write whether its condition held.
pub(super) async fn write(job: Job<'_>, writes: &[KeyWrite]) -> Result<Vec<bool>> {
    let attempts = writes.iter().map(|write| async move {
        let outcome = match write {
            KeyWrite::Put(key_put) => put(job, key_put).await,
            KeyWrite::Delete(key) => delete(job.live, key).await,
        };
        if outcome.as_ref().err().and_then(status) == Some(StatusCode::PRECONDITION_FAILED) {
            return Ok(false);
        }
        let key = &write.record().key;
        outcome.map(|()| true).with_context(|| format!("cannot write key {:?}", printable(key)))
    });
    try_join_all(attempts).await
}

async fn put(job: Job<'_>, put: &KeyPut) -> Result<()> {
    let upload = if put.record.is_header { stage_elements(job, put).await? } else { None };
    let mut body = archive::encode(&KeyImport::Put { record: put.record.clone(), upload });
    if is_large(&put.record.value) {
        body = upload_pieces(job.live, &put.record, &body).await?;
    }
    let if_none_match = (!put.overwrites).then_some("*");
    let call = |client: &Client| import(client, &body).maybe_header("if-none-match", if_none_match);
    job.live.write_once(call).await.map(drop)
}

/// Returns the ID of the upload, or `None` if the key has no elements.
async fn stage_elements(job: Job<'_>, put: &KeyPut) -> Result<Option<String>> {
    let mut items = job.extract.items_from(put.elements_at)?;
    let mut started = None;
    while let Some(elements) = items.next_elements()? {
        let is_first = started.is_none();
        let upload = started.get_or_insert_with(client::idempotency_key).clone();
        let record = put.record.clone();
        let needs_pieces = is_large(&record.value)
            || elements.iter().any(|(_, value)| value.len() > MAX_PLAIN_ELEMENT_BYTES);
        let body = archive::encode(&KeyImport::Stage { record, upload, is_first, elements });
        if needs_pieces {
            let execute = upload_pieces(job.live, &put.record, &body).await?;
            job.live.write_once(|client| import(client, &execute)).await?;
        } else {
            job.live.write(|client| import(client, &body)).await?;
        }
    }
    Ok(started)
}

async fn delete(live: &LiveCluster, key: &LiveKey) -> Result<()> {
    let path = Path::key(KEY, &key.record.key)?;
    let version = format!("\"{}\"", key.version);
    let call =
        |client: &Client| client.call(Method::DELETE, path.clone()).header("if-match", &version);
    live.write_once(call).await.map(drop)
}
