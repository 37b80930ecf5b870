//! Validates the definition of a check that the agent API registers.

use std::net::IpAddr;
use std::time::Duration;

use axum::http::uri::Authority;
use axum::http::{HeaderName, HeaderValue, Method, Uri};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chassis::problem::Problem;
use percent_encoding::percent_decode_str;
use url::Url;

use super::error::{bad_request, not_implemented};
use super::fields::Fields;
use crate::consul::duration::millis;
use crate::store::consul::{
    Check, CheckKind, Endpoint, Health, HttpRequest, ProbeDefinition, SERF_HEALTH, TlsOptions,
};

const MAX_ID_BYTES: usize = 1024;
const MAX_OUTPUT_BYTES: usize = 4096;
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
const MIN_DEREGISTER_AFTER: Duration = Duration::from_secs(60);

/// These would run a command for any client that may register a check.
const SCRIPT_FIELDS: [&str; 5] = ["Args", "ScriptArgs", "Script", "Shell", "DockerContainerID"];
const UNSUPPORTED_FIELDS: [&str; 5] = ["AliasNode", "AliasService", "H2PING", "UDP", "OSService"];

/// `remote_client` is the address of a client on another host. It replaces `localhost` in the
/// target, by which the client means its own host, as it would with an agent there.
pub(super) fn parse(
    fields: Fields<'_>,
    id: String,
    name: String,
    remote_client: Option<IpAddr>,
) -> Result<Check, Problem> {
    validate_id("check ID", &id)?;
    if id == SERF_HEALTH {
        return Err(bad_request(format!("the check ID {SERF_HEALTH} is reserved; choose another")));
    }
    let status = match fields.text("Status")?.as_str() {
        "" => Health::Critical,
        status => parse_status(status)?,
    };
    let deregister_after = fields.duration("DeregisterCriticalServiceAfter")?;
    Ok(Check {
        notes: fields.text("Notes")?,
        deregister_after_ms: match deregister_after {
            Duration::ZERO => 0,
            after => millis(after.max(MIN_DEREGISTER_AFTER)),
        },
        ..Check::new(id, name, status, kind(fields, remote_client)?)
    })
}

pub(super) fn parse_status(text: &str) -> Result<Health, Problem> {
    let invalid = || format!("Invalid check status: '{text}'; use passing, warning or critical");
    Health::parse(text).ok_or_else(|| bad_request(invalid()))
}

pub(super) fn validate_id(kind: &str, id: &str) -> Result<(), Problem> {
    if (1..=MAX_ID_BYTES).contains(&id.len()) && !id.contains(char::is_control) {
        return Ok(());
    }
    Err(bad_request(format!(
        "the {kind} must have 1 to {MAX_ID_BYTES} bytes and no control characters"
    )))
}

pub(super) fn truncate_output(output: &str) -> String {
    if output.len() <= MAX_OUTPUT_BYTES {
        return output.to_owned();
    }
    let kept = &output[..output.floor_char_boundary(MAX_OUTPUT_BYTES)];
    format!("{kept} ... (captured {} of {} bytes)", kept.len(), output.len())
}

/// Fails for a check that runs a command.
pub(super) fn reject_scripts(fields: Fields<'_>) -> Result<(), Problem> {
    if SCRIPT_FIELDS.iter().any(|name| fields.is_set(name)) {
        Err(bad_request(
            "Scripts are disabled: Quartet does not run script or Docker checks; use an HTTP, TCP, \
             GRPC or TTL check",
        ))
    } else {
        Ok(())
    }
}

fn invalid(reason: &str) -> Problem {
    bad_request(format!("Invalid check: {reason}"))
}

fn kind(fields: Fields<'_>, remote_client: Option<IpAddr>) -> Result<CheckKind, Problem> {
    reject_scripts(fields)?;
    if let Some(name) = UNSUPPORTED_FIELDS.iter().find(|name| fields.is_set(name)) {
        return Err(not_implemented(format_args!("a check with `{name}`")));
    }
    let ttl = fields.duration("TTL")?;
    let interval = fields.duration("Interval")?;
    let http = fields.text("HTTP")?;
    let tcp = fields.text("TCP")?;
    let grpc = fields.text("GRPC")?;
    let endpoint = match (http.trim(), tcp.trim(), grpc.trim()) {
        ("", "", "") if ttl.is_zero() => return Err(invalid("TTL must be > 0 for TTL checks")),
        ("", "", "") => return Ok(CheckKind::Ttl { ttl_ms: millis(ttl) }),
        _ if !ttl.is_zero() => return Err(invalid("Interval and TTL cannot both be specified")),
        _ if interval.is_zero() => {
            return Err(invalid("Interval must be > 0 for HTTP, TCP or GRPC checks"));
        }
        (url, "", "") => Endpoint::Http(http_request(fields, url, remote_client)?),
        ("", tcp, "") => Endpoint::Tcp {
            address: address(tcp, remote_client)?,
            uses_tls: fields.boolean("TCPUseTLS")?,
        },
        ("", "", grpc) => {
            let (target, service) = grpc.split_once('/').unwrap_or((grpc, ""));
            let address = address(target, remote_client)?;
            let uses_tls = fields.boolean("GRPCUseTLS")?;
            Endpoint::Grpc { address, service: service.to_owned(), uses_tls }
        }
        _ => return Err(invalid("only one of HTTP, TCP and GRPC may be set")),
    };
    let timeout = Some(fields.duration("Timeout")?).filter(|timeout| !timeout.is_zero());
    Ok(CheckKind::Probe(Box::new(ProbeDefinition {
        endpoint,
        tls: TlsOptions {
            skips_verification: fields.boolean("TLSSkipVerify")?,
            server_name: fields.text("TLSServerName")?,
        },
        interval_ms: millis(interval),
        timeout_ms: millis(timeout.unwrap_or(DEFAULT_TIMEOUT)),
        successes_before_passing: fields.small_number("SuccessBeforePassing")?.into(),
        failures_before_warning: fields.small_number("FailuresBeforeWarning")?.into(),
        failures_before_critical: fields.small_number("FailuresBeforeCritical")?.into(),
    })))
}

