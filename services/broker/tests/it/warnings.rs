//! The findings of `quartet doctor` about lost messages. Each names its object and a remedy, and ends.

use std::net::SocketAddr;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use archive::{BASE_ROUTE, BaseRequest, CHANGES_ROUTE, ChangesRequest, Frame};
use diagnosis::{Access, Fetcher, Finding, GatewayState, Survey, Target};
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};
use testkit::{Process, TIMEOUT, eventually, free_ports};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use crate::server::{Broker, read};
use crate::sse::SseStream;

/// Time after the last loss at which its warning ends.
const LIFETIME: Duration = Duration::from_secs(300);
const PUBLISH: &str = "/v1/topics/t/messages";
const SUBSCRIPTION: &str = "/v1/topics/t/subscriptions/s";

fn origin(request: RequestBuilder) -> String {
    request.build().unwrap().url().origin().ascii_serialization()
}

/// Runs the checks of `quartet doctor` against one broker.
async fn findings(url: &str) -> Vec<Finding> {
    let fetcher = Fetcher::new(Arc::default(), TIMEOUT);
    let state = GatewayState::of_service("broker", &[url.to_owned()]);
    let targets = Target::of_upstreams(&state.upstreams);
    let mut findings = Survey::collect(&fetcher, state, targets, Access::Direct).await.findings();
    // These describe the machine that runs the test.
    findings.retain(|finding| !finding.what.contains("disk"));
    findings
}

fn is_warning(finding: &Finding, problem: &str, remedy: &str) -> bool {
    !finding.grave && finding.what.contains(problem) && finding.then.contains(remedy)
}

/// Waits for a warning about the broker to which `request` leads.
pub(crate) async fn expect_warning_among_others(
    request: RequestBuilder,
    problem: &str,
    remedy: &str,
) {
    let url = origin(request);
    eventually(&format!("doctor reports `{problem}`"), async || {
        let found = findings(&url).await;
        let is_found = found.iter().any(|finding| is_warning(finding, problem, remedy));
        if is_found { Ok(()) } else { Err(format!("{found:#?}")) }
    })
    .await;
}

/// Waits until this warning is the only finding.
async fn expect_warning(broker: &Broker, problem: &str, remedy: &str) {
    let url = origin(broker.request(Method::GET, "/"));
    eventually(&format!("doctor reports only `{problem}`"), async || {
        match &findings(&url).await[..] {
            [finding] if is_warning(finding, problem, remedy) => Ok(()),
            found => Err(format!("{found:#?}")),
        }
    })
    .await;
}

async fn expect_no_finding(broker: &Broker) {
    let url = origin(broker.request(Method::GET, "/"));
    eventually("doctor reports nothing", async || {
        let found = findings(&url).await;
        if found.is_empty() { Ok(()) } else { Err(format!("{found:#?}")) }
    })
    .await;
}

async fn expect_warning_ends(broker: Broker) {
    broker.advance(LIFETIME);
    expect_no_finding(&broker).await;
    broker.stop().await;
}

/// Publishes until the subscriber of `a`, which does not read, is disconnected.
async fn overrun_subscriber(broker: &Broker) {
    let body = "x".repeat(500_000);
    for _ in 0..200 {
        if read(broker.post_raw("/v1/live/publish/a", &[], &body).await).await["matched"] != true {
            return;
        }
    }
    panic!("the broker buffers without a limit");
}

/// Subscribes to `a` as the client `prices`.
async fn nats_subscriber(address: SocketAddr) -> TcpStream {
    let mut socket = BufReader::new(TcpStream::connect(address).await.unwrap());
    socket.write_all(b"CONNECT {\"name\":\"prices\"}\r\nSUB a 1\r\nPING\r\n").await.unwrap();
    let mut line = String::new();
    while line != "PONG\r\n" {
        line.clear();
        assert_ne!(socket.read_line(&mut line).await.unwrap(), 0);
    }
    socket.into_inner()
}

async fn fail_delivery(broker: &Broker, path: &str, receive: &str) {
    let received = broker.receive(&format!("{path}/{receive}"), 1, 0.0).await;
    broker.settle(&format!("{path}/nack"), &received, json!({})).await;
    broker.until(path, |view| view["stats"]["discarded"] == 1).await;
}

