//! Calls of endpoints that users name: one POST, no redirects, no second try.
//!
//! When to call, and what an answer means, is the caller's; this says what came of it.
//!
//! **Invariant:** an address that [`Reach`] does not allow is never connected to.
//!
//! **Invariant:** nothing is sent over `https` before the endpoint has proved who it is.

pub mod sign;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, header};
use resilience::retry::retry_after;
use telemetry::trace::{ActiveSpan, Span, records_keys};
use url::{Host, Url};

pub use crate::ssrf::{Forbidden, Reach};

use crate::Trust;
use crate::span::client_span;
use crate::transport::{Transport, TransportConfig, find_cause, root_cause};

/// Who calls.
const AGENT: &str = concat!("quartet-webhooks/", env!("CARGO_PKG_VERSION"));
/// How much of an answer is read; what comes after it is of no interest.
const MAX_ANSWER: usize = 64 * 1024;
/// How long connecting may take, with names and certificates.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Idle connections are closed after this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// Idle connections kept for each endpoint.
const MAX_IDLE: usize = 32;

/// Calls endpoints. Clones share their connections.
#[derive(Clone, Debug)]
pub struct Caller {
    transport: Arc<Transport>,
    reach: Reach,
}

/// What is sent.
#[derive(Clone, Debug)]
pub struct Letter {
    pub url: Url,
    pub headers: HeaderMap,
    pub body: Bytes,
    /// For everything: names, connecting, sending, and the answer.
    pub timeout: Duration,
}

/// What was answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answered {
    pub status: u16,
    /// How long the endpoint asks to be left alone.
    pub retry_after: Option<Duration>,
    /// The beginning of the body.
    pub body: Bytes,
}

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The address must not be called. Nothing was sent.
    #[error(transparent)]
    Forbidden(#[from] Forbidden),
    /// Nobody took the call. Nothing was sent.
    #[error("cannot connect to {host}: {reason}")]
    NotReached { host: String, reason: String },
    /// Somebody took the call and did not prove to be who was called. Nothing was sent.
    #[error("TLS certificate verification failed for {host}: {reason}")]
    Untrusted { host: String, reason: String },
    /// The connection broke before there was an answer.
    #[error("the connection closed before a response arrived")]
    HungUp,
    /// There was no answer in time.
    #[error("no response within {} ms", .0.as_millis())]
    TimedOut(Duration),
}

impl Caller {
    /// Calls these addresses, and on `https` whom these authorities know.
    #[must_use]
    pub fn new(reach: Reach, trust: Trust) -> Self {
        let transport = Transport::new(TransportConfig {
            reach,
            trust: Arc::new(trust),
            connect_timeout: CONNECT_TIMEOUT,
            idle_timeout: IDLE_TIMEOUT,
            max_idle_connections: MAX_IDLE,
        });
        Self { transport: Arc::new(transport), reach }
    }

    /// Whether an address that a URL spells out may be called. Names are only known when called.
    ///
    /// # Errors
    ///
    /// When it may not.
    pub fn check(&self, url: &Url) -> Result<(), Forbidden> {
        let address = match url.host() {
            Some(Host::Ipv4(address)) => IpAddr::V4(address),
            Some(Host::Ipv6(address)) => IpAddr::V6(address),
            _ => return Ok(()),
        };
        match self.reach.allows(address) {
            true => Ok(()),
            false => Err(Forbidden { host: address.to_string(), address }),
        }
    }

    /// Sends the request once. Within a trace, the call is a client span. The request carries a trace
    /// context only if its headers contain one.
    ///
    /// # Errors
    ///
    /// When no response arrives.
    pub async fn post(&self, letter: Letter) -> Result<Answered, CallError> {
        // The path of a webhook URL is often its credential.
        let shown_path = || match letter.url.path() {
            path if path == "/" || records_keys() => path.to_owned(),
            _ => "/REDACTED".to_owned(),
        };
        let span = client_span(&Method::POST, &letter.url, shown_path).map(Span::start);
        let timeout = letter.timeout;
        let result = tokio::time::timeout(timeout, self.exchange(letter)).await;
        let result = result.unwrap_or(Err(CallError::TimedOut(timeout)));
        if let Some(span) = span.filter(ActiveSpan::is_recorded) {
            finish_span(span, &result);
        }
        result
    }

