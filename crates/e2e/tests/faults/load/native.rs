//! Register operations over the native API (`/v1`).

use reqwest::Method;
use reqwest::header::{IF_MATCH, IF_NONE_MATCH};
use serde_json::{Value, json};
use sim::history::Outcome;
use sim::linearizability::kv::{Op, Ret};
use sim::watch::Event;

use super::Completion;
use super::endpoint::Endpoint;
use super::http::send;
use super::registers::{LastReads, OpResult};

/// Executes an operation and returns its result.
pub(super) async fn execute(endpoint: &Endpoint, op: &Op, last_reads: &LastReads) -> OpResult {
    match op {
        Op::Get { key } => get(endpoint, key).await,
        Op::Put { key, value } => put(endpoint, key, value).await,
        Op::Delete { key } => delete(endpoint, key).await,
        Op::Cas { key, value, .. } => swap(endpoint, key, value, last_reads).await,
        Op::Txn { when, then, otherwise } => transact(endpoint, when, then, otherwise).await,
    }
}

async fn get(endpoint: &Endpoint, key: &str) -> OpResult {
    let result = send(endpoint.request(Method::GET, &path(key))).await;
    let revision = result.revision();
    let reads = match (result.complete(), result.etag(), revision) {
        (Some((200, value)), Some(modified), _) => Some((value.to_owned(), modified)),
        (Some((404, _)), _, Some(_)) => None,
        // A failed read has no effect.
        _ => return OpResult::ended(Completion::without(Outcome::Failed)),
    };
    let value = reads.as_ref().map(|(value, _)| value.clone());
    let ended = Completion::saw(Ret::Value(value), revision);
    OpResult { ended, reads: vec![(key.to_owned(), reads)] }
}

async fn put(endpoint: &Endpoint, key: &str, value: &str) -> OpResult {
    let result = send(endpoint.request(Method::PUT, &path(key)).body(value.to_owned())).await;
    OpResult::ended(match result.success() {
        Some(reply) => Completion::wrote(Ret::Written, vec![written(&reply, key, Some(value))]),
        None => Completion::without(result.failure()),
    })
}

async fn delete(endpoint: &Endpoint, key: &str) -> OpResult {
    let result = send(endpoint.request(Method::DELETE, &path(key))).await;
    let Some(reply) = result.success() else {
        return OpResult::ended(Completion::without(result.failure()));
    };
    let was_there = reply["deleted"] == 1;
    let gone = was_there.then(|| written(&reply, key, None));
    OpResult::ended(Completion {
        outcome: Outcome::Done(Ret::Deleted(was_there)),
        revision: reply["revision"].as_u64(),
        written: gone.into_iter().collect(),
    })
}

/// Compare-and-swap with `If-Match`. A revision identifies the one value written at it.
async fn swap(endpoint: &Endpoint, key: &str, value: &str, last_reads: &LastReads) -> OpResult {
    let request = endpoint.request(Method::PUT, &path(key)).body(value.to_owned());
    let request = match last_reads.get(key).and_then(Option::as_ref) {
        Some((_, revision)) => request.header(IF_MATCH, format!("\"{revision}\"")),
        None => request.header(IF_NONE_MATCH, "*"),
    };
    let result = send(request).await;
    OpResult::ended(match (result.success(), result.complete()) {
        (Some(reply), _) => {
            Completion::wrote(Ret::Swapped(true), vec![written(&reply, key, Some(value))])
        }
        (None, Some((412, _))) => Completion::saw(Ret::Swapped(false), None),
        (None, _) => Completion::without(result.failure()),
    })
}

async fn transact(
    endpoint: &Endpoint,
    when: &[(String, Option<String>)],
    then: &[Op],
    otherwise: &[Op],
) -> OpResult {
    let body = json!({
        "if": when.iter().map(compare).collect::<Vec<_>>(),
        "then": then.iter().map(operation).collect::<Vec<_>>(),
        "else": otherwise.iter().map(operation).collect::<Vec<_>>(),
    });
    let response = send(endpoint.request(Method::POST, "/v1/txn").json(&body)).await;
    let Some(reply) = response.success() else {
        return OpResult::ended(Completion::without(response.failure()));
    };
    let succeeded = reply["succeeded"] == true;
    let branch = if succeeded { then } else { otherwise };
    let results = reply["results"].as_array().cloned().unwrap_or_default();
    let mut changed = Vec::new();
    let mut reads = Vec::new();
    for (op, result) in branch.iter().zip(&results) {
        match op {
            Op::Put { key, value } => changed.push(written(&result["put"], key, Some(value))),
            Op::Get { key } => reads.push((key.clone(), first(result))),
            _ => unreachable!("transactions put and get"),
        }
    }
    let results = results.iter().map(to_ret).collect();
    let outcome = Outcome::Done(Ret::Txn { succeeded, results });
    let ended = Completion { outcome, revision: reply["revision"].as_u64(), written: changed };
    OpResult { ended, reads }
}

pub(super) fn path(key: &str) -> String {
    format!("/v1/kv/{key}")
}

fn written(reply: &Value, key: &str, value: Option<&str>) -> Event {
    let revision = reply["revision"].as_u64().expect("a revision");
    Event { revision, key: key.to_owned(), value: value.map(str::to_owned) }
}

fn compare((key, value): &(String, Option<String>)) -> Value {
    match value {
        Some(value) => json!({ "key": key, "value": value }),
        None => json!({ "key": key, "exists": false }),
    }
}

fn operation(op: &Op) -> Value {
    match op {
        Op::Put { key, value } => json!({ "put": { "key": key, "value": value } }),
        Op::Get { key } => json!({ "get": { "key": key } }),
        _ => unreachable!("transactions put and get"),
    }
}

fn to_ret(result: &Value) -> Ret {
    match result.get("put") {
        Some(_) => Ret::Written,
        None => Ret::Value(first(result).map(|(value, _)| value)),
    }
}

/// Returns the value and revision that a get in a transaction found.
fn first(result: &Value) -> Option<(String, u64)> {
    let record = result["get"]["kvs"].get(0)?;
    Some((record["value"].as_str()?.to_owned(), record["mod_revision"].as_u64()?))
}
