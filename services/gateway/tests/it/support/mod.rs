//! Test support: a running gateway, recording upstreams and a raw TCP client.

pub(crate) mod backend;
pub(crate) mod raw;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use chassis::testing::Running;
use gateway::{Config, Endpoints};

pub(crate) use backend::{Backend, Reply};

/// Timeout of a request or read. Only a hang exceeds it.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts a gateway with `backends` as the endpoints of the service `broker`.
pub(crate) async fn gateway(backends: &[&Backend]) -> Running<Config> {
    gateway_with(backends, |_| ()).await
}

/// Like [`gateway`], with settings modified by `change`.
pub(crate) async fn gateway_with(
    backends: &[&Backend],
    change: impl FnOnce(&mut Config),
) -> Running<Config> {
    let mut config = config(backends);
    change(&mut config);
    chassis::testing::start(config, gateway::start).await
}

/// Returns the settings of a gateway whose `broker` upstream consists of `backends`.
pub(crate) fn config(backends: &[&Backend]) -> Config {
    let endpoints = backends.iter().map(|backend| backend.url.clone()).collect();
    let mut config = Config {
        upstreams: BTreeMap::from([(
            "broker".to_owned(),
            Endpoints { endpoints, ..Endpoints::default() },
        )]),
        ..Config::default()
    };
    // Retries must not depend on how many tests share a second.
    config.retry_budget.floor_per_second = 1000;
    config.base.data_dir = PathBuf::new();
    config
}

/// Returns an HTTP client that does not follow redirects, retry or decompress.
pub(crate) fn http() -> reqwest::Client {
    reqwest::Client::builder()
        .redirect(reqwest::redirect::Policy::none())
        .no_proxy()
        .timeout(REQUEST_TIMEOUT)
        .build()
        .unwrap()
}

/// Returns an HTTP/2 client with prior knowledge.
pub(crate) fn http2() -> reqwest::Client {
    let client = reqwest::Client::builder().http2_prior_knowledge();
    client.no_proxy().timeout(REQUEST_TIMEOUT).build().unwrap()
}

/// Returns the entry of `service` in `/v1/upstreams`.
pub(crate) async fn upstream(
    gateway: &Running<Config>,
    service: &str,
) -> api::gateway::UpstreamView {
    let url = format!("{}/v1/upstreams", gateway.url);
    let text = http().get(url).send().await.unwrap().text().await.unwrap();
    let list: api::gateway::UpstreamList = serde_json::from_str(&text).unwrap();
    list.upstreams.into_iter().find(|upstream| upstream.service == service).unwrap()
}

/// Parses the problem document of a response.
pub(crate) async fn problem(response: reqwest::Response) -> api::problem::ProblemDetails {
    assert_eq!(response.headers()["content-type"], "application/problem+json");
    let text = response.text().await.unwrap();
    serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}"))
}
