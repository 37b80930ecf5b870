//! The span trees and log lines of one application under each kind of subscriber.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use api::broker::{QueueSpec, SubscriptionSpec, TopicSpec};
use axum::extract::{MatchedPath, State};
use axum::routing::{get, post};
use axum::{Json, Router};
use client::app::{Clients, server_layer};
use client::broker::{Message, Payload, SendOptions, Source};
use client::http::Method;
use client::telemetry::trace::{self, TraceContext};
use client::{BoxError, CancellationToken};
use http::HeaderMap;
use opentelemetry::baggage::BaggageExt as _;
use opentelemetry::context::FutureExt as _;
use opentelemetry::{Context, KeyValue};
use serde::{Deserialize, Serialize};
use testkit::eventually;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tracing::{Instrument as _, info_span, instrument};

use super::collector::Collector;
use super::setup::{Provider, Setup};
use super::{clients_from, gateway_for, serve, without_export};
use crate::process::Service;

const TRACE_ID: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
/// The reasons for which the handler of the queue `failing` fails.
const REASONS: [&str; 3] = ["card declined", "ledger corrupt", "timed out after"];

/// The reasons whose handler has failed and has received the message again.
static REDELIVERED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// The spans that a setup exports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Exported {
    All,
    /// All, at the compact level of detail.
    Compact,
    /// All, except those without a call of the client in them.
    AllWithCalls,
    ApplicationOnly,
    Nothing,
}

/// The trace headers that the last service of a chain received.
#[derive(Debug, Deserialize, Serialize)]
struct ReceivedHeaders {
    traceparent: String,
    tracestate: String,
    baggage: String,
}

#[instrument(skip_all)]
async fn stock(headers: HeaderMap) -> Json<ReceivedHeaders> {
    tracing::warn!("stock is low");
    let text = |name| headers.get(name).map_or("", |value| value.to_str().unwrap()).to_owned();
    Json(ReceivedHeaders {
        traceparent: text("traceparent"),
        tracestate: text("tracestate"),
        baggage: text("baggage"),
    })
}

#[instrument(skip_all)]
async fn check_stock(clients: Clients) -> ReceivedHeaders {
    clients.services.call(Method::GET, "/app/stock").send().await.unwrap().json().unwrap()
}

/// Sends a message to each failing handler, and returns the reply to a request message.
#[instrument(skip_all)]
async fn order(State(clients): State<Clients>) -> Json<ReceivedHeaders> {
    for reason in REASONS {
        let payload = Payload::json(&reason).unwrap();
        clients.broker.send("failing", payload, &SendOptions::default()).await.unwrap();
    }
    let request = clients.broker.requests().request("requests", Payload::bytes("x"), 30.0);
    let reply = request.send().await.unwrap().parse().unwrap().reply.unwrap();
    Json(serde_json::from_str(reply.data.unwrap().get()).unwrap())
}

#[expect(clippy::disallowed_methods, reason = "the handler awaits the task")]
async fn respond(clients: Clients, message: Message) -> Result<(), BoxError> {
    let received = tokio::spawn(check_stock(clients).instrument(info_span!("task"))).await?;
    Ok(message.reply(Payload::json(&received)?).await?)
}

async fn fail(message: Message) -> Result<(), BoxError> {
    let reason: String = message.json()?;
    if message.delivery > 1 {
        REDELIVERED.lock().unwrap().insert(reason);
        return Ok(());
    }
    match reason.as_str() {
        "card declined" => {
            Err(client::Error::invalid("no payment").because("card declined").into())
        }
        "ledger corrupt" => panic!("ledger corrupt"),
        _ => std::future::pending().await,
    }
}

