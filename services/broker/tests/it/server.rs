//! A single broker under test, with HTTP helpers.
//!
//! In a simulation, the broker runs on the test's own machine, and its files are on that machine's disk.

use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use broker::Config;
use chassis::Context;
use chassis::clock::Clock;
use chassis::testing::{Options, Running};
use reqwest::{Client, Method, RequestBuilder, Response};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::cluster_node::start_broker;
use crate::poll::eventually;
use crate::requests::SendRequest as _;
pub(crate) use crate::requests::read;
use crate::simulated_disk::copy_data_dir;

pub(crate) struct Broker {
    running: Running<Config>,
    dir: TempDir,
    client: Client,
}

impl Broker {
    pub(crate) async fn start() -> Self {
        Self::start_with(Config::default()).await
    }

    pub(crate) async fn start_with(config: Config) -> Self {
        Self::start_in(tempfile::tempdir().unwrap(), config).await
    }

    /// Starts a broker whose deadlines, delays and TTLs elapse only through [`Self::advance`].
    pub(crate) async fn start_with_manual_clock() -> Self {
        let clock = Clock::manual(Clock::system().unix_ms());
        Self::start_on(tempfile::tempdir().unwrap(), Config::default(), clock).await
    }

    /// Like [`Self::start_with_manual_clock`], with settings that `Config` has no field for.
    pub(crate) async fn start_with_settings(settings: &Value) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut config = Config::default();
        config.base.data_dir = dir.path().to_owned();
        let mut options = Options::of::<Config>();
        options.clock = Clock::manual(Clock::system().unix_ms());
        options.extensions = options.extensions.with_service(settings);
        let running = start_broker(config, options).await;
        Self { running: running.unwrap(), dir, client: Client::new() }
    }

    /// Starts a broker on the files in `dir`, or in a simulation on a copy of them.
    pub(crate) async fn start_in(dir: TempDir, config: Config) -> Self {
        if runtime::simulation::is_active() {
            copy_data_dir(dir.path(), &*storage::internal::file_system(), dir.path());
        }
        Self::start_on(dir, config, Clock::system()).await
    }

    async fn start_on(dir: TempDir, mut config: Config, clock: Clock) -> Self {
        config.base.data_dir = dir.path().to_owned();
        config.broker.max_message_bytes = 100_000;
        config.broker.max_batch_messages = 1_000;
        let mut options = Options::of::<Config>();
        options.clock = clock;
        let running = start_broker(config, options).await;
        Self { running: running.unwrap(), dir, client: Client::new() }
    }

    pub(crate) fn context(&self) -> &Context<Config> {
        &self.running.context
    }

    pub(crate) fn advance(&self, by: Duration) {
        self.running.context.clock.advance(by);
    }

    /// Stops the broker and starts it on the same directory, with the default settings.
    pub(crate) async fn restart(self) -> Self {
        let Self { running, dir, .. } = self;
        let clock = running.context.clock.clone();
        running.stop().await;
        Self::start_on(dir, Config::default(), clock).await
    }

    /// Like [`Self::restart`], with settings that `Config` has no field for.
    pub(crate) async fn restart_with(self, settings: &Value) -> Self {
        let Self { running, dir, client } = self;
        running.stop().await;
        let mut config = Config::default();
        config.base.data_dir = dir.path().to_owned();
        let mut options = Options::of::<Config>();
        options.extensions = options.extensions.with_service(settings);
        let running = start_broker(config, options).await;
        Self { running: running.unwrap(), dir, client }
    }

    pub(crate) async fn stop(self) {
        self.running.stop().await;
    }

    /// Stops the broker, and returns its data directory.
    pub(crate) async fn into_data_dir(self) -> TempDir {
        self.running.stop().await;
        self.dir
    }

    /// Flips one bit of `text` in the WAL of the running broker.
    pub(crate) fn corrupt_wal(&self, text: &str) {
        corrupt_wal(self.dir.path(), text);
    }

    pub(crate) fn request(&self, method: Method, path: &str) -> RequestBuilder {
        self.client.request(method, format!("{}{path}", self.running.url))
    }

    /// Sends a JSON request that must succeed, and returns the response body.
    pub(crate) async fn call(&self, method: Method, path: &str, body: Value) -> Value {
        let response = self.request(method, path).json(&body).send_once().await.unwrap();
        read(response).await
    }

    pub(crate) async fn put(&self, path: &str, body: Value) -> Value {
        self.call(Method::PUT, path, body).await
    }

    pub(crate) async fn post(&self, path: &str, body: Value) -> Value {
        self.call(Method::POST, path, body).await
    }

    pub(crate) async fn get(&self, path: &str) -> Value {
        read(self.request(Method::GET, path).send_once().await.unwrap()).await
    }

    /// Polls `GET path`, and returns the first body that `matches`.
    pub(crate) async fn until(&self, path: &str, matches: impl Fn(&Value) -> bool) -> Value {
        eventually(&format!("GET {path} matches"), async || {
            let body = self.get(path).await;
            if matches(&body) { Ok(body) } else { Err(body) }
        })
        .await
    }

    /// Sends a request until the response has this status.
    pub(crate) async fn until_status(&self, method: Method, path: &str, status: u16) {
        eventually(&format!("{method} {path} returns {status}"), async || {
            self.request(method.clone(), path).send_once().await.unwrap().status() == status
        })
        .await;
    }

    /// Posts a raw body with these headers.
    pub(crate) async fn post_raw(
        &self,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> Response {
        let request = self.request(Method::POST, path).body(body.to_owned());
        let request =
            headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        request.send_once().await.unwrap()
    }

    /// Sends each body to the queue as one message.
    pub(crate) async fn send(&self, queue: &str, bodies: &[&str]) {
        for body in bodies {
            let response = self.post_raw(&format!("/v1/queues/{queue}/messages"), &[], body).await;
            assert_eq!(response.status(), 201);
        }
    }

    /// Posts to a receive or pull path, and returns the delivered messages.
    pub(crate) async fn receive(&self, path: &str, max: u32, wait_seconds: f64) -> Vec<Value> {
        let body = json!({ "max": max, "wait_seconds": wait_seconds });
        let mut received = self.post(path, body).await;
        serde_json::from_value(received["messages"].take()).unwrap()
    }

    /// Acks, nacks or extends `messages`, with `options` merged into the request. Returns the
    /// results in order.
    pub(crate) async fn settle(
        &self,
        path: &str,
        messages: &[Value],
        options: Value,
    ) -> Vec<String> {
        let ids: Vec<_> = messages.iter().map(|message| message["ack_id"].clone()).collect();
        let mut body = json!({ "ack_ids": ids });
        if let Value::Object(options) = options {
            body.as_object_mut().unwrap().extend(options);
        }
        let settled = self.post(path, body).await;
        let results = settled["results"].as_array().unwrap().iter();
        results.map(|result| result["result"].as_str().unwrap().to_owned()).collect()
    }
}

