//! `/v1/kv`: reads and writes keys, with raw values as bodies.

use std::sync::Arc;

use api::coordinator::{DeleteReply, KeyPage, KeyValue, PutReply, REVISION_HEADER};
use api::problem::Code;
use axum::body::Body;
use axum::extract::{FromRequest as _, Request};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use chassis::paging::{self, Paged};
use chassis::problem::Problem;
use chassis::routing::{MethodRouterExt as _, delete, get};
use chassis::{RouteTable, extract};
use serde::Serialize;

use super::condition::{Condition, names_revision};
use super::idempotency::{IdempotencyKey, Idempotent};
use super::json_body::JsonBody;
use super::openapi_parts::{Binary, ConsistencyQuery, IdempotencyMismatch, KeyPath};
use super::paging::cursor;
use super::params::{Params, encode, invalid, key, quoted};
use super::wire::{key_value, lease_or_ttl};
use super::{App, Authenticated};
use crate::coordinator::Change;
use crate::error::ToProblem as _;
use crate::store::{
    Delete, KeyRange, Op, OpResult, PageLimit, Put, Record, Revision, Store, Txn, TxnResult,
};

const REVISION: HeaderName = HeaderName::from_static(REVISION_HEADER);

const DEFAULT_PAGE_KEYS: usize = 100;
const PAGE_MAX: usize = 10_000;
/// Maximum bytes of keys and values in one page.
const MAX_PAGE_BYTES: usize = 4 << 20;

pub(super) fn routes() -> RouteTable<App> {
    RouteTable::new()
        .route(api::coordinator::KEYS, get(list))
        .fast(&Method::GET, api::coordinator::KEY, read)
        .fast(&Method::PUT, api::coordinator::KEY, write)
        .route(api::coordinator::KEY, delete(remove))
        // GET lists the keys; the other handlers reject the empty key.
        .route("/v1/kv/", get(list).or_put(write).or_delete(remove))
}

/// Get a key
///
/// Returns the raw value, with the mod revision in `ETag` and the revision of the store in
/// `x-revision`.
#[utoipa::path(get, path = api::coordinator::KEY, tag = "kv",
    params(
        KeyPath,
        ("meta" = Option<bool>, Query,
            description = "Return the value and its metadata as JSON. Default: false."),
        ("revision" = Option<u64>, Query,
            description = "Read at this revision. Default: the latest."),
        ConsistencyQuery,
        ("If-Match" = Option<String>, Header,
            description = "Return 412 unless the key has this mod revision."),
        ("If-None-Match" = Option<String>, Header,
            description = "Return 304 if the key still has this mod revision."),
    ),
    responses(
        // Generated clients would decode every value as JSON if `application/json` were listed.
        (status = 200, description = "The value, or a `KeyValue` in JSON with `meta=true`.",
            content(
                (inline(Binary) = "application/octet-stream"),
                (String = "text/plain"),
                (KeyValue = "*/*"),
            )),
        (status = 304, description = "The key has not changed."),
        (status = 404, description = "`key-not-found`: the key does not exist."),
        (status = 412, description = "`precondition-failed`: the key has another mod revision."),
        (status = 410, description = "`compacted`: the revision is older than `oldest_revision`."),
        (status = 416, description = "The revision does not exist yet."),
    ))]
pub(super) async fn read(
    Authenticated(app): Authenticated,
    request: Request,
) -> Result<Response, Problem> {
    let key = key(request.uri())?;
    let params = Params::parse(request.uri().query(), &["meta", "revision", "consistency"])?;
    let meta = params.flag("meta")?;
    let revision = revision(&params)?;
    let range = KeyRange::One(key.clone());
    crate::trace::read(&range);
    let store = app.read(params.is_serializable()?).await?;
    app.coordinator().may_read(&store, &range)?;
    app.coordinator().metrics().ranges.inc();
    store.mvcc.check_revision(revision).map_err(|error| error.problem())?;
    let record = match revision {
        Some(revision) => store.mvcc.get_at(&key, revision),
        None => store.mvcc.get(&key),
    };
    let Some(record) = record else {
        let at = revision.map(|revision| format!(" at revision {revision}")).unwrap_or_default();
        let detail = format!("key {} does not exist{at}", quoted(&key));
        let problem = Problem::new(Code::KeyNotFound, detail);
        return Ok(([(REVISION_HEADER, store.revision().to_string())], problem).into_response());
    };
    let response = KvResponse { store_revision: store.revision(), etag: Some(record.mod_revision) };
    if names_revision(request.headers(), header::IF_MATCH, record.mod_revision) == Some(false) {
        return Err(precondition_failed(&key, Some(record.mod_revision)));
    }
    if names_revision(request.headers(), header::IF_NONE_MATCH, record.mod_revision) == Some(true) {
        return Ok(response.empty(StatusCode::NOT_MODIFIED));
    }
    if meta {
        return Ok(response.json(StatusCode::OK, &key_value(record, false)));
    }
    Ok(response.value(&record.value))
}

