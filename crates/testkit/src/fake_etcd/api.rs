//! The `/v3` routes of the fake etcd. Their JSON has bytes in base64 and integers as strings.

use std::convert::Infallible;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::{Request, Response, StatusCode};
use serde_json::{Value, json};
use tokio::sync::watch;

use super::store::{Entry, Event, KeyRange, Store};

type Body = UnsyncBoxBody<Bytes, Infallible>;

pub(super) async fn handle(
    store: watch::Sender<Store>,
    request: Request<Incoming>,
) -> hyper::Result<Response<Body>> {
    let (head, body) = request.into_parts();
    let request: Value =
        serde_json::from_slice(&body.collect().await?.to_bytes()).unwrap_or_default();
    if is_rejected(&store.borrow(), &request) {
        let error = json!({ "code": 14, "message": "etcdserver: no leader" });
        return Ok(json_response(StatusCode::SERVICE_UNAVAILABLE, &error));
    }
    if head.uri.path() == "/v3/watch" {
        return Ok(Response::new(watch_stream(store.subscribe(), &request["create_request"])));
    }
    let mut response = None;
    store.send_modify(|store| response = execute(store, head.uri.path(), &request));
    Ok(match response {
        Some(response) => json_response(StatusCode::OK, &response),
        None => {
            let error = json!({ "code": 12, "message": "not implemented by the fake etcd" });
            json_response(StatusCode::NOT_IMPLEMENTED, &error)
        }
    })
}

/// Returns true if an injected fault applies to the request.
fn is_rejected(store: &Store, request: &Value) -> bool {
    let mut puts = list(&request["success"]).map(|op| &op["request_put"]).chain([request]);
    let has_rejected_text = |put: &Value| {
        let value = String::from_utf8_lossy(&bytes(&put["value"])).into_owned();
        store.rejected_texts.iter().any(|text| value.contains(text))
    };
    store.is_unavailable || puts.any(has_rejected_text)
}

/// Executes a unary request. Returns `None` for an unknown path.
fn execute(store: &mut Store, path: &str, request: &Value) -> Option<Value> {
    let mut response = match path {
        "/v3/kv/range" => {
            store.range_requests += 1;
            let kvs: Vec<_> = store.range(&key_range(request)).map(entry_json).collect();
            json!({ "count": kvs.len().to_string(), "kvs": kvs })
        }
        "/v3/kv/put" => {
            put(store, request);
            json!({})
        }
        "/v3/kv/deleterange" => json!({ "deleted": store.delete(&key_range(request)).to_string() }),
        "/v3/kv/txn" => json!({ "succeeded": txn(store, request) }),
        "/v3/lease/grant" => {
            let lease = store.grant(integer(&request["TTL"]));
            lease_json(store, lease)
        }
        // This is a streaming call in etcd, so the response is wrapped in `result`.
        "/v3/lease/keepalive" => {
            return Some(json!({ "result": lease_json(store, integer(&request["ID"])) }));
        }
        "/v3/lease/revoke" => {
            store.revoke(integer(&request["ID"]));
            json!({})
        }
        _ => return None,
    };
    response["header"] = header(store);
    Some(response)
}

fn put(store: &mut Store, request: &Value) {
    store.put(bytes(&request["key"]), bytes(&request["value"]), integer(&request["lease"]));
}

/// Executes a transaction. Returns true if all of its comparisons held.
fn txn(store: &mut Store, request: &Value) -> bool {
    let succeeded = list(&request["compare"]).all(|compare| {
        let expected = compare.get("mod_revision").expect("the fake compares only mod_revision");
        let entry = store.get(&bytes(&compare["key"]));
        entry.map_or(0, |entry| entry.mod_revision) == integer(expected)
    });
    for op in list(&request[if succeeded { "success" } else { "failure" }]) {
        match (op.get("request_put"), op.get("request_delete_range")) {
            (Some(request), _) => put(store, request),
            (_, Some(request)) => _ = store.delete(&key_range(request)),
            _ => panic!("the fake supports only puts and deletes in a transaction: {op}"),
        }
    }
    succeeded
}

/// Streams the `created` message, and then every change in the range from `start_revision` on.
fn watch_stream(store: watch::Receiver<Store>, request: &Value) -> Body {
    let created = json!({ "header": header(&store.borrow()), "created": true });
    let start_revision = match integer(&request["start_revision"]) {
        0 => store.borrow().revision() + 1,
        revision => revision,
    };
    let state = (store, key_range(request), start_revision);
    let changes = stream::unfold(state, async |(mut store, range, revision)| {
        let has_events = |store: &Store| !events_json(store, &range, revision).is_empty();
        let (message, next_revision) = {
            let store = store.wait_for(has_events).await.ok()?;
            let events = events_json(&store, &range, revision);
            (json!({ "header": header(&store), "events": events }), store.revision() + 1)
        };
        Some((message, (store, range, next_revision)))
    });
    let frame = |message| Ok(Frame::data(format!("{}\n", json!({ "result": message })).into()));
    StreamBody::new(stream::iter([created]).chain(changes).map(frame)).boxed_unsync()
}

fn events_json(store: &Store, range: &KeyRange, start_revision: i64) -> Vec<Value> {
    let encode = |event: &Event| {
        let (kind, entry) = match event {
            Event::Put(entry) => ("PUT", entry),
            Event::Delete(entry) => ("DELETE", entry),
        };
        range.contains(&entry.key).then(|| json!({ "type": kind, "kv": entry_json(entry) }))
    };
    store.events_since(start_revision).filter_map(encode).collect()
}

fn entry_json(entry: &Entry) -> Value {
    json!({
        "key": STANDARD.encode(&entry.key),
        "value": STANDARD.encode(&entry.value),
        "lease": entry.lease.to_string(),
        "create_revision": entry.create_revision.to_string(),
        "mod_revision": entry.mod_revision.to_string(),
        "version": "1",
    })
}

fn lease_json(store: &Store, lease: i64) -> Value {
    let ttl = store.ttl_seconds(lease);
    json!({ "header": header(store), "ID": lease.to_string(), "TTL": ttl.to_string() })
}

fn header(store: &Store) -> Value {
    json!({ "revision": store.revision().to_string() })
}

fn json_response(status: StatusCode, body: &Value) -> Response<Body> {
    let response = Response::builder().status(status).header("content-type", "application/json");
    response.body(Full::from(body.to_string()).boxed_unsync()).expect("the header is valid")
}

fn key_range(request: &Value) -> KeyRange {
    KeyRange { start: bytes(&request["key"]), end: bytes(&request["range_end"]) }
}

// As in protobuf, a missing field is empty or zero.

fn bytes(field: &Value) -> Vec<u8> {
    STANDARD.decode(field.as_str().unwrap_or_default()).expect("the field is base64")
}

fn integer(field: &Value) -> i64 {
    let quoted = field.as_str().map(|text| text.parse().expect("the field is an integer"));
    quoted.or(field.as_i64()).unwrap_or(0)
}

fn list(field: &Value) -> impl Iterator<Item = &Value> {
    field.as_array().into_iter().flatten()
}
