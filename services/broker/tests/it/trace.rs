//! Spans of a publish and its delivery.

use std::sync::Mutex;

use broker::Config;
use chassis::config::Correlation;
use reqwest::Method;
use serde_json::json;
use simulator::World;
use telemetry::testing::{RecordedSpan, Recorder, record};
use telemetry::trace::{TraceContext, TraceId};
use testkit::eventually;

use crate::cluster_fixture::Cluster;
use crate::requests::SendRequest as _;
use crate::server::{Broker, read};
use crate::webhook_receiver::{Endpoint, OK};

pub(crate) fn trace_of(response: &reqwest::Response) -> TraceId {
    let text = response.headers()["x-trace-id"].to_str().unwrap();
    let text = format!("00-{text}-00f067aa0ba902b7-01");
    TraceContext::parse(text.as_bytes()).unwrap().trace_id
}

pub(crate) fn span_named<'a>(spans: &'a [RecordedSpan], name: &str) -> &'a RecordedSpan {
    let found = spans.iter().find(|span| span.name == name);
    found.unwrap_or_else(|| panic!("no `{name}` among {spans:?}"))
}

/// Like [`simulator::test`], but records the spans of the nodes instead of printing their log.
///
/// The tests of a process share the recorder, and equal seeds would give them equal trace IDs. Each
/// therefore has its own `salt`.
pub(crate) fn simulate_traced(salt: u64, body: impl AsyncFn(World, Recorder) + Sync) {
    let recorder = record();
    let subscriber = tracing::dispatcher::get_default(Clone::clone);
    for seed in sim::seeds(1) {
        println!("QUARTET_SIM_SEED={seed}");
        simulator::run(seed ^ (salt << 32), async |world| {
            let _default = tracing::dispatcher::set_default(&subscriber);
            body(world, recorder.clone()).await;
        });
    }
}

/// Waits until the spans of a trace match. A span on another thread may end after the response.
async fn until_spans(
    recorder: &Recorder,
    trace: TraceId,
    matches: impl Fn(&[RecordedSpan]) -> bool,
) -> Vec<RecordedSpan> {
    eventually("the spans match", async || {
        let spans = recorder.trace(trace);
        if matches(&spans) { Ok(spans) } else { Err(format!("{spans:?}")) }
    })
    .await
}

async fn publish_and_pull(broker: &Broker, headers: &[(&str, &str)]) -> (TraceId, TraceId) {
    broker.put("/v1/topics/t", json!({})).await;
    broker.put("/v1/topics/t/subscriptions/s", json!({})).await;
    let published = broker.post_raw("/v1/topics/t/messages", headers, "x").await;
    let pulled = broker.post_raw("/v1/topics/t/subscriptions/s/pull", &[], "").await;
    let traces = (trace_of(&published), trace_of(&pulled));
    assert_eq!(read(pulled).await["messages"].as_array().unwrap().len(), 1);
    traces
}

#[tokio::test]
async fn delivery_span_links_to_publish_span() {
    let recorder = record();
    let broker = Broker::start().await;
    let (publish, pull) = publish_and_pull(&broker, &[]).await;
    let spans = recorder.trace(publish);
    let producer = span_named(&spans, "publish t");
    assert_eq!(producer.kind, "producer");
    assert_eq!(producer.attributes["messaging.destination.name"], "t");
    assert_eq!(producer.attributes["messaging.system"], "quartet");
    let spans = recorder.trace(pull);
    let receive = span_named(&spans, "receive t");
    assert_eq!(receive.kind, "internal");
    assert_eq!(receive.links, [producer.context]);
    assert_eq!(receive.attributes["messaging.batch.message_count"], "1");
    broker.stop().await;
}

#[tokio::test]
async fn message_keeps_its_own_trace_context() {
    const OWN: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    let recorder = record();
    let broker = Broker::start().await;
    let (publish, pull) = publish_and_pull(&broker, &[("x-attr-traceparent", OWN)]).await;
    let own = TraceContext::parse(OWN.as_bytes()).unwrap();
    let spans = recorder.trace(publish);
    // The message was created upstream, so the broker's span is not its producer span.
    assert_eq!(span_named(&spans, "publish t").kind, "internal");
    assert_eq!(span_named(&spans, "publish t").links, [own]);
    assert_eq!(span_named(&recorder.trace(pull), "receive t").links, [own]);
    let message = broker.get("/v1/topics/t/messages").await["messages"][0].clone();
    assert_eq!(message["attributes"]["traceparent"], OWN);
    broker.stop().await;
}

#[tokio::test]
async fn parent_correlation_adds_delivery_to_publish_trace() {
    let recorder = record();
    let mut config = Config::default();
    config.base.telemetry.messaging.correlation = Correlation::Parent;
    let broker = Broker::start_with(config).await;
    let (publish, pull) = publish_and_pull(&broker, &[]).await;
    let spans = recorder.trace(publish);
    let producer = span_named(&spans, "publish t");
    let joined = span_named(&spans, "receive t");
    assert_eq!(joined.parent, Some(producer.context.span_id));
    assert_eq!(joined.links, [producer.context]);
    assert_eq!(pull, publish);
    assert_eq!(spans.iter().filter(|span| span.name == "receive t").count(), 1);
    broker.stop().await;
}

