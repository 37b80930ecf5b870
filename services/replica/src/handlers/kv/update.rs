//! `/v1/increment/{key}` and `/v1/ttl/{key}`: read-modify-write operations in the primary.

use std::sync::Arc;

use api::auth::Role;
use api::problem::{Code, ProblemDetails};
use api::replica::{AckLevel, IncrementRequest, IncrementResponse, TtlRequest, Written};
use axum::extract::State;
use axum::response::Response;
use bytes::Bytes;
use chassis::Caller;
use chassis::extract::{Json, Query};
use chassis::problem::Problem;
use http::request::Parts;
use http::{HeaderValue, header};
use replication::command::Space;
use serde::Deserialize;

use super::response::json_body;
use super::write::{WriteCall, execute, idempotent_request, single_key_write};
use crate::handlers::Result;
use crate::handlers::input::{self, Call, Key};
use crate::handlers::openapi::{
    ConditionProblem, KeyParameter, WriteHeaders, WriteProblems, WrittenResponse,
};
use crate::replica::ReplicaHandle;
use crate::update::{Update, UpdateKind, UpdateReply};
use crate::write::Action;

#[derive(Clone, Copy, Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(default, deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct AckQuery {
    /// Acknowledgement level. Default: `quorum`.
    ack: AckLevel,
}

/// Increment a key
///
/// Atomically adds to the signed 64-bit decimal integer in a key, and returns the sum. A missing key
/// counts as 0. An existing key keeps its TTL and content type. Send an `Idempotency-Key`, so that a
/// retry does not count twice. A token needs the roles `read` and `write`.
#[utoipa::path(
    post, path = api::replica::INCREMENT, tag = "kv",
    request_body(
        content = IncrementRequest,
        description = "The amount to add. The body may be omitted.",
        example = json!({"by": 1})
    ),
    params(KeyParameter, AckQuery, WriteHeaders),
    responses(
        (status = 200, body = IncrementResponse,
            description = "The increment reached the requested acknowledgement level. The headers \
                           are those of a put."),
        WriteProblems, ConditionProblem,
        (status = 409, body = ProblemDetails,
            description = "`conflict`: the value is not an integer (`reason` is `not-integer`), or \
                           the sum is out of range (`overflow`). `fenced`: a newer primary has \
                           taken over. Nothing was written.")
    )
)]
pub(crate) async fn increment(
    State(replica): State<ReplicaHandle>,
    key: Key,
    Query(query): Query<AckQuery>,
    parts: Parts,
    request: Option<Json<IncrementRequest>>,
) -> Result<Response> {
    // The response reveals the value.
    Caller::of(&parts.extensions).may(Role::Read, &key.0)?;
    let request = request.map(|Json(request)| request).unwrap_or_default();
    let ttl_ms = input::ttl_ms(request.ttl_seconds)?;
    let kind = UpdateKind::Increment { by: request.by, ttl_ms };
    update(&replica, parts, &key, kind, query.ack).await
}

/// Set the TTL of a key
///
/// Makes an existing key expire `ttl_seconds` from now. The key keeps its value and content type,
/// and gets a new version.
#[utoipa::path(
    post, path = api::replica::TTL, tag = "kv",
    request_body(
        content = TtlRequest, description = "The new TTL.", example = json!({"ttl_seconds": 60})
    ),
    params(KeyParameter, AckQuery, WriteHeaders),
    responses(
        WrittenResponse, WriteProblems, ConditionProblem,
        (status = 404, body = ProblemDetails, description = "The key does not exist.")
    )
)]
pub(crate) async fn set_ttl(
    State(replica): State<ReplicaHandle>,
    key: Key,
    Query(query): Query<AckQuery>,
    parts: Parts,
    Json(request): Json<TtlRequest>,
) -> Result<Response> {
    let ttl_ms = input::ttl_ms(Some(request.ttl_seconds))?;
    update(&replica, parts, &key, UpdateKind::SetTtl { ttl_ms }, query.ack).await
}

/// Remove the TTL of a key
///
/// Keeps an existing key from expiring. The key keeps its value and content type, and gets a new
/// version.
#[utoipa::path(
    delete, path = api::replica::TTL, tag = "kv",
    params(KeyParameter, AckQuery, WriteHeaders),
    responses(
        WrittenResponse, WriteProblems, ConditionProblem,
        (status = 404, body = ProblemDetails, description = "The key does not exist.")
    )
)]
pub(crate) async fn remove_ttl(
    State(replica): State<ReplicaHandle>,
    key: Key,
    Query(query): Query<AckQuery>,
    parts: Parts,
) -> Result<Response> {
    update(&replica, parts, &key, UpdateKind::SetTtl { ttl_ms: None }, query.ack).await
}

async fn update(
    replica: &ReplicaHandle,
    mut parts: Parts,
    key: &Key,
    kind: UpdateKind,
    ack: AckLevel,
) -> Result<Response> {
    let seconds = |ttl_ms: Option<u64>| ttl_ms.map(|ttl_ms| ttl_ms / 1000);
    let (name, by, ttl_seconds) = match kind {
        UpdateKind::Increment { by, ttl_ms } => ("increment", by, seconds(ttl_ms)),
        UpdateKind::SetTtl { ttl_ms } => ("ttl", 0, seconds(ttl_ms)),
    };
    let body = || -> Bytes {
        match (kind, ttl_seconds) {
            (UpdateKind::Increment { .. }, _) => json_body(&IncrementRequest::new(by, ttl_seconds)),
            (UpdateKind::SetTtl { .. }, Some(seconds)) => json_body(&TtlRequest::new(seconds)),
            (UpdateKind::SetTtl { .. }, None) => Bytes::new(),
        }
    };
    // The original request may have had no body.
    parts.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    let ttl = ttl_seconds.unwrap_or_default().to_be_bytes();
    let request = idempotent_request(&parts, &[name.as_bytes(), &key.0, &by.to_be_bytes(), &ttl])?;
    let action = Action::Run(Arc::new(Update { key: Space::User.key(&key.0), kind }));
    let write = single_key_write(&parts, ack, key, action, request)?;
    let render = |written: Written, reply: &[u8]| render(key, written, reply);
    execute(
        WriteCall { call: Call::new(replica, &parts), ack, body: &body, render: &render },
        write,
    )
    .await
}

fn render(key: &Key, written: Written, reply: &[u8]) -> Result<Bytes> {
    let conflict = |reason: &str, cause: &str| {
        let detail = format!("cannot increment key `{}`: {cause}", input::encode(&key.0));
        Err(Problem::new(Code::Conflict, detail).with("reason", reason))
    };
    match UpdateReply::decode(reply).map_err(|error| Problem::internal(&error))? {
        UpdateReply::Incremented(value) => Ok(json_body(&IncrementResponse::new(value, written))),
        UpdateReply::TtlSet => Ok(json_body(&written)),
        UpdateReply::KeyNotFound => {
            let detail = format!("key `{}` does not exist", input::encode(&key.0));
            Err(Problem::new(Code::KeyNotFound, detail))
        }
        UpdateReply::NotInteger => conflict(
            "not-integer",
            "its value is not a signed 64-bit decimal integer without `+`, leading zeros or \
             whitespace; overwrite or delete the key",
        ),
        UpdateReply::Overflow => {
            conflict("overflow", "the sum does not fit in a signed 64-bit integer")
        }
    }
}
