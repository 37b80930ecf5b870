//! The reqwest clients under [`crate::http`] and [`crate::webhook`].
//!
//! A request is sent once, to the URL that it names: redirects, proxies and reqwest's retries are
//! disabled, and a response body is not decompressed.

use std::error::Error;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Method};
use reqwest::{Client, Request, Response, redirect, retry};
use rustls::ClientConfig;
use tower::timeout::TimeoutLayer;
use tower::util::MapFutureLayer;
use url::Url;

use crate::descriptors::Priority;
use crate::ssrf::{AddressPolicy, Resolver};
use crate::tls::{self, TlsConfig};
use crate::tls_remedy::SettingNames;

#[derive(Debug)]
pub(crate) struct TransportConfig {
    /// The addresses that a host name may resolve to.
    pub(crate) address_policy: AddressPolicy,
    pub(crate) priority: Priority,
    pub(crate) tls_config: Arc<TlsConfig>,
    /// Covers name resolution, the TCP handshake and the TLS handshake.
    pub(crate) connect_timeout: Duration,
    pub(crate) idle_timeout: Duration,
    /// Maximum number of idle connections per host.
    pub(crate) max_idle_connections: usize,
}

/// HTTP/1.1 connection pools.
///
/// reqwest takes its TLS configuration when a client is built. Each scheme therefore has a client
/// that is built on first use, and a process that never uses `https` never loads the system's CAs.
#[derive(Debug)]
pub(crate) struct Transport {
    config: TransportConfig,
    http: OnceLock<Client>,
    https: OnceLock<Client>,
}

impl Transport {
    pub(crate) const fn new(config: TransportConfig) -> Self {
        Self { config, http: OnceLock::new(), https: OnceLock::new() }
    }

    /// Sends a request and waits for the response headers. An error omits the URL, which can
    /// contain a user's key or a credential.
    pub(crate) async fn send(
        &self,
        method: Method,
        url: Url,
        headers: HeaderMap,
        body: Bytes,
    ) -> reqwest::Result<Response> {
        let client = if url.scheme() != "https" {
            self.http.get_or_init(|| self.build(tls::without_roots()))
        } else if let Some(client) = self.https.get() {
            client
        } else {
            // The clone shares the client certificate resolver, so `TlsConfig::renew` still
            // applies.
            let tls = self.config.tls_config.config().await;
            self.https.get_or_init(|| self.build(ClientConfig::clone(&tls)))
        };
        // A `RequestBuilder` would turn credentials in the URL into an `Authorization` header.
        let mut request = Request::new(method, url);
        *request.headers_mut() = headers;
        *request.body_mut() = Some(body.into());
        client.execute(request).await.map_err(reqwest::Error::without_url)
    }

    /// The names of the TLS settings, if the program has given them.
    pub(crate) fn setting_names(&self) -> Option<SettingNames> {
        self.config.tls_config.setting_names
    }

    /// Describes a failure that a certificate caused, with its remedy. The server has then read no
    /// request, although TLS 1.3 reports a rejected client certificate only after one was sent.
    pub(crate) fn certificate_error(&self, error: &reqwest::Error) -> Option<String> {
        let cause = find_cause(error)?;
        let remedy = self.setting_names().unwrap_or(SettingNames::LIBRARY).remedy(cause)?;
        Some(format!("{cause}; {remedy}"))
    }

    fn build(&self, tls: ClientConfig) -> Client {
        let priority = self.config.priority;
        let builder = Client::builder()
            .use_preconfigured_tls(tls)
            .http1_only()
            .dns_resolver(Arc::new(Resolver::new(self.config.address_policy, priority)))
            .connector_layer(MapFutureLayer::new(move |connecting| priority.admit(connecting)))
            // `connect_timeout` would divide the time among the addresses of a host.
            .connector_layer(TimeoutLayer::new(self.config.connect_timeout))
            .pool_idle_timeout(self.config.idle_timeout)
            .pool_max_idle_per_host(self.config.max_idle_connections)
            .no_proxy()
            .redirect(redirect::Policy::none())
            // With a limit of zero, reqwest does not clone each request in advance.
            .retry(retry::never().max_retries_per_request(0))
            // Another crate in the same program can enable these reqwest features.
            .no_gzip()
            .no_brotli()
            .no_deflate()
            .no_zstd()
            // Deadlines and idle timeouts detect a dead peer, and callers may set them longer than
            // reqwest's TCP timeouts.
            .tcp_keepalive(None)
            .tcp_keepalive_interval(None)
            .tcp_keepalive_retries(None);
        #[cfg(target_os = "linux")]
        let builder = builder.tcp_user_timeout(None);
        builder.build().expect("reqwest uses the same rustls version as this crate")
    }
}

/// Iterates over an error and its causes, outermost first.
fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| {
        // `io::Error::source` skips the error that it wraps.
        match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
            Some(wrapped) => Some(wrapped as &(dyn Error + 'static)),
            None => error.source(),
        }
    })
}

/// Returns the outermost cause of type `E`.
pub(crate) fn find_cause<E: Error + 'static>(error: &reqwest::Error) -> Option<&E> {
    causes(error).find_map(|cause| cause.downcast_ref())
}

/// Returns true if the server's certificate was rejected, which no retry changes.
pub(crate) fn is_certificate_error(error: &(dyn Error + 'static)) -> bool {
    causes(error)
        .any(|cause| matches!(cause.downcast_ref(), Some(rustls::Error::InvalidCertificate(_))))
}

/// Returns the message of the innermost cause, such as `Connection refused`.
pub(crate) fn root_cause(error: &reqwest::Error) -> String {
    causes(error).last().map(ToString::to_string).unwrap_or_default()
}

/// Returns the `error.type` of a request that received no response.
pub(crate) fn error_type(error: &reqwest::Error) -> &'static str {
    if error.is_connect() { "connect_failed" } else { "connection_lost" }
}
