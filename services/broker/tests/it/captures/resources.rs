//! The routes of captures, and their authorization.

use broker::Config;
use chassis::testing::token_entry;
use reqwest::Method;
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use super::{acknowledgement, request, request_path, start_capturing};
use crate::server::{Broker, problem};

const CAPTURES: &str = "/v1/live/captures";

async fn status(broker: &Broker, method: Method, path: &str, body: &Value) -> u16 {
    broker.request(method, path).json(body).send().await.unwrap().status().as_u16()
}

#[tokio::test]
async fn capture_survives_put_of_destination_and_restart_but_not_deletion() {
    let mut broker = start_capturing(&[("topics/t", "a"), ("queues/q", "b")]).await;
    for resource in ["/v1/topics/t", "/v1/queues/q"] {
        broker.put(resource, json!({})).await;
    }
    broker = broker.restart().await;
    assert_eq!(request(&broker, "a", &[], "m").await["stream"], "t");
    let capture = broker.get("/v1/queues/q/capture").await;
    let expected = json!({
        "destination_type": "queue", "destination": "q", "subjects": ["b"], "acknowledge": true,
    });
    assert_eq!(capture, expected);
    assert_eq!(status(&broker, Method::PUT, "/v1/queues/q/capture", &capture).await, 200);
    assert_eq!(broker.get(&format!("{CAPTURES}?prefix=q")).await["captures"], json!([expected]));

    broker.call(Method::DELETE, "/v1/queues/q", Value::Null).await;
    broker.put("/v1/queues/q", json!({})).await;
    assert_eq!(status(&broker, Method::DELETE, "/v1/topics/t/capture", &json!({})).await, 204);
    assert_eq!(broker.get(CAPTURES).await["captures"], json!([]));
    for subject in ["a", "b"] {
        problem(broker.post_raw(&request_path(subject), &[], "m").await, 404).await;
    }
    for method in [Method::GET, Method::DELETE] {
        let response = broker.request(method, "/v1/topics/t/capture").send().await.unwrap();
        assert_eq!(problem(response, 404).await["code"], "not-found");
    }
    broker.stop().await;
}

#[tokio::test]
async fn invalid_capture_is_rejected() {
    let broker = start_capturing(&[("topics/t", "a")]).await;
    for body in [
        json!({}),
        json!({ "subjects": [] }),
        json!({ "subjects": "a" }),
        json!({ "subjects": ["a.>.b"] }),
        json!({ "subjects": ["_INBOX.>"] }),
        json!({ "subjects": ["a"], "ack": false }),
    ] {
        assert_eq!(
            status(&broker, Method::PUT, "/v1/topics/t/capture", &body).await,
            400,
            "{body}"
        );
    }
    let valid = json!({ "subjects": ["b"] });
    for (resource, expected) in [
        ("topics/none", 404),
        ("queues/none", 404),
        ("topics/__Consumer_Groups", 404),
        ("queues/quartet.rpc", 400),
    ] {
        let path = format!("/v1/{resource}/capture");
        assert_eq!(status(&broker, Method::PUT, &path, &valid).await, expected, "{path}");
    }
    assert_eq!(broker.get("/v1/topics/t/capture").await["subjects"], json!(["a"]));
    broker.stop().await;
}

#[tokio::test]
async fn capture_needs_admin_on_destination_and_read_on_patterns() {
    let tokens = [
        token_entry("owner", "roles = ['admin']\nprefixes = ['mine.', 'shared.']"),
        token_entry("reader", "roles = ['read']"),
        token_entry("publisher", "roles = ['write']\nprefixes = ['shared.']"),
    ];
    let file = NamedTempFile::new().unwrap();
    std::fs::write(file.path(), tokens.concat()).unwrap();
    let mut config = Config::default();
    config.auth.tokens_file = file.path().to_str().unwrap().to_owned();
    let broker = Broker::start_with(config).await;
    let send = async |token: &str, method: Method, path: &str, body: Value| {
        broker.request(method, path).bearer_auth(token).json(&body).send().await.unwrap()
    };
    assert_eq!(send("owner", Method::PUT, "/v1/queues/mine.q", json!({})).await.status(), 201);

    for (token, pattern, expected) in [
        ("owner", ">", 403),
        ("owner", "*.a", 403),
        ("owner", "other.>", 403),
        ("reader", "shared.>", 403),
        ("owner", "shared.>", 201),
    ] {
        let settings = json!({ "subjects": ["shared.a", pattern] });
        let resource = json!({ "kind": "queue-capture", "name": "mine.q", "settings": settings });
        let plan = send(token, Method::POST, "/v1/plan", json!({ "resources": [resource] })).await;
        let plan: Value = plan.json().await.unwrap();
        assert_eq!(plan["results"][0]["error"]["status"].as_u64().unwrap_or(201), expected);
        let put = send(token, Method::PUT, "/v1/queues/mine.q/capture", settings).await;
        assert_eq!(u64::from(put.status().as_u16()), expected, "{token} {pattern}");
    }
    assert_eq!(send("owner", Method::GET, CAPTURES, json!({})).await.status(), 403);

    let response = send("publisher", Method::POST, &request_path("shared.b"), json!(1)).await;
    assert_eq!(acknowledgement(response).await, json!({ "stream": "mine.q", "seq": 1 }));
    problem(send("reader", Method::POST, &request_path("shared.b"), json!(2)).await, 403).await;
    let response = send("publisher", Method::POST, &request_path("shared.b"), json!(3)).await;
    assert_eq!(acknowledgement(response).await["seq"], 2);
    broker.stop().await;
}
