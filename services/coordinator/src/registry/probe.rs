//! Converts the HTTP, TCP or gRPC check of a native registration into the definition of a probe.

use std::collections::BTreeMap;

use api::coordinator::latest::RegisterRequest;
use http::Uri;
use http::uri::Authority;

use crate::store::consul::{Endpoint, HttpRequest, ProbeDefinition, TlsOptions};

const DEFAULT_INTERVAL_SECONDS: u64 = 10;
/// The timeout of a probe, unless its interval is shorter.
const TIMEOUT_SECONDS: u64 = 5;
/// A single failure may be transient.
const FAILURES_UNTIL_FAILING: u32 = 2;

/// Returns `None` if the instance is not probed. The error names the invalid field.
pub(crate) fn probe_definition(
    request: &RegisterRequest,
) -> Result<Option<ProbeDefinition>, String> {
    let Some(check) = &request.check else { return Ok(None) };
    let endpoint = match (&check.http, &check.tcp, &check.grpc) {
        (Some(http), ..) => Endpoint::Http(HttpRequest {
            url: url(request, http).map_err(|reason| format!("check.http: {reason}"))?,
            method: "GET".to_owned(),
            headers: BTreeMap::new(),
            body: String::new(),
            follows_redirects: false,
        }),
        (_, Some(tcp), _) => Endpoint::Tcp {
            address: address(request, tcp).map_err(|reason| format!("check.tcp: {reason}"))?,
            uses_tls: false,
        },
        (_, _, Some(grpc)) => {
            let (target, service) = grpc.split_once('/').unwrap_or((grpc, ""));
            let address =
                address(request, target).map_err(|reason| format!("check.grpc: {reason}"))?;
            Endpoint::Grpc { address, service: service.to_owned(), uses_tls: check.grpc_tls }
        }
        (None, None, None) => return Ok(None),
    };
    // A client that writes the key directly can store any interval.
    let interval = check.interval_seconds.unwrap_or(DEFAULT_INTERVAL_SECONDS).clamp(1, 3600);
    Ok(Some(ProbeDefinition {
        endpoint,
        tls: TlsOptions { skips_verification: check.tls_skip_verify, ..TlsOptions::default() },
        interval_ms: interval * 1000,
        timeout_ms: interval.min(TIMEOUT_SECONDS) * 1000,
        successes_before_passing: 1,
        failures_before_warning: 0,
        failures_before_critical: FAILURES_UNTIL_FAILING,
    }))
}

fn host(RegisterRequest { address, .. }: &RegisterRequest) -> String {
    let is_bare_ipv6 = address.contains(':') && !address.starts_with('[');
    if is_bare_ipv6 { format!("[{address}]") } else { address.clone() }
}

/// `http` is a path on the instance or a complete URL.
fn url(request: &RegisterRequest, http: &str) -> Result<String, String> {
    let url = if http.starts_with('/') {
        format!("http://{}:{}{http}", host(request), request.port)
    } else {
        http.to_owned()
    };
    let is_valid = url.parse().is_ok_and(|uri: Uri| {
        matches!(uri.scheme_str(), Some("http" | "https"))
            && uri.host().is_some_and(|host| !host.is_empty())
    });
    let invalid =
        || format!("`{http}` must be a path such as /health, or an http:// or https:// URL");
    if is_valid { Ok(url) } else { Err(invalid()) }
}

/// `target` is `HOST:PORT`, `:PORT` or empty.
fn address(request: &RegisterRequest, target: &str) -> Result<String, String> {
    let address = match target {
        "" => format!("{}:{}", host(request), request.port),
        _ if target.starts_with(':') => format!("{}{target}", host(request)),
        _ => target.to_owned(),
    };
    let port = address.parse::<Authority>().ok().and_then(|authority| authority.port_u16());
    let has_port = port.is_some_and(|port| port > 0);
    let invalid = || format!("`{target}` must be HOST:PORT, :PORT, or empty for the instance");
    if has_port && !address.contains('@') { Ok(address) } else { Err(invalid()) }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn definition(address: &str, check: &Value) -> Result<ProbeDefinition, String> {
        let request = json!({"address": address, "port": 80, "check": check});
        probe_definition(&serde_json::from_value(request).unwrap()).map(Option::unwrap)
    }

    #[test]
    fn target_defaults_to_instance() {
        for (address, check, expected) in [
            ("10.0.0.1", json!({"http": "/health"}), "http://10.0.0.1:80/health"),
            ("::1", json!({"http": "/"}), "http://[::1]:80/"),
            ("x", json!({"http": "https://other:81/h"}), "https://other:81/h"),
            ("::1", json!({"tcp": ""}), "[::1]:80"),
            ("x", json!({"tcp": ":81"}), "x:81"),
            ("x", json!({"grpc": "/shop.Cart"}), "x:80 shop.Cart"),
            ("x", json!({"grpc": "other:81"}), "other:81 "),
        ] {
            let target = match definition(address, &check).unwrap().endpoint {
                Endpoint::Http(request) => request.url,
                Endpoint::Tcp { address, .. } => address,
                Endpoint::Grpc { address, service, .. } => format!("{address} {service}"),
            };
            assert_eq!(target, expected);
        }
    }

    #[test]
    fn invalid_target_is_rejected_with_its_field() {
        let urls = ["", "health", "ftp://x/", "http://", "http:// x"].map(|url| ("http", url));
        let addresses = [("tcp", "host"), ("tcp", "host:0"), ("grpc", "http://host:1")];
        for (field, target) in urls.into_iter().chain(addresses) {
            let error = definition("10.0.0.1", &json!({field: target})).unwrap_err();
            assert!(error.starts_with(&format!("check.{field}:")), "{error}");
        }
    }

    #[test]
    fn directly_written_interval_is_clamped() {
        for (written, seconds) in [(0, 1), (7, 7), (u64::MAX, 3600)] {
            let check = json!({"http": "/h", "interval_seconds": written});
            assert_eq!(definition("h", &check).unwrap().interval_ms, seconds * 1000);
        }
    }
}