#[tokio::test]
async fn sse_subscribers_share_one_delivery_span_in_publish_trace() {
    let recorder = record();
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({ "partitions": 1 })).await;
    let subscribe = || {
        broker
            .request(Method::GET, "/v1/topics/t/messages")
            .header("accept", "text/event-stream")
            .send()
    };
    let _streams = [subscribe().await.unwrap(), subscribe().await.unwrap()];
    // The subscribers read a message from the log if it precedes the start of the partition's tail.
    let published = Mutex::new(Vec::new());
    let spans = eventually("a message passes the tail", async || {
        let response = broker.post_raw("/v1/topics/t/messages", &[], "x").await;
        let mut published = published.lock().unwrap();
        published.push(trace_of(&response));
        let mut traces = published.iter().map(|trace| recorder.trace(*trace));
        traces.rfind(|spans| spans.iter().any(|span| span.name == "deliver t"))
    })
    .await;
    let delivery = span_named(&spans, "deliver t");
    assert_eq!(delivery.parent, Some(span_named(&spans, "publish t").context.span_id));
    assert_eq!(delivery.attributes["quartet.subscribers"], "2");
    broker.stop().await;
}

#[tokio::test]
async fn settle_span_links_to_creation_context() {
    let recorder = record();
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({})).await;
    broker.put("/v1/topics/t/subscriptions/s", json!({})).await;
    broker.put("/v1/queues/t", json!({})).await;
    let sources = [
        ("/v1/topics/t/messages", "/v1/topics/t/subscriptions/s", "pull"),
        ("/v1/queues/t/messages", "/v1/queues/t", "receive"),
    ];
    for (messages, base, action) in sources {
        let published = broker.post_raw(messages, &[], "x").await;
        let producer = span_named(&recorder.trace(trace_of(&published)), "publish t").context;
        let received = broker.receive(&format!("{base}/{action}"), 1, 20.0).await;
        let ids = json!({ "ack_ids": [received[0]["ack_id"]] }).to_string();
        for operation in ["extend", "nack", "ack"] {
            let json = [("content-type", "application/json")];
            let settled = broker.post_raw(&format!("{base}/{operation}"), &json, &ids).await;
            let spans = recorder.trace(trace_of(&settled));
            let span = span_named(&spans, &format!("{operation} t"));
            assert_eq!(span.kind, "internal");
            assert_eq!(span.links, [producer], "{base}/{operation}");
            assert_eq!(span.attributes["messaging.operation.name"], operation);
            assert_eq!(span.attributes["messaging.operation.type"], "settle");
            assert_eq!(span.attributes["messaging.destination.name"], "t");
        }
    }
    broker.stop().await;
}

/// Publishes to a webhook subscription. Returns the trace of the publish and the span of the
/// webhook request.
async fn publish_and_push(recorder: &Recorder, config: Config) -> (TraceId, RecordedSpan) {
    let endpoint = Endpoint::start(&[], OK).await;
    let broker = Broker::start_with(config).await;
    broker.put("/v1/topics/t", json!({})).await;
    let push = json!({ "push": { "url": endpoint.url } });
    broker.put("/v1/topics/t/subscriptions/s", push).await;
    let published = broker.post_raw("/v1/topics/t/messages", &[], "x").await;
    let call = endpoint.calls(1).await.remove(0);
    let context = TraceContext::parse(call.header("traceparent").as_bytes()).unwrap();
    // The span ends after the request, when the message is settled.
    let process = eventually("the span has ended", async || {
        let spans = recorder.trace(context.trace_id);
        spans.into_iter().find(|span| span.context.span_id == context.span_id)
    })
    .await;
    broker.stop().await;
    (trace_of(&published), process)
}

#[tokio::test]
async fn webhook_span_links_to_publish_span() {
    let recorder = record();
    let (publish, process) = publish_and_push(&recorder, Config::default()).await;
    assert_eq!((&*process.name, process.kind), ("process t", "consumer"));
    let spans = recorder.trace(publish);
    assert_eq!(process.links, [span_named(&spans, "publish t").context]);
    assert_eq!(process.attributes["messaging.operation.type"], "process");
    assert_eq!(process.attributes["messaging.destination.subscription.name"], "s");
    assert_eq!(process.attributes["http.response.status_code"], "204");
    assert!(!process.failed);
}

#[tokio::test]
async fn parent_correlation_adds_webhook_to_publish_trace() {
    let recorder = record();
    let mut config = Config::default();
    config.base.telemetry.messaging.correlation = Correlation::Parent;
    let (publish, process) = publish_and_push(&recorder, config).await;
    assert_eq!((&*process.name, process.context.trace_id), ("process t", publish));
}