/// Create or replace a key
///
/// Stores the request body unchanged as the value. Use `If-Match` for compare-and-swap.
#[utoipa::path(put, path = api::coordinator::KEY, tag = "kv",
    request_body(content = inline(Binary), content_type = "application/octet-stream",
        description = "The value: any bytes, at most `max_request_bytes` (default 1.5 MiB).",
        example = "blue"),
    params(
        KeyPath,
        ("lease" = Option<String>, Query,
            description = "ID of the lease to attach the key to. Default: none."),
        ("ttl_seconds" = Option<u64>, Query,
            description = "Delete the key after this many seconds, 1 to 9,000,000,000, unless it \
            is written again. Cannot be combined with `lease`. Default: never."),
        ("If-Match" = Option<String>, Header,
            description = "Apply only if the key has this mod revision, or with `*` only if it \
            exists."),
        ("If-None-Match" = Option<String>, Header,
            description = "With `*`, apply only if the key does not exist; with a revision, only \
            if the mod revision differs."),
        IdempotencyKey,
    ),
    responses(
        (status = 200, body = PutReply, description = "The key was replaced."),
        (status = 201, body = PutReply, description = "The key was created."),
        (status = 404, description = "`lease-not-found`: the lease does not exist or has expired."),
        (status = 409, description = "`conflict`: a member is too old to support `ttl_seconds`."),
        (status = 412,
            description = "`precondition-failed`: `current_revision` has the mod revision, or 0 \
            for a missing key."),
        (status = 413, description = "`too-large`: the data exceeds `max_request_bytes`."),
        IdempotencyMismatch,
        (status = 429, description = "`limit-reached`: the store has reached `quota_bytes`."),
    ))]
pub(super) async fn write(
    Authenticated(app): Authenticated,
    request: Request,
) -> Result<Response, Problem> {
    let key = key(request.uri())?;
    let params = Params::parse(request.uri().query(), &["lease", "ttl_seconds"])?;
    let (lease, ttl_seconds) =
        lease_or_ttl(params.number("lease")?, params.number("ttl_seconds")?)?;
    let condition = Condition::from_headers(request.headers())?;
    let Idempotent(idempotency, extract::Body(body)) =
        Idempotent::from_request(request, &app).await?;
    app.check_len(body.len())?;
    let put = Put { key: key.clone(), value: Some(body), lease: Some(lease), previous: false };
    let change = app.coordinator().once(idempotency).with_ttl(ttl_seconds);
    let result = conditional(change, &key, condition, Op::Put(put)).await?;
    let Some(OpResult::Put { record, .. }) = result.results.first() else {
        unreachable!("a put operation returns a put result")
    };
    let created = record.version == 1;
    let status = if created { StatusCode::CREATED } else { StatusCode::OK };
    let reply = PutReply {
        revision: record.mod_revision.0,
        create_revision: record.create_revision.0,
        version: record.version,
    };
    let response = KvResponse { store_revision: result.revision, etag: Some(record.mod_revision) };
    Ok(response.json(status, &reply))
}

/// Delete a key or a prefix
///
/// Deleting a key that does not exist succeeds with `deleted: 0`.
#[utoipa::path(delete, path = api::coordinator::KEY, tag = "kv",
    params(
        KeyPath,
        ("prefix" = Option<bool>, Query,
            description = "Delete every key that starts with `key`. Cannot be combined with a \
            condition. Default: false."),
        ("If-Match" = Option<String>, Header,
            description = "Apply only if the key has this mod revision, or with `*` only if it \
            exists."),
        ("If-None-Match" = Option<String>, Header,
            description = "Apply only if the key does not have this mod revision."),
        IdempotencyKey,
    ),
    responses(
        (status = 200, body = DeleteReply, description = "The number of deleted keys."),
        (status = 412,
            description = "`precondition-failed`: `current_revision` has the mod revision, or 0 \
            for a missing key."),
        IdempotencyMismatch,
    ))]
