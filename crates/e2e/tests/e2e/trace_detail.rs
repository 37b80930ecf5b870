//! The compact level of detail, idle requests, and the test of the exporter, with real processes.
//!
//! A test stops its nodes before it reads the spans, because a node flushes them when it stops.

use std::process::Command;
use std::time::Duration;

use axum::Router;
use axum::response::Html;
use reqwest::Response;
use serde_json::{Value, json};
use testkit::{Signal, binary, eventually};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::node::{self, LONG_ELECTION_TIMEOUT, Node, ok};
use crate::otlp_sink::{ExportedSpan, Sink, hex};

const QUEUE: &str = "/v1/queues/jobs";

fn telemetry(sink: &Sink, detail: &str) -> String {
    format!("[telemetry]\notlp_endpoint = {:?}\ndetail = {detail:?}\n", sink.endpoint())
}

async fn start_with_details(mut nodes: [Node; 3], sink: &Sink, details: [&str; 3]) -> [Node; 3] {
    for (node, detail) in nodes.iter_mut().zip(details) {
        node.set_settings(format!("{}\n{}", node.settings(), telemetry(sink, detail)));
    }
    node::started(nodes).await
}

async fn start_gateway(upstream: &Node, telemetry: &str) -> Node {
    let service = upstream.service();
    let settings = format!("[upstreams.{service}]\nendpoints = [{:?}]\n", upstream.url(""));
    Node::start_with("gateway", &(settings + telemetry)).await
}

async fn stop(nodes: impl IntoIterator<Item = Node>) {
    for mut node in nodes {
        node.terminate().await;
    }
}

fn trace_id(response: &Response) -> String {
    response.headers()["x-trace-id"].to_str().unwrap().to_owned()
}

/// Returns the spans of a trace in the order of their start, and asserts that they form one tree.
fn trace(sink: &Sink, trace_id: &str) -> Vec<ExportedSpan> {
    let mut spans = sink.spans();
    spans.retain(|exported| exported.trace_id() == trace_id);
    spans.sort_by_key(|exported| exported.span.start_time_unix_nano);
    for child in spans.iter().skip(1) {
        assert!(spans.iter().any(|other| child.is_child_of(other)), "an orphan: {}", child.title());
    }
    spans
}

fn titles(spans: &[ExportedSpan]) -> Vec<String> {
    spans.iter().map(ExportedSpan::title).collect()
}

/// The names of the timed events of a span.
fn steps(exported: &ExportedSpan) -> Vec<&str> {
    let mut names = Vec::new();
    for event in &exported.span.events {
        if event.attributes.iter().any(|attribute| attribute.key == "duration_ms") {
            names.push(event.name.as_str());
        }
    }
    names
}

fn has_failed(exported: &ExportedSpan) -> bool {
    exported.span.status.as_ref().is_some_and(|status| status.code == 2)
}

#[tokio::test(flavor = "multi_thread")]
async fn compact_send_through_gateway_has_one_span_per_service_and_one_for_delivery() {
    let sink = Sink::start().await;
    let broker = Node::start_with("broker", &telemetry(&sink, "compact")).await;
    let gateway = start_gateway(&broker, &telemetry(&sink, "compact")).await;
    ok(broker.put(QUEUE).json(&json!({}))).await;
    let sent = ok(gateway.post(&format!("/broker{QUEUE}/messages")).json(&json!(1))).await;
    let send_trace = trace_id(&sent);
    sent.bytes().await.unwrap();
    let received = ok(broker.post(&format!("{QUEUE}/receive")).json(&json!({}))).await;
    let receive_trace = trace_id(&received);
    let delivered: Value = received.json().await.unwrap();
    stop([gateway, broker]).await;

    let spans = trace(&sink, &send_trace);
    let expected = [
        "quartet-gateway POST /broker/v1/queues/{queue}/messages",
        "quartet-broker POST /v1/queues/{queue}/messages",
        "quartet-broker receive jobs",
    ];
    assert_eq!(titles(&spans), expected);
    assert_eq!(steps(&spans[0]), ["POST /v1/queues/{queue}/messages"]);
    let send = &spans[1];
    assert_eq!(steps(send), ["raft.queue", "fsync", "raft.commit", "raft.apply", "publish jobs"]);
    assert_eq!(send.attribute("messaging.destination.name").as_deref(), Some("jobs"));
    assert_eq!(send.attribute("client.address").as_deref(), Some("127.0.0.1"));

    let traceparent = format!("00-{send_trace}-{}-01", hex(&send.span.span_id));
    assert_eq!(delivered["messages"][0]["attributes"]["traceparent"], traceparent);
    let receive = &spans[2];
    assert_eq!(receive_trace, send_trace);
    assert!(receive.is_child_of(send));
    assert_eq!(receive.span.links[0].span_id, send.span.span_id);
}

