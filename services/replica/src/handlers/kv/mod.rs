//! `/v1/kv`: one key, or a page of them.

pub(crate) mod batch;
pub(crate) mod delete_prefix;
pub(crate) mod merged_list;
pub(crate) mod spans;

use std::time::Instant;

use api::headers;
use api::problem::{Code, ProblemDetails};
use api::replica::{
    Consistency, DEFAULT_PAGE, Item, KEY, KEYS, MAX_BATCH_BYTES, MAX_PAGE, Page,
    Written as WireWritten,
};
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use axum::routing::{delete as on_delete, get as on_get};
use bytes::Bytes;
use chassis::RouteTable;
use chassis::clock_file::Skew;
use chassis::deadline::Deadline;
use chassis::extract::{Body, Json, Query};
use chassis::problem::Problem;
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use replication::command::{Change, Record, Space};
use replication::slots::{Mark, SlotSet};
use serde::Deserialize;

use super::forward::{is_elsewhere, is_worth_waiting, pass_on, pause};
use super::input::{self, DeleteQuery, Head, Key, ReadQuery, WriteQuery};
use super::kv::{delete_prefix, merged_list, spans};
use super::openapi::{
    PageAnswer, ReadHeaders, ReadProblems, WriteHeaders, WriteProblems, WrittenAnswer,
};
use super::sharding;
use crate::config::Role;
use crate::forward::Forward;
use crate::replica::ReplicaHandle;
use crate::replica::read::{Found, Freshness};
use crate::replica::status::{position, role};
use crate::view::Range;
use crate::write::{Request, Write, Written, fingerprint};

/// Headers of an answer with those that the layers add: a map that has to grow is built twice.
const HEADERS: usize = 12;

const SESSION: HeaderName = HeaderName::from_static(headers::SESSION);
const ACKED_BY: HeaderName = HeaderName::from_static(headers::ACKED_BY);
const SERVED_BY: HeaderName = HeaderName::from_static(headers::SERVED_BY);
const ROLE: HeaderName = HeaderName::from_static(headers::ROLE);
const COMMITTED: HeaderName = HeaderName::from_static(headers::COMMITTED);
const LAG_MS: HeaderName = HeaderName::from_static(headers::LAG_MS);

/// What is not a key of any length.
const NO_KEY: &str = "/v1/kv/";

pub(super) fn routes() -> RouteTable<ReplicaHandle> {
    RouteTable::new()
        .route(KEYS, on_get(list).delete(delete_prefix::by_query))
        .route(NO_KEY, on_get(list).put(no_key).delete(no_key))
        .fast(&Method::GET, KEY, get)
        .fast(&Method::PUT, KEY, put)
        .route(KEY, on_delete(delete))
}

async fn no_key() -> Problem {
    input::invalid("the key is empty; put it in the path, as in /v1/kv/my-key")
}

/// Put a key
///
/// Stores the request body as the value, together with its `Content-Type`. Any node accepts the
/// request and forwards it to the primary.
#[utoipa::path(
    put, path = "/v1/kv/{key}", tag = "kv",
    request_body(
        content((String = "text/plain", example = "blue"), (Vec<u8> = "application/octet-stream")),
        description = "The value: up to 4 MiB of any content type, stored byte for byte."
    ),
    params(
        ("key" = String, Path,
            description = "The key: 1 to 1,024 bytes, percent-encoded. Slashes need no encoding.",
            example = "color"),
        WriteQuery, WriteHeaders
    ),
    responses(
        WrittenAnswer, WriteProblems,
        (status = 412, body = ProblemDetails,
            description = "The `If-Match` or `If-None-Match` condition failed. `version` is the \
                           key's current version.")
    )
)]
pub(super) async fn put(
    State(replica): State<ReplicaHandle>,
    key: Key,
    query: WriteQuery,
    Head(parts): Head,
    Body(value): Body,
) -> Result<Response, Problem> {
    input::check_value(&value)?;
    let content_type = input::content_type(&parts.headers)?;
    let expires_at_ms = input::expires_at_ms(query.ttl_seconds, replica.now_ms())?;
    let until = give_up_at(&replica, &parts);
    let full = Space::User.key(&key.0);
    let ttl = query.ttl_seconds.unwrap_or_default().to_be_bytes();
    let typed = content_type.clone().unwrap_or_default();
    let asked = [&b"put"[..], &key.0, &value, typed.as_bytes(), &ttl];
    let change = Change::Put { key: full, value: value.clone(), content_type, expires_at_ms };
    let write = single(&parts, query, &key, change, &asked)?;
    answer(&replica, write, query, (&parts, &|| value.clone()), until).await
}

