//! Webhook client: sends one POST to a user-supplied URL, without redirects or retries.
//!
//! The caller decides when to send and how to interpret the response.
//!
//! **Invariant:** no connection is made to an address that the [`AddressPolicy`] forbids.
//!
//! **Invariant:** nothing is sent over `https` before the endpoint's certificate has been verified.

pub mod sign;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, header};
use resilience::retry::retry_after;
use telemetry::trace::{ActiveSpan, Span, records_keys};
use url::{Host, Url};

pub use crate::ssrf::{AddressPolicy, Forbidden};

use crate::TlsConfig;
use crate::descriptors::Priority;
use crate::span::client_span;
use crate::transport::{
    RequestBody, Transport, TransportConfig, TransportError, find_cause, root_cause,
};

const USER_AGENT: &str = concat!("quartet-webhooks/", env!("CARGO_PKG_VERSION"));
/// Maximum number of response body bytes that are read. The rest is ignored.
const MAX_RESPONSE_BYTES: usize = 64 * 1024;
/// Covers name resolution, the TCP handshake and the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum number of idle connections per endpoint.
const MAX_IDLE_CONNECTIONS: usize = 32;

/// Sends webhook requests. Clones share connections.
#[derive(Clone, Debug)]
pub struct Caller {
    transport: Arc<Transport>,
    address_policy: AddressPolicy,
}

/// A webhook request.
#[derive(Clone, Debug)]
pub struct WebhookRequest {
    pub url: Url,
    pub headers: HeaderMap,
    pub body: Bytes,
    /// Total timeout, from name resolution to the end of the response.
    pub timeout: Duration,
}

/// The response of a webhook endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WebhookResponse {
    pub status: u16,
    /// The value of the `Retry-After` header, if any.
    pub retry_after: Option<Duration>,
    /// The first 64 KiB of the body.
    pub body: Bytes,
}

/// The reason why a webhook request received no response.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The address is forbidden. The request was not sent.
    #[error(transparent)]
    Forbidden(#[from] Forbidden),
    /// The connection failed. The request was not sent.
    #[error("cannot connect to {host}: {reason}")]
    NotReached { host: String, reason: String },
    /// The endpoint's certificate is invalid. The request was not sent.
    #[error("TLS certificate verification failed for {host}: {reason}")]
    Untrusted { host: String, reason: String },
    /// The connection closed before a response arrived.
    #[error("the connection closed before a response arrived")]
    HungUp,
    /// The request timed out.
    #[error("no response within {} ms", .0.as_millis())]
    TimedOut(Duration),
}

impl Caller {
    /// Creates a caller that contacts only the addresses that `address_policy` allows.
    #[must_use]
    pub fn new(address_policy: AddressPolicy, tls_config: TlsConfig) -> Self {
        let transport = Transport::new(TransportConfig {
            address_policy,
            priority: Priority::External,
            tls_config: Arc::new(tls_config),
            connect_timeout: CONNECT_TIMEOUT,
            idle_timeout: IDLE_TIMEOUT,
            max_idle_connections: MAX_IDLE_CONNECTIONS,
        });
        Self { transport: Arc::new(transport), address_policy }
    }

    /// Checks the host of a URL if it is an IP address. A host name is checked when it is resolved.
    ///
    /// # Errors
    ///
    /// Fails if the address is forbidden.
    pub fn check(&self, url: &Url) -> Result<(), Forbidden> {
        let address = match url.host() {
            Some(Host::Ipv4(address)) => IpAddr::V4(address),
            Some(Host::Ipv6(address)) => IpAddr::V6(address),
            _ => return Ok(()),
        };
        if self.address_policy.allows(address) {
            Ok(())
        } else {
            Err(Forbidden { host: address.to_string(), address })
        }
    }

    /// Sends the request once. Within a trace, the call is a client span. The request carries a
    /// trace context only if its headers contain one.
    ///
    /// # Errors
    ///
    /// Fails if no response arrives.
    pub async fn post(&self, request: WebhookRequest) -> Result<WebhookResponse, CallError> {
        self.post_with_rest(request, Vec::new()).await
    }

    /// Like [`Self::post`], with a body that continues with `rest`. This item is internal to Quartet.
    #[doc(hidden)]
    pub async fn post_with_rest(
        &self,
        request: WebhookRequest,
        rest: Vec<Bytes>,
    ) -> Result<WebhookResponse, CallError> {
        // The path of a webhook URL is often its credential.
        let redacted_path = || match request.url.path() {
            path if path == "/" || records_keys() => path.to_owned(),
            _ => "/REDACTED".to_owned(),
        };
        let span = client_span(&Method::POST, &request.url, redacted_path).map(Span::start);
        let timeout = request.timeout;
        let result = tokio::time::timeout(timeout, self.exchange(request, rest)).await;
        let result = result.unwrap_or(Err(CallError::TimedOut(timeout)));
        if let Some(span) = span.filter(ActiveSpan::is_recorded) {
            finish_span(span, &result);
        }
        result
    }

