//! `quartet doctor` and the dashboard warn about what fails or piles up, and about nothing else.

use std::fmt::Write as _;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use amqp::FieldTable;
use amqp::method::QueueDeclare;
use axum::http::{StatusCode, Uri};
use axum::{Json, Router};
use serde_json::{Value, json};
use testkit::{binary, eventually};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use super::amqp_client::AmqpClient;
use super::protocols::{PROTOCOLS, Protocol};
use super::services::{Services, Target};
use crate::node::{Node, ok};

fn protocol(name: &str) -> &'static Protocol {
    PROTOCOLS.iter().find(|protocol| protocol.name == name).unwrap()
}

fn target<'a>(services: &'a Services, name: &str) -> Target<'a> {
    services.target(protocol(name))
}

async fn gateway_of(nodes: &[&Node], settings: &str) -> Node {
    let mut settings = settings.to_owned();
    for node in nodes {
        write!(settings, "\n[upstreams.{}]\nendpoints = [{:?}]", node.service(), node.url(""))
            .unwrap();
    }
    Node::start_with("gateway", &settings).await
}

/// Serves `router` until the returned tasks are dropped. Also returns its URL.
async fn serve(router: Router) -> (String, JoinSet<std::io::Result<()>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let mut server = JoinSet::new();
    server.spawn(axum::serve(listener, router).into_future());
    (url, server)
}

/// Runs `quartet doctor` against `endpoint`, and returns its problems.
async fn problems(endpoint: &str) -> Vec<String> {
    let mut doctor = Command::new(binary("quartet"));
    doctor.args(["--endpoint", endpoint, "--output", "json", "doctor"]);
    let output = tokio::task::spawn_blocking(move || doctor.output().unwrap()).await.unwrap();
    let findings: Vec<Value> =
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    assert_eq!(output.status.success(), findings.iter().all(|finding| finding["grave"] == false));
    findings.iter().map(|finding| finding["what"].as_str().unwrap().to_owned()).collect()
}

/// Waits until there is one problem for each of the `expected` texts, and no other.
async fn expect_problems(node: &Node, expected: &[&str]) {
    eventually(&format!("doctor reports {expected:?}"), async || {
        let found = problems(&node.url("")).await;
        let is_found = |text: &&str| found.iter().any(|problem| problem.contains(text));
        let is_expected = found.len() == expected.len() && expected.iter().all(is_found);
        if is_expected { Ok(()) } else { Err(format!("{found:#?}")) }
    })
    .await;
}

