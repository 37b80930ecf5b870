//! `POST /v1/batch/get`: reads several keys, from one consistent view per replication group.

use std::collections::{BTreeMap, HashMap, HashSet};

use api::auth::Role;
use api::headers;
use api::problem::{Code, ProblemDetails};
use api::replica::{BatchGetRequest, BatchGetResponse, Item, MAX_BATCH_BYTES};
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use chassis::Caller;
use chassis::extract::{Json, Query};
use chassis::problem::Problem;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http::HeaderMap;
use http::request::Parts;
use replication::command::Space;
use replication::slots::Slot;

use super::fallback::read_elsewhere;
use super::merged_list::CONCURRENT_GROUPS;
use super::response::{COMMITTED, LAG_MS, SESSION, count_read, json_body, set, set_read_headers};
use super::spans;
use crate::groups::{Group, Groups};
use crate::handlers::forward::{send_to_group, to_response, with_retries};
use crate::handlers::input::{self, Call, Key, ReadQuery};
use crate::handlers::item::{in_wall_time, listed_item};
use crate::handlers::openapi::{ReadHeaders, ReadProblems};
use crate::handlers::{Result, session, sharding};
use crate::replica::ReplicaHandle;
use crate::replica::read::{Freshness, ReadError};

/// Get several keys
///
/// Reads up to 1,024 keys from one consistent view. In a sharded store, the keys may be in any hash
/// slots, and each replication group contributes one view. The item of a Redis stream, or of a
/// collection of more than 1 MiB, has no value; `GET /v1/elements/{key}` reads it.
#[utoipa::path(
    post, path = "/v1/batch/get", tag = "kv",
    request_body(
        content = BatchGetRequest,
        description = "The keys to read.",
        example = json!({"keys": ["color", "size"]})
    ),
    params(ReadQuery, ReadHeaders),
    responses(
        (status = 200, body = BatchGetResponse,
            description = "The keys. The headers are those of a listing."),
        (status = 413, body = ProblemDetails, description = "The values exceed 4 MiB in total."),
        ReadProblems
    )
)]
pub(crate) async fn batch_get(
    State(replica): State<ReplicaHandle>,
    Query(query): Query<ReadQuery>,
    parts: Parts,
    Json(request): Json<BatchGetRequest>,
) -> Result<Response> {
    chassis::budget::mark_read_only();
    let freshness = query.freshness(&parts.headers, replica.tag())?;
    let keys = authorized_keys(&Caller::of(&parts.extensions), &request)?;
    let call = Call::new(&replica, &parts);
    with_retries(call, || Box::pin(read(call, &keys, freshness))).await
}

/// Decodes and authorizes the keys, and removes duplicates.
fn authorized_keys(caller: &Caller, request: &BatchGetRequest) -> Result<Vec<Bytes>> {
    let mut keys = Vec::new();
    let mut seen = HashSet::new();
    if request.keys.is_empty() || request.keys.iter().any(String::is_empty) {
        return Err(input::invalid("`keys` must list at least one key, and no empty key"));
    }
    for encoded in &request.keys {
        let Key(key) = Key::parse(encoded)?;
        caller.may(Role::Read, &key)?;
        if seen.insert(key.clone()) {
            keys.push(key);
        }
    }
    Ok(keys)
}

/// The keys that one group owns.
struct GroupKeys<'a> {
    /// `None` for this node's group.
    group: Option<&'a Group>,
    keys: Vec<Bytes>,
}

async fn read(call: Call<'_>, keys: &[Bytes], freshness: Freshness) -> Result<Response> {
    let Some(groups) = &call.replica.shared.groups else {
        return read_group(call, GroupKeys { group: None, keys: keys.to_vec() }, freshness).await;
    };
    // This node's group sorts first, so the response names this node if it took part.
    let mut by_group = BTreeMap::new();
    for key in keys {
        let group = sharding::other_owner(call, Slot::of(key))?;
        let entry = by_group.entry(group.map(|group| group.name.as_str()));
        entry.or_insert_with(|| GroupKeys { group, keys: Vec::new() }).keys.push(key.clone());
    }
    let reads: Vec<_> =
        by_group.into_values().map(|group_keys| read_group(call, group_keys, freshness)).collect();
    let mut reads = stream::iter(reads).buffered(CONCURRENT_GROUPS);
    let mut items = Vec::new();
    let mut headers = Vec::new();
    let mut total_bytes = 0;
    while let Some(response) = reads.try_next().await? {
        let (head, body) = response.into_parts();
        let body = axum::body::to_bytes(body, usize::MAX).await;
        let body = body.map_err(|error| Problem::internal(&error))?;
        let part: BatchGetResponse =
            serde_json::from_slice(&body).map_err(|error| Problem::internal(&error))?;
        total_bytes += part.items.iter().map(value_bytes).sum::<usize>();
        if total_bytes > MAX_BATCH_BYTES {
            return Err(too_large());
        }
        chassis::budget::reserve(body.len() as u64)?;
        items.extend(part.items);
        headers.push(head.headers);
    }
    let mut response = in_request_order(keys, items);
    *response.headers_mut() = merge_headers(groups, headers)?;
    Ok(response)
}

