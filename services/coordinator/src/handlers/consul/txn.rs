//! `/v1/txn`, for operations on keys.

use api::coordinator::MAX_KEY_BYTES;
use api::problem::Code;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chassis::extract::Body;
use chassis::problem::Problem;
use serde::Serialize;
use serde_json::{Value, json};

use super::blocking::Freshness;
use super::call::Call;
use super::error::{bad_request, not_implemented, rejected};
use super::fields::{Fields, MAX_BODY_BYTES, parse_json};
use super::known_fields;
use super::kv::EntryJson;
use super::list::Document;
use crate::error::CommandError;
use crate::store::Revision;
use crate::store::consul::{ConsulCommand, ConsulError, ConsulReply, KvOp, KvVerb};

const MAX_OPS: usize = 64;
/// Allows for one value of the largest size in base64.
const MAX_TXN_BYTES: usize = 1 << 20;

#[derive(Serialize)]
struct OpResult {
    #[serde(rename = "KV")]
    entry: EntryJson,
}

pub(super) async fn run(call: Call, request: Request) -> Result<Response, Problem> {
    let Body(body) = Body::at_most(request, MAX_TXN_BYTES as u64).await?;
    let ops = match parse(&body)? {
        Ok(ops) => ops,
        Err(errors) => return Ok(rolled_back(&call, errors)),
    };
    call.app.check_len(ops.iter().map(|op| op.key.len() + op.value.len()).sum())?;
    let coordinator = call.app.coordinator();
    let is_read = ops.iter().all(|op| op.verb.is_read());
    let (results, revision) = if is_read {
        let store = call.snapshot().await?;
        (coordinator.read_consul(&store, ops), store.revision())
    } else {
        let results = coordinator.consul(ConsulCommand::kv(ops)).await.map(|reply| match reply {
            ConsulReply::Entries(entries) => entries,
            reply => unreachable!("the reply does not match the command: {reply:?}"),
        });
        (results, coordinator.recent().await.revision())
    };
    let mut response = match results {
        Ok(entries) => Document::new(&call)
            .text(r#"{"Results":"#)
            .array(entries.into_iter().map(|entry| OpResult { entry: EntryJson(entry) }))
            .text(r#","Errors":null}"#)
            .into_response(&call, revision),
        Err(CommandError::Refused(ConsulError::RolledBack(errors))) => {
            let errors =
                errors.into_iter().map(|(index, error)| OpError { index, text: error.to_string() });
            rolled_back(&call, errors.collect())
        }
        Err(error) => return Err(rejected(error)),
    };
    let freshness = if is_read { call.freshness()? } else { Freshness::LINEARIZABLE };
    freshness.add_to(&mut response);
    Ok(response)
}

/// The failure of one operation of a transaction.
struct OpError {
    index: usize,
    text: String,
}

fn rolled_back(call: &Call, errors: Vec<OpError>) -> Response {
    let errors: Vec<_> = errors
        .into_iter()
        .map(|error| json!({"OpIndex": error.index, "What": error.text}))
        .collect();
    (StatusCode::CONFLICT, call.json(&json!({"Results": null, "Errors": errors}))).into_response()
}

/// An unknown verb is an error of its operation, as in Consul.
fn parse(body: &[u8]) -> Result<Result<Vec<KvOp>, Vec<OpError>>, Problem> {
    let items = match parse_json(body)? {
        Value::Array(items) => items,
        Value::Null if !body.trim_ascii().is_empty() => Vec::new(),
        _ => return Err(bad_request("Failed to parse body: expected an array of operations")),
    };
    if items.len() > MAX_OPS {
        let text =
            format!("Transaction contains too many operations ({} > {MAX_OPS})", items.len());
        return Err(Problem::new(Code::TooLarge, text));
    }
    let mut ops = Vec::new();
    let mut errors = Vec::new();
    for (index, item) in items.iter().enumerate() {
        let fields = Fields::of(item)?;
        if let Some(kind) =
            ["Node", "Service", "Check", "Session"].iter().find(|kind| fields.get(kind).is_some())
        {
            return Err(not_implemented(format_args!("the transaction operation `{kind}`")));
        }
        let missing =
            || bad_request(format!("Failed to parse body: operation {index} has no field KV"));
        let fields = fields.object("KV")?.ok_or_else(missing)?;
        known_fields::of_kv_operation(fields)?;
        let verb = fields.text("Verb")?;
        match KvVerb::parse(&verb) {
            Some(verb) => ops.push(parse_op(verb, fields)?),
            None => errors.push(OpError { index, text: format!("unknown KV verb {verb:?}") }),
        }
    }
    Ok(if errors.is_empty() { Ok(ops) } else { Err(errors) })
}

fn parse_op(verb: KvVerb, fields: Fields<'_>) -> Result<KvOp, Problem> {
    // Go's decoder skips the line breaks that `base64` inserts.
    let value = STANDARD.decode(fields.text("Value")?.replace(['\r', '\n'], ""));
    let value = value.map_err(|error| {
        bad_request(format!("Failed to parse body: Value must be base64: {error}"))
    })?;
    let key = fields.text("Key")?;
    if key.len() > MAX_KEY_BYTES {
        return Err(bad_request(format!("a key is longer than {MAX_KEY_BYTES} bytes")));
    }
    if value.len() > MAX_BODY_BYTES {
        let text = format!(
            "Value for key {key:?} is too large ({} > {MAX_BODY_BYTES} bytes)",
            value.len()
        );
        return Err(Problem::new(Code::TooLarge, text));
    }
    Ok(KvOp {
        verb,
        key: key.into(),
        value: value.into(),
        flags: fields.number("Flags")?,
        index: Revision(fields.number("Index")?),
        session: fields.text("Session")?.to_ascii_lowercase(),
    })
}
