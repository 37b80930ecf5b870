//! The reqwest clients under [`crate::http`] and [`crate::webhook`].
//!
//! A request is sent once, to the URL that it names: redirects, proxies and reqwest's retries are
//! disabled, and a response body is not decompressed.

mod error;
mod request_body;
mod simulated;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use http::{HeaderMap, Method};
use reqwest::{Client, Request, Response, redirect, retry};
use rustls::ClientConfig;
use tower::timeout::TimeoutLayer;
use tower::util::MapFutureLayer;
use url::Url;

pub(crate) use self::request_body::RequestBody;
use crate::descriptors::Priority;
use crate::ssrf::{AddressPolicy, Resolver};
use crate::tls::{self, TlsConfig};
use crate::tls_remedy::SettingNames;
pub(crate) use error::{TransportError, error_type, find_cause, is_certificate_error, root_cause};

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
        mut headers: HeaderMap,
        body: impl Into<RequestBody>,
    ) -> Result<Response, TransportError> {
        let body = body.into();
        if let Some(host) = runtime::simulation::host() {
            let sent =
                simulated::send(host, &self.config, method, url, headers, body.into_contiguous());
            return Box::pin(sent).await;
        }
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
        *request.body_mut() = Some(body.into_reqwest(&mut headers));
        *request.headers_mut() = headers;
        client.execute(request).await.map_err(|error| error.without_url().into())
    }

    /// The names of the TLS settings, if the program has given them.
    pub(crate) fn setting_names(&self) -> Option<SettingNames> {
        self.config.tls_config.setting_names
    }

    /// Describes a failure that a certificate caused, with its remedy. The server has then read no
    /// request, although TLS 1.3 reports a rejected client certificate only after one was sent.
    pub(crate) fn certificate_error(&self, error: &TransportError) -> Option<String> {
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
