//! The ownership of a node's tasks: panics, and the wait for them at a stop.

use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use axum::Router;
use axum::routing::get;
use chassis::clock::Clock;
use chassis::{Context, Service, StartError, testing};
use futures_util::FutureExt as _;
use mutex::Mutex;
use reqwest::Client;
use runtime::Spawn as _;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::running;
use crate::service::Config;
use crate::trial::{Trial, command};

const TIMEOUT: Duration = Duration::from_secs(20);
const PANIC: &str = "the task `doomed` panicked: injected";

#[tokio::test]
async fn panic_of_essential_task_exits_process_and_names_task() {
    let trial = Trial::start(command()).await;
    // The process may close the connection before it responds.
    let _ = Client::new().post(format!("{}/panic/essential", trial.url)).send().await;
    let (status, output) = trial.end().await;
    assert_eq!(status.code(), Some(1), "{output}");
    let is_logged = |line: &str| line.contains("fatal error") && line.contains(PANIC);
    assert!(output.lines().any(is_logged), "{output}");
}

#[tokio::test]
async fn json_line_of_panic_has_one_message_and_its_reason() {
    let mut command = command();
    command.args(["--set", "log.format=json"]);
    let trial = Trial::start(command).await;
    // The process may close the connection before it responds.
    let _ = Client::new().post(format!("{}/panic/essential", trial.url)).send().await;
    let (_, output) = trial.end().await;
    let line = output.lines().find(|line| line.contains(r#""place":"#)).expect(&output);
    assert_eq!(line.matches(r#""message":"#).count(), 1, "{line}");
    let event: serde_json::Value = serde_json::from_str(line).unwrap();
    assert_eq!(event["message"], "panicked");
    assert_eq!(event["reason"], "injected");
}

#[tokio::test]
async fn panic_during_drain_gives_exit_code_1() {
    let trial = Trial::start(command()).await;
    let response = Client::new().post(format!("{}/panic/drain", trial.url)).send().await;
    assert_eq!(response.unwrap().status(), 200);
    trial.signal("TERM");
    let (status, output) = trial.end().await;
    assert_eq!(status.code(), Some(1), "{output}");
    assert!(output.contains(PANIC), "{output}");
}

#[tokio::test]
async fn only_panic_of_essential_task_fails_server() {
    let mut server = running(|_| ()).await;
    let url = server.url.clone();
    for client in [Client::new(), Client::builder().http2_prior_knowledge().build().unwrap()] {
        assert_eq!(client.get(format!("{url}/panic")).send().await.unwrap().status(), 500);
        let response = client.post(format!("{url}/panic/request-tasks")).send().await.unwrap();
        assert_eq!(response.text().await.unwrap(), "[true,true,true]");
        assert_eq!(client.get(format!("{url}/items/1")).send().await.unwrap().status(), 200);
    }
    assert_eq!(server.failed().now_or_never(), None);

    Client::new().post(format!("{url}/panic/essential")).send().await.unwrap();
    assert_eq!(timeout(TIMEOUT, server.failed()).await.unwrap(), PANIC);
}

#[derive(Clone, Copy)]
enum StartFault {
    Error,
    Panic,
    TaskPanic,
}

#[tokio::test]
async fn failed_start_reports_cause_and_waits_for_its_tasks() {
    for (fault, expected) in [
        (StartFault::Error, "injected"),
        (StartFault::Panic, "the startup panicked: injected"),
        (StartFault::TaskPanic, PANIC),
    ] {
        let log = Arc::new(());
        let open_log = Arc::clone(&log);
        let start = async move |context: Context<Config>| {
            let stop = context.stop.clone();
            context.tasks.spawn_essential("writer", async move {
                stop.cancelled().await;
                drop(open_log);
            });
            match fault {
                StartFault::Error => Err(StartError::new("injected")),
                StartFault::Panic => panic!("injected"),
                StartFault::TaskPanic => {
                    context.tasks.spawn_essential("doomed", async { panic!("injected") });
                    std::future::pending().await
                }
            }
        };
        let starting = testing::try_start(Config::default(), Clock::system(), start);
        let error = timeout(TIMEOUT, starting).await.unwrap().err().unwrap();
        assert_eq!(error.to_string(), expected);
        assert_eq!(Arc::strong_count(&log), 1, "{expected}");
    }
}

/// Sends a request. Dropping the connection cancels it.
async fn send_request(server: &testing::Running<Config>, path: &str) -> TcpStream {
    let mut connection = TcpStream::connect(server.context.listen).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\n\r\n");
    connection.write_all(request.as_bytes()).await.unwrap();
    connection
}

#[tokio::test]
async fn stop_waits_for_blocking_work_of_cancelled_request_and_drops_service() {
    let log = Arc::new(());
    let started = Arc::new(Notify::new());
    let (release, released) = sync_channel(1);
    let state = Arc::new((Arc::clone(&log), Arc::clone(&started), Mutex::new(released)));
    let read = move || {
        let (_log, started, released) = &*state;
        started.notify_one();
        released.lock().recv().unwrap();
    };
    let handler = async move || runtime::spawn_blocking("read", read).await.unwrap();
    let measured_log = Arc::clone(&log);
    let server = testing::start(Config::default(), async move |context: Context<Config>| {
        context.metrics.before_encoding(move || drop(Arc::clone(&measured_log)));
        let public = Router::new().route("/read", get(handler));
        Ok(Service { public, ..testing::without_routes() })
    })
    .await;
    let connection = send_request(&server, "/read").await;
    timeout(TIMEOUT, started.notified()).await.expect("the read starts");
    drop(connection);

    let tasks = server.context.tasks.clone();
    let stop = server.context.stop.clone();
    let mut stopping = Box::pin(server.stop());
    let only_read_is_left = async {
        stop.cancelled().await;
        while tasks.len() > 1 {
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        () = &mut stopping => panic!("the server has stopped during the read"),
        waited = timeout(TIMEOUT, only_read_is_left) => waited.expect("the other tasks end"),
    }
    assert_eq!((&mut stopping).now_or_never(), None);
    assert_eq!(Arc::strong_count(&log), 2);
    release.send(()).unwrap();
    timeout(TIMEOUT, &mut stopping).await.expect("the server stops");
    assert_eq!(Arc::strong_count(&log), 1);
}

#[tokio::test]
async fn docs_asset_is_served_after_its_first_request_was_cancelled() {
    const ASSET: &str = "/docs/swagger-ui-bundle.js";
    let server = running(|_| ()).await;
    drop(send_request(&server, ASSET).await);
    let response = Client::new().get(format!("{}{ASSET}", server.url)).send().await.unwrap();
    assert!(response.text().await.unwrap().contains("SwaggerUIBundle"));
    timeout(TIMEOUT, server.stop()).await.expect("the server stops");
}