pub(super) async fn remove(
    Authenticated(app): Authenticated,
    request: Request,
) -> Result<Response, Problem> {
    let key = key(request.uri())?;
    let params = Params::parse(request.uri().query(), &["prefix"])?;
    let condition = Condition::from_headers(request.headers())?;
    let Idempotent(idempotency, extract::Body(_)) = Idempotent::from_request(request, &app).await?;
    let range = match params.flag("prefix")? {
        true if condition != Condition::None => {
            return Err(invalid(
                "If-Match and If-None-Match apply to a single key and cannot be combined with \
                 prefix=true",
            ));
        }
        true => KeyRange::prefix(key.clone()),
        false => KeyRange::One(key.clone()),
    };
    let delete = Op::Delete(Delete { range, previous: false });
    let result = conditional(app.coordinator().once(idempotency), &key, condition, delete).await?;
    let deleted = match result.results.first() {
        Some(OpResult::Delete { deleted, .. }) => *deleted,
        _ => 0,
    };
    let reply = DeleteReply { revision: result.revision.0, deleted };
    Ok(KvResponse { store_revision: result.revision, etag: None }.json(StatusCode::OK, &reply))
}

/// Runs `op` if the condition on `key` holds. Otherwise fails with 412 and the current revision.
async fn conditional(
    change: Change<'_>,
    key: &Bytes,
    condition: Condition,
    op: Op,
) -> Result<TxnResult, Problem> {
    let current_key = crate::store::RangeQuery::of(KeyRange::One(key.clone()));
    // An unconditional write reads nothing, so it needs no read permission.
    let failure = if condition == Condition::None { vec![] } else { vec![Op::Range(current_key)] };
    let txn = Txn { compares: condition.compares(key), success: vec![op], failure };
    let result = change.txn(txn).await?;
    if result.succeeded {
        return Ok(result);
    }
    let current = match result.results.first() {
        Some(OpResult::Range(range)) => range.records.first().map(|record| record.mod_revision),
        _ => None,
    };
    Err(precondition_failed(key, current))
}

fn precondition_failed(key: &Bytes, current: Option<Revision>) -> Problem {
    let key = quoted(key);
    match current {
        Some(revision) => {
            let detail =
                format!("precondition failed: key {key} exists with mod revision {revision}");
            Problem::new(Code::PreconditionFailed, detail).with("current_revision", revision.0)
        }
        None => {
            let detail = format!("precondition failed: key {key} does not exist");
            Problem::new(Code::PreconditionFailed, detail).with("current_revision", 0)
        }
    }
}

/// List keys
///
/// Returns one page of keys in byte order. A page ends at `limit` keys or at about 4 MiB.
#[utoipa::path(get, path = "/v1/kv", tag = "kv",
    params(
        ("prefix" = Option<String>, Query,
            description = "List only keys with this prefix. Default: all keys."),
        ("start" = Option<String>, Query,
            description = "List only keys from this one on."),
        ("cursor" = Option<String>, Query, description = "The `cursor` of the previous page."),
        ("limit" = Option<u64>, Query,
            description = "Maximum number of keys, 1 to 10,000. Default: 100."),
        ("keys_only" = Option<bool>, Query, description = "Omit the values. Default: false."),
        ("revision" = Option<u64>, Query,
            description = "Read at this revision. Default: the latest."),
        ConsistencyQuery,
    ),
    responses(
        (status = 200, body = Paged<KeyPage>, description = "One page of keys.",
            headers(("x-lease-ttl" = String, description = "The remaining seconds of the first 50 \
                leases of these keys, as `ID=SECONDS,…`. Omitted if no key has a lease."))),
        (status = 410, description = "`compacted`: the revision is older than `oldest_revision`."),
        (status = 416, description = "The revision does not exist yet."),
    ))]