/// Asserts that the response is a problem document with this status, and returns the document.
pub(crate) async fn problem(response: Response, status: u16) -> Value {
    let actual = response.status();
    let url = response.url().to_string();
    let content_type = response.headers().get("content-type").cloned();
    let text = response.text().await.unwrap();
    assert_eq!(actual, status, "{url}: {text}");
    assert_eq!(content_type.unwrap(), "application/problem+json", "{url}");
    let problem: Value = serde_json::from_str(&text).unwrap();
    assert!(problem["detail"].as_str().is_some_and(|detail| !detail.is_empty()), "{url}: {text}");
    assert!(problem["trace_id"].is_string(), "{url}: {text}");
    problem
}

/// Returns the text payloads of `messages`, in order.
pub(crate) fn data(messages: &[Value]) -> Vec<&str> {
    messages.iter().map(|message| message["data"].as_str().unwrap()).collect()
}

/// Flips one bit of `text` in the WAL of a data directory.
pub(crate) fn corrupt_wal(data_dir: &std::path::Path, text: &str) {
    for file in std::fs::read_dir(data_dir.join("wal")).unwrap() {
        let path = file.unwrap().path();
        if path.extension().is_none_or(|extension| extension != "wal") {
            continue;
        }
        let bytes = std::fs::read(&path).unwrap();
        let found = bytes.windows(text.len()).position(|window| window == text.as_bytes());
        if let Some(at) = found {
            // Write only this byte, because the broker may be appending to the file.
            let file = std::fs::File::options().write(true).open(path).unwrap();
            file.write_all_at(&[bytes[at] ^ 1], at as u64).unwrap();
            return;
        }
    }
    panic!("{text:?} is not in the log");
}