fn http_request(
    fields: Fields<'_>,
    text: &str,
    remote_client: Option<IpAddr>,
) -> Result<HttpRequest, Problem> {
    let invalid_url = || invalid("HTTP must be an http:// or https:// URL");
    let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    let mut url = url.ok_or_else(invalid_url)?;
    let mut headers = fields.headers("Header")?;
    if let Some(client) = remote_client
        && is_localhost(url.host_str().unwrap_or_default())
    {
        url.set_ip_host(client).map_err(|()| invalid_url())?;
    }
    // The output of the check quotes its URL.
    if !url.username().is_empty() || url.password().is_some() {
        let pair = format!("{}:{}", url.username(), url.password().unwrap_or_default());
        let basic = STANDARD.encode(percent_decode_str(&pair).collect::<Vec<_>>());
        headers.insert("Authorization".to_owned(), vec![format!("Basic {basic}")]);
        url.set_username("").and_then(|()| url.set_password(None)).map_err(|()| invalid_url())?;
    }
    url.as_str().parse::<Uri>().map_err(|_| invalid_url())?;
    let is_valid = |(name, values): (&String, &Vec<String>)| {
        HeaderName::try_from(name).is_ok()
            && values.iter().all(|value| HeaderValue::from_bytes(value.as_bytes()).is_ok())
    };
    if !headers.iter().all(is_valid) {
        return Err(invalid("Header has a name or value that HTTP does not allow"));
    }
    let mut method = fields.text("Method")?.to_ascii_uppercase();
    if method.is_empty() {
        method = "GET".to_owned();
    }
    if !method.parse().is_ok_and(|method: Method| method != Method::CONNECT) {
        return Err(invalid("Method must be an HTTP method such as GET"));
    }
    let follows_redirects = !fields.boolean("DisableRedirects")?;
    Ok(HttpRequest {
        url: url.into(),
        method,
        headers,
        body: fields.text("Body")?,
        follows_redirects,
    })
}

/// Parses `HOST:PORT`. An empty host is `localhost`, as in Go.
fn address(text: &str, remote_client: Option<IpAddr>) -> Result<String, Problem> {
    let full = if text.starts_with(':') { format!("localhost{text}") } else { text.to_owned() };
    let authority = if full.contains('@') { None } else { full.parse::<Authority>().ok() };
    let parts =
        authority.as_ref().and_then(|authority| Some((authority.host(), authority.port_u16()?)));
    let (host, port) = parts.ok_or_else(|| invalid(&format!("{text:?} must be HOST:PORT")))?;
    Ok(match remote_client {
        Some(client) if is_localhost(host) => std::net::SocketAddr::new(client, port).to_string(),
        _ => full,
    })
}

fn is_localhost(host: &str) -> bool {
    let address = host.trim_matches(['[', ']']).parse();
    host.eq_ignore_ascii_case("localhost")
        || address.is_ok_and(|address: IpAddr| address.is_loopback() || address.is_unspecified())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn target(check: &Value, client: Option<&str>) -> String {
        let client = client.map(|address| address.parse().unwrap());
        let Ok(CheckKind::Probe(probe)) = kind(Fields::of(check).unwrap(), client) else {
            panic!("{check}")
        };
        match probe.endpoint {
            Endpoint::Http(request) => format!("{} {:?}", request.url, request.headers),
            Endpoint::Tcp { address, .. } | Endpoint::Grpc { address, .. } => address,
        }
    }

    #[test]
    fn localhost_means_host_of_remote_client() {
        for (field, given, client, expected) in [
            ("http", "http://localhost:81/h", Some("192.0.2.1"), "http://192.0.2.1:81/h {}"),
            ("http", "http://localhost:81/h", None, "http://localhost:81/h {}"),
            ("http", "http://other/", Some("192.0.2.1"), "http://other/ {}"),
            ("tcp", ":81", Some("2001:db8::1"), "[2001:db8::1]:81"),
            ("grpc", "127.0.0.1:81/shop", Some("192.0.2.1"), "192.0.2.1:81"),
        ] {
            assert_eq!(target(&json!({field: given, "interval": "1s"}), client), expected);
        }
    }

    #[test]
    fn credentials_move_from_url_to_header() {
        let check = json!({"HTTP": "https://u:p%40@h/", "Interval": "1s"});
        assert_eq!(target(&check, None), r#"https://h/ {"Authorization": ["Basic dTpwQA=="]}"#);
    }
}