/// Runs the application's servers and consumers during `scenario`. The receiver gets the result of
/// each message of the topic `events`.
#[expect(clippy::disallowed_methods, reason = "the handler awaits the task")]
async fn run_application(
    exported: Exported,
    scenario: impl AsyncFnOnce(&Clients, &Service, mpsc::Receiver<ReceivedHeaders>),
) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (gateway, _routes) = gateway_for(&listener).await;
    let broker_node = Service::start("broker", &[without_export()]).await;
    let detail = if exported == Exported::Compact { "compact" } else { "full" };
    let clients = clients_from(&[
        ("QUARTET_ENDPOINT", gateway.0.url()),
        ("QUARTET_BROKER_ENDPOINT", broker_node.0.url()),
        ("QUARTET_TELEMETRY__DETAIL", detail.to_owned()),
    ]);
    let broker = &clients.broker;
    broker.put_queue("requests", &QueueSpec::default()).await.unwrap();
    broker.put_queue("failing", &QueueSpec::default()).await.unwrap();
    broker.put_topic("events", &TopicSpec::default()).await.unwrap();
    let subscription = broker.requests().subscription("events", "audit");
    subscription.put(&SubscriptionSpec::default()).send().await.unwrap();
    let router = Router::new()
        .route("/app/stock", get(stock))
        .route("/app/order", post(order))
        .layer(server_layer(|request| request.get::<MatchedPath>().map(MatchedPath::as_str)));
    let _server = serve(listener, router.with_state(clients.clone()));

    let stop = CancellationToken::new();
    let (results, received) = mpsc::channel(1);
    let responder_clients = clients.clone();
    let responder = move |message| respond(responder_clients, message);
    let auditor_clients = clients.clone();
    let auditor = move |_messages: Vec<Message>| async move {
        // If a filter removes the `process` span, the task has no current span to inherit.
        let check = check_stock(auditor_clients);
        let headers = match exported {
            Exported::ApplicationOnly => check.await,
            _ => tokio::spawn(check.in_current_span()).await?,
        };
        Ok(results.send(headers).await?)
    };
    let audit = broker.consumer(Source::Subscription { topic: "events", name: "audit" });
    let failing = broker.consumer(Source::Queue("failing")).concurrency(3);
    let consumers = async {
        tokio::try_join!(
            broker.consumer(Source::Queue("requests")).run(&stop, responder),
            audit.run_batches(&stop, 10, auditor),
            failing.handler_timeout(Duration::from_millis(50)).run(&stop, fail),
        )
    };
    // The span around the consumers must not become the parent of their handlers.
    tokio::select! {
        result = Box::pin(consumers).instrument(info_span!("workers")) => panic!("{result:?}"),
        () = Box::pin(scenario(&clients, &gateway, received)) => (),
    }
}

/// Waits until the trace has a span at the end of `names`, with exactly those ancestors.
async fn expect_path(collector: &Collector, trace_id: &str, exported: Exported, names: &[&str]) {
    // The spans of this crate have an operation and a subject, and those of the test have one word.
    let mut names = names.to_vec();
    match exported {
        Exported::All | Exported::Compact => (),
        Exported::AllWithCalls => names.retain(|name| *name != "stock"),
        Exported::ApplicationOnly => names.retain(|name| !name.contains(' ')),
        Exported::Nothing => return,
    }
    let expected = names.join(" > ");
    eventually(&expected, async || {
        let paths = collector.paths(trace_id);
        if paths.contains(&expected) { Ok(()) } else { Err(paths.join("\n")) }
    })
    .await;
}

/// A trace that comes from a caller passes a route, a queue, a spawned task and another route.
async fn incoming_trace(collector: &Collector, exported: Exported, gateway: &Service) {
    let flags = if exported == Exported::Nothing { "00" } else { "01" };
    let call = gateway.client().call(Method::POST, "/app/order");
    let call = call
        .header("traceparent", &format!("00-{TRACE_ID}-00f067aa0ba902b7-{flags}"))
        .header("tracestate", "vendor=1")
        .header("baggage", "tenant=a%20b,plan=gold");
    let received: ReceivedHeaders = call.send().await.unwrap().json().unwrap();
    assert!(received.traceparent.starts_with(&format!("00-{TRACE_ID}-")), "{received:?}");
    assert!(received.traceparent.ends_with(flags), "{received:?}");
    assert_eq!(received.tracestate, "vendor=1");
    assert_eq!(received.baggage, "tenant=a%20b,plan=gold");
    let path = [
        "POST /app/order",
        "order",
        "POST /v1/queues/{queue}/requests",
        "process requests",
        "task",
        "check_stock",
        "GET /app/stock",
        "GET /app/stock",
        "stock",
    ];
    expect_path(collector, TRACE_ID, exported, &path).await;
}

/// A trace that starts in the application's span passes a topic, with the application's baggage.
async fn own_trace(
    collector: &Collector,
    exported: Exported,
    clients: &Clients,
    results: &mut mpsc::Receiver<ReceivedHeaders>,
) -> Option<TraceContext> {
    let publish = async {
        clients.broker.producer().publish("events", None, Payload::bytes("x")).await.unwrap();
        trace::current()
    };
    let checkout = async { publish.instrument(info_span!("checkout")).await };
    let baggage = Context::new().with_baggage([KeyValue::new("user", "ada")]);
    let root = checkout.with_context(baggage).await;
    let received = results.recv().await.unwrap();
    assert_eq!(received.baggage, "user=ada");
    let trace_id = root?.trace_id.to_string();
    let forwarded: TraceContext = received.traceparent.parse().unwrap();
    assert_eq!(forwarded.trace_id.to_string(), trace_id);
    assert_eq!(forwarded.sampled, exported != Exported::Nothing);
    let path = [
        "checkout",
        "send events",
        "process events",
        "check_stock",
        "GET /app/stock",
        "GET /app/stock",
        "stock",
    ];
    expect_path(collector, &trace_id, exported, &path).await;
    if exported == Exported::All {
        let publish = ["checkout", "send events", "POST /v1/topics/{topic}/messages"];
        expect_path(collector, &trace_id, exported, &publish).await;
    }
    if exported == Exported::Compact {
        assert_eq!(collector.paths(&trace_id).len(), path.len());
    }
    root
}