/// Delete a key
///
/// Deleting a key that does not exist succeeds. With `prefix=true`, the request and its response
/// are those of `DELETE /v1/kv?prefix={key}`.
#[utoipa::path(
    delete, path = "/v1/kv/{key}", tag = "kv",
    params(
        ("key" = String, Path,
            description = "The key: 1 to 1,024 bytes, percent-encoded. Slashes need no encoding.",
            example = "color"),
        ("ack" = Option<api::replica::AckLevel>, Query,
            description = "Acknowledgement level. Default: `quorum`."),
        ("prefix" = Option<bool>, Query,
            description = "Delete every key that starts with `key`. Default: false."),
        WriteHeaders
    ),
    responses(
        WrittenAnswer, WriteProblems,
        (status = 412, body = ProblemDetails,
            description = "The `If-Match` or `If-None-Match` condition failed. `version` is the \
                           key's current version.")
    )
)]
pub(super) async fn delete(
    State(replica): State<ReplicaHandle>,
    key: Key,
    Query(query): Query<DeleteQuery>,
    Head(parts): Head,
) -> Result<Response, Problem> {
    if query.ttl_seconds.is_some() {
        return Err(input::invalid(
            "ttl_seconds applies only to PUT; remove it from the DELETE request",
        ));
    }
    if query.prefix {
        return Box::pin(delete_prefix::delete(&replica, &parts, &key.0, query.ack)).await;
    }
    let query = WriteQuery { ack: query.ack, ttl_seconds: None };
    let until = give_up_at(&replica, &parts);
    let change = Change::Delete { key: Space::User.key(&key.0) };
    let write = single(&parts, query, &key, change, &[b"delete", &key.0])?;
    answer(&replica, write, query, (&parts, &Bytes::new), until).await
}

/// A write of one key, with the conditions and the idempotency key of its headers.
fn single(
    parts: &Parts,
    query: WriteQuery,
    key: &Key,
    change: Change,
    asked: &[&[u8]],
) -> Result<Write, Problem> {
    let conditions = input::conditions(&parts.headers)?;
    let compare = |condition| (Space::User.key(&key.0), condition);
    Ok(Write {
        compares: conditions.into_iter().map(compare).collect(),
        changes: vec![change],
        request: request(parts, asked)?,
        ack: input::level(query.ack),
        slot: None,
    })
}

/// When to give up on a request: when its caller does, or else by our own patience.
pub(super) fn give_up_at(replica: &ReplicaHandle, parts: &Parts) -> Instant {
    replica.until(parts.extensions.get::<Deadline>().map(|deadline| deadline.0))
}

/// The idempotency key of a request, scoped to its caller, and the fingerprint of its content. A
/// forwarded request carries the client's token and original key, so every node derives the same.
pub(super) fn request(parts: &Parts, asked: &[&[u8]]) -> Result<Option<Request>, Problem> {
    let headers = &parts.headers;
    let Some(mut name) = input::idempotency_key(headers)? else { return Ok(None) };
    if let Some(principal) = chassis::Caller::of(&parts.extensions).principal() {
        name = principal.scope(&name).into();
    }
    let condition = |name| headers.get(name).map_or(&b""[..], HeaderValue::as_bytes);
    let conditions = [condition(header::IF_MATCH), condition(header::IF_NONE_MATCH)];
    let fingerprint = fingerprint(asked.iter().copied().chain(conditions));
    Ok(Some(Request { key: Space::Request.key(&name), fingerprint }))
}

