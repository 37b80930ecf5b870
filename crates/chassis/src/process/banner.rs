//! The startup banner.

use std::fmt::Write as _;

use super::healthcheck::reachable;
use crate::VERSION;
use crate::config::{Endpoint, Listener, LogFormat, Purpose, ServiceInfo};
use crate::context::Context;
use crate::server::Server;

/// Announces that the node is ready: with a banner for text logs, or with one event for JSON logs.
pub(super) fn announce(server: &Server, tracing: &str) {
    let ready_message = server.context.config.ready_message;
    if !ready_message.is_empty() {
        tracing::info!("{ready_message}");
    }
    if server.context.config.base.log.format == LogFormat::Text {
        telemetry::note!("{}", banner(server, tracing).trim_end());
        return;
    }
    let Context { node, listen, peer_listen, config, .. } = &server.context;
    let data_dir = config.base.data_dir.display();
    tracing::info!(node, %listen, %peer_listen, %data_dir, tracing, "ready");
}

/// Formats the addresses, the data directory, the trace exporter and an example request.
fn banner(server: &Server, tracing: &str) -> String {
    let context = &server.context;
    let base = &context.config.base;
    let service = context.config.service;
    let has_tokens = context.config.auth.is_on();
    let api = ServiceInfo::api_endpoint(&context.listeners().endpoints);
    let listen = api.address;
    let scheme = api.scheme();
    let mut text = format!("quartet-{service} {VERSION}, node {}\n", context.node);
    let mut line = |name: &str, value: &str| {
        let _ = writeln!(text, "  {name:<8} {value}");
    };
    let is_used =
        |endpoint: &&Endpoint| server.has_peer_listener || endpoint.purpose != Purpose::Peers;
    let endpoints = context.listeners().endpoints.iter().filter(is_used);
    for endpoint in endpoints.clone() {
        let name = match endpoint.purpose {
            Purpose::Clients => "listen",
            Purpose::Peers => "peers",
            Purpose::Named(Listener::METRICS) => "metrics",
            Purpose::Named(Listener::ADMIN) => "admin",
            Purpose::Named(name) | Purpose::Raw(name) => {
                name.strip_suffix(".listen").unwrap_or(name)
            }
        };
        line(name, &format!("{}://{}", endpoint.scheme(), endpoint.address));
    }
    line("data", &base.data_dir.display().to_string());
    let address = reachable(listen).to_string();
    line("docs", &format!("{scheme}://{address}/docs"));
    if let Some((_, value)) = tracing.split_once(": ") {
        line("tracing", value);
    }
    // curl takes an address without a scheme for plain HTTP.
    let address = if scheme == "https" { format!("https://{address}") } else { address };
    let token = if has_tokens { "-H \"Authorization: Bearer $QUARTET_TOKEN\" " } else { "" };
    line("try", &format!("curl {token}{}", example(service, &address)));
    for Endpoint { address, .. } in endpoints.filter(|endpoint| endpoint.is_exposed) {
        line(
            "WARNING",
            &format!("{address} has no authentication: any client can read and change all data"),
        );
    }
    text
}

fn example(service: &str, listen: &str) -> String {
    match service {
        "coordinator" | "replica" => format!("-X PUT {listen}/v1/kv/color -d blue"),
        "broker" => format!("-X PUT {listen}/v1/topics/orders"),
        "gateway" => {
            format!("{listen}/v1/rpc -d '{{\"id\":\"1\",\"method\":\"echo\",\"data\":\"hello\"}}'")
        }
        _ => format!("{listen}/readyz?verbose"),
    }
}
