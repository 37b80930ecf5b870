//! Register operations and helpers for the etcd-compatible API (`/v3`).

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use reqwest::Method;
use serde_json::{Value, json};
use sim::history::Outcome;
use sim::linearizability::kv::{Op, Ret};
use sim::watch::Event;

use super::http::{CallResult, send};
use super::registers::{LastReads, OpResult};
use crate::cluster::Endpoint;
use crate::record::Completion;

/// Executes an operation and returns its result.
pub(super) async fn execute(endpoint: &Endpoint, op: &Op, last_reads: &LastReads) -> OpResult {
    let result = match op {
        Op::Get { key } => call(endpoint, "/v3/kv/range", json!({ "key": encode(key) })).await,
        Op::Put { key, value } => {
            call(endpoint, "/v3/kv/put", json!({ "key": encode(key), "value": encode(value) }))
                .await
        }
        Op::Delete { key } => {
            call(endpoint, "/v3/kv/deleterange", json!({ "key": encode(key) })).await
        }
        Op::Cas { key, value, .. } => {
            let revision =
                last_reads.get(key).and_then(Option::as_ref).map_or(0, |last_reads| last_reads.1);
            let put = Op::Put { key: key.clone(), value: value.clone() };
            let is_unchanged = json!({
                "key": encode(key), "target": "MOD", "mod_revision": revision.to_string(),
            });
            transact(endpoint, &[is_unchanged], &[put], &[]).await
        }
        Op::Txn { when, then, otherwise } => {
            let when: Vec<Value> = when.iter().map(compare).collect();
            transact(endpoint, &when, then, otherwise).await
        }
    };
    match result.success() {
        Some(reply) => parse_reply(op, &reply),
        None if matches!(op, Op::Get { .. }) => {
            OpResult::ended(Completion::without(Outcome::Failed))
        }
        None => OpResult::ended(Completion::without(failure(&result))),
    }
}

async fn transact(
    endpoint: &Endpoint,
    when: &[Value],
    then: &[Op],
    otherwise: &[Op],
) -> CallResult {
    let operations = |ops: &[Op]| ops.iter().map(operation).collect::<Vec<_>>();
    let body = json!({
        "compare": when, "success": operations(then), "failure": operations(otherwise),
    });
    call(endpoint, "/v3/kv/txn", body).await
}

pub(super) async fn call(endpoint: &Endpoint, path: &str, body: Value) -> CallResult {
    send(endpoint.request(Method::POST, path).json(&body)).await
}

/// Classifies an unsuccessful call. This API returns 503 both for a rejection and for a timeout
/// with unknown outcome.
pub(super) fn failure<R>(result: &CallResult) -> Outcome<R> {
    match result.complete() {
        Some((503, text)) if text.contains("timed out") => Outcome::Unknown,
        _ => result.failure(),
    }
}

/// Converts a successful response to the result of `op`.
fn parse_reply(op: &Op, reply: &Value) -> OpResult {
    let revision = number(&reply["header"]["revision"]);
    let event = |key: &str, value: Option<&str>| Event {
        revision,
        key: key.to_owned(),
        value: value.map(str::to_owned),
    };
    let (mut written, mut reads) = (Vec::new(), Vec::new());
    let mut to_ret = |op: &Op, reply: &Value| match op {
        Op::Put { key, value } => {
            written.push(event(key, Some(value)));
            Ret::Written
        }
        Op::Get { key } => {
            let found = key_values(reply).remove(key);
            reads.push((key.clone(), found.clone()));
            Ret::Value(found.map(|(value, _)| value))
        }
        Op::Delete { key } => {
            let was_there = number(&reply["deleted"]) == 1;
            written.extend(was_there.then(|| event(key, None)));
            Ret::Deleted(was_there)
        }
        Op::Cas { .. } | Op::Txn { .. } => unreachable!("transactions hold none"),
    };
    let succeeded = reply["succeeded"] == true;
    let ret = match op {
        Op::Cas { key, value, .. } => {
            if succeeded {
                to_ret(&Op::Put { key: key.clone(), value: value.clone() }, reply);
            }
            Ret::Swapped(succeeded)
        }
        Op::Txn { then, otherwise, .. } => {
            let branch = if succeeded { then } else { otherwise };
            let results = reply["responses"].as_array().cloned().unwrap_or_default();
            let inner = |op: &Op, result: &Value| match op {
                Op::Put { .. } => result["response_put"].clone(),
                _ => result["response_range"].clone(),
            };
            let results = branch.iter().zip(&results).map(|(op, it)| to_ret(op, &inner(op, it)));
            Ret::Txn { succeeded, results: results.collect() }
        }
        op => to_ret(op, reply),
    };
    OpResult {
        ended: Completion { outcome: Outcome::Done(ret), revision: Some(revision), written },
        reads,
    }
}

/// Returns the value and modification revision of each key in a range response.
pub(super) fn key_values(range: &Value) -> BTreeMap<String, (String, u64)> {
    let kvs = range["kvs"].as_array().map(Vec::as_slice).unwrap_or_default();
    let one =
        |kv: &Value| (decode(&kv["key"]), (decode(&kv["value"]), number(&kv["mod_revision"])));
    kvs.iter().map(one).collect()
}

fn compare((key, value): &(String, Option<String>)) -> Value {
    match value {
        Some(value) => json!({ "key": encode(key), "target": "VALUE", "value": encode(value) }),
        None => json!({ "key": encode(key), "target": "CREATE", "create_revision": "0" }),
    }
}

fn operation(op: &Op) -> Value {
    match op {
        Op::Put { key, value } => {
            json!({ "request_put": { "key": encode(key), "value": encode(value) } })
        }
        Op::Get { key } => json!({ "request_range": { "key": encode(key) } }),
        _ => unreachable!("transactions put and get"),
    }
}

pub(super) fn encode(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

/// Decodes a base64 field. An omitted field is empty.
pub(super) fn decode(field: &Value) -> String {
    let bytes = BASE64_STANDARD.decode(field.as_str().unwrap_or_default()).expect("base64");
    String::from_utf8(bytes).expect("the workload writes only text")
}

/// Parses a numeric string field. An omitted field is zero.
pub(super) fn number(field: &Value) -> u64 {
    field.as_str().map_or(0, |digits| digits.parse().expect("a number"))
}

/// Returns the encoded key range of a prefix.
pub(super) fn prefix(prefix: &str) -> (String, String) {
    let mut end = prefix.as_bytes().to_vec();
    match end.last_mut() {
        Some(last) => {
            *last += 1;
            (encode(prefix), BASE64_STANDARD.encode(end))
        }
        None => (encode("\0"), encode("\0")),
    }
}