/// Carries out a write where the primary is, and answers.
pub(super) async fn answer(
    replica: &ReplicaHandle,
    write: Write,
    query: WriteQuery,
    (parts, body): (&Parts, &(dyn Fn() -> Bytes + Sync)),
    until: Instant,
) -> Result<Response, Problem> {
    let write = sharding::prepare(replica, write)?;
    loop {
        let elsewhere = sharding::elsewhere(replica, write.slot, (parts, body), until);
        let answer = match elsewhere.await {
            Some(answer) => answer,
            // A large future, and rarely needed: those that answer here need not carry it.
            None if is_elsewhere(replica) => Box::pin(pass_on(replica, parts, body(), until)).await,
            None => write_here(replica, (write.clone(), query), parts, until).await,
        };
        if !is_worth_waiting(replica, &parts.headers, &answer, until) {
            return answer;
        }
        pause(replica).await;
    }
}

async fn write_here(
    replica: &ReplicaHandle,
    (write, query): (Write, WriteQuery),
    parts: &Parts,
    until: Instant,
) -> Result<Response, Problem> {
    let started = replica.shared.clock.now();
    let mut span = spans::write(replica, &parts.method, &write, query.ack);
    let written = span.instrument(replica.write(write, until)).await.map_err(Problem::from);
    let metrics = &replica.shared.metrics.writes;
    let error = written.as_ref().err().map(|problem| problem.code().as_str());
    metrics.count(query.ack, error);
    let seconds = (replica.shared.clock.now() - started).as_secs_f64();
    metrics.took(query.ack, seconds, telemetry::trace::current());
    if let (Some(span), Ok(written)) = (span.recorded(), &written) {
        span.set("quartet.quorum.acks", written.acked_by);
    }
    spans::finish(span, &written);
    Ok(accepted(replica, query, written?, &parts.headers))
}

fn accepted(
    replica: &ReplicaHandle,
    query: WriteQuery,
    written: Written,
    asked: &HeaderMap,
) -> Response {
    let version = position(replica.told(written.position));
    let body = WireWritten {
        version,
        acked_by: written.acked_by,
        ack: query.ack,
        replayed: written.replayed,
    };
    let mut response =
        roomy(serde_json::to_vec(&body).expect("a write result is always serializable"));
    let version = version.text();
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    set(headers, header::ETAG, quoted(&version));
    let session = match replica.mark() {
        None => version,
        Some(_) => sharding::session(replica, asked, written.position),
    };
    set(headers, SESSION, session);
    headers.insert(ACKED_BY, written.acked_by.into());
    set(headers, SERVED_BY, replica.shared.node.as_str());
    headers.insert(ROLE, HeaderValue::from_static("primary"));
    response
}

/// An answer whose headers need not move when there are all of them.
fn roomy(body: impl Into<axum::body::Body>) -> Response {
    let mut response = Response::new(body.into());
    response.headers_mut().reserve(HEADERS);
    response
}

/// An entity tag.
fn quoted(version: &str) -> String {
    ["\"", version, "\""].concat()
}

pub(super) fn set(headers: &mut HeaderMap, name: HeaderName, value: impl TryInto<HeaderValue>) {
    // Ours are numbers and names; a node's name that cannot be a header is left out.
    if let Ok(value) = value.try_into() {
        headers.insert(name, value);
    }
}

