//! `POST /v1/batch`: atomic batches of puts and deletes.

use api::auth::Role;
use api::headers;
use api::problem::{Code, ProblemDetails};
use api::replica::{
    BatchRequest, Compare, Condition as WireCondition, MAX_BATCH_BYTES, MAX_BATCH_OPERATIONS,
    MAX_NAME_BYTES, Operation,
};
use axum::extract::{FromRequest, Request, State};
use axum::response::Response;
use bytes::Bytes;
use chassis::Caller;
use chassis::extract::{Body, Json};
use chassis::problem::Problem;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, header};
use replication::command::{Change, Space};

use super::response::json_body;
use super::write::{WriteCall, execute, idempotent_request};
use crate::encoding::{from_wire, ndjson};
use crate::handlers::Result;
use crate::handlers::input::{self, Call, Key, WriteQuery};
use crate::handlers::openapi::{SessionHeader, WriteProblems, WrittenResponse};
use crate::replica::ReplicaHandle;
use crate::write::{Action, Condition, Write};

/// Apply an atomic batch
///
/// Applies puts and deletes as one log entry if every condition holds. A batch without conditions
/// can also be sent as NDJSON, one operation per line. In a sharded store, all keys must be in the
/// same hash slot.
#[utoipa::path(
    post, path = "/v1/batch", tag = "kv",
    request_body(
        description = "A JSON batch, or NDJSON with one operation per line.",
        content(
            (BatchRequest = "application/json", example = json!({
                "operations": [
                    {"op": "put", "key": "{user7}/name", "value": "Ada"},
                    {"op": "delete", "key": "{user7}/draft"}
                ]
            })),
            (Operation = "application/x-ndjson",
                example = "{\"op\":\"put\",\"key\":\"color\",\"value\":\"blue\"}\n")
        )
    ),
    params(
        ("ack" = Option<api::replica::AckLevel>, Query,
            description = "Acknowledgement level. Default: `quorum`."),
        ("idempotency-key" = Option<String>, Header,
            description = "Unique request ID of 1 to 255 bytes. A retry with the same ID returns \
                           the first result."),
        SessionHeader
    ),
    responses(
        WrittenResponse, WriteProblems,
        (status = 400, body = ProblemDetails,
            description = "The request is invalid, or its keys are in different hash slots \
                           (`cross-slot`)."),
        (status = 412, body = ProblemDetails,
            description = "A condition failed and nothing was written. `key` and `version` \
                           identify the key and its current version.")
    )
)]
pub(crate) async fn batch(
    State(replica): State<ReplicaHandle>,
    query: WriteQuery,
    mut parts: Parts,
    Batch(batch): Batch,
) -> Result<Response> {
    if query.ttl_seconds.is_some() {
        return Err(input::invalid(
            "ttl_seconds is not a query parameter of a batch; set it in each put operation",
        ));
    }
    if [header::IF_MATCH, header::IF_NONE_MATCH]
        .iter()
        .any(|condition| parts.headers.contains_key(condition))
    {
        let detail = "a batch does not support If-Match or If-None-Match; put the conditions in `if`, such as \
         \"if\": [{\"key\": \"a\", \"version\": \"7:18342\"}]";
        return Err(input::invalid(detail));
    }
    // Forwarding and fingerprints use the canonical JSON. It is built lazily, because most batches
    // need neither and it costs as much as parsing.
    let body = || json_body(&batch);
    if is_ndjson(&parts.headers) {
        parts.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    }
    let is_idempotent = parts.headers.contains_key(headers::IDEMPOTENCY_KEY);
    let content = if is_idempotent { body() } else { Bytes::new() };
    let now_ms = replica.now_ms();
    authorize(&Caller::of(&parts.extensions), &batch)?;
    let write = Write {
        compares: batch.compares.iter().map(compare).collect::<Result<_, _>>()?,
        action: Action::Apply(changes(&batch.operations, now_ms)?),
        request: idempotent_request(&parts, &[b"batch", &content])?,
        ack: crate::encoding::level(query.ack),
        slot: None,
    };
    let call = Call::new(&replica, &parts);
    execute(WriteCall::new(call, query.ack, &body), write).await
}

/// A batch, extracted from JSON or NDJSON.
pub(crate) struct Batch(BatchRequest);

impl<S: Send + Sync> FromRequest<S> for Batch {
    type Rejection = Problem;

