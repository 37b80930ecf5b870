//! Error messages name the field or object, and the OpenAPI document describes everything.

use serde_json::{Value, json};

use crate::server::{Response, Server};
use crate::stream::StreamReader;

#[track_caller]
fn assert_mentions(response: &Response, expected: &str) {
    assert!(response.status >= 400 && response.text().contains(expected), "{}", response.text());
}

#[tokio::test]
async fn etcd_api_accepts_byte_order_mark() {
    let server = Server::start().await;
    let put =
        server.call("POST", "/v3/kv/put", "\u{feff}{\"key\":\"YQ==\",\"value\":\"Yg==\"}").await;
    assert_eq!(put.status, 200);
    assert_eq!(server.get("/v1/kv/a").await.text(), "b");
    let body = "\u{feff}{\"create_request\":{\"key\":\"YQ==\"}}";
    let mut watch = StreamReader::open(server.request("POST", "/v3/watch").body(body)).await;
    assert!(watch.next().await.contains("\"created\":true"));
}

#[tokio::test]
async fn parse_errors_name_field() {
    let server = Server::start().await;
    for (path, body, field) in [
        ("/v3/kv/range", json!({ "key": "!!!" }), "`key`: illegal base64 data"),
        (
            "/v3/kv/txn",
            json!({ "success": [{ "request_put": { "lease": "x" } }] }),
            "`success[0].request_put.lease`",
        ),
        ("/v3/watch", json!({ "create_request": { "prev_kv": 3 } }), "`create_request.prev_kv`"),
        ("/v3/lease/keepalive", json!({ "ID": [] }), "`ID`"),
        ("/v1/txn", json!({ "then": [{ "get": { "prefix": { "base64": "!" } } }] }), "prefix: "),
    ] {
        assert_mentions(&server.post(path, body).await, field);
    }
}

#[tokio::test]
async fn errors_name_keys_locks_and_members() {
    let server = Server::start().await;
    assert_mentions(&server.get("/v1/kv/app/color").await, "key `app/color` does not exist");
    server.post("/v1/locks/report", json!({ "owner": "worker-1" })).await;
    let second = server.post("/v1/locks/report", json!({})).await;
    assert_mentions(&second, "lock `report` is held by `worker-1`");
    let cluster = server.get("/v1/cluster").await.json();
    let name = cluster["leader"].as_str().unwrap();
    let removal = server.call("DELETE", &format!("/v1/cluster/members/{name}"), "").await;
    assert_mentions(&removal, &format!("cannot remove member {name}: it is the last voter"));
}

fn has_description(item: &Value) -> bool {
    // An optional reference is `oneOf: [null, reference]`, with the description on the reference.
    item["description"].as_str().is_some_and(|text| !text.is_empty())
        || item["oneOf"].as_array().is_some_and(|choices| choices.iter().any(has_description))
}

#[tokio::test]
async fn openapi_describes_every_operation_parameter_and_field() {
    let document = Server::start().await.get("/openapi.json").await.json();
    let schemas = &document["components"]["schemas"];
    for (path, operations) in document["paths"].as_object().unwrap() {
        for operation in operations.as_object().unwrap().values() {
            assert!(operation["summary"].is_string(), "{path}");
            for parameter in operation["parameters"].as_array().into_iter().flatten() {
                assert!(has_description(parameter), "{path}: {parameter}");
            }
            for (_, body) in operation["requestBody"]["content"].as_object().into_iter().flatten() {
                let name = body["schema"]["$ref"].as_str().and_then(|to| to.rsplit('/').next());
                let example = &schemas[name.unwrap_or_default()]["example"];
                assert!(!body["example"].is_null() || !example.is_null(), "{path}");
            }
        }
    }
    for (name, schema) in schemas.as_object().unwrap() {
        for (field, property) in schema["properties"].as_object().into_iter().flatten() {
            assert!(has_description(property), "{name}.{field}");
        }
    }
}