/// Get a key
///
/// Returns the value as the response body and its version as the `ETag`.
#[utoipa::path(
    get, path = "/v1/kv/{key}", tag = "kv",
    params(
        ("key" = String, Path,
            description = "The key: 1 to 1,024 bytes, percent-encoded. Slashes need no encoding.",
            example = "color"),
        ReadQuery, ReadHeaders,
        ("if-none-match" = Option<String>, Header,
            description = "Respond with 304 if the key still has one of these versions.")
    ),
    responses(
        (status = 200, body = String, content_type = "*/*",
            description = "The value, with the content type that it was written with.",
         headers(
            ("etag" = String, description = "Version of the key."),
            ("x-session" = String,
                description = "Session token. Send it with later reads so that they never see an \
                               older state."),
            ("x-lag-ms" = u64,
                description = "Replication lag of the node in milliseconds. Omitted if unknown, \
                               including on a primary that may have been replaced."),
            ("x-committed" = bool,
                description = "`false` if no quorum has acknowledged this version yet; otherwise \
                               omitted."),
            ("x-served-by" = String, description = "Name of the node that served the read."),
            ("x-role" = String, description = "Role of that node: `primary` or `replica`.")
        )),
        (status = 304, description = "The key still has the version in `If-None-Match`."),
        (status = 404, body = ProblemDetails,
            description = "The key does not exist on the serving node. The session and lag \
                           headers are set as for 200."),
        ReadProblems
    )
)]
pub(super) async fn get(
    State(replica): State<ReplicaHandle>,
    key: Key,
    Query(query): Query<ReadQuery>,
    Head(parts): Head,
) -> Result<Response, Problem> {
    let freshness = query.freshness(&parts.headers, replica.mark())?;
    let mut known = input::tags(&parts.headers, &header::IF_NONE_MATCH)?;
    known.iter_mut().flatten().for_each(|versions| sharding::keep(replica.mark(), versions));
    let until = give_up_at(&replica, &parts);
    let slot = sharding::slot(&replica, &key.0);
    let nothing: (_, &(dyn Fn() -> Bytes + Sync)) = (&parts, &Bytes::new);
    loop {
        let answer = match sharding::elsewhere(&replica, slot, nothing, until).await {
            Some(answer) => answer,
            None if freshness.is_strong() && is_elsewhere(&replica) => {
                Box::pin(pass_on(&replica, &parts, Bytes::new(), until)).await
            }
            None => get_here(&replica, &parts, (&key, freshness, &known), until).await,
        };
        if !is_worth_waiting(&replica, &parts.headers, &answer, until) {
            return answer;
        }
        pause(&replica).await;
    }
}

/// Versions that the caller has: any, or these.
type Known = Option<Option<Vec<replication::Position>>>;

async fn get_here(
    replica: &ReplicaHandle,
    parts: &Parts,
    (key, freshness, known): (&Key, Freshness, &Known),
    until: Instant,
) -> Result<Response, Problem> {
    let span = spans::read(replica, "GET", &key.0);
    let read = span.instrument(replica.get(&Space::User.key(&key.0), freshness, until)).await;
    let found = counted(replica, freshness, read.map_err(Problem::from));
    spans::finish(span, &found);
    let found = found?;
    let mut response = match &found.value {
        None => {
            let name = input::encode(&key.0);
            let detail = match found.role {
                Role::Primary => format!("key `{name}` does not exist"),
                Role::Replica => {
                    format!("key `{name}` does not exist on this replica, which may lag")
                }
            };
            Problem::new(Code::KeyNotFound, detail).into_response()
        }
        Some(record) if is_known(known.as_ref(), record) => {
            tagged(replica, StatusCode::NOT_MODIFIED.into_response(), record)
        }
        Some(record) => value(replica, record),
    };
    describe(replica, &found, &parts.headers, response.headers_mut());
    Ok(response)
}

fn counted<T>(
    replica: &ReplicaHandle,
    freshness: Freshness,
    read: Result<T, Problem>,
) -> Result<T, Problem> {
    let consistency = match freshness {
        Freshness::Eventual => Consistency::Eventual,
        Freshness::Bounded { .. } => Consistency::Bounded,
        Freshness::Session(_) => Consistency::Session,
        Freshness::Strong { .. } => Consistency::Strong,
    };
    let error = read.as_ref().err().map(|problem| problem.code().as_str());
    replica.shared.metrics.reads.count(consistency, error);
    read
}

fn is_known(known: Option<&Option<Vec<replication::Position>>>, record: &Record) -> bool {
    known.is_some_and(|tags| tags.as_ref().is_none_or(|tags| tags.contains(&record.version)))
}

fn value(replica: &ReplicaHandle, record: &Record) -> Response {
    let mut response = roomy(record.value.clone());
    let content_type = record.content_type.as_deref();
    set(
        response.headers_mut(),
        header::CONTENT_TYPE,
        content_type.unwrap_or("application/octet-stream"),
    );
    tagged(replica, response, record)
}

