//! Test support: standalone nodes on free ports, and an HTTP client.

use std::path::Path;

use chassis::testing::Running;
use replica::Config;
use reqwest::{Client, RequestBuilder, Response, StatusCode};
use serde_json::Value;
use testkit::{copy_dir, eventually};

/// Timeout of a request without a deadline. It outlasts a stalled disk, and leaves `eventually` time
/// for further attempts. A request that must time out sets its own deadline instead.
const WAIT_TIMEOUT_MS: u64 = 25_000;

/// Starts a standalone node in `dir`.
pub(crate) async fn start_standalone(dir: &Path) -> Running<Config> {
    chassis::testing::start(config(dir), replica::start).await
}

pub(crate) fn config(dir: &Path) -> Config {
    let mut config = Config::default();
    config.base.data_dir = dir.to_owned();
    config.replication.wait_timeout_ms = WAIT_TIMEOUT_MS;
    config
}

/// Replaces the directory `to` with a copy of `from`.
pub(crate) fn replace_dir(from: &Path, to: &Path) {
    std::fs::remove_dir_all(to).unwrap();
    copy_dir(from, to);
}

/// Sends a request and reads the complete response.
pub(crate) async fn send(request: RequestBuilder) -> BufferedResponse {
    let response = request.send().await.expect("the server responds");
    BufferedResponse::read(response).await
}

/// Sends a request that must time out, with a short deadline.
pub(crate) async fn send_expiring(request: RequestBuilder) -> BufferedResponse {
    send(request.header(api::headers::DEADLINE_MS, "500")).await
}

/// Sends a write that cannot reach its ack level, and returns the `indeterminate` response that
/// reports it as durable on the primary. The fsync may outlast the deadline, so the write is retried
/// with `idempotency_key`.
pub(crate) async fn send_unacknowledged(
    request: RequestBuilder,
    idempotency_key: &str,
) -> BufferedResponse {
    let request = request.header(api::headers::IDEMPOTENCY_KEY, idempotency_key);
    eventually("the write is durable on the primary", async || {
        let response = send_expiring(request.try_clone().expect("a buffered body")).await;
        assert_eq!(response.status, StatusCode::GATEWAY_TIMEOUT, "{response:?}");
        assert_eq!(response.code(), "indeterminate", "{response:?}");
        (response.json()["applied"] == true).then_some(response)
    })
    .await
}

/// Retries a request until it returns 200, as needed for one that involves an election: members wait
/// only 2 seconds for each other's fsync.
pub(crate) async fn send_until_ok(request: RequestBuilder) -> BufferedResponse {
    eventually("the request succeeds", async || {
        let response = send(request.try_clone().expect("a buffered body")).await;
        match response.status {
            StatusCode::OK => Ok(response),
            status => Err(format!("{status}: {}", response.text())),
        }
    })
    .await
}

/// A response with its complete body.
#[derive(Debug)]
pub(crate) struct BufferedResponse {
    pub(crate) status: StatusCode,
    pub(crate) headers: reqwest::header::HeaderMap,
    pub(crate) body: Vec<u8>,
}

impl BufferedResponse {
    async fn read(response: Response) -> Self {
        let status = response.status();
        let headers = response.headers().clone();
        let body = response.bytes().await.expect("the body is complete").to_vec();
        Self { status, headers, body }
    }

    pub(crate) fn header(&self, name: &str) -> &str {
        let value = self.headers.get(name).unwrap_or_else(|| panic!("no {name} in {self:?}"));
        value.to_str().expect("our headers are text")
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// Validates the problem document and returns its code.
    pub(crate) fn code(&self) -> String {
        assert_eq!(self.header("content-type"), "application/problem+json", "{self:?}");
        let problem = self.json();
        assert!(problem["detail"].as_str().is_some_and(|detail| !detail.is_empty()), "{problem}");
        assert_eq!(problem["status"], self.status.as_u16());
        problem["code"].as_str().expect("a code").to_owned()
    }

    pub(crate) fn text(&self) -> &str {
        std::str::from_utf8(&self.body).expect("text")
    }
}

pub(crate) fn http() -> Client {
    Client::builder().no_proxy().build().expect("a client without any settings")
}

/// Returns the value of a series on the node at `url`.
pub(crate) async fn metric(url: &str, series: &str) -> u64 {
    let response = send(http().get(format!("{url}/metrics"))).await;
    let lines = response.text().lines().filter(|line| !line.starts_with('#'));
    let samples = lines.filter_map(|line| line.rsplit_once(' '));
    let mut values = samples.filter(|(name, _)| name.ends_with(series));
    let (_, value) = values.next().unwrap_or_else(|| panic!("no {series}: {}", response.text()));
    value.parse::<f64>().expect("a number") as u64
}