#[test]
fn forwarded_request_stays_in_same_trace() {
    simulate_traced(0, async |world, recorder| {
        let cluster = Cluster::start(&world).await;
        cluster.put(0, "/v1/queues/q", json!({ "replicas": 1 })).await;
        // A broker that does not know the queue or its leader yet would make further calls.
        for node in 0..3 {
            cluster.until(node, "/v1/queues/q", |queue| queue["stats"]["messages"] == 0).await;
        }
        let mut hops = 0;
        for node in 0..3 {
            let sent = cluster.send(node, "/v1/queues/q/messages", "x").await;
            assert_eq!(sent.status(), 201);
            let is_local = sent.headers()["x-quartet-node"] == cluster.nodes[node].name;
            // One server span, plus a client span and a second server span if the request is forwarded.
            let expected = if is_local { (1, 0) } else { (2, 1) };
            let spans = until_spans(&recorder, trace_of(&sent), |spans| {
                let kinds = |kind: &str| spans.iter().filter(|span| span.kind == kind).count();
                (kinds("server"), kinds("client")) == expected
            })
            .await;
            assert_eq!(span_named(&spans, "publish q").kind, "producer");
            hops += usize::from(!is_local);
        }
        assert_eq!(hops, 2);

        // Two of the brokers have no replica, so the leader adds the link.
        for node in 0..3 {
            let received = cluster.post(node, "/v1/queues/q/receive", json!({ "max": 1 })).await;
            let message = &received["messages"][0];
            let created = message["attributes"]["traceparent"].as_str().unwrap().parse().unwrap();
            let ack = cluster.request(node, Method::POST, "/v1/queues/q/ack");
            let acked =
                ack.json(&json!({ "ack_ids": [message["ack_id"]] })).send_once().await.unwrap();
            let is_linked =
                |spans: &[RecordedSpan]| spans.iter().any(|span| span.links == [created]);
            until_spans(&recorder, trace_of(&acked), is_linked).await;
        }

        cluster.put(0, "/v1/queues/replicated", json!({ "replicas": 3 })).await;
        let sent = cluster.send(0, "/v1/queues/replicated/messages", "x").await;
        let is_appended = |span: &RecordedSpan| span.name == "append" && !span.failed;
        let spans =
            until_spans(&recorder, trace_of(&sent), |spans| spans.iter().any(is_appended)).await;
        let members = &spans.iter().find(|span| is_appended(span)).unwrap().attributes["quartet.replication.acknowledged"];
        let is_member =
            |node: &&crate::cluster_node::Node| members.split(',').any(|name| name == node.name);
        assert!(cluster.nodes.iter().filter(is_member).count() >= 2, "{members}");
        cluster.stop().await;
    });
}

/// Each broker leads some of the groups, follows others, and has no replica of the rest.
#[test]
fn healthy_cluster_has_no_failed_span() {
    simulate_traced(1, async |world, recorder| {
        const PULL: &str = "/v1/topics/t/subscriptions/s/pull";
        let cluster = Cluster::start(&world).await;
        let call = async |node: usize, method: Method, path: &str, body: serde_json::Value| {
            let request = cluster.request(node, method, path);
            let request = if body.is_null() { request } else { request.json(&body) };
            trace_of(&request.send_when_available().await.error_for_status().unwrap())
        };
        // The first requests to new groups wait for their elections.
        let mut traces = vec![
            call(0, Method::PUT, "/v1/topics/t", json!({ "partitions": 3, "replicas": 2 })).await,
            call(1, Method::PUT, "/v1/topics/t/subscriptions/s", json!({})).await,
            call(2, Method::PUT, "/v1/queues/q", json!({ "replicas": 2 })).await,
        ];
        // The shorter wait ends while the first poll of the partitions is in flight.
        for (node, wait) in (0..3).flat_map(|node| [(node, 0.001), (node, 0.1)]) {
            let body = json!({ "wait_seconds": wait });
            let page = "/v1/topics/t/messages?wait_seconds";
            traces.push(call(node, Method::POST, PULL, body.clone()).await);
            traces.push(call(node, Method::POST, "/v1/queues/q/receive", body).await);
            traces.push(call(node, Method::GET, &format!("{page}={wait}"), json!(null)).await);
        }
        for node in 0..3 {
            traces.push(call(node, Method::POST, "/v1/topics/t/messages", json!(node)).await);
            // The pull of a single message keeps the spans of its request only for a traced caller.
            let caller = TraceContext { sampled: true, ..TraceContext::random() };
            let pull =
                cluster.request(node, Method::POST, PULL).header("traceparent", caller.text());
            let pulled = pull.json(&json!({ "wait_seconds": 20 })).send_when_available().await;
            traces.push(trace_of(&pulled.error_for_status().unwrap()));
        }
        cluster.stop().await;
        let spans: Vec<_> = traces.into_iter().flat_map(|trace| recorder.trace(trace)).collect();
        assert!(spans.iter().any(|span| span.name == "quartet.broker.Peer/Take"));
        let failed: Vec<_> = spans.iter().filter(|span| span.failed).collect();
        assert!(failed.is_empty(), "{failed:#?}");
    });
}