    async fn exchange(
        &self,
        request: WebhookRequest,
        rest: Vec<Bytes>,
    ) -> Result<WebhookResponse, CallError> {
        let WebhookRequest { url, mut headers, body, .. } = request;
        self.check(&url)?;
        let host = url.host_str().unwrap_or_default().to_owned();
        headers.insert(header::USER_AGENT, HeaderValue::from_static(USER_AGENT));
        headers.insert(header::ACCEPT, HeaderValue::from_static("*/*"));
        let body = RequestBody { first: body, rest };
        let response = self.transport.send(Method::POST, url, headers, body).await;
        let mut response = response.map_err(|error| call_error(&error, &self.transport, host))?;
        let status = response.status().as_u16();
        let retry_after = retry_after(response.headers());
        let mut body = Vec::new();
        // The status counts even if the body is incomplete.
        while body.len() < MAX_RESPONSE_BYTES
            && let Ok(Some(chunk)) = response.chunk().await
        {
            body.extend_from_slice(&chunk[..chunk.len().min(MAX_RESPONSE_BYTES - body.len())]);
        }
        Ok(WebhookResponse { status, retry_after, body: body.into() })
    }
}

fn call_error(error: &TransportError, transport: &Transport, host: String) -> CallError {
    if let Some(forbidden) = find_cause::<Forbidden>(error) {
        return forbidden.clone().into();
    }
    match find_cause::<rustls::Error>(error) {
        Some(invalid @ rustls::Error::InvalidCertificate(_)) => {
            let explained =
                transport.setting_names().and_then(|_| transport.certificate_error(error));
            CallError::Untrusted { host, reason: explained.unwrap_or_else(|| invalid.to_string()) }
        }
        _ if error.is_connect() || error.is_invalid_url() => {
            CallError::NotReached { host, reason: root_cause(error) }
        }
        _ => CallError::HungUp,
    }
}

/// Records the result of a call. Redirects are not followed, so every status but a 2xx is a
/// failure.
fn finish_span(mut span: ActiveSpan, result: &Result<WebhookResponse, CallError>) {
    match result {
        Ok(WebhookResponse { status, .. }) => {
            span.set("http.response.status_code", *status);
            if !(200..300).contains(status) {
                let message = format!("the endpoint responded with {status}");
                span.fail_with(status.to_string(), message);
            }
        }
        Err(error) => {
            let error_type = match error {
                CallError::Forbidden(_) => "address_forbidden",
                CallError::NotReached { .. } => "connect_failed",
                CallError::Untrusted { .. } => "certificate_invalid",
                CallError::HungUp => "connection_lost",
                CallError::TimedOut(_) => "timeout",
            };
            span.fail_with(error_type, error);
        }
    }
}

#[allow(deprecated, reason = "keeps the old paths")]
pub use crate::compat::{Answered, Letter, Reach};

#[cfg(test)]
mod tests {
    use super::*;

    fn request(url: &str) -> WebhookRequest {
        WebhookRequest {
            url: url.parse().unwrap(),
            headers: HeaderMap::new(),
            body: Bytes::from_static(b"x"),
            timeout: Duration::from_secs(20),
        }
    }

    #[tokio::test]
    async fn forbidden_address_is_not_contacted_by_ip_or_name() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let caller = Caller::new(AddressPolicy::Public, TlsConfig::default());
        for host in ["127.0.0.1", "localhost", "[::ffff:127.0.0.1]", "2130706433", "0x7f.1"] {
            for scheme in ["http", "https"] {
                let result = caller.post(request(&format!("{scheme}://{host}:{port}/"))).await;
                assert!(matches!(result, Err(CallError::Forbidden(_))), "{host}: {result:?}");
            }
        }
        let accepted = listener.accept();
        let connection = tokio::time::timeout(Duration::from_millis(50), accepted).await;
        assert!(connection.is_err(), "the caller opened a connection");
    }

    #[tokio::test]
    async fn refused_connection_is_distinguished_from_disconnect() {
        let listener = tokio::net::TcpListener::bind(testkit::reserved_address()).await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        let caller = Caller::new(AddressPolicy::Loopback, TlsConfig::default());
        let hang_up = async {
            drop(listener.accept().await.unwrap());
        };
        let (hung_up, ()) = tokio::join!(caller.post(request(&url)), hang_up);
        assert!(matches!(hung_up, Err(CallError::HungUp)), "{hung_up:?}");
        drop(listener);
        let unreached = caller.post(request(&url)).await;
        assert!(matches!(unreached, Err(CallError::NotReached { .. })), "{unreached:?}");
        assert!(unreached.unwrap_err().to_string().contains("refused"));
    }
}