    async fn from_request(request: Request, state: &S) -> Result<Self> {
        if !is_ndjson(request.headers()) {
            return Json::from_request(request, state).await.map(|Json(batch)| Self(batch));
        }
        let Body(body) = Body::from_request(request, state).await?;
        let lines = body.split(|byte| *byte == b'\n').zip(1..);
        let lines = lines.filter(|(line, _)| !ndjson::is_blank(line));
        let operations = lines.map(|(line, number)| operation(line, number));
        // One operation beyond the limit is enough to reject the batch.
        let operations = operations.take(MAX_BATCH_OPERATIONS + 1).collect::<Result<_, _>>()?;
        Ok(Self(BatchRequest { compares: Vec::new(), operations }))
    }
}

fn is_ndjson(headers: &HeaderMap) -> bool {
    let content_type = headers.get(header::CONTENT_TYPE).map_or(&b""[..], HeaderValue::as_bytes);
    let essence = content_type.split(|byte| *byte == b';').next().unwrap_or_default();
    essence.trim_ascii().eq_ignore_ascii_case(headers::NDJSON.as_bytes())
}

fn operation(line: &[u8], number: u64) -> Result<Operation> {
    ndjson::decode_line(line, number).map_err(|detail| Problem::new(Code::InvalidJson, detail))
}

/// Requires read access to the compared keys and write access to the changed ones.
fn authorize(caller: &Caller, batch: &BatchRequest) -> Result<()> {
    if !caller.is_known() {
        return Ok(());
    }
    for compare in &batch.compares {
        caller.may(Role::Read, Key::parse(&compare.key)?.0)?;
    }
    for operation in &batch.operations {
        let (Operation::Put { key, .. } | Operation::Delete { key }) = operation;
        caller.may(Role::Write, Key::parse(key)?.0)?;
    }
    Ok(())
}

fn compare(compare: &Compare) -> Result<(Bytes, Condition)> {
    let Key(key) = Key::parse(&compare.key)?;
    let condition = match compare.is {
        WireCondition::Version(version) => Condition::AnyOf(vec![from_wire(version)]),
        WireCondition::Exists(true) => Condition::Exists,
        WireCondition::Exists(false) => Condition::Absent,
    };
    Ok((Space::User.key(&key), condition))
}

fn changes(operations: &[Operation], now_ms: u64) -> Result<Vec<Change>> {
    if operations.is_empty() || operations.len() > MAX_BATCH_OPERATIONS {
        let detail = format!("`operations` must have 1 to {MAX_BATCH_OPERATIONS} entries");
        return Err(input::invalid(&detail));
    }
    let changes: Vec<_> =
        operations.iter().map(|operation| change(operation, now_ms)).collect::<Result<_, _>>()?;
    if changes.iter().map(Change::size).sum::<usize>() > MAX_BATCH_BYTES {
        let detail = format!(
            "the keys and values of the batch exceed {MAX_BATCH_BYTES} bytes; split the batch"
        );
        return Err(Problem::new(Code::TooLarge, detail).with("max_bytes", MAX_BATCH_BYTES));
    }
    Ok(changes)
}

fn change(operation: &Operation, now_ms: u64) -> Result<Change> {
    let full = |key: &str| Key::parse(key).map(|Key(key)| Space::User.key(&key));
    match operation {
        Operation::Delete { key } => Ok(Change::Delete { key: full(key)? }),
        Operation::Put { key, value, value_base64, content_type, ttl_seconds } => {
            let invalid =
                |cause| input::invalid(&format!("invalid put of key `{key:.200}`: {cause}"));
            let value = match (value, value_base64) {
                (Some(text), None) => Bytes::copy_from_slice(text.as_bytes()),
                (None, Some(encoded)) => {
                    decode(encoded).ok_or_else(|| invalid("`value_base64` is not valid base64"))?
                }
                _ => return Err(invalid("it must have exactly one of `value` and `value_base64`")),
            };
            input::check_value(&value)?;
            content_type.as_deref().map(input::check_content_type).transpose()?;
            let is_header = |text: &String| {
                text.len() <= MAX_NAME_BYTES && HeaderValue::from_bytes(text.as_bytes()).is_ok()
            };
            if content_type.as_ref().is_some_and(|text| !is_header(text)) {
                return Err(invalid(
                    "`content_type` must be a valid header value of at most 255 bytes",
                ));
            }
            let expires_at_ms = input::expires_at_ms(*ttl_seconds, now_ms)?;
            let content_type = content_type.clone();
            Ok(Change::Put { key: full(key)?, value, content_type, expires_at_ms })
        }
    }
}

fn decode(encoded: &str) -> Option<Bytes> {
    use base64::Engine as _;
    let decoded = base64::engine::general_purpose::STANDARD.decode(encoded);
    decoded.ok().map(Bytes::from)
}
