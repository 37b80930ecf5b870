//! The startup banner.

use std::fmt::Write as _;
use std::net::SocketAddr;

use super::healthcheck::reachable;
use crate::VERSION;
use crate::config::{Base, LogFormat};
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
    let (service, has_tokens) = (context.config.service, context.config.auth.is_on());
    let listen = context.listen;
    let mut text = format!("quartet-{service} {VERSION}, node {}\n", context.node);
    let mut line = |name: &str, value: &str| {
        let _ = writeln!(text, "  {name:<8} {value}");
    };
    let scheme = if base.tls.is_on() { "https" } else { "http" };
    line("listen", &format!("{scheme}://{listen}"));
    if server.has_peer_listener {
        let scheme = if base.peer_tls.is_on() { "https" } else { "http" };
        line("peers", &format!("{scheme}://{}", context.peer_listen));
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
    for address in unauthenticated(base, has_tokens, server.has_peer_listener) {
        line(
            "WARNING",
            &format!("{address} has no authentication: any client can read and change all data"),
        );
    }
    text
}

/// Returns the listeners that other machines can reach without authentication.
fn unauthenticated(base: &Base, has_tokens: bool, has_peers: bool) -> Vec<SocketAddr> {
    let public = (!has_tokens).then_some(base.listen);
    let peer = (has_peers && !base.peer_tls.is_on()).then_some(base.peer_listen);
    public.into_iter().chain(peer).filter(|address| !address.ip().is_loopback()).collect()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_lists_only_exposed_unauthenticated_listeners() {
        let mut base = Base { insecure: true, ..Base::new("broker", 7070, 7071) };
        assert_eq!(unauthenticated(&base, false, true), []);
        base.peer_listen = "0.0.0.0:7071".parse().unwrap();
        assert_eq!(unauthenticated(&base, false, true), [base.peer_listen]);
        base.listen = "0.0.0.0:7070".parse().unwrap();
        assert_eq!(unauthenticated(&base, false, true), [base.listen, base.peer_listen]);
        assert_eq!(unauthenticated(&base, true, true), [base.peer_listen]);
        assert_eq!(unauthenticated(&base, true, false), []);
        base.peer_tls.certificate_file = "node.pem".into();
        assert_eq!(unauthenticated(&base, true, true), []);
    }
}