async fn read_group(call: Call<'_>, part: GroupKeys<'_>, freshness: Freshness) -> Result<Response> {
    let GroupKeys { group, keys } = part;
    let body =
        || json_body(&BatchGetRequest::new(keys.iter().map(|key| input::encode(key)).collect()));
    if let Some(group) = group {
        return Box::pin(send_to_group(call, group, body())).await.map(to_response);
    }
    match read_local(call, &keys, freshness).await {
        Ok(response) => Ok(response),
        Err(problem) => {
            Box::pin(read_elsewhere(call, freshness, problem, body())).await.map(to_response)
        }
    }
}

async fn read_local(call: Call<'_>, keys: &[Bytes], freshness: Freshness) -> Result<Response> {
    let Call { replica, deadline, .. } = call;
    let table = replica.view().slots.clone();
    let stored = keys.iter().map(|key| Space::User.key(key)).collect();
    let span = spans::batch_get(replica, keys.len());
    let read = replica.get_many(stored, MAX_BATCH_BYTES, freshness, deadline);
    let found = count_read(replica, freshness, span.instrument(read).await.map_err(Problem::from));
    spans::finish(span, &found);
    let mut found = found?;
    // A slot may have moved to another group, and its keys been deleted, during the read.
    let covered = table.map(|table| sharding::covered(replica, &table));
    if covered.is_some_and(|covered| keys.iter().any(|key| !covered.contains(Slot::of(key)))) {
        return Err(ReadError::SlotMoving.into());
    }
    let token = session::checked_token(call, freshness, found.position).await?;
    if found.value.more {
        return Err(too_large());
    }
    let tag = replica.tag();
    let skew = replica.shared.time.skew();
    let records = std::mem::take(&mut found.value.records).into_iter();
    let items = records.map(|(key, record)| listed_item(&key, &in_wall_time(record, skew), tag));
    let mut response = in_request_order(keys, items.collect());
    set_read_headers(replica, &found, token, response.headers_mut());
    Ok(response)
}

fn in_request_order(keys: &[Bytes], items: Vec<Item>) -> Response {
    let mut found: HashMap<_, _> = items.into_iter().map(|item| (item.key.clone(), item)).collect();
    let mut items = Vec::new();
    let mut missing = Vec::new();
    for key in keys.iter().map(|key| input::encode(key)) {
        match found.remove(&key) {
            Some(item) => items.push(item),
            None => missing.push(key),
        }
    }
    Json(BatchGetResponse::new(items, missing)).into_response()
}

/// Returns the first group's headers, with the session of all groups and the weakest freshness.
fn merge_headers(groups: &Groups, parts: Vec<HeaderMap>) -> Result<HeaderMap> {
    let tokens = parts.iter().map(input::tokens).collect::<Result<Vec<_>>>()?;
    let lag = |part: &HeaderMap| part.get(headers::LAG_MS)?.to_str().ok()?.parse::<u64>().ok();
    let lags = parts.iter().map(lag).collect::<Option<Vec<_>>>();
    let uncommitted = parts.iter().find_map(|part| part.get(COMMITTED).cloned());
    let mut merged = parts.into_iter().next().unwrap_or_default();
    set(&mut merged, SESSION, session::join(groups.tags(), tokens.concat()));
    match lags.and_then(|lags| lags.into_iter().max()) {
        Some(lag_ms) => merged.insert(LAG_MS, lag_ms.into()),
        None => merged.remove(LAG_MS),
    };
    if let Some(value) = uncommitted {
        merged.insert(COMMITTED, value);
    }
    Ok(merged)
}

/// Returns the size of an item's value as it is stored.
fn value_bytes(item: &Item) -> usize {
    let decoded =
        item.value_base64.as_ref().map(|base64| base64.trim_end_matches('=').len() * 3 / 4);
    item.value.as_ref().map(String::len).or(decoded).unwrap_or_default()
}

fn too_large() -> Problem {
    let detail =
        format!("the values of the keys exceed {MAX_BATCH_BYTES} bytes in total; read fewer keys");
    Problem::new(Code::TooLarge, detail).with("max_bytes", MAX_BATCH_BYTES)
}