fn tagged(replica: &ReplicaHandle, mut response: Response, record: &Record) -> Response {
    let version = position(replica.told(record.version));
    set(response.headers_mut(), header::ETAG, quoted(&version.text()));
    response
}

/// Who answered, and how current it was.
pub(super) fn describe<T>(
    replica: &ReplicaHandle,
    found: &Found<T>,
    asked: &HeaderMap,
    headers: &mut HeaderMap,
) {
    set(headers, SESSION, sharding::session(replica, asked, found.position));
    set(headers, SERVED_BY, replica.shared.node.as_str());
    headers.insert(ROLE, HeaderValue::from_static(role(found.role).as_str()));
    if !found.committed {
        headers.insert(COMMITTED, HeaderValue::from_static("false"));
    }
    if let Some(lag_ms) = found.lag_ms {
        headers.insert(LAG_MS, lag_ms.into());
    }
}

/// The query of a listing.
#[derive(Clone, Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(default, deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct ListQuery {
    /// List only keys with this prefix. Default: all keys.
    prefix: String,
    /// The `next` cursor of the previous page, or any key to start after (write `~` as `~7E`).
    start: Option<String>,
    /// Maximum number of keys, 1 to 1,000. Default: 100. A page also ends at 4 MiB of keys and
    /// values.
    limit: Option<usize>,
    /// Omit the values. A page then ends at 256 MiB of stored values. Default: false.
    #[serde(deserialize_with = "input::flag")]
    keys_only: bool,
    /// Consistency level. Default: `bounded` if `max_lag_ms` is set, `session` if `x-session` is
    /// sent, otherwise `eventual`.
    consistency: Option<Consistency>,
    /// Maximum replication lag in milliseconds. Implies `consistency=bounded`.
    max_lag_ms: Option<u64>,
}

/// List keys
///
/// Lists keys with their values in byte order. Each page is a consistent view of one log position.
/// A key that exists throughout a paginated listing appears exactly once, regardless of concurrent
/// writes.
#[utoipa::path(
    get,
    path = "/v1/kv",
    tag = "kv",
    params(ListQuery, ReadHeaders),
    responses(PageAnswer, ReadProblems)
)]
pub(super) async fn list(
    State(replica): State<ReplicaHandle>,
    Query(query): Query<ListQuery>,
    Head(parts): Head,
) -> Result<Response, Problem> {
    let read = ReadQuery { consistency: query.consistency, max_lag_ms: query.max_lag_ms };
    let freshness = read.freshness(&parts.headers, replica.mark())?;
    let until = give_up_at(&replica, &parts);
    let range = range(&query, parts.uri.query().unwrap_or_default())?;
    if replica.shared.groups.is_some() && !Forward::is_passed_on(&parts.headers) {
        return merged_list::list(&replica, &parts, (range, freshness), until).await;
    }
    loop {
        let answer = match freshness.is_strong() && is_elsewhere(&replica) {
            true => Box::pin(pass_on(&replica, &parts, Bytes::new(), until)).await,
            false => list_here(&replica, (range.clone(), freshness), &parts.headers, until).await,
        };
        if !is_worth_waiting(&replica, &parts.headers, &answer, until) {
            return answer;
        }
        pause(&replica).await;
    }
}

/// A page, who read it, and what it covers if there are several groups.
pub(super) type Listed = (Page, Found<()>, Option<SlotSet>);

async fn list_here(
    replica: &ReplicaHandle,
    asked: (Range, Freshness),
    headers: &HeaderMap,
    until: Instant,
) -> Result<Response, Problem> {
    let (page, found, covered) = page_here(replica, asked, until).await?;
    let mut response = Json(page).into_response();
    describe(replica, &found, headers, response.headers_mut());
    if let Some(covered) = covered {
        let name = HeaderName::from_static(headers::SLOTS);
        set(response.headers_mut(), name, covered.to_string());
    }
    Ok(response)
}

