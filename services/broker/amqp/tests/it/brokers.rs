//! A single broker in the test's process, with its own data directory.

use std::net::SocketAddr;

use broker::Config;
use broker_testkit::cluster_node::start_broker;
use chassis::clock::Clock;
use chassis::testing::{Options, Running, token_entry};
use reqwest::{Method, RequestBuilder, Response};
use serde_json::{Value, json};
use tempfile::TempDir;
use testkit::{eventually, free_address};

use crate::client::{Client, Handshake};

/// A token with all roles. Each token is also its own name.
pub(crate) const ADMIN: &str = "admin";

pub(crate) struct Broker {
    pub(crate) running: Running<Config>,
    pub(crate) address: SocketAddr,
    _directory: TempDir,
}

/// The differences from the default broker.
#[derive(Default)]
pub(crate) struct Setup {
    /// Tokens besides [`ADMIN`], each with its settings. Without any, there is no authentication.
    pub(crate) tokens: &'static [(&'static str, &'static str)],
    /// Further settings, as a document with the sections of the file.
    pub(crate) settings: Value,
    /// Replaces the default memory budget.
    pub(crate) max_buffered_bytes: Option<u64>,
    /// Replaces the default `broker.max_message_bytes`.
    pub(crate) max_message_bytes: Option<u64>,
    /// Replaces the system's clock.
    pub(crate) clock: Option<Clock>,
}

impl Broker {
    pub(crate) async fn start() -> Self {
        Self::start_with(Setup::default()).await
    }

    pub(crate) async fn start_with(setup: Setup) -> Self {
        let mut config = Config::default();
        config.base.node = "broker-1".to_owned();
        config.base.listen = free_address();
        config.base.peer_listen = free_address();
        if let Some(bytes) = setup.max_message_bytes {
            config.broker.max_message_bytes = bytes;
        }
        let address = free_address();
        let directory = tempfile::tempdir().unwrap();
        config.base.data_dir = directory.path().join("data");
        if !setup.tokens.is_empty() {
            let mut tokens = token_entry(ADMIN, "roles = ['admin']");
            tokens.extend(setup.tokens.iter().map(|(name, settings)| token_entry(name, settings)));
            let file = directory.path().join("tokens.toml");
            std::fs::write(&file, tokens).unwrap();
            config.auth.tokens_file = file.to_str().unwrap().to_owned();
        }
        let mut settings = setup.settings;
        settings["amqp"]["listen"] = json!([address.to_string()]);
        // A busy machine can stall a broker.
        if settings["amqp"]["stall_timeout_seconds"].is_null() {
            settings["amqp"]["stall_timeout_seconds"] = json!(3_600);
        }
        let mut options = Options::of::<Config>();
        options.use_configured_addresses = true;
        if let Some(bytes) = setup.max_buffered_bytes {
            options.extensions.limits.max_buffered_bytes = bytes;
        }
        if let Some(clock) = setup.clock {
            options.clock = clock;
        }
        options.extensions = options.extensions.with_service(&settings);
        let running = start_broker(config, options).await.unwrap();
        let broker = Self { running, address, _directory: directory };
        eventually("the broker is ready", async || {
            broker.fetch("/readyz").await.error_for_status()
        })
        .await;
        broker
    }

    /// Connects as [`ADMIN`], and opens channel 1.
    pub(crate) async fn connect(&self) -> Client {
        self.connect_as(ADMIN).await
    }

    pub(crate) async fn connect_as(&self, token: &str) -> Client {
        Client::connect(self.address, Handshake { token, ..Handshake::default() }).await.unwrap()
    }

    pub(crate) fn request(&self, method: Method, path: &str) -> RequestBuilder {
        let url = format!("{}{path}", self.running.url);
        reqwest::Client::new().request(method, url).bearer_auth(ADMIN)
    }

    pub(crate) async fn get(&self, path: &str) -> Value {
        self.fetch(path).await.json().await.unwrap()
    }

    async fn fetch(&self, path: &str) -> Response {
        self.request(Method::GET, path).send().await.unwrap()
    }

    /// Returns the value of a series, or 0 if it does not exist.
    pub(crate) async fn metric(&self, series: &str) -> f64 {
        let response = self.request(Method::GET, "/metrics").send().await.unwrap();
        let text = response.text().await.unwrap();
        let value = text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
        value.map_or(0.0, |value| value.parse().unwrap())
    }
}
