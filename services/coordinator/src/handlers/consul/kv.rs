//! `/v1/kv`.

use std::borrow::Cow;

use api::problem::Code;
use axum::extract::Request;
use axum::http::{StatusCode, header};
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use chassis::extract::Body;
use chassis::problem::Problem;
use serde::{Serialize, Serializer};

use super::blocking::QueryResult;
use super::call::Call;
use super::error::{as_500, bad_request, rejected};
use super::fields::MAX_BODY_BYTES;
use super::list::Document;
use crate::consul::Scope;
use crate::error::CommandError;
use crate::handlers::chunked_body::whole_response;
use crate::store::consul::{ConsulCommand, ConsulError, KvEntry, KvError, KvOp, KvVerb, keys};
use crate::store::{KeyRange, RangeQuery, RangeScan, Revision};

/// The JSON form of an entry.
pub(super) struct EntryJson(pub(super) KvEntry);

impl Serialize for EntryJson {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        #[serde(rename_all = "PascalCase")]
        struct Json<'a> {
            lock_index: u64,
            key: Cow<'a, str>,
            flags: u64,
            value: Option<String>,
            #[serde(skip_serializing_if = "Option::is_none")]
            session: Option<&'a str>,
            create_index: Revision,
            modify_index: Revision,
        }
        let entry = &self.0;
        let json = Json {
            lock_index: entry.lock_index,
            key: String::from_utf8_lossy(&entry.key),
            flags: entry.flags,
            value: (!entry.value.is_empty()).then(|| STANDARD.encode(&entry.value)),
            session: entry.session.as_deref(),
            create_index: entry.create_index,
            modify_index: entry.modify_index,
        };
        json.serialize(serializer)
    }
}

pub(super) async fn read(call: Call) -> Result<Response, Problem> {
    call.params.reject_filter()?;
    let stored_key = keys::join(keys::KV, &call.name);
    if call.params.has("keys") || call.params.has("recurse") {
        let result = call.query(Scope::Prefix(stored_key.clone())).await?;
        return Ok(list(&call, &result, stored_key));
    }
    let key = key(&call)?;
    let result = call.query(Scope::Key(stored_key)).await?;
    Ok(match KvEntry::get(&result.store.mvcc, &key) {
        None => result.respond(StatusCode::NOT_FOUND),
        // As plain text, a value cannot run in a browser.
        Some(entry) if call.params.has("raw") => {
            let value = whole_response(entry.value);
            result.respond(([(header::CONTENT_TYPE, "text/plain; charset=utf-8")], value))
        }
        Some(entry) => result.respond(call.json(&[EntryJson(entry)])),
    })
}

/// Responds with the entries or the keys below a prefix.
fn list(call: &Call, result: &QueryResult, stored_prefix: Bytes) -> Response {
    let mvcc = result.store.mvcc.clone();
    let prefix_len = stored_prefix.len();
    let mut records =
        RangeScan::new(&mvcc, RangeQuery::of(KeyRange::prefix(stored_prefix))).peekable();
    // As in Consul, listing the keys of an empty store succeeds.
    if records.peek().is_none() && !(call.name.is_empty() && call.params.has("keys")) {
        return result.respond(StatusCode::NOT_FOUND);
    }
    let document = if call.params.has("keys") {
        // Consul has always accepted the misspelling too.
        let separator = call.params.get("separator").or(call.params.get("seperator"));
        let separator = separator.unwrap_or_default().to_owned();
        let names = records.map(move |record| shorten(&record.key, prefix_len, &separator));
        // The keys are sorted, so those that are shortened to the same name are adjacent.
        let mut last_name = None;
        let is_new = move |name: &String| {
            let previous = last_name.replace(name.clone());
            previous.as_ref() != Some(name)
        };
        Document::new(call).array(names.filter(is_new))
    } else {
        Document::new(call).array(records.map(move |record| EntryJson(KvEntry::of(&mvcc, &record))))
    };
    result.respond(document.into_response(call, result.store.revision()))
}

/// Returns the Consul key up to and including the first separator after the prefix.
fn shorten(stored_key: &[u8], prefix_len: usize, separator: &str) -> String {
    let separator = separator.as_bytes();
    let after_prefix = &stored_key[prefix_len..];
    let mut end = stored_key.len();
    if !separator.is_empty()
        && let Some(at) =
            after_prefix.windows(separator.len()).position(|window| window == separator)
    {
        end = prefix_len + at + separator.len();
    }
    String::from_utf8_lossy(&stored_key[keys::KV.len()..end]).into_owned()
}

pub(super) async fn write(call: Call, request: Request) -> Result<Response, Problem> {
    let mut op = KvOp::new(KvVerb::Set, key(&call)?);
    reject_conflicts(&call, &["cas", "acquire", "release"])?;
    op.flags = call.params.number("flags")?.unwrap_or_default();
    if let Some(index) = call.params.number("cas")? {
        op.verb = KvVerb::Cas;
        op.index = Revision(index);
    }
    for (name, verb) in [("acquire", KvVerb::Lock), ("release", KvVerb::Unlock)] {
        if let Some(session) = call.params.get(name) {
            op.verb = verb;
            op.session = session.to_ascii_lowercase();
        }
    }
    let max_bytes = MAX_BODY_BYTES.min(call.app.max_request_bytes());
    let Body(value) = Body::at_most(request, max_bytes as u64).await?;
    op.value = value;
    apply(&call, op).await
}

pub(super) async fn delete(call: Call) -> Result<Response, Problem> {
    reject_conflicts(&call, &["recurse", "cas"])?;
    // Ignoring a filter would delete more than the client meant to.
    call.params.reject_filter()?;
    let op = match call.params.number("cas")? {
        _ if call.params.has("recurse") => KvOp::new(KvVerb::DeleteTree, call.name.clone()),
        Some(index) => KvOp { index: Revision(index), ..KvOp::new(KvVerb::DeleteCas, key(&call)?) },
        None => KvOp::new(KvVerb::Delete, key(&call)?),
    };
    apply(&call, op).await
}

/// Responds with `false` if the operation's condition does not hold.
async fn apply(call: &Call, op: KvOp) -> Result<Response, Problem> {
    match call.app.coordinator().consul(ConsulCommand::kv(vec![op])).await {
        Ok(_) => Ok(call.json(&true)),
        Err(CommandError::Refused(ConsulError::RolledBack(errors))) => match errors.first() {
            Some((_, error @ KvError::InvalidSession(_))) => Err(as_500(Code::NotFound, error)),
            Some((_, error @ KvError::MissingSession)) => Err(bad_request(error)),
            _ => Ok(call.json(&false)),
        },
        Err(error) => Err(rejected(error)),
    }
}

fn key(call: &Call) -> Result<Bytes, Problem> {
    if call.name.is_empty() { Err(bad_request("Missing key name")) } else { Ok(call.name.clone()) }
}

fn reject_conflicts(call: &Call, names: &[&str]) -> Result<(), Problem> {
    let given: Vec<_> = names.iter().copied().filter(|name| call.params.has(name)).collect();
    match given.len() {
        0 | 1 => Ok(()),
        _ => Err(bad_request(format!("Conflicting flags: {}", given.join(", ")))),
    }
}
