//! Endpoints from the environment, calls of the application's own services, and metrics.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use api::broker::QueueSpec;
use axum::Router;
use axum::extract::State;
use axum::routing::{any, post};
use client::app::serve_metrics;
use client::http::{Client, Config, Method};
use client::replica::{ReadOptions, WriteOptions};
use client::{CancellationToken, Outcome};
use http::{HeaderMap, StatusCode};
use tokio::net::TcpListener;

use super::{clients_from, gateway_for, serve};
use crate::process::Service;

#[tokio::test]
async fn crate_and_cli_accept_same_list_of_nodes() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("tokens.toml").display().to_string();
    let quartet = || Command::new(testkit::binary("quartet"));
    let arguments = ["token", "new", "shop", "--role", "read,write,admin", "--file", &file];
    let token = String::from_utf8(quartet().args(arguments).output().unwrap().stdout).unwrap();
    let environment = [("QUARTET_AUTH__TOKENS_FILE", file)];
    let broker = Service::start("broker", &environment).await;
    let replica = Service::start("replica", &environment).await;
    let list = format!(" {}, {}/\n", broker.0.url().trim_start_matches("http://"), replica.0.url());
    let variables = [("QUARTET_ENDPOINT", list), ("QUARTET_TOKEN", token.trim().to_owned())];

    let clients = clients_from(&variables);
    clients.replica.put(b"color", "blue", &WriteOptions::default()).await.unwrap();
    clients.broker.put_queue("jobs", &QueueSpec::default()).await.unwrap();
    assert!(clients.replica.get(b"other", &ReadOptions::default()).await.unwrap().is_none());
    // The replica has the same paths as a coordinator, but must not receive its requests.
    let error = clients.coordinator.get(b"color", Default::default()).await.unwrap_err();
    assert_eq!(&*error.code, "not-found");

    let arguments = ["kv", "get", "color", "--store", "replica"];
    let output = quartet().args(arguments).envs(variables).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), "blue", "{output:?}");
}

/// Fails twice, and then returns the `Authorization` header.
async fn flaky(
    State(calls): State<Arc<AtomicU32>>,
    headers: HeaderMap,
) -> Result<String, StatusCode> {
    if calls.fetch_add(1, Ordering::Relaxed) < 2 {
        return Err(StatusCode::SERVICE_UNAVAILABLE);
    }
    Ok(headers["authorization"].to_str().unwrap().to_owned())
}

#[tokio::test]
async fn own_service_gets_token_and_retries_despite_another_that_fails() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (gateway, _routes) = gateway_for(&listener).await;
    let calls = Arc::new(AtomicU32::new(0));
    let router = Router::new()
        .route("/app", any(flaky))
        .route("/broken", post(async || StatusCode::SERVICE_UNAVAILABLE));
    let _server = serve(listener, router.with_state(Arc::clone(&calls)));
    let clients =
        clients_from(&[("QUARTET_ENDPOINT", gateway.0.url()), ("QUARTET_TOKEN", "t0ken".into())]);

    let error = clients.services.call(Method::POST, "/app").send().await.unwrap_err();
    assert_eq!(error.outcome, Outcome::Unknown);
    assert_eq!(calls.load(Ordering::Relaxed), 1, "a POST without a key was retried");
    let reply = clients.services.call(Method::GET, "/app").send().await.unwrap();
    assert_eq!(reply.body, "Bearer t0ken");

    for _ in 0..10 {
        let call =
            clients.services.call(Method::POST, "/broken").timeout(Duration::from_millis(300));
        let error = call.send().await.unwrap_err();
        let is_own_breaker = error.status.is_none() && &*error.code == "breaker-open";
        assert!(!is_own_breaker, "{error}");
    }
    clients.services.call(Method::POST, "/app").send().await.unwrap();
}

#[tokio::test]
async fn metrics_server_reports_attempts_of_clients() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let scraper = Client::new(Config::default(), [format!("http://{address}").parse().unwrap()]);
    let scraper = scraper.unwrap();
    let stop = CancellationToken::new();
    let scrape = async {
        let _stop = stop.clone().drop_guard();
        let error = scraper.call(Method::GET, "/other").send().await.unwrap_err();
        assert_eq!(error.status, Some(StatusCode::NOT_FOUND));
        scraper.call(Method::GET, "/metrics").accept("text/plain").send().await.unwrap()
    };
    let ((), reply) = tokio::join!(serve_metrics(listener, &stop), scrape);
    assert!(reply.header("content-type").unwrap().starts_with("text/plain"));
    let sample = format!(
        "http_client_request_duration_seconds_count{{http_request_method=\"GET\",\
         server_address=\"127.0.0.1\",server_port=\"{}\",http_response_status_code=\"404\",\
         error_type=\"404\"}} 1\n",
        address.port()
    );
    let text = String::from_utf8_lossy(&reply.body);
    assert!(text.contains(&sample), "{text}");
}