#[tokio::test]
async fn slow_nats_and_rest_subscribers_have_warning_that_ends() {
    let settings = json!({
        "live": { "max_pending_bytes": 4 << 20 },
        "nats": { "listen": ["127.0.0.1:0"] },
    });
    let broker = Broker::start_with_settings(&settings).await;
    let address = broker.context().listeners().addresses("nats.listen")[0];
    let _subscriber = nats_subscriber(address).await;
    expect_no_finding(&broker).await;
    overrun_subscriber(&broker).await;
    let problem = "disconnected a NATS subscriber 1 time: it read too slowly";
    expect_warning(&broker, problem, "broker's log").await;
    let report = broker.request(Method::GET, "/readyz?verbose").send().await.unwrap();
    let report = report.text().await.unwrap();
    assert!(report.contains(problem) && !report.contains("prices"), "{report}");

    let stream = SseStream::open(broker.request(Method::GET, "/v1/live/subscribe/a")).await;
    overrun_subscriber(&broker).await;
    expect_warning(&broker, "disconnected a REST subscriber 1 time", "queue group").await;
    drop(stream);
    expect_warning_ends(broker).await;
}

#[tokio::test]
async fn log_has_name_and_address_of_slow_nats_subscriber() {
    let dir = tempfile::tempdir().unwrap();
    let [http, peer, nats] = free_ports().map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    let settings = format!(
        "listen = '{http}'\npeer_listen = '{peer}'\ndata_dir = '{}'\n\
         live.max_pending_bytes = 4194304\nnats.listen = ['{nats}']\n",
        dir.path().join("data").display()
    );
    let config = dir.path().join("broker.toml");
    std::fs::write(&config, settings).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_quartet-broker"));
    command.arg("--config").arg(config).env_remove("OTEL_EXPORTER_OTLP_ENDPOINT");
    let mut broker = Process::spawn("broker", &mut command, dir.path().join("log")).unwrap();
    broker.wait_ready(http, "/readyz").await;

    let subscriber = nats_subscriber(nats).await;
    let mut publisher = TcpStream::connect(nats).await.unwrap();
    let publish = format!("PUB a 500000\r\n{}\r\n", "x".repeat(500_000));
    for _ in 0..60 {
        publisher.write_all(publish.as_bytes()).await.unwrap();
    }
    let logged = async |broker: &Process| {
        let log = broker.log();
        log.lines().find(|line| line.contains("slow NATS subscriber")).map(str::to_owned)
    };
    let line = broker.wait_until("logs the disconnect", logged).await;
    let address = subscriber.local_addr().unwrap().to_string();
    assert!(line.contains("prices") && line.contains(&address), "{line}");
}

#[tokio::test]
async fn discard_after_last_delivery_has_warning_that_ends() {
    let broker = Broker::start_with_manual_clock().await;
    broker.put("/v1/queues/q", json!({ "max_deliveries": 1 })).await;
    broker.send("q", &["a"]).await;
    fail_delivery(&broker, "/v1/queues/q", "receive").await;
    let problem = "discarded 1 message of queue `q`: the last delivery attempt has failed";
    expect_warning(&broker, problem, "set a dead-letter queue").await;

    broker.put("/v1/topics/t", json!({})).await;
    broker.put(SUBSCRIPTION, json!({ "max_deliveries": 1 })).await;
    read(broker.post_raw(PUBLISH, &[], "a").await).await;
    fail_delivery(&broker, SUBSCRIPTION, "pull").await;
    let problem = "discarded 1 message of subscription `t/s`: the last delivery attempt has failed";
    expect_warning(&broker, problem, "set a dead-letter queue").await;
    expect_warning_ends(broker).await;
}

