//! Assigns a list of endpoints, which may be gateways or nodes, to the clients of the services.
//!
//! An endpoint counts as a gateway until it proves otherwise, so that the usual case needs no probe.
//! A node rejects the gateway's path prefix with `not-found` and executes nothing. The directory then
//! requests `/version` from each endpoint, and the call is sent again to the right ones.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use api::headers;
use api::problem::Code;
use erased::join_all;
use futures_util::future::BoxFuture;
use http::Method;
use resilience::deadline::{of_caller, within};
use serde::Deserialize;
use telemetry::trace::WithContext as _;
use tokio::sync::{Mutex, watch};
use url::Url;

use super::{Client, Config, ErrorFormat, InBackground as _};
use crate::Error;

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// One of Quartet's services.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Service {
    Broker,
    Coordinator,
    Gateway,
    Replica,
}

impl Service {
    const ALL: [Self; 4] = [Self::Broker, Self::Coordinator, Self::Gateway, Self::Replica];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Broker => "broker",
            Self::Coordinator => "coordinator",
            Self::Gateway => "gateway",
            Self::Replica => "replica",
        }
    }

    fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|service| service.name() == name)
    }
}

#[derive(Debug)]
struct Endpoint {
    url: Url,
    /// `None` until a probe or the path of the URL identifies the service.
    service: Option<Service>,
}

/// The endpoints of one application.
#[derive(Debug)]
pub(crate) struct Directory {
    config: Config,
    /// Locked during the probes, so that concurrent calls share them.
    endpoints: Arc<Mutex<Vec<Endpoint>>>,
    /// The base URLs of each service, in the order of [`Service::ALL`].
    base_urls: [watch::Sender<Arc<Vec<Url>>>; 4],
    /// Counts the changes of `base_urls`.
    generation: AtomicUsize,
}

#[derive(Deserialize)]
struct VersionResponse {
    service: String,
}

impl Directory {
    pub(crate) fn new(config: Config, urls: Vec<Url>) -> Arc<Self> {
        let endpoints: Vec<_> = urls.into_iter().map(Endpoint::new).collect();
        let base_urls =
            Service::ALL.map(|service| watch::Sender::new(Arc::new(select(&endpoints, service))));
        let endpoints = Arc::new(Mutex::new(endpoints));
        Arc::new(Self { config, endpoints, base_urls, generation: AtomicUsize::new(0) })
    }

    /// Creates a client of one of Quartet's services.
    pub(crate) fn client(self: &Arc<Self>, service: Service) -> Result<Client, Error> {
        self.client_with(service, ErrorFormat::Problem)
    }

    /// Creates a client of the applications behind the gateways.
    pub(crate) fn application_client(self: &Arc<Self>) -> Result<Client, Error> {
        self.client_with(Service::Gateway, ErrorFormat::Application)
    }

    fn client_with(
        self: &Arc<Self>,
        service: Service,
        error_format: ErrorFormat,
    ) -> Result<Client, Error> {
        let source = self.base_urls[service as usize].subscribe();
        let client = Client::with_error_format(self.config.clone(), source, error_format)?;
        Ok(Client { directory: Some(Arc::clone(self)), ..client })
    }

    /// Repeats `send` as long as a wrong node has rejected it and the base URLs have changed.
    pub(super) async fn locate<T>(
        self: &Arc<Self>,
        send: impl Fn() -> BoxFuture<'static, Result<T, Error>>,
    ) -> Result<T, Error> {
        loop {
            let generation = self.generation.load(Ordering::Acquire);
            let error = match send().await {
                Err(error) if is_unknown_path(&error) => error,
                result => return result,
            };
            let identified = self.identify(generation);
            match of_caller() {
                None => identified.await,
                Some(deadline) => within(deadline, identified).await.unwrap_or_default(),
            }
            if self.generation.load(Ordering::Acquire) == generation {
                return Err(error);
            }
        }
    }

    /// Probes the unidentified endpoints, unless another call has changed the URLs since `generation`.
    /// The probes continue if this call is cancelled.
    async fn identify(self: &Arc<Self>, generation: usize) {
        let mut endpoints = Arc::clone(&self.endpoints).lock_owned().await;
        if self.generation.load(Ordering::Acquire) != generation {
            return;
        }
        let directory = Arc::clone(self);
        let probes = async move { directory.probe_all(&mut endpoints).await };
        // If the task fails, the URLs stay unchanged and the caller returns its own error.
        let _ = runtime::spawn("identify_endpoints", probes.with_current_context()).await;
    }