pub(super) async fn list(
    Authenticated(app): Authenticated,
    request: Request,
) -> Result<Response, Problem> {
    const KNOWN: &[&str] =
        &["prefix", "start", "cursor", "limit", "keys_only", "revision", "consistency"];
    let params = Params::parse(request.uri().query(), KNOWN)?;
    let revision = revision(&params)?;
    let keys_only = params.flag("keys_only")?;
    let keys @ 1..=PAGE_MAX = params.number("limit")?.unwrap_or(DEFAULT_PAGE_KEYS) else {
        return Err(invalid(format!("limit must be between 1 and {PAGE_MAX}")));
    };
    let start = params.bytes("start").max(cursor(&params)?);
    let range = KeyRange::prefix(params.bytes("prefix").unwrap_or_default()).starting_at(start);
    crate::trace::read(&range);
    let store = app.read(params.is_serializable()?).await?;
    app.coordinator().may_read(&store, &range)?;
    app.coordinator().metrics().ranges.inc();
    let limit = PageLimit { keys, bytes: MAX_PAGE_BYTES };
    let page =
        store.mvcc.page(&range, revision, limit, keys_only).map_err(|error| error.problem())?;
    let reply =
        KeyPage { revision: revision.unwrap_or(store.revision()).0, kvs: Vec::new(), next: None };
    let lease_ttls = lease_ttls(&store, &page.records, app.coordinator().now_ms());
    let mut body = JsonBody::default();
    let kvs = page.records.into_iter().map(move |record| key_value(&record, keys_only));
    body.unclosed(&reply, "]}").items(kvs).text("]");
    if let Some(next) = page.next {
        body.text(r#","next":"#).value(&encode(&next));
        body.text(r#","cursor":"#).value(&paging::encode(&next));
    }
    body.text("}");
    let store_revision = [(REVISION, HeaderValue::from(store.revision().0))];
    let lease_ttls = lease_ttls.map(|value| [(api::headers::LEASE_TTL, value)]);
    Ok((store_revision, lease_ttls, body.into_response(&app, store.revision())).into_response())
}

/// Returns the value of `x-lease-ttl`. It is a header, so that the body depends only on the revision.
fn lease_ttls(store: &Store, records: &[Arc<Record>], now_ms: u64) -> Option<String> {
    const MAX_LEASES: usize = 50;
    let mut ids = Vec::new();
    let mut entries = Vec::new();
    for lease in records.iter().filter_map(|record| store.leases.get(record.lease)) {
        if ids.len() == MAX_LEASES {
            break;
        }
        if ids.contains(&lease.id) {
            continue;
        }
        ids.push(lease.id);
        let lease = super::wire::lease(lease, now_ms);
        entries.push(format!("{}={}", lease.id, lease.remaining_seconds));
    }
    (!entries.is_empty()).then(|| entries.join(","))
}

fn revision(params: &Params) -> Result<Option<Revision>, Problem> {
    match params.number("revision")? {
        Some(0) => Err(invalid("revision must be at least 1; omit it to read the latest revision")),
        revision => Ok(revision.map(Revision)),
    }
}

/// Builds a response with the store's revision in `x-revision` and the key's mod revision in
/// `ETag`.
struct KvResponse {
    store_revision: Revision,
    etag: Option<Revision>,
}

impl KvResponse {
    /// Returns a raw value, with headers that keep a browser from executing it.
    fn value(&self, value: &Bytes) -> Response {
        let is_text = str::from_utf8(value).is_ok();
        let kind = if is_text { "text/plain; charset=utf-8" } else { "application/octet-stream" };
        let mut response = self.with(StatusCode::OK, Body::from(value.clone()));
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
        headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        response
    }

    fn json(&self, status: StatusCode, reply: &impl Serialize) -> Response {
        let body = serde_json::to_vec(reply).expect("serializing a response cannot fail");
        let mut response = self.with(status, Body::from(body));
        let kind = HeaderValue::from_static("application/json");
        response.headers_mut().insert(header::CONTENT_TYPE, kind);
        response
    }

    fn empty(&self, status: StatusCode) -> Response {
        self.with(status, Body::empty())
    }

    fn with(&self, status: StatusCode, body: Body) -> Response {
        let mut headers = HeaderMap::with_capacity(App::HEADER_CAPACITY);
        headers.insert(REVISION, HeaderValue::from(self.store_revision.0));
        if let Some(revision) = self.etag {
            let etag = HeaderValue::try_from(format!("\"{revision}\""));
            headers.insert(header::ETAG, etag.expect("the ETag is valid ASCII"));
        }
        let mut response = Response::new(body);
        *response.status_mut() = status;
        *response.headers_mut() = headers;
        response
    }
}
