//! Spans name the operation and explain a failure, without users' keys.

use chassis::testing::Running;
use gateway::Config;
use reqwest::RequestBuilder;
use serde_json::json;
use telemetry::testing::{RecordedSpan, record};
use telemetry::trace::TraceContext;
use testkit::eventually;

use crate::routes::{get, shop};
use crate::support::{Backend, Reply, gateway, gateway_with, http};

/// A response body and the spans of its request, in the order in which they ended.
pub(crate) struct Traced {
    pub(crate) body: String,
    pub(crate) spans: Vec<RecordedSpan>,
}

impl Traced {
    /// Sends a sampled request with the `random` flag, and waits for at least `count` spans.
    pub(crate) async fn send(request: RequestBuilder, count: usize) -> Self {
        let recorder = record();
        let TraceContext { trace_id, span_id, .. } = TraceContext::random();
        let request = request.header("traceparent", format!("00-{trace_id}-{span_id}-03"));
        let body = request.send().await.unwrap().text().await.unwrap();
        let spans = eventually("the spans have ended", async || {
            let spans = recorder.trace(trace_id);
            let has_server = spans.iter().any(|span| span.kind == "server");
            (has_server && spans.len() >= count).then_some(spans)
        });
        Self { body, spans: spans.await }
    }

    pub(crate) fn of_kind(&self, kind: &str) -> Vec<&RecordedSpan> {
        self.spans.iter().filter(|span| span.kind == kind).collect()
    }

    fn server(&self) -> &RecordedSpan {
        self.of_kind("server")[0]
    }

    fn assert_has_no_secret(&self) {
        assert!(!format!("{:?}", self.spans).contains("secret"), "{:#?}", self.spans);
    }
}

fn post(gateway: &Running<Config>, path: &str) -> RequestBuilder {
    http().post(format!("{}{path}", gateway.url))
}

fn reply(status: &str, headers: &str, body: &str) -> Reply {
    let length = body.len();
    let text = format!("HTTP/1.1 {status}\r\n{headers}\r\ncontent-length: {length}\r\n\r\n{body}");
    Reply::Bytes(text.into_bytes())
}

fn message(span: &RecordedSpan) -> &str {
    &span.attributes["otel.status_description"]
}

