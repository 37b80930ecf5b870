//! A single coordinator under test, on a free port, with a temporary data directory and a manual
//! clock.

use chassis::clock::Clock;
use chassis::testing::{Options, Running, start_with};
use coordinator::Config;
use reqwest::{Client, Method, RequestBuilder};
use serde_json::Value;
use tempfile::TempDir;
use testkit::eventually;

/// The initial time of the manual clock.
const START_MS: u64 = 1_700_000_000_000;

pub(crate) struct Server {
    running: Option<Running<Config>>,
    pub(crate) clock: Clock,
    config: Config,
    options: Options,
    dir: TempDir,
    http: Client,
}

/// A fully buffered HTTP response.
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) headers: reqwest::header::HeaderMap,
    pub(crate) body: Vec<u8>,
}

impl Response {
    pub(crate) async fn read(response: reqwest::Response) -> Self {
        let status = response.status().as_u16();
        let headers = response.headers().clone();
        Self { status, headers, body: response.bytes().await.unwrap().to_vec() }
    }

    pub(crate) fn text(&self) -> &str {
        str::from_utf8(&self.body).unwrap()
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|_| panic!("no JSON: {:?}", self.body))
    }

    pub(crate) fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }

    /// Asserts that this is a problem document with this status and code.
    #[track_caller]
    pub(crate) fn assert_problem(&self, status: u16, code: &str) {
        assert_eq!(self.status, status, "{}", String::from_utf8_lossy(&self.body));
        assert_eq!(self.header("content-type"), "application/problem+json");
        assert_eq!(self.json()["code"], code, "{}", self.text());
        assert!(self.json()["trace_id"].is_string());
    }
}

impl Server {
    pub(crate) async fn start() -> Self {
        Self::start_with(Config::default()).await
    }

    pub(crate) async fn start_with(config: Config) -> Self {
        Self::start_with_options(config, Options::of::<Config>()).await
    }

    /// Also takes the settings that `Config` has no field for.
    pub(crate) async fn start_with_extensions(config: Config, settings: &Value) -> Self {
        let mut options = Options::of::<Config>();
        options.extensions = options.extensions.with_service(settings);
        Self::start_with_options(config, options).await
    }

    async fn start_with_options(mut config: Config, mut options: Options) -> Self {
        let dir = tempfile::tempdir().unwrap();
        config.base.data_dir = dir.path().to_owned();
        let clock = Clock::manual(START_MS);
        options.clock = clock.clone();
        let running =
            start_with(config.clone(), options.clone(), coordinator::start).await.unwrap();
        Self { running: Some(running), clock, config, options, dir, http: Client::new() }
    }

    /// Stops the server without a drain and starts it again on the same directory.
    pub(crate) async fn restart(&mut self) {
        if let Some(running) = self.running.take() {
            running.abort().await;
        }
        let start = start_with(self.config.clone(), self.options.clone(), coordinator::start);
        self.running = Some(start.await.unwrap());
    }

    /// Stops the server without a drain and starts it on another data directory.
    pub(crate) async fn restart_in(&mut self, data_dir: std::path::PathBuf) {
        self.config.base.data_dir = data_dir;
        self.restart().await;
    }

    /// Stops the server without a drain and starts it with other settings of the kind that `Config`
    /// has no field for.
    pub(crate) async fn restart_with_extensions(&mut self, settings: &Value) {
        self.options.extensions = Options::of::<Config>().extensions.with_service(settings);
        self.restart().await;
    }

    /// Stops the server gracefully, as SIGTERM does.
    pub(crate) async fn drain(&mut self) {
        if let Some(running) = self.running.take() {
            running.stop().await;
        }
    }

    pub(crate) fn dir(&self) -> &std::path::Path {
        self.dir.path()
    }

    pub(crate) fn url(&self, path: &str) -> String {
        format!("{}{path}", self.running.as_ref().unwrap().url)
    }

    /// Returns the URL of a path on the additional listener `name`.
    pub(crate) fn listener_url(&self, name: &'static str, path: &str) -> String {
        let listeners = self.running.as_ref().unwrap().context.listeners();
        format!("http://{}{path}", listeners.addresses(name)[0])
    }

    pub(crate) fn request(&self, method: &str, path: &str) -> RequestBuilder {
        let method = Method::from_bytes(method.as_bytes()).unwrap();
        self.http.request(method, self.url(path))
    }

    pub(crate) async fn send(&self, request: RequestBuilder) -> Response {
        Response::read(request.send().await.unwrap()).await
    }

    pub(crate) async fn call(&self, method: &str, path: &str, body: impl Into<String>) -> Response {
        let body: String = body.into();
        let request = self.request(method, path);
        self.send(if body.is_empty() { request } else { request.body(body) }).await
    }

    pub(crate) async fn get(&self, path: &str) -> Response {
        self.call("GET", path, "").await
    }

    pub(crate) async fn put(&self, path: &str, body: &str) -> Response {
        self.call("PUT", path, body).await
    }

    pub(crate) async fn post(&self, path: &str, body: Value) -> Response {
        self.call("POST", path, body.to_string()).await
    }

    /// Returns the value of a counter or gauge without labels.
    pub(crate) async fn metric(&self, name: &str) -> u64 {
        let metrics = self.get("/metrics").await;
        let mut samples = metrics.text().lines().filter_map(|line| line.split_once(' '));
        let (_, value) = samples.find(|(sample, _)| *sample == name).unwrap();
        value.parse::<f64>().unwrap() as u64
    }

    /// Polls `GET path`, and returns the first response that `matches`.
    pub(crate) async fn until(&self, path: &str, matches: impl Fn(&Response) -> bool) -> Response {
        let check = async || Some(self.get(path).await).filter(&matches);
        eventually(&format!("GET {path} matches"), check).await
    }
}