#[tokio::test]
async fn expiry_has_warning_only_if_dead_letter_exchange_has_no_route() {
    let broker = Broker::start_with_manual_clock().await;
    let unbound = json!({ "dead_letter_exchange": { "exchange": "amq.fanout" } });
    let expire = async |queue: &str, options: Value| {
        let path = format!("/v1/queues/{queue}");
        broker.put(&path, json!({ "message_ttl_seconds": 0.1, "options": options })).await;
        broker.send(queue, &["a"]).await;
        broker.advance(Duration::from_secs(1));
        broker.until(&path, |view| view["stats"]["expired"] == 1).await;
    };
    expire("cache", json!({})).await;
    expire("delay", unbound).await;
    // The notice would list `cache` first.
    let problem = "discarded_messages: discarded 1 message of queue `delay`: its dead-letter \
                   exchange `amq.fanout` has no route";
    expect_warning(&broker, problem, "bind one to the dead-letter exchange").await;
    expect_warning_ends(broker).await;
}

#[tokio::test]
async fn subscription_overtaken_by_retention_has_warning_that_restart_does_not_revive() {
    let broker = Broker::start_with_manual_clock().await;
    broker.put("/v1/topics/t", json!({ "partitions": 2 })).await;
    broker.put(SUBSCRIPTION, json!({})).await;
    for body in ["a", "b", "c"] {
        read(broker.post_raw(PUBLISH, &[], body).await).await;
    }
    expect_no_finding(&broker).await;
    broker.put("/v1/topics/t", json!({ "retention": { "bytes": 1 } })).await;
    let problem = "deleted 3 unacknowledged messages of subscription `t/s`";
    expect_warning(&broker, problem, "raise the topic's retention").await;
    broker.advance(LIFETIME);
    expect_no_finding(&broker).await;

    let broker = broker.restart().await;
    broker.put("/v1/topics/t", json!({})).await;
    read(broker.post_raw(PUBLISH, &[], "d").await).await;
    broker.put("/v1/topics/t", json!({ "retention": { "bytes": 1 } })).await;
    let problem = "deleted 1 unacknowledged message of subscription `t/s`";
    expect_warning(&broker, problem, "raise the topic's retention").await;
    broker.stop().await;
}

#[tokio::test]
async fn consumer_group_overtaken_by_retention_has_warning_until_reset() {
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({ "partitions": 1 })).await;
    let reset = async || {
        let body = json!({ "topic": "t", "to": "earliest" });
        broker.post("/v1/consumer-groups/g/reset", body).await;
    };
    reset().await;
    read(broker.post_raw(PUBLISH, &[], "a").await).await;
    expect_no_finding(&broker).await;
    broker.put("/v1/topics/t", json!({ "partitions": 1, "retention": { "bytes": 1 } })).await;
    let problem = "consumer group g has fallen behind in topic t, which has deleted messages";
    expect_warning(&broker, problem, "`quartet consumer-group reset`").await;
    reset().await;
    expect_no_finding(&broker).await;
    broker.stop().await;
}

#[tokio::test]
async fn failing_archiver_has_warning_until_it_recovers_or_stops() {
    let broker = Broker::start_with_manual_clock().await;
    let post = async |route: &str, body: Vec<u8>| {
        let response = broker.request(Method::POST, route).body(body).send().await.unwrap();
        assert_eq!(response.status(), 200);
        response.bytes().await.unwrap()
    };
    let base = post(BASE_ROUTE, archive::encode(&BaseRequest::default()).into()).await;
    let mut input = &base[..];
    let Ok(Frame::Start(start)) = archive::read(&mut input) else { panic!("no start") };
    let cursor = loop {
        if let Frame::Checkpoint(checkpoint) = archive::read(&mut input).unwrap() {
            break checkpoint.cursor;
        }
    };
    // The request of 0.3.0 ends before the failure.
    let released = archive::encode(&(&start.history, &cursor, 0_u64));
    let healthy = ChangesRequest::new(start.history, cursor, 0);
    let failing = healthy.clone().with_failure("cannot apply retention".to_owned());
    let report_failure = async || {
        post(CHANGES_ROUTE, archive::encode(&failing).into()).await;
        let problem = "the archiver of the broker cannot apply retention";
        expect_warning(&broker, problem, "`quartet backup run broker`").await;
    };
    for recovered in [archive::encode(&healthy), released] {
        report_failure().await;
        post(CHANGES_ROUTE, recovered.into()).await;
        expect_no_finding(&broker).await;
    }
    report_failure().await;
    expect_warning_ends(broker).await;
}