    async fn exchange(&self, letter: Letter) -> Result<Answered, CallError> {
        let Letter { url, mut headers, body, .. } = letter;
        self.check(&url)?;
        let host = url.host_str().unwrap_or_default().to_owned();
        headers.insert(header::USER_AGENT, HeaderValue::from_static(AGENT));
        headers.insert(header::ACCEPT, HeaderValue::from_static("*/*"));
        let response = self.transport.send(Method::POST, url, headers, body).await;
        let mut response = response.map_err(|error| call_error(&error, host))?;
        let (status, retry_after) = (response.status().as_u16(), retry_after(response.headers()));
        let mut body = Vec::new();
        // The status counts even if the body is incomplete.
        while body.len() < MAX_ANSWER
            && let Ok(Some(chunk)) = response.chunk().await
        {
            body.extend_from_slice(&chunk[..chunk.len().min(MAX_ANSWER - body.len())]);
        }
        Ok(Answered { status, retry_after, body: body.into() })
    }
}

fn call_error(error: &reqwest::Error, host: String) -> CallError {
    if let Some(forbidden) = find_cause::<Forbidden>(error) {
        return forbidden.clone().into();
    }
    match find_cause::<rustls::Error>(error) {
        Some(invalid @ rustls::Error::InvalidCertificate(_)) => {
            CallError::Untrusted { host, reason: invalid.to_string() }
        }
        _ if error.is_connect() || error.is_builder() => {
            CallError::NotReached { host, reason: root_cause(error) }
        }
        _ => CallError::HungUp,
    }
}

/// Records the result of a call. Redirects are not followed, so every status but a 2xx is a failure.
fn finish_span(mut span: ActiveSpan, result: &Result<Answered, CallError>) {
    match result {
        Ok(Answered { status, .. }) => {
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

#[cfg(test)]
mod tests {
    use super::*;

    fn letter(url: &str) -> Letter {
        Letter {
            url: url.parse().unwrap(),
            headers: HeaderMap::new(),
            body: Bytes::from_static(b"x"),
            timeout: Duration::from_secs(20),
        }
    }

    #[tokio::test]
    async fn an_address_that_is_not_allowed_is_not_called_by_number_or_by_name() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let caller = Caller::new(Reach::Public, Trust::default());
        for host in ["127.0.0.1", "localhost", "[::ffff:127.0.0.1]", "2130706433", "0x7f.1"] {
            for scheme in ["http", "https"] {
                let refused = caller.post(letter(&format!("{scheme}://{host}:{port}/"))).await;
                assert!(matches!(refused, Err(CallError::Forbidden(_))), "{host}: {refused:?}");
            }
        }
        let accepted = listener.accept();
        let nobody = tokio::time::timeout(Duration::from_millis(50), accepted).await;
        assert!(nobody.is_err(), "somebody connected");
    }

    #[tokio::test]
    async fn nobody_there_is_told_apart_from_somebody_who_hangs_up() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        let caller = Caller::new(Reach::Loopback, Trust::default());
        let hang_up = async {
            drop(listener.accept().await.unwrap());
        };
        let (hung_up, ()) = tokio::join!(caller.post(letter(&url)), hang_up);
        assert!(matches!(hung_up, Err(CallError::HungUp)), "{hung_up:?}");
        drop(listener);
        let nobody = caller.post(letter(&url)).await;
        assert!(matches!(nobody, Err(CallError::NotReached { .. })), "{nobody:?}");
        assert!(nobody.unwrap_err().to_string().contains("refused"));
    }
}
