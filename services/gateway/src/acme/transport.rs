//! Sends the requests of `instant-acme` through the gateway's HTTP client.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use api::gateway::Protocol;
use bytes::Bytes;
use chassis::clock::Clock;
use chassis::problem::chain;
use client::TlsConfig;
use futures_util::future::BoxFuture;
use http::header::{CONTENT_LENGTH, HOST, RETRY_AFTER};
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Uri};
use http_body_util::BodyExt as _;
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient, Problem};
use mutex::Mutex;

use crate::message::headers::text;
use crate::upstream::address::{Address, parse_url};
use crate::upstream::fetch::fetch;
use crate::upstream::pool::dial::Dialer;
use crate::upstream::pool::trust::Trust;
use crate::upstream::pool::{Pool, PoolConfig, Tasks};

const TIMEOUT: Duration = Duration::from_secs(30);
const MAX_RESPONSE_BYTES: usize = 64 * 1024;
const POOL: PoolConfig = PoolConfig {
    max_connections: 2,
    max_idle: 1,
    min_open: 0,
    max_waiting: 1,
    wait: TIMEOUT,
    idle_timeout: TIMEOUT,
    max_age: Duration::from_secs(300),
    connect_timeout: Duration::from_secs(10),
};

/// The HTTP client of one attempt. It has its own connection, so a stalled request delays no other
/// host.
#[derive(Clone)]
pub(super) struct Transport {
    trust: Arc<TlsConfig>,
    tasks: Tasks,
    clock: Clock,
    session: Arc<Mutex<Session>>,
}

#[derive(Default)]
struct Session {
    pool: Option<(Address, Pool)>,
    last_response: LastResponse,
}

/// The parts of a response that the errors of `instant-acme` omit.
#[derive(Clone, Copy, Default)]
pub(super) struct LastResponse {
    pub status: Option<StatusCode>,
    /// The Unix time of `Retry-After`, or 0.
    pub retry_at_ms: u64,
}

impl Transport {
    pub(super) fn new(trust: Arc<TlsConfig>, tasks: Tasks, clock: Clock) -> Self {
        Self { trust, tasks, clock, session: Arc::default() }
    }

    pub(super) fn last_response(&self) -> LastResponse {
        self.session.lock().last_response
    }

    fn pool(&self, address: &Address) -> Pool {
        let mut session = self.session.lock();
        match &session.pool {
            Some((current, pool)) if current == address => pool.clone(),
            _ => {
                let trust = Trust::Shared(Arc::clone(&self.trust));
                let dialer = Dialer::new(address.clone(), Protocol::Http1, trust);
                let pool = Pool::new(dialer, POOL, self.tasks.clone());
                session.pool = Some((address.clone(), pool.clone()));
                pool
            }
        }
    }

    async fn send(&self, request: Request<BodyWrapper<Bytes>>) -> Result<BytesResponse, String> {
        let address = address(request.uri()).ok_or("not an https URL")?;
        let is_post = request.method() == Method::POST;
        let request = to_origin_form(request).await;
        let pool = self.pool(&address);
        // A repeated request is harmless, because the CA accepts each nonce once.
        let exchange = Box::pin(fetch(&pool, &address, request, MAX_RESPONSE_BYTES));
        let Ok(response) = tokio::time::timeout(TIMEOUT, exchange).await else {
            return Err(format!("no response within {TIMEOUT:?}"));
        };
        let (parts, body) = response?.into_parts();
        let retry_at_ms = retry_at_ms(&parts.headers, self.clock.unix_ms()).unwrap_or(0);
        self.session.lock().last_response =
            LastResponse { status: Some(parts.status), retry_at_ms };
        let body =
            body.ok_or_else(|| format!("the response exceeds {MAX_RESPONSE_BYTES} bytes"))?;
        // The library would report any other error response as invalid JSON.
        if parts.status.is_success() || (is_post && erased::from_json::<Problem>(&body).is_ok()) {
            return Ok(BytesResponse { parts, body: Box::new(Bytes::from(body)) });
        }
        Err(format!("the server returned {}", parts.status))
    }
}

impl HttpClient for Transport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, Error>> {
        let transport = self.clone();
        Box::pin(async move {
            let url = request.uri().clone();
            let result = transport.send(request).await;
            result.map_err(|cause| {
                let host = url.host().unwrap_or_default();
                Error::Other(format!("{host}: {cause}").into())
            })
        })
    }
}

async fn to_origin_form(request: Request<BodyWrapper<Bytes>>) -> Request<Bytes> {
    let (mut head, body) = request.into_parts();
    let Ok(body) = body.collect().await;
    let body = body.to_bytes();
    if let Some(authority) = head.uri.authority() {
        head.headers.insert(HOST, text(authority.as_str()));
    }
    if !body.is_empty() {
        head.headers.insert(CONTENT_LENGTH, HeaderValue::from(body.len()));
    }
    head.uri = head.uri.path_and_query().cloned().map(Uri::from).unwrap_or_default();
    Request::from_parts(head, body)
}

/// Returns the address of an `https` URL. Plain HTTP is accepted only on loopback.
pub(super) fn address(url: &Uri) -> Option<Address> {
    let address = parse_url(&format!("{}://{}", url.scheme()?, url.authority()?)).ok()?;
    let host = url.host()?.trim_matches(['[', ']']);
    let is_loopback =
        host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    (address.tls.is_some() || is_loopback).then_some(address)
}

pub(super) fn read_trust(ca_file: &str) -> Result<Arc<TlsConfig>, String> {
    let trust = if ca_file.is_empty() {
        TlsConfig::default()
    } else {
        TlsConfig::with_file(Path::new(ca_file))
            .map_err(|error| format!("acme.ca_file: {}", chain(&error)))?
    };
    Ok(Arc::new(trust.with_setting_names("acme.ca_file", None)))
}

fn retry_at_ms(headers: &HeaderMap, now_ms: u64) -> Option<u64> {
    let value = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    if let Ok(seconds) = value.parse::<u64>() {
        return Some(now_ms.saturating_add(seconds.saturating_mul(1000)));
    }
    let date = httpdate::parse_http_date(value).ok()?;
    Some(date.duration_since(UNIX_EPOCH).ok()?.as_secs() * 1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_date() {
        let parse =
            |value: &str| retry_at_ms(&HeaderMap::from_iter([(RETRY_AFTER, text(value))]), 500);
        assert_eq!(parse("2"), Some(2500));
        assert_eq!(parse("Thu, 01 Jan 1970 00:01:00 GMT"), Some(60_000));
        assert_eq!(parse("soon"), None);
    }
}