/// Runs the application, and checks its spans and the trace ID in its log lines.
fn check(setup: Setup, exported: Exported) {
    let has_exporter = !matches!(setup, Setup::Init([("OTEL_SDK_DISABLED", _)]));
    let scenario = async |collector: Collector| {
        let requests = async |clients: &Clients, gateway: &Service, mut results| {
            incoming_trace(&collector, exported, gateway).await;
            let root = own_trace(&collector, exported, clients, &mut results).await;
            // Without an exporter, the services decide whether a call starts a trace.
            assert_eq!(root.is_some(), has_exporter);
            let is_complete = async || REDELIVERED.lock().unwrap().len() == REASONS.len();
            eventually("each failed message is redelivered", is_complete).await;
        };
        run_application(exported, requests).await;
        let spans = collector.spans();
        assert_eq!(spans.is_empty(), exported == Exported::Nothing, "{spans:?}");
        for reason in REASONS {
            assert!(spans.iter().all(|span| !span.content.contains(reason)), "{reason}");
        }
    };
    let Some(log) = setup.run(scenario) else { return };
    if exported == Exported::ApplicationOnly {
        // The filter also removes this crate's log lines, and the span with the trace ID.
        return;
    }
    let has_line = |parts: &[&str]| {
        let is_match = |line: &str| parts.iter().all(|part| line.contains(part));
        log.lines().any(|line| line.contains(TRACE_ID) && is_match(line))
    };
    assert!(has_line(&["stock is low"]), "{log}");
    for reason in REASONS {
        assert!(has_line(&["handler failed", reason]), "{reason}: {log}");
    }
    if matches!(setup, Setup::Init(_)) {
        assert!(has_line(&["task panicked", "ledger corrupt"]), "{log}");
    }
}

#[test]
fn init_tracing_joins_application_and_client_spans() {
    check(Setup::Init(&[]), Exported::All);
}

#[test]
fn compact_detail_has_one_span_per_send_and_none_for_ack() {
    check(Setup::Init(&[]), Exported::Compact);
}

#[test]
fn quiet_log_level_keeps_all_spans() {
    check(Setup::Init(&[("RUST_LOG", "warn")]), Exported::All);
}

#[test]
fn unsampled_trace_reaches_calls_and_logs() {
    check(Setup::Init(&[("OTEL_TRACES_SAMPLER", "always_off")]), Exported::Nothing);
}

#[test]
fn application_without_exporter_continues_traces() {
    check(Setup::Init(&[("OTEL_SDK_DISABLED", "true")]), Exported::Nothing);
}

#[test]
fn own_subscriber_with_export_layer_joins_spans() {
    check(Setup::ExportLayer, Exported::All);
}

#[test]
fn subscriber_without_layer_exports_spans_around_calls() {
    check(Setup::LogOnlySubscriber, Exported::AllWithCalls);
}

#[test]
fn own_provider_receives_client_spans() {
    check(Setup::OwnProvider(Provider::DEFAULT), Exported::All);
}

#[test]
fn own_provider_without_context_activation_joins_spans() {
    let provider = Provider { activates_context: false, ..Provider::DEFAULT };
    check(Setup::OwnProvider(provider), Exported::All);
}

#[test]
fn own_level_filter_keeps_client_spans() {
    let provider = Provider { filter: "warn,it=info", ..Provider::DEFAULT };
    check(Setup::OwnProvider(provider), Exported::All);
}

#[test]
fn own_target_filter_removes_client_spans_but_keeps_trace() {
    let provider = Provider { filter: "it=info", ..Provider::DEFAULT };
    check(Setup::OwnProvider(provider), Exported::ApplicationOnly);
}

#[test]
fn own_provider_without_sampling_continues_traces() {
    let provider = Provider { samples: false, ..Provider::DEFAULT };
    check(Setup::OwnProvider(provider), Exported::Nothing);
}