#[tokio::test(flavor = "multi_thread")]
async fn write_through_any_member_shows_replication_in_cluster_of_mixed_levels() {
    let sink = Sink::start().await;
    let nodes = node::prepared_trio("coordinator", LONG_ELECTION_TIMEOUT, "");
    let nodes = start_with_details(nodes, &sink, ["compact", "compact", "full"]).await;
    let transfer = nodes[0].post("/v1/cluster/transfer").json(&json!({ "to": "coordinator-1" }));
    ok(transfer).await;
    let mut traces = Vec::new();
    for node in &nodes {
        eventually("the first member leads", async || {
            node::leader_name(node).await == "coordinator-1"
        })
        .await;
        traces.push(trace_id(&ok(node.put("/v1/kv/color").body("blue")).await));
    }
    let renewal = nodes[1].post("/v1/leases/7/keepalive").send().await.unwrap();
    stop(nodes).await;

    let [on_leader] = &trace(&sink, &traces[0])[..] else { panic!("not one span") };
    assert!(steps(on_leader).contains(&"replicate"), "{:?}", steps(on_leader));
    let acknowledged = on_leader.attribute("quartet.replication.acknowledged").unwrap();
    assert!(acknowledged.contains(','), "{acknowledged}");

    let [forwarded, append] = &trace(&sink, &traces[1])[..] else { panic!("not two spans") };
    assert_eq!(steps(forwarded), ["raft.queue", "raft.forward", "raft.commit", "put"]);
    assert_eq!((append.span.name.as_str(), append.instance.as_str()), ("append", "coordinator-1"));
    assert!(steps(append).contains(&"replicate"), "{:?}", steps(append));

    let names: Vec<_> = trace(&sink, &traces[2]).into_iter().map(|span| span.span.name).collect();
    assert_eq!(names, ["PUT /v1/kv/{*key}", "put", "append"]);

    let [expired] = &trace(&sink, &trace_id(&renewal))[..] else { panic!("not one span") };
    assert_eq!(expired.attribute("quartet.problem.code").as_deref(), Some("lease-not-found"));
}

#[tokio::test(flavor = "multi_thread")]
async fn compact_replica_write_names_paused_follower() {
    let sink = Sink::start().await;
    let (mut primary, mut follower) = node::prepared_pair();
    primary.set_settings(format!("{}\n{}", primary.settings(), telemetry(&sink, "compact")));
    follower.spawn();
    primary.restart().await;
    follower.ready().await;
    let put = || primary.put("/v1/kv/color?ack=all").body("blue");
    let confirmed = ok(put()).await;
    follower.signal(Signal::STOP);
    let timed_out = put().header("x-deadline-ms", "1000").send().await.unwrap();
    follower.signal(Signal::CONT);
    stop([primary]).await;

    let [write] = &trace(&sink, &trace_id(&confirmed))[..] else { panic!("not one span") };
    let mut names = steps(write);
    names.sort_unstable();
    assert_eq!(names[1..], ["fsync", "replicate"]);
    assert!(!has_failed(write));
    let [write] = &trace(&sink, &trace_id(&timed_out))[..] else { panic!("not one span") };
    assert_eq!(write.attribute("quartet.replication.missing").as_deref(), Some("replica-2"));
    assert!(has_failed(write));
}