/// Reads a page of what this node's group has.
pub(super) async fn page_here(
    replica: &ReplicaHandle,
    (range, freshness): (Range, Freshness),
    until: Instant,
) -> Result<Listed, Problem> {
    let (before, keys_only) = (replica.view().slots.clone(), range.keys_only);
    let span = spans::read(replica, "LIST", range.prefix.get(1..).unwrap_or_default());
    let listed =
        span.instrument(replica.list(range, freshness, until)).await.map_err(Problem::from);
    spans::finish(span, &listed);
    let Found { value, position, lag_ms, role, committed } = counted(replica, freshness, listed)?;
    let last = value.records.last().filter(|_| value.more);
    let next = last.map(|(key, _)| input::cursor(key.get(1..).unwrap_or_default()));
    let (mark, skew) = (replica.mark(), replica.shared.time.skew());
    // One value after the other is replaced by its JSON.
    let records = value.records.into_iter();
    let items = records.map(|(key, record)| item(&key, &in_wall_time(record, skew), mark));
    let items = items.map(|item| if keys_only { Item { value: None, ..item } } else { item });
    let items = items.collect();
    let page = Page { items, next, position: crate::replica::status::position(position) };
    let covered = before.map(|before| sharding::covered(replica, &before));
    Ok((page, Found { value: (), position, lag_ms, role, committed }, covered))
}

fn range(query: &ListQuery, raw: &str) -> Result<Range, Problem> {
    let limit = query.limit.unwrap_or(DEFAULT_PAGE);
    if !(1..=MAX_PAGE).contains(&limit) {
        return Err(input::invalid(&format!("limit must be between 1 and {MAX_PAGE}")));
    }
    let prefix = Space::User.key(&parameter(raw, "prefix")?.unwrap_or_default());
    let start = raw_parameter(raw, "start")?.as_deref().map(input::from_cursor).transpose()?;
    let start = match start {
        // Nothing with the prefix comes before the prefix itself.
        Some(after) if prefix <= Space::User.key(&after) => {
            std::ops::Bound::Excluded(Space::User.key(&after))
        }
        _ => std::ops::Bound::Included(prefix.clone()),
    };
    Ok(match query.keys_only {
        true => Range::keys(prefix, start, limit),
        false => Range { prefix, start, limit, max_bytes: MAX_BATCH_BYTES, keys_only: false },
    })
}

/// A parameter that is a key, or its beginning.
pub(super) fn parameter(raw: &str, name: &str) -> Result<Option<Vec<u8>>, Problem> {
    let value = raw_parameter(raw, name)?;
    if value.as_ref().is_some_and(|value| value.len() > api::replica::MAX_KEY_BYTES) {
        return Err(input::invalid(&format!("`{name}` exceeds the key limit of 1024 bytes")));
    }
    Ok(value)
}

/// A parameter as bytes: what a form decoder makes of it is text.
fn raw_parameter(raw: &str, name: &str) -> Result<Option<Vec<u8>>, Problem> {
    let pairs = raw.split('&').filter_map(|pair| pair.split_once('='));
    let Some((_, value)) = pairs.rev().find(|(key, _)| *key == name) else { return Ok(None) };
    let value = input::decode(&value.replace('+', " "));
    let value = value.ok_or_else(|| {
        input::invalid(&format!("a `%` in `{name}` must be followed by two hex digits"))
    })?;
    Ok(Some(value))
}

/// One record as listed.
pub(super) fn item(key: &[u8], record: &Record, mark: Option<Mark>) -> Item {
    let (value, value_base64) = text_or_base64(&record.value);
    Item {
        key: input::encode(key.get(1..).unwrap_or_default()),
        version: position(mark.map_or(record.version, |mark| mark.put(record.version))),
        value,
        value_base64,
        content_type: record.content_type.clone(),
        expires_at_ms: record.expires_at_ms,
    }
}

/// Converts a record's expiry from group time to wall-clock time.
pub(super) fn in_wall_time(record: Record, skew: Skew) -> Record {
    Record { expires_at_ms: record.expires_at_ms.map(|at| skew.to_wall(at)), ..record }
}

/// A value inside JSON.
pub(super) fn text_or_base64(value: &[u8]) -> (Option<String>, Option<String>) {
    use base64::Engine as _;
    match std::str::from_utf8(value) {
        Ok(text) => (Some(text.to_owned()), None),
        Err(_) => (None, Some(base64::engine::general_purpose::STANDARD.encode(value))),
    }
}