#[tokio::test]
async fn proxied_request_is_named_by_operation_and_keeps_trace_flags() {
    let backend = Backend::always("ok").await;
    let gateway = gateway(&[&backend]).await;
    let traced = Traced::send(post(&gateway, "/broker/v1/topics/orders/messages"), 2).await;
    let client = traced.of_kind("client")[0];
    assert_eq!(traced.server().name, "POST /broker/v1/topics/{topic}/messages");
    assert_eq!(client.name, "POST /v1/topics/{topic}/messages");
    let TraceContext { trace_id, span_id, .. } = client.context;
    assert_eq!(
        backend.only_request().header("traceparent"),
        [format!("00-{trace_id}-{span_id}-03")]
    );

    let sqs = post(&gateway, "/broker/").header("x-amz-target", "AmazonSQS.SendMessage");
    for span in Traced::send(sqs, 2).await.spans {
        assert_eq!(
            (&*span.name, &*span.attributes["rpc.method"]),
            ("POST AmazonSQS.SendMessage", "AmazonSQS/SendMessage")
        );
    }
    let metrics = get(&gateway, "/metrics").send().await.unwrap().text().await.unwrap();
    assert!(metrics.contains(r#"http_route="/broker/{*path}""#), "{metrics}");
    assert!(!metrics.contains("{topic}"), "{metrics}");
}

#[tokio::test]
async fn relayed_problem_explains_attempts_and_request() {
    const PROBLEM: &str = r#"{"code":"no-leader","detail":"the queue has no leader"}"#;
    let problem =
        |_: &_| reply("503 Service Unavailable", "content-type: application/problem+json", PROBLEM);
    let backend = Backend::start(problem).await;
    let gateway = gateway(&[&backend]).await;
    let traced = Traced::send(get(&gateway, "/broker/v1/queues/jobs"), 4).await;
    assert_eq!(traced.body, PROBLEM);
    let expected = format!(
        "no-leader: `broker`: {} returned 503 Service Unavailable: the queue has no leader",
        backend.address
    );
    for span in &traced.spans {
        assert_eq!(span.attributes["quartet.problem.code"], "no-leader");
        assert_eq!(message(span), expected);
    }
    let reason = &traced.of_kind("client")[1].attributes["quartet.attempt.reason"];
    assert_eq!(reason, "retry: the previous attempt got 503 Service Unavailable");
    assert_eq!(traced.server().events, ["not retried: the retry limit is reached"]);
}

#[tokio::test]
async fn attempt_without_response_has_code_and_endpoint() {
    let backend = Backend::start(|_| Reply::ThenClose(Vec::new())).await;
    let gateway = gateway(&[&backend]).await;
    let traced = Traced::send(post(&gateway, "/broker/v1/queues/jobs/messages"), 2).await;
    let expected = format!("bad-gateway: `broker`: {} sent no valid response", backend.address);
    let client = traced.of_kind("client")[0];
    assert!(message(client).starts_with(&expected), "{client:?}");
    assert_eq!(traced.server().attributes["quartet.problem.code"], "indeterminate");
    let event = "not retried: the request is not safe to retry here".to_owned();
    assert!(traced.server().events.contains(&event), "{:?}", traced.server());
}

#[tokio::test]
async fn request_that_is_not_sent_records_reason() {
    let backend = Backend::always("ok").await;
    let policy = json!({"policy": {"rate_limit": {"requests": 1, "per_seconds": 3600}}});
    let (_etcd, gateway) = shop(&backend, policy).await;
    Traced::send(get(&gateway, "/shop"), 2).await;
    for (path, event) in [
        ("/shop", "not attempted: the route's rate limit is exceeded"),
        ("/replica/v1/kv/secret", "not attempted: the upstream has no endpoint"),
    ] {
        let traced = Traced::send(get(&gateway, path), 1).await;
        assert_eq!(traced.server().events[0], event);
        traced.assert_has_no_secret();
    }
}

#[tokio::test]
async fn rpc_error_in_batch_fails_its_span_without_recording_data() {
    let problem = r#"{"code":"key-not-found","detail":"key `secret` not found"}"#;
    let backend = Backend::start(move |_| {
        reply("404 Not Found", "content-type: application/problem+json", problem)
    })
    .await;
    let gateway = gateway_with(&[&backend], |config| {
        let endpoints = config.upstreams["broker"].clone();
        config.upstreams.insert("replica".to_owned(), endpoints);
    })
    .await;
    let calls = json!([{"method": "echo"}, {"method": "kv.get", "data": {"key": "secret"}}]);
    let traced = Traced::send(post(&gateway, "/v1/rpc").json(&calls), 4).await;
    let call = |name: &str| traced.spans.iter().find(|span| span.name == name).unwrap();
    assert_eq!((traced.server().failed, call("echo").failed), (false, false));
    assert!(!call("kv.get").failed, "an absent key is a normal result");
    assert_eq!(call("kv.get").attributes["rpc.response.status_code"], "key-not-found");
    assert_eq!(call("GET /v1/kv/{*key}").parent, Some(call("kv.get").context.span_id));
    traced.assert_has_no_secret();

    let proxied = get(&gateway, "/replica/v1/kv/secret?token=secret").bearer_auth("secret");
    Traced::send(proxied, 2).await.assert_has_no_secret();
}

#[tokio::test]
async fn registered_method_is_traced_with_its_path_template() {
    let backend = Backend::start(|_| Reply::status("500 Internal Server Error", "secret")).await;
    let (etcd, gateway) = shop(&backend, json!({})).await;
    etcd.register("users", "a", &backend.url);
    let method = json!({"service": "users", "path": "/users/{email}"});
    let put = http().put(format!("{}/v1/methods/user.get", gateway.url)).json(&method);
    assert_eq!(put.send().await.unwrap().status(), 201);
    let call = json!({"method": "user.get", "data": {"email": "secret"}});
    let traced = eventually("the service is discovered", async || {
        let traced = Traced::send(post(&gateway, "/v1/rpc").json(&call), 2).await;
        (!traced.of_kind("client").is_empty()).then_some(traced)
    })
    .await;
    assert_eq!(traced.of_kind("client")[0].name, "POST /users/{email}");
    assert_eq!(message(traced.server()), "bad-gateway: `users` returned 500 Internal Server Error");
    traced.assert_has_no_secret();

    let unknown = Traced::send(post(&gateway, "/v1/rpc").json(&json!({"method": "x"})), 2).await;
    let span = unknown.of_kind("internal")[0];
    assert_eq!((&*span.name, &*span.attributes["rpc.method"]), ("quartet", "_OTHER"));
}

#[tokio::test]
async fn grpc_error_inside_http_200_fails_spans() {
    let backend = Backend::start(|_| reply("200 OK", "grpc-status: 13", "")).await;
    let gateway = gateway(&[&backend]).await;
    let call = |path| post(&gateway, path).header("content-type", "application/grpc");
    for span in Traced::send(call("/broker/shop.Cart/Add"), 2).await.spans {
        assert_eq!(span.attributes["rpc.method"], "shop.Cart/Add");
        assert_eq!(span.attributes["rpc.grpc.status_code"], "13");
        assert!(message(&span).ends_with("returned gRPC status INTERNAL"), "{span:?}");
    }
    let rejected = Traced::send(call("/replica/shop.Cart/Add"), 1).await;
    assert_eq!(rejected.server().attributes["rpc.response.status_code"], "UNAVAILABLE");
    assert!(message(rejected.server()).starts_with("no-endpoint: "), "{:?}", rejected.server());
}

#[tokio::test]
async fn health_check_is_marked_untraced() {
    let backend = Backend::always("ok").await;
    let _gateway = gateway_with(&[&backend], |config| {
        config.upstreams.get_mut("broker").unwrap().health_path = "/healthz".into();
    })
    .await;
    let check = eventually("a check has arrived", async || backend.received().pop()).await;
    assert_eq!(check.header("tracestate"), ["quartet=untraced"]);
}
