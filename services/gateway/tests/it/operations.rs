//! The gateway learns the routes and long polls of a service from its nodes.

use std::sync::Arc;

use chassis::operations::SUMMARY_MEDIA_TYPE;
use chassis::testing::Running;
use gateway::Config;
use serde_json::json;
use testkit::eventually;
use tokio::sync::Notify;

use crate::span_details::Traced;
use crate::support::backend::spawn;
use crate::support::{Backend, Reply, gateway_with, http};

fn node_reply(content_type: &str, body: &str) -> Reply {
    let headers = format!(
        "x-quartet-node: broker-1\r\ncontent-type: {content_type}\r\ncontent-length: {}",
        body.len()
    );
    Reply::Bytes(format!("HTTP/1.1 200 OK\r\n{headers}\r\n\r\n{body}").into_bytes())
}

/// Starts a broker that describes one operation with `content_type`, and never responds to a `POST`.
async fn broker(content_type: &'static str) -> Backend {
    let operation = json!({ "method": "POST", "route": "/v1/boxes/{name}/take", "long_poll": {} });
    let summary = json!({ "operations": [operation] }).to_string();
    Backend::start(move |request| match request.request_line() {
        "GET /openapi.json HTTP/1.1" => node_reply(content_type, &summary),
        line if line.starts_with("POST") => Reply::Hang(Arc::new(Notify::new())),
        _ => node_reply("text/plain", "ok"),
    })
    .await
}

async fn server_span_name(gateway: &Running<Config>, path: &str) -> String {
    let traced = Traced::send(http().get(format!("{}{path}", gateway.url)), 2).await;
    traced.of_kind("server")[0].name.clone()
}

fn count_requests(broker: &Backend, start: &str) -> usize {
    broker.received().iter().filter(|request| request.request_line().starts_with(start)).count()
}

/// Sends two requests at once, which a limit of one admits only if they are long polls.
async fn assert_is_long_poll(gateway: &Running<Config>, broker: &Backend, path: &str) {
    for _ in 0..2 {
        let request = http().post(format!("{}{path}", gateway.url)).send();
        spawn(async move { drop(request.await) });
    }
    eventually("both requests are forwarded", async || count_requests(broker, "POST") == 2).await;
}

#[tokio::test]
async fn operation_unknown_to_gateway_gets_its_span_name_and_is_long_poll() {
    let broker = broker(SUMMARY_MEDIA_TYPE).await;
    let gateway = gateway_with(&[&broker], |config| config.max_in_flight_per_service = 1).await;
    let path = "/broker/v1/boxes/a/take";
    assert_eq!(server_span_name(&gateway, path).await, "GET /broker/{*path}");
    eventually("the gateway has read the summary", async || {
        server_span_name(&gateway, path).await == "GET /broker/v1/boxes/{name}/take"
    })
    .await;
    assert_is_long_poll(&gateway, &broker, path).await;
}

#[tokio::test]
async fn service_without_summary_keeps_operations_of_its_release() {
    let broker = broker("application/json").await;
    let gateway = gateway_with(&[&broker], |config| config.max_in_flight_per_service = 1).await;
    let name = async || server_span_name(&gateway, "/broker/v1/queues/jobs").await;
    assert_eq!(name().await, "GET /broker/v1/queues/{queue}");
    let has_read = async || count_requests(&broker, "GET /openapi.json") > 0;
    eventually("the gateway has requested the summary", has_read).await;
    assert_eq!(name().await, "GET /broker/v1/queues/{queue}");
    assert_is_long_poll(&gateway, &broker, "/broker/v1/queues/jobs/receive").await;
}
