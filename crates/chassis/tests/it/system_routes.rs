//! The system routes: health, metrics, version and API reference.

use std::sync::Arc;

use chassis::testing;
use reqwest::{Client, StatusCode};
use serde_json::Value;
use telemetry::trace::TraceContext;
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinSet;

use crate::running;
use crate::service::{self, Config};

async fn get(url: &str, path: &str) -> (StatusCode, String) {
    let response = Client::new().get(format!("{url}{path}")).send().await.unwrap();
    (response.status(), response.text().await.unwrap())
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the task belongs to the test")]
async fn starting_service_is_live_but_not_ready() {
    let (sender, listen) = oneshot::channel();
    let resume = Arc::new(Notify::new());
    let waiting = Arc::clone(&resume);
    let mut tasks = JoinSet::new();
    tasks.spawn(testing::start(Config::default(), async move |context| {
        let _ = sender.send(context.listen);
        waiting.notified().await;
        service::start(context).await
    }));
    let url = format!("http://{}", listen.await.unwrap());
    assert_eq!(get(&url, "/livez").await.0, 200);
    let (status, text) = get(&url, "/readyz").await;
    assert_eq!(status, 503);
    assert!(text.contains("[-]started failed: the service is starting"), "{text}");
    let (status, text) = get(&url, "/items/7").await;
    assert_eq!(status, 503);
    assert!(text.contains("\"code\":\"unavailable\""), "{text}");
    resume.notify_one();
    let _server = tasks.join_next().await.unwrap().unwrap();
    assert_eq!(get(&url, "/readyz").await, (StatusCode::OK, "ok\n".into()));
    assert_eq!(get(&url, "/items/7").await, (StatusCode::OK, "7".into()));
}

#[tokio::test]
async fn readyz_names_failing_checks() {
    let server = running(|_| ()).await;
    let leader = server.context.health.check("leader", "no leader is known");
    let (status, text) = get(&server.url, "/readyz?verbose").await;
    assert_eq!(status, 503);
    assert!(
        text.contains("[+]started ok") && text.contains("[-]leader failed: no leader is known")
    );
    assert_eq!(get(&server.url, "/readyz/started").await.0, 200);
    assert_eq!(get(&server.url, "/readyz/leader").await.0, 503);
    assert_eq!(get(&server.url, "/readyz/nothing").await.0, 404);
    assert_eq!(get(&server.url, "/livez").await.0, 200);
    let request = Client::new().get(format!("{}/readyz", server.url));
    let response = request.header("accept", "application/json").send().await.unwrap();
    assert_eq!(response.status(), 503);
    assert_eq!(response.headers()["retry-after"], "1");
    let document: Value = response.json().await.unwrap();
    assert_eq!(document["ready"], false);
    leader.pass();
    server.context.health.notice("clock", || Err("it is wrong".to_owned()));
    assert_eq!(get(&server.url, "/readyz").await, (StatusCode::OK, "ok\n".into()));
    let (status, text) = get(&server.url, "/readyz?verbose").await;
    assert_eq!(status, 200);
    assert!(text.contains("[!]clock notice: it is wrong"), "{text}");
}

#[tokio::test]
async fn openapi_docs_and_version_are_served() {
    let server = running(|_| ()).await;
    let (_, text) = get(&server.url, "/openapi.json").await;
    let document: Value = serde_json::from_str(&text).unwrap();
    assert!(document["openapi"].as_str().unwrap().starts_with("3."), "{text}");
    assert!(document["paths"]["/readyz"].is_object(), "{text}");
    let (status, page) = get(&server.url, "/docs").await;
    assert_eq!(status, 200);
    assert!(page.contains("\"./openapi.json\"") && !page.contains("//"), "{page}");
    let (_, version) = get(&server.url, "/version").await;
    assert!(version.contains("quartet-trial") && version.contains("trial-1"), "{version}");
}

/// A server with authentication enabled and no valid token.
async fn locked(tokens: &tempfile::NamedTempFile) -> testing::Running<Config> {
    let mut config = Config::default();
    config.auth.tokens_file = tokens.path().display().to_string();
    testing::start(config, service::start).await
}

#[tokio::test]
async fn docs_assets_load_without_token_with_and_without_trailing_slash() {
    let server = locked(&tempfile::NamedTempFile::new().unwrap()).await;
    for path in ["/docs", "/docs/"] {
        let base = reqwest::Url::parse(&format!("{}{path}", server.url)).unwrap();
        let (_, page) = get(&server.url, path).await;
        let links: Vec<_> = page.split('"').filter(|text| text.starts_with('.')).collect();
        assert_eq!(links.len(), 5, "{page}");
        for link in links {
            assert_eq!(get(base.join(link).unwrap().as_str(), "").await.0, 200, "{link}");
        }
    }
    let (_, bundle) = get(&server.url, "/docs/swagger-ui-bundle.js").await;
    assert!(bundle.contains("SwaggerUIBundle"));
    let request = Client::new().get(format!("{}/docs/swagger-ui-bundle.js", server.url));
    let compressed = request.header("accept-encoding", "br, gzip;q=0.5").send().await.unwrap();
    assert_eq!(compressed.headers()["content-encoding"], "gzip");
}

#[tokio::test]
async fn index_links_to_docs_and_probes_without_token() {
    let server = locked(&tempfile::NamedTempFile::new().unwrap()).await;
    let index: Value = serde_json::from_str(&get(&server.url, "/").await.1).unwrap();
    assert_eq!(index["service"], "quartet-trial");
    assert_eq!(index["links"]["docs"], "/docs");
    assert_eq!(index["links"]["readyz"], "/readyz");
    let page = Client::new().get(&server.url).header("accept", "text/html").send().await.unwrap();
    assert!(page.text().await.unwrap().contains("<a href=\"./docs\">"));
    assert_eq!(Client::new().post(&server.url).send().await.unwrap().status(), 401);
}

#[tokio::test]
async fn trailing_slash_gets_same_response_and_authorization() {
    let server = running(|_| ()).await;
    assert_eq!(get(&server.url, "/page/?limit=3").await, (StatusCode::OK, "3".into()));
    let echoed = Client::new().post(format!("{}/echo/", server.url)).body("x").send().await;
    assert_eq!(echoed.unwrap().text().await.unwrap(), "x");
    let server = locked(&tempfile::NamedTempFile::new().unwrap()).await;
    assert_eq!(get(&server.url, "/readyz/").await.0, 200);
    assert_eq!(get(&server.url, "/metrics/").await.0, 401);
    assert_eq!(get(&server.url, "/items/7/").await.0, 401);
}

#[tokio::test]
async fn trace_id_links_response_span_and_exemplar() {
    let recorder = telemetry::testing::record();
    let server = running(|_| ()).await;
    let caller = TraceContext { sampled: true, ..TraceContext::random() };
    let request = Client::new().get(format!("{}/items/7", server.url));
    let request = request.header("traceparent", caller.to_string()).bearer_auth("hunter2");
    let response = request.send().await.unwrap();
    assert_eq!(response.headers()["x-trace-id"], caller.trace_id.to_string());

    let spans = recorder.trace(caller.trace_id);
    assert_eq!(spans.len(), 1, "{spans:?}");
    assert_eq!(spans[0].name, "GET /items/{id}");
    assert_eq!(spans[0].parent, Some(caller.span_id));
    assert!(!format!("{spans:?}").contains("hunter2"), "{spans:?}");

    let (_, text) = get(&server.url, "/metrics").await;
    assert!(text.contains(&format!("# {{trace_id=\"{}\"}}", caller.trace_id)), "{text}");
    assert!(text.ends_with("# EOF\n"));
    let request = Client::new().get(format!("{}/metrics", server.url));
    let classic = request.header("accept", "text/plain").send().await.unwrap();
    assert!(classic.headers()["content-type"].to_str().unwrap().contains("version=0.0.4"));
    assert!(!classic.text().await.unwrap().contains("trace_id"));
}

/// Prometheus rejects the whole scrape if a metric is described twice.
#[tokio::test]
async fn every_metric_is_described_once() {
    let server = testing::start(Config::default(), async |context| {
        let peer = Some(axum::Router::new());
        service::start(context).await.map(|service| chassis::Service { peer, ..service })
    })
    .await;
    let (_, text) = get(&server.url, "/metrics").await;
    let mut received = std::collections::BTreeSet::new();
    for described in text.lines().filter(|line| line.starts_with("# HELP")) {
        assert!(received.insert(described), "twice: {described}");
    }
    assert!(!received.is_empty(), "{text}");
}

#[tokio::test]
async fn outgoing_call_propagates_trace_and_remaining_deadline() {
    let server = running(|_| ()).await;
    let caller = TraceContext::random();
    let request = Client::new().get(format!("{}/hop", server.url));
    let request = request.header("traceparent", caller.to_string());
    let response = request.header("x-request-timeout", "10s").send().await.unwrap();
    let received: Value = response.json().await.unwrap();
    let trace_id = caller.trace_id.to_string();
    assert!(received["traceparent"].as_str().unwrap().contains(&trace_id), "{received}");
    let left: u64 = received["x-deadline-ms"].as_str().unwrap().parse().unwrap();
    assert!((1..=10_000).contains(&left), "{received}");
}
