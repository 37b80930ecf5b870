//! Several endpoints or local nodes, and a gateway's URL as the endpoint of every service.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use axum::Router;
use axum::http::{Method, StatusCode};
use axum::routing::get;
use serde_json::json;
use testkit::{Link, Relay, TIMEOUT, eventually_blocking, free_address};

use super::Cluster;

#[tokio::test(flavor = "multi_thread")]
async fn commands_reach_every_service_past_dead_and_hanging_endpoints() {
    let cluster = Cluster::start(&[]);
    let [gateway, broker] = [8080, 7070].map(|port| format!("127.0.0.1:{}", cluster.port(port)));
    for service in ["coordinator", "broker", "replica"] {
        cluster.until(&["--endpoint", &gateway, "api", service, "GET", "/readyz"]);
    }
    let hanging = Relay::start(Some(&gateway)).await;
    hanging.set(Link::Paused);
    let list = format!("{}, {}, {broker}/,{gateway}", free_address(), hanging.url);
    let elsewhere = Cluster::new();
    for line in [
        "queue create jobs",
        "queue send jobs 1",
        "kv --store replica put a 1",
        "service register web 1 127.0.0.1 9",
        "route ls",
    ] {
        let mut command = elsewhere.command(&line.split(' ').collect::<Vec<_>>());
        let output = command.env("QUARTET_ENDPOINT", &list).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
    }
    assert_eq!(cluster.json(&["queue", "show", "jobs"])["stats"]["sent"], 1);
    assert_eq!(cluster.ok(&["kv", "--store", "replica", "get", "a"]).trim(), "1");

    let error = cluster.error(&["--endpoint", &broker, "coordinator", "ls"]);
    assert!(error.contains("is a broker, but this command needs the coordinator"), "{error}");
    let error = cluster.error(&["--endpoint", &gateway, "replica", "promote"]);
    assert!(error.contains("name the node"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_safe_request_is_retried_after_unknown_outcome() {
    let requests = Arc::new([AtomicUsize::new(0), AtomicUsize::new(0)]);
    let counts = Arc::clone(&requests);
    let time_out = move |method: Method| async move {
        counts[usize::from(method == Method::POST)].fetch_add(1, SeqCst);
        (StatusCode::GATEWAY_TIMEOUT, json!({ "code": "indeterminate" }).to_string())
    };
    let broker = Router::new()
        .route("/version", get(async || json!({ "service": "quartet-broker" }).to_string()))
        .route("/readyz", get(async || "ok"))
        .fallback(time_out);
    let mut servers = tokio::task::JoinSet::new();
    let mut flags = Vec::new();
    for _ in 0..2 {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        flags.push(format!("--endpoint={}", listener.local_addr().unwrap()));
        servers.spawn(axum::serve(listener, broker.clone()).into_future());
    }
    let cli = Cluster::new();
    cli.error(&[&flags[0], &flags[1], "queue", "show", "jobs"]);
    cli.error(&[&flags[0], &flags[1], "queue", "send", "jobs", "1"]);
    assert_eq!(requests.each_ref().map(|count| count.load(SeqCst)), [2, 1]);
}

#[test]
fn commands_without_endpoint_skip_dead_or_hanging_local_node() {
    let cluster = Cluster::start(&["--replicas", "2"]);
    let data = cluster.data().to_str().unwrap();
    cluster.until(&["kv", "--store", "replica", "put", "color", "blue"]);
    // The first node is the primary, without which no strong read is possible.
    let get = ["kv", "--store", "replica", "get", "color", "--consistency", "eventual"];
    let second = format!("--endpoint=127.0.0.1:{}", cluster.port(16300));
    cluster.until(&[&[second.as_str()], &get[..]].concat());
    for fault in ["pause", "kill"] {
        cluster.ok(&["node", fault, "replica-1", "--data", data]);
        assert_eq!(cluster.ok(&get), "blue\n", "{fault}");
    }
    // Without a name, this command must never promote a different node.
    assert!(cluster.error(&["replica", "promote"]).contains(&cluster.port(6300).to_string()));
}

#[tokio::test(flavor = "multi_thread")]
async fn local_nodes_are_used_in_order_unless_they_belong_to_another_cluster() {
    let cli = Cluster::new();
    let mut servers = tokio::task::JoinSet::new();
    // The first broker of a cluster whose ports are higher by 10000 listens on 17070.
    for (port, name, expected) in [
        (17070, "broker-1", None),
        (27070, "broker-3", Some(27070)),
        (7070, "broker-1", Some(7070)),
    ] {
        let version = json!({ "service": "quartet-broker", "node": name }).to_string();
        let broker = Router::new()
            .route("/version", get(move || std::future::ready(version.clone())))
            .fallback(move || async move { json!({ "port": port }).to_string() });
        let listener = tokio::net::TcpListener::bind(("127.0.0.1", cli.port(port))).await.unwrap();
        servers.spawn(axum::serve(listener, broker).into_future());
        let request = ["api", "broker", "GET", "/port"];
        match expected {
            Some(expected) => assert_eq!(cli.json(&request)["port"], expected),
            None => assert!(cli.error(&request).contains("start a local cluster")),
        }
    }
}

#[test]
fn doctor_finds_loss_on_any_broker_from_one_endpoint() {
    let cluster = Cluster::start(&["--only", "broker", "--nodes", "3"]);
    cluster.until(&["queue", "create", "lossy", "--max-deliveries", "1"]);
    cluster.until(&["queue", "send", "lossy", "a"]);
    let delivery = cluster.json(&["queue", "receive", "lossy", "--wait", "20"]);
    cluster.until(&["queue", "nack", "lossy", delivery["messages"][0]["ack_id"].as_str().unwrap()]);
    // Only the queue's leader reports the discard.
    for port in [7070, 17070, 27070] {
        let endpoint = format!("--endpoint=127.0.0.1:{}", cluster.port(port));
        eventually_blocking(
            TIMEOUT,
            &format!("doctor {endpoint} reports the discard once"),
            || {
                let report =
                    String::from_utf8(cluster.run(&[&endpoint, "--output=json", "doctor"]).stdout)
                        .unwrap();
                let count = report.matches("discarded 1 message of queue `lossy`").count();
                if count == 1 { Ok(()) } else { Err(report) }
            },
        );
    }
}