    async fn probe_all(&self, endpoints: &mut [Endpoint]) {
        let mut probes = Vec::new();
        for endpoint in endpoints.iter_mut().filter(|endpoint| endpoint.service.is_none()) {
            probes.push(endpoint.probe(&self.config));
        }
        join_all(probes).await;
        let mut has_changed = false;
        for (service, base_urls) in Service::ALL.into_iter().zip(&self.base_urls) {
            let selected = Arc::new(select(endpoints, service));
            has_changed |= base_urls.send_replace(Arc::clone(&selected)) != selected;
        }
        if has_changed {
            self.generation.fetch_add(1, Ordering::Release);
        }
    }
}

impl Endpoint {
    /// A URL that ends with the gateway's prefix of a service, such as `/broker`, has only that service.
    fn new(url: Url) -> Self {
        let service = url.path().rsplit('/').next().and_then(Service::named);
        Self { url, service }
    }

    async fn probe(&mut self, config: &Config) {
        let mut config = Config { timeout: PROBE_TIMEOUT, ..config.clone() };
        config.retry.retries_max = 0;
        let Ok(client) = Client::new(config, [self.url.clone()]) else { return };
        let response = client.call(Method::GET, "/version").send().in_background().await;
        match response.and_then(|reply| reply.json::<VersionResponse>()) {
            Ok(version) => {
                self.service = version.service.strip_prefix("quartet-").and_then(Service::named);
            }
            Err(error) => tracing::debug!(url = %self.url, %error, "cannot identify the endpoint"),
        }
    }

    /// The URL under which this endpoint may offer `service`.
    fn base_url(&self, service: Service) -> Option<Url> {
        match self.service {
            Some(own) if own == service => Some(self.url.clone()),
            Some(Service::Gateway) | None => Some(self.url_at_gateway(service)),
            Some(_) => None,
        }
    }

    fn url_at_gateway(&self, service: Service) -> Url {
        let mut url = self.url.clone();
        if service != Service::Gateway {
            url.set_path(&format!("{}/{}", url.path().trim_end_matches('/'), service.name()));
        }
        url
    }
}

/// The base URLs of `service`. If no endpoint offers it, they keep the prefix, which a node rejects.
fn select(endpoints: &[Endpoint], service: Service) -> Vec<Url> {
    let urls: Vec<_> = endpoints.iter().filter_map(|endpoint| endpoint.base_url(service)).collect();
    if urls.is_empty() {
        return endpoints.iter().map(|endpoint| endpoint.url_at_gateway(service)).collect();
    }
    urls
}

/// Returns true if a Quartet node has no route for the request.
fn is_unknown_path(error: &Error) -> bool {
    error.known_code() == Some(Code::NotFound)
        && error.headers().is_some_and(|headers| headers.contains_key(headers::NODE))
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use testkit::{VirtualTime, eventually};

    use super::*;

    #[tokio::test]
    async fn probes_continue_after_their_caller_is_cancelled() {
        VirtualTime::enable();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url: Url = format!("http://{}", listener.local_addr().unwrap()).parse().unwrap();
        let version = axum::routing::get(async || r#"{"service":"quartet-broker"}"#);
        let server = axum::serve(listener, axum::Router::new().route("/version", version));
        let _server = runtime::spawn("server", server.into_future()).abort_on_drop();

        let directory = Directory::new(Config::default(), vec![url.clone()]);
        assert!(directory.identify(0).now_or_never().is_none());
        let brokers = &directory.base_urls[Service::Broker as usize];
        eventually("the broker is identified", async || brokers.borrow()[0] == url).await;
    }

    #[test]
    fn service_prefix_is_appended_to_gateways_only() {
        let urls = crate::endpoint::parse_list("a:1 https://b/edge/ c:3/replica").unwrap();
        let endpoints: Vec<_> = urls.into_iter().map(Endpoint::new).collect();
        let selected = |service| -> Vec<String> {
            select(&endpoints, service).into_iter().map(String::from).collect()
        };
        assert_eq!(selected(Service::Broker), ["http://a:1/broker", "https://b/edge/broker"]);
        assert_eq!(selected(Service::Gateway), ["http://a:1/", "https://b/edge"]);
        assert_eq!(selected(Service::Replica)[2], "http://c:3/replica");
    }
}
