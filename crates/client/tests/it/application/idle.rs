//! The traces of an application that only polls, renews and watches.

use api::broker::QueueSpec;
use client::CancellationToken;
use client::app::metrics;
use client::broker::Source;
use client::coordinator::GetOptions;
use client::telemetry::metrics::Format;
use client::telemetry::trace;
use testkit::eventually;
use tracing::{Instrument as _, info_span};

use super::clients_from;
use super::collector::Collector;
use super::setup::Setup;
use crate::process::Service;

/// The number of successful attempts with `method` that this process has sent to `service`.
fn attempts(service: &Service, method: &str) -> u64 {
    let port = service.url().port().unwrap();
    let labels = format!(
        "_count{{http_request_method=\"{method}\",server_address=\"127.0.0.1\",\
         server_port=\"{port}\",http_response_status_code=\"200\""
    );
    let text = metrics().encode(Format::Prometheus);
    let line = text.lines().find(|line| line.contains(&labels));
    line.map_or(0, |line| line.rsplit(' ').next().unwrap().parse().unwrap())
}

async fn idle_application(collector: Collector) {
    let mut coordinator_node = Service::start("coordinator", &[]).await;
    let broker_node = Service::start("broker", &[]).await;
    let clients = clients_from(&[
        ("QUARTET_COORDINATOR_ENDPOINT", coordinator_node.0.url()),
        ("QUARTET_BROKER_ENDPOINT", broker_node.0.url()),
    ]);
    let coordinator = &clients.coordinator;
    let marker = info_span!("marker");
    let trace_id = marker.in_scope(trace::current).unwrap().trace_id.to_string();
    let spec = QueueSpec::default();
    clients.broker.put_queue("jobs", &spec).instrument(marker.clone()).await.unwrap();

    let stop = CancellationToken::new();
    let consumer = clients.broker.consumer(Source::Queue("jobs"));
    let registration = coordinator.registration("api", "a", "127.0.0.1", 1).ttl_seconds(3);
    let candidate = coordinator.candidate("job", "a").ttl_seconds(4);
    let mut watch = coordinator.follow(b"config/");
    let background = async {
        tokio::join!(
            consumer.run(&stop, async |_message| Ok(())),
            registration.run(&stop),
            candidate.run(&stop, |_token| std::future::pending()),
            async { while watch.next().await.is_ok() {} },
        )
    };
    let checks = async {
        eventually("a poll and several renewals have ended", async || {
            attempts(&broker_node, "POST") >= 1 && attempts(&coordinator_node, "PUT") >= 6
        })
        .await;
        // Each process exports in order, so the spans of these calls arrive after any earlier ones.
        let calls = async {
            clients.broker.queues().await.unwrap();
            coordinator.get(b"key", GetOptions::default()).await.unwrap();
        };
        calls.instrument(marker).await;
        eventually("all processes have exported", async || {
            let paths = collector.paths(&trace_id);
            let has_server = |name| paths.contains(&format!("marker > GET {name} > GET {name}"));
            if has_server("/v1/queues") && has_server("/v1/kv/{*key}") {
                return Ok(());
            }
            Err(paths.join("\n"))
        })
        .await;
        let mut others = collector.spans();
        others.retain(|span| span.trace_id != trace_id && !span.has_failed);
        assert!(others.is_empty(), "{others:?}");

        coordinator_node.0.kill().await;
        eventually("the failed heartbeat has a trace", async || {
            let spans = collector.spans();
            spans.iter().any(|span| span.name.ends_with("/heartbeat") && span.has_failed)
        })
        .await;
    };
    tokio::select! {
        results = Box::pin(background) => panic!("{results:?}"),
        () = Box::pin(checks) => (),
    }
}

#[test]
fn polls_renewals_and_watches_start_trace_only_if_they_fail() {
    Setup::Init(&[]).run(idle_application);
}