async fn expect_dashboard(gateway: &Node, expected: &str) {
    eventually(&format!("the dashboard shows `{expected}`"), async || {
        let page = ok(gateway.get("/ui")).await.text().await.unwrap();
        if page.contains(expected) { Ok(()) } else { Err(page) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn healthy_cluster_with_traffic_of_every_protocol_has_no_warning() {
    let services = Services::start(PROTOCOLS, "").await;
    let nodes = ["kafka", "redis", "consul"].map(|name| target(&services, name).node);
    let gateway = gateway_of(&nodes, "").await;
    for protocol in PROTOCOLS {
        (protocol.traffic)(services.target(protocol)).await;
    }
    expect_problems(&gateway, &[]).await;
    expect_dashboard(&gateway, "no problems found").await;
    for node in nodes {
        expect_problems(node, &[]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failing_webhook_has_warning_until_it_recovers() {
    let status = Arc::new(AtomicU16::new(500));
    let current = Arc::clone(&status);
    let respond =
        move || std::future::ready(StatusCode::from_u16(current.load(Ordering::SeqCst)).unwrap());
    let (url, _server) = serve(Router::new().fallback(respond)).await;

    let broker = Node::start("broker").await;
    let gateway = gateway_of(&[&broker], "").await;
    ok(broker.put("/v1/topics/orders").json(&json!({}))).await;
    let webhook = json!({ "push": { "url": url }, "retry": { "delays_ms": [1_000] } });
    ok(broker.put("/v1/topics/orders/subscriptions/mail").json(&webhook)).await;
    ok(broker.post("/v1/topics/orders/messages").body("1")).await;

    let expected = "the webhook of subscription orders/mail has been failing since";
    expect_problems(&gateway, &[expected]).await;
    expect_problems(&broker, &[expected]).await;
    expect_dashboard(&gateway, expected).await;

    status.store(204, Ordering::SeqCst);
    expect_problems(&gateway, &[]).await;
    expect_dashboard(&gateway, "no problems found").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failures_of_other_protocols_have_warnings() {
    let services = Services::start(PROTOCOLS, "").await;
    let broker = target(&services, "kafka").node;
    let consul = target(&services, "consul");
    let directory = tempfile::tempdir().unwrap();
    let routes_file = directory.path().join("routes.toml");
    std::fs::write(&routes_file, "").unwrap();
    let gateway =
        gateway_of(&[broker, consul.node], &format!("routes_file = {routes_file:?}")).await;
    std::fs::write(&routes_file, "[routes").unwrap();

    // The second message displaces the first, which becomes a dead letter.
    let mut amqp = AmqpClient::connect(target(&services, "amqp"), "shop").await;
    amqp.call(QueueDeclare { queue: "parked".into(), ..QueueDeclare::default() }).await;
    let arguments =
        FieldTable::new().with("x-max-length", 1).with("x-dead-letter-exchange", "amq.fanout");
    amqp.call(QueueDeclare { queue: "short".into(), arguments, ..QueueDeclare::default() }).await;
    let binding = json!({ "destination_type": "queue", "destination": "parked" });
    ok(broker.post("/v1/exchanges/amq.fanout/bindings").json(&binding)).await;
    amqp.publish("short", "1").await;
    amqp.publish("short", "2").await;

    ok(broker.put("/v1/queues/tiny").json(&json!({ "capacity": { "bytes": 1_000 } }))).await;
    ok(broker.put("/v1/queues/tiny/capture").json(&json!({ "subjects": ["events.>"] }))).await;
    ok(broker.post("/v1/live/publish/events.a").body("x".repeat(2_000))).await;

    // A TTL check is critical until its first update.
    let registration = json!({ "Name": "shop", "Port": 80, "Check": { "TTL": "600s" } });
    let register = format!("http://{}/v1/agent/service/register", consul.address);
    ok(consul.node.client().put(register).json(&registration)).await;

    let expected = [
        "gateway, routes_file: the routes file is invalid",
        "queue parked holds 1 dead letter",
        "queue short is at 100% of its length limit",
        "could not store 1 message of the capture of queue `tiny`",
        "service shop fails its health check on 1 of 1 instance",
    ];
    expect_problems(&gateway, &expected).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn consumer_group_has_warning_near_retention_but_not_for_large_recent_lag() {
    let kafka = protocol("kafka");
    let services = Services::start(std::slice::from_ref(kafka), "").await;
    let broker = services.target(kafka).node;
    (kafka.traffic)(services.target(kafka)).await;
    let publish = |count: usize| {
        let request = broker.post("/v1/topics/orders/messages");
        request.header("content-type", "application/x-ndjson").body("{\"data\":1}\n".repeat(count))
    };
    for _ in 0..11 {
        ok(publish(1_000)).await;
    }
    let group: Value = ok(broker.get("/v1/consumer-groups/billing")).await.json().await.unwrap();
    assert_eq!(group["lag"], 11_002);
    expect_problems(broker, &[]).await;

    let retention = json!({ "partitions": 1, "retention": { "seconds": 3 } });
    ok(broker.put("/v1/topics/orders").json(&retention)).await;
    eventually("doctor reports the group", async || {
        // A group whose unread messages have all expired has no lag.
        ok(publish(1)).await;
        let found = problems(&broker.url("")).await;
        found.iter().any(|problem| problem.starts_with("consumer group billing is"))
    })
    .await;
}

/// A broker with 3 pages of subscriptions. The webhooks on the last page are paused.
async fn paging_broker(uri: Uri) -> Json<Value> {
    let query = uri.query().unwrap_or_default();
    let page: usize = query.split_once("cursor=").map_or(0, |(_, page)| page.parse().unwrap());
    let mut subscriptions = Vec::new();
    if uri.path() == "/v1/subscriptions" {
        let stats = api::broker::SubscriptionStats::default();
        let paused = (page == 2).then(|| json!({ "reason": "gone", "since": "" }));
        for number in page * 1_000..(page + 1) * 1_000 {
            subscriptions.push(json!({ "topic": "t", "name": format!("s{number}"), "config": {},
                "created_at": "", "stats": stats, "push_paused": paused }));
        }
    }
    let cursor = (page < 2).then(|| (page + 1).to_string());
    Json(json!({ "service": "quartet-broker", "checks": [], "queues": [], "topics": [],
        "subscriptions": subscriptions, "cursor": cursor }))
}

#[tokio::test(flavor = "multi_thread")]
async fn warnings_cover_later_pages_and_are_bounded() {
    let (url, _server) = serve(Router::new().fallback(paging_broker)).await;
    let found = problems(&url).await;
    assert_eq!(found.len(), 21, "{found:?}");
    assert!(found[0].starts_with("the webhook of subscription t/s2000 is paused"), "{found:?}");
    assert_eq!(found[20], "980 more webhooks are failing or paused");
}
