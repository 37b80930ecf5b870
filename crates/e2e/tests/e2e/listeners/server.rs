//! A service with the listener under test, and its logs and metrics.

use std::net::{Ipv4Addr, SocketAddr};

use serde_json::Value;
use testkit::{eventually, free_port};

use super::protocols::Protocol;
use crate::node::{Node, REQUEST_TIMEOUT};
use crate::security::Tokens;

/// The timeouts that a check does not set, in seconds. They never expire, even on a slow machine.
const LONG_TIMEOUTS: [&str; 5] = [
    "limits.header_timeout_seconds",
    "limits.body_timeout_seconds",
    "limits.idle_timeout_seconds",
    "limits.tcp_user_timeout_seconds",
    "drain.timeout_seconds",
];

pub(super) struct Server {
    pub(super) protocol: &'static Protocol,
    pub(super) node: Node,
    pub(super) address: SocketAddr,
    /// The URL of a listener for probes and metrics, so that they take no slot of the one under test.
    monitoring_url: String,
    /// The token for the metrics of a service with authentication.
    monitoring_token: Option<String>,
}

impl Server {
    /// Starts the service with further `settings`, each of the form `table.key = value`.
    pub(super) async fn start(protocol: &'static Protocol, settings: &[&str]) -> Self {
        let mut node = Node::prepared(protocol.service, "");
        let monitoring_url = format!("http://127.0.0.1:{}", free_port());
        let mut lines = vec![format!("metrics_listen = [{monitoring_url:?}]")];
        lines.push("log.format = 'json'".to_owned());
        let address = match protocol.listener {
            "listen" => SocketAddr::from((Ipv4Addr::LOCALHOST, node.port())),
            "peer_listen" => node.peer_url().trim_start_matches("http://").parse().unwrap(),
            key => {
                let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
                lines.push(format!("{key} = ['{address}']"));
                address
            }
        };
        for key in LONG_TIMEOUTS {
            if !settings.iter().any(|setting| setting.starts_with(key)) {
                lines.push(format!("{key} = 600"));
            }
        }
        lines.extend(settings.iter().map(ToString::to_string));
        node.set_settings(lines.join("\n"));
        node.spawn();
        let server = Self { protocol, node, address, monitoring_url, monitoring_token: None };
        eventually("the service is ready", async || server.monitor("/readyz").await).await;
        server
    }

    /// Like [`Self::start`], for a service that requires one of `tokens`. It adds a token of its own.
    pub(super) async fn start_with_tokens(
        protocol: &'static Protocol,
        tokens: &Tokens,
        settings: &[&str],
    ) -> Self {
        let monitoring_token = tokens.make(&["monitoring", "--role", "read"]).await;
        let tokens_file = format!("auth.tokens_file = {:?}", tokens.file());
        let server = Self::start(protocol, &[settings, &[&tokens_file]].concat()).await;
        Self { monitoring_token: Some(monitoring_token), ..server }
    }

    async fn monitor(&self, path: &str) -> reqwest::Result<String> {
        let request = self.node.client().get(format!("{}{path}", self.monitoring_url));
        // A pooled connection would hold the only slot in a check that lowers the limits.
        let mut request = request.header("connection", "close");
        if let Some(token) = &self.monitoring_token {
            request = request.bearer_auth(token);
        }
        request.timeout(REQUEST_TIMEOUT).send().await?.error_for_status()?.text().await
    }

    /// Returns the listener's series of a metric, with `more_labels`. A missing series counts as 0.
    async fn metric(&self, name: &str, more_labels: &str) -> u64 {
        let metrics = eventually("the metrics are read", async || self.monitor("/metrics").await);
        let series = format!("{name}{{listener={:?}{more_labels}}} ", self.protocol.listener);
        let metrics = metrics.await;
        let value = metrics.lines().find_map(|line| line.strip_prefix(&series));
        value.map_or(0, |value| value.parse::<f64>().unwrap() as u64)
    }

    pub(super) async fn open_connections(&self) -> u64 {
        self.metric("listener_connections", "").await
    }

    pub(super) async fn times_limit_was_reached(&self) -> u64 {
        self.metric("listener_limit_reached_total", "").await
    }

    pub(super) async fn closed_connections(&self, reason: &str) -> u64 {
        self.metric("listener_closed_connections_total", &format!(",reason={reason:?}")).await
    }

    pub(super) async fn wait_for_open(&self, count: u64) {
        let condition = format!("{count} connections are open");
        eventually(&condition, async || self.open_connections().await == count).await;
    }

    /// Waits until exactly `count` connections were closed for `reason`.
    pub(super) async fn wait_for_closed(&self, reason: &str, count: u64) {
        let condition = format!("{count} connections were closed for `{reason}`");
        eventually(&condition, async || match self.closed_connections(reason).await {
            closed if closed == count => Ok(()),
            closed => Err(closed),
        })
        .await;
    }

    /// Like [`Self::wait_for_closed`], and also waits for a warning that names a client.
    pub(super) async fn wait_for_report(&self, reason: &str, count: u64) {
        self.wait_for_closed(reason, count).await;
        let names_client = |warning: &Value| {
            warning["peer"].as_str().is_some_and(|peer| peer.starts_with("127.0.0.1:"))
        };
        let condition = format!("a warning reports `{reason}`");
        eventually(&condition, async || self.warnings_for(reason).iter().any(names_client)).await;
    }

    /// Returns the warnings about the listener.
    pub(super) fn warnings(&self) -> Vec<Value> {
        let log = self.node.log();
        let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        lines
            .filter(|line| line["level"] == "WARN" && line["listener"] == self.protocol.listener)
            .collect()
    }

    pub(super) fn warnings_for(&self, reason: &str) -> Vec<Value> {
        let mut warnings = self.warnings();
        warnings.retain(|warning| warning["reason"] == reason);
        warnings
    }
}
