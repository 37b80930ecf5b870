//! Test support: a running gateway, recording upstreams and a raw TCP client.

pub(crate) mod backend;
pub(crate) mod proxy;
pub(crate) mod raw;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::{Rc, Weak};
use std::time::Duration;

use chassis::clock::Clock;
use chassis::testing::{Options, Running};
use gateway::{Config, Endpoints};
use testkit::VirtualTime;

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
    start(config).await
}

/// Starts a gateway with `config`.
pub(crate) async fn start(config: Config) -> Running<Config> {
    start_with(config, Options::of::<Config>()).await
}

/// Starts a gateway on [`VirtualTime`], so that a stalled machine makes none of its timeouts expire.
pub(crate) async fn start_with(config: Config, mut options: Options) -> Running<Config> {
    options.clock = virtual_clock();
    chassis::testing::start_with(config, options, gateway::start).await.expect("the gateway starts")
}

/// Enables virtual time, and returns the clock that follows it. The gateways of a test share one,
/// because a manual clock starts at real time, which virtual time soon falls behind.
fn virtual_clock() -> Clock {
    thread_local! {
        static CLOCK: RefCell<Weak<Clock>> = const { RefCell::new(Weak::new()) };
    }
    if let Some(clock) = CLOCK.with_borrow(Weak::upgrade) {
        return Clock::clone(&clock);
    }
    let clock = Clock::manual(Clock::system().unix_ms());
    let observed = Rc::new(clock.clone());
    CLOCK.set(Rc::downgrade(&observed));
    VirtualTime::observe(move |step| observed.advance(step));
    clock.advance(tokio::time::Instant::now().into_std() - clock.now());
    clock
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

/// Parses the complete lines of an access log, to which the gateway may be appending.
pub(crate) fn access_log(file: &Path) -> Vec<serde_json::Value> {
    let text = std::fs::read_to_string(file).unwrap();
    let lines = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
    lines.map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Replaces a file atomically, so that the gateway never reloads a part of it.
pub(crate) fn replace_file(file: &Path, text: &str) {
    let temporary = file.with_extension("new");
    std::fs::write(&temporary, text).unwrap();
    std::fs::rename(temporary, file).unwrap();
}

/// Parses the problem document of a response.
pub(crate) async fn problem(response: reqwest::Response) -> api::problem::ProblemDetails {
    assert_eq!(response.headers()["content-type"], "application/problem+json");
    let text = response.text().await.unwrap();
    serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}"))
}