/// The queue has one replica, so two of the three brokers pass each poll to a peer.
#[tokio::test(flavor = "multi_thread")]
async fn polls_start_traces_only_if_they_deliver_or_fail() {
    let sink = Sink::start().await;
    let brokers = node::prepared_trio("broker", "", "");
    let brokers = start_with_details(brokers, &sink, ["full", "compact", "full"]).await;
    let gateway = start_gateway(&brokers[0], &telemetry(&sink, "full")).await;
    ok(brokers[0].put(QUEUE).json(&json!({ "replicas": 1 }))).await;
    let mut queue_urls: Vec<_> = brokers.iter().map(|broker| broker.url(QUEUE)).collect();
    queue_urls.push(gateway.url(&format!("/broker{QUEUE}")));
    let client = gateway.client();
    let poll = |url: &str, wait: f64| {
        client.post(format!("{url}/receive")).json(&json!({ "wait_seconds": wait }))
    };
    let mut idle = Vec::new();
    let mut traced = Vec::new();
    for url in &queue_urls {
        // A broker that does not know the queue or its leader yet would fail a call.
        eventually("the broker serves the queue", async || {
            let sent = client.post(format!("{url}/messages")).body("x").send().await;
            sent.is_ok_and(|response| response.status() == 201)
        })
        .await;
        traced.push(trace_id(&ok(poll(url, 20.0)).await));
        idle.push(trace_id(&ok(poll(url, 0.05)).await));
        traced.push(trace_id(&poll(&format!("{url}-absent"), 0.05).send().await.unwrap()));
    }
    for path in ["/ui/style.css", "/broker/livez"] {
        idle.push(trace_id(&ok(gateway.get(path)).await));
    }
    let caller = "4bf92f3577b34da6a3ce929d0e0e4736";
    let traceparent = format!("00-{caller}-00f067aa0ba902b7-01");
    ok(poll(&queue_urls[3], 0.05).header("traceparent", traceparent)).await;
    let abandoned = poll(&queue_urls[3], 20.0).timeout(Duration::from_millis(300));
    assert!(abandoned.send().await.unwrap_err().is_timeout());
    stop([gateway].into_iter().chain(brokers)).await;

    for trace_id in idle {
        assert_eq!(titles(&trace(&sink, &trace_id)), [""; 0]);
    }
    for trace_id in traced {
        assert!(trace(&sink, &trace_id)[0].span.parent_span_id.is_empty());
    }
    assert!(titles(&trace(&sink, caller)).contains(&"quartet-broker receive jobs".to_owned()));
    for exported in sink.spans() {
        let status = exported.attribute("http.response.status_code");
        assert_ne!(status.as_deref(), Some("499"), "{}", exported.title());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_names_port_of_web_page_before_any_span_is_exported() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let page = Router::new().fallback(async || Html("<!doctype html>"));
    let mut server = JoinSet::new();
    server.spawn(async move { axum::serve(listener, page).await.unwrap() });
    let telemetry =
        format!("[telemetry]\notlp_endpoint = \"http://{address}\"\nsample_ratio = 0\n");
    let replica = Node::start_with("replica", &telemetry).await;
    let gateway = start_gateway(&replica, &telemetry).await;

    let mut doctor = Command::new(binary("quartet"));
    doctor.args(["--endpoint", &gateway.url(""), "--output", "json", "doctor"]);
    let output = tokio::task::spawn_blocking(move || doctor.output().unwrap()).await.unwrap();
    let findings: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap();
    let text = |finding: &Value, field: &str| finding[field].as_str().unwrap().to_owned();
    let found: Vec<_> =
        findings.iter().filter(|finding| text(finding, "what").contains("export spans")).collect();
    let [finding] = found[..] else { panic!("{findings:?}") };
    assert!(text(finding, "what").starts_with("replica-1, gateway: "), "{finding}");
    let port = format!("Port {} serves a web page", address.port());
    assert!(text(finding, "then").starts_with(&port), "{finding}");
}
