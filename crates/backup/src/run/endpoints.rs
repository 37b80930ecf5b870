//! The [`Source`] that reaches a service over HTTP, directly or through a gateway.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use api::archive_status::ARCHIVE_STATUS;
use api::replica::MEMBER_URLS_HEADER;
use archive::Start;
use async_trait::async_trait;
use bytes::Bytes;
use cli::companion::SharedArgs;
use client::Url;
use client::http::{Client, Method};
use erased::join_all;
use futures_util::{StreamExt as _, stream};
use http::StatusCode;
use mutex::Mutex;
use serde_json::Value;
use tokio::sync::OnceCell;

use super::probe;
use super::source::{Body, NodeStatus, ServiceError, Source};
use super::standby_pins::StandbyPins;
use crate::credentials::ClientFactory;
use crate::format::Origin;
use crate::service::Service;

/// The time after which the archiver leaves a stalled node.
const CHANGES_TIMEOUT: Duration = Duration::from_secs(10);
/// The limit of the wait for the start of a base, and for each further chunk of it.
const BASE_TIMEOUT: Duration = Duration::from_secs(120);
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Endpoints {
    endpoints: Vec<Arc<Endpoint>>,
    /// The other members of a replica group, which may have replaced all of `endpoints`.
    members: Mutex<Vec<Arc<Endpoint>>>,
    current: AtomicUsize,
    clients: ClientFactory,
    /// The service that the user has named.
    service: Option<Service>,
    /// An endpoint has identified itself as a coordinator.
    is_coordinator: AtomicBool,
    /// An endpoint has identified itself as a replica node. A gateway follows the members by itself.
    is_replica: AtomicBool,
    standby_pins: Mutex<StandbyPins>,
    /// An endpoint has served a route of the archiver.
    has_served: AtomicBool,
    /// The IDs that the clusters publish, by their history.
    cluster_ids: Mutex<HashMap<String, String>>,
}

struct Endpoint {
    url: Url,
    /// Created once the endpoint has identified itself.
    client: OnceCell<Client>,
}

impl Endpoint {
    fn new(url: Url) -> Arc<Self> {
        Arc::new(Self { url, client: OnceCell::new() })
    }
}

impl Endpoints {
    /// Uses the nodes that `--endpoint` lists, or else the local nodes of `service`.
    pub(crate) fn of_arguments(
        service: Option<Service>,
        shared: &SharedArgs,
    ) -> anyhow::Result<Self> {
        let mut urls = shared.endpoints()?;
        if urls.is_empty() {
            let service = service.context(
                "name the service, as in `quartet backup run broker`, or pass --endpoint",
            )?;
            urls = shared.local_urls(service.into())?;
        }
        let clients = ClientFactory::new(shared)?;
        Ok(Self {
            endpoints: urls.into_iter().map(Endpoint::new).collect(),
            members: Mutex::default(),
            current: AtomicUsize::new(0),
            clients,
            service,
            is_coordinator: AtomicBool::new(false),
            is_replica: AtomicBool::new(false),
            standby_pins: Mutex::default(),
            has_served: AtomicBool::new(false),
            cluster_ids: Mutex::default(),
        })
    }

    /// Records on every node that the archiver is retired, and returns the result of each.
    pub(super) async fn retire_on_all(&self) -> Vec<Result<(), ServiceError>> {
        join_all(self.endpoints.iter().map(|endpoint| self.retire_on(&endpoint.url))).await
    }

    async fn retire_on(&self, url: &Url) -> Result<(), ServiceError> {
        let client = self.connect(url).await?;
        let call = client.call(Method::DELETE, ARCHIVE_STATUS).timeout(CHANGES_TIMEOUT);
        call.send().await.map_err(|error| failure(url, &error))?;
        Ok(())
    }

    /// Returns the client of the endpoint at `index`, which wraps around.
    pub(crate) async fn client(&self, index: usize) -> Result<&Client, ServiceError> {
        let Endpoint { url, client } = &*self.endpoints[index % self.endpoints.len()];
        client.get_or_try_init(|| self.connect(url)).await
    }

    /// Identifies the program at `url`, and returns a client of the service behind it.
    async fn connect(&self, url: &Url) -> Result<Client, ServiceError> {
        let client_of = |url: Url| {
            let client = self.clients.client(url);
            client.map_err(|error| ServiceError::Rejected(error.detail.into()))
        };
        let direct = client_of(url.clone())?;
        // A path is a gateway's prefix, which selects the service.
        if url.path() != "/" {
            return Ok(direct);
        }
        let reply = direct.call(Method::GET, "/version").timeout(IDENTIFY_TIMEOUT).send().await;
        let version: Value =
            reply.map_err(|error| failure(url, &error))?.json().unwrap_or_default();
        match (version["service"].as_str().unwrap_or_default(), self.service) {
            ("quartet-gateway", Some(service)) => {
                let mut prefixed = url.clone();
                prefixed.set_path(service.name());
                client_of(prefixed)
            }
            ("quartet-gateway", None) => Err(ServiceError::Rejected(format!(
                "{url} is a gateway; name the service, as in `quartet backup run broker`"
            ))),
            (found, Some(service)) if found != service.program() => {
                Err(ServiceError::Rejected(format!("{url} is not a {}", service.name())))
            }
            (found, _) => {
                let is_coordinator = found == Service::Coordinator.program();
                self.is_coordinator.fetch_or(is_coordinator, Ordering::Relaxed);
                self.is_replica.fetch_or(found == Service::Replica.program(), Ordering::Relaxed);
                Ok(direct)
            }
        }
    }

    fn current_endpoint(&self) -> Arc<Endpoint> {
        let members = self.members.lock();
        let mut all = self.endpoints.iter().chain(members.iter());
        Arc::clone(all.nth(self.current.load(Ordering::Relaxed)).unwrap_or(&self.endpoints[0]))
    }

    /// Takes the members that the node at `source` has `listed` as further endpoints.
    fn follow_members(&self, source: &Url, listed: &str) {
        let mut urls = usable_members(source, listed);
        urls.retain(|url| self.endpoints.iter().all(|given| given.url != *url));
        let mut members = self.members.lock();
        if !members.iter().map(|member| &member.url).eq(&urls) {
            *members = urls.into_iter().map(Endpoint::new).collect();
        }
    }

    fn post_failure(&self, url: &Url, error: &client::Error) -> ServiceError {
        // A proxy can drop its route while the nodes behind it restart.
        if error.status == Some(StatusCode::NOT_FOUND) && self.has_served.load(Ordering::Relaxed) {
            return ServiceError::Failed(format!("the request to {url} failed: {}", error.detail));
        }
        failure(url, error)
    }

    /// Returns the ID that the current endpoint publishes.
    async fn cluster_id(&self, start: &Start) -> Option<String> {
        let known = self.cluster_ids.lock().get(&start.history).cloned();
        if known.is_some() {
            return known;
        }
        let endpoint = probe::address(&self.current_endpoint().url);
        let node = probe::node(&self.clients, &start.service, &endpoint).await?;
        self.cluster_ids.lock().insert(start.history.clone(), node.cluster_id.clone());
        Some(node.cluster_id)
    }

    fn renew_standby_pins(&self, current: &Url, request: &Bytes) {
        let urls = self.endpoints.iter().map(|endpoint| &endpoint.url);
        let mut pins = self.standby_pins.lock();
        pins.renew(&self.clients, urls.filter(|url| *url != current), request);
    }
}

#[async_trait]
impl Source for Endpoints {
    async fn post(&self, route: &'static str, request: Bytes) -> Result<Body, ServiceError> {
        let endpoint = self.current_endpoint();
        let Endpoint { url, client } = &*endpoint;
        let client = client.get_or_try_init(|| self.connect(url)).await?;
        if route == archive::CHANGES_ROUTE && self.is_coordinator.load(Ordering::Relaxed) {
            self.renew_standby_pins(url, &request);
        }
        let timeout = if route == archive::BASE_ROUTE { BASE_TIMEOUT } else { CHANGES_TIMEOUT };
        let call = client.call(Method::POST, route).body(archive::MEDIA_TYPE, request);
        let response = call.accept(archive::MEDIA_TYPE).timeout(timeout).stream().await;
        let response =
            response.map_err(|error| self.post_failure(url, &error))?.idle_timeout(timeout);
        self.has_served.store(true, Ordering::Relaxed);
        if self.is_replica.load(Ordering::Relaxed)
            && let Some(listed) = response.headers.get(MEMBER_URLS_HEADER)
        {
            self.follow_members(url, listed.to_str().unwrap_or_default());
        }
        let chunks =
            stream::try_unfold((response, url.clone()), |(mut response, url)| async move {
                let chunk = response.chunk().await.map_err(|error| failure(&url, &error))?;
                Ok(chunk.map(|chunk| (chunk, (response, url))))
            });
        Ok(chunks.boxed())
    }

    fn fail_over(&self) {
        let next = self.current.load(Ordering::Relaxed) + 1;
        self.current.store(next % self.endpoint_count(), Ordering::Relaxed);
    }

    fn endpoint_count(&self) -> usize {
        self.endpoints.len() + self.members.lock().len()
    }

    async fn origin(&self, start: &Start) -> Origin {
        let cluster_id = self.cluster_id(start).await;
        let members = self.members.lock();
        let endpoints = self.endpoints.iter().chain(members.iter());
        let endpoints = endpoints.map(|endpoint| probe::address(&endpoint.url)).collect();
        Origin { machine: probe::MACHINE.clone(), endpoints, cluster_id }
    }

    async fn probe(&self, service: &str, endpoints: &[String]) -> Vec<NodeStatus> {
        let mut probes = Vec::new();
        for endpoint in endpoints {
            probes.push(probe::node(&self.clients, service, endpoint));
        }
        join_all(probes).await.into_iter().flatten().collect()
    }
}

/// Returns the `listed` URLs to which the token may go. They have the scheme of `source`, and are
/// loopback URLs only if `source` is one.
fn usable_members(source: &Url, listed: &str) -> Vec<Url> {
    let is_loopback = |url: &Url| {
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        host == "localhost" || host.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_loopback())
    };
    let mut urls: Vec<Url> = listed.split(' ').filter_map(|url| url.parse().ok()).collect();
    urls.retain(|url| url.scheme() == source.scheme());
    urls.retain(|url| is_loopback(source) || !is_loopback(url));
    urls
}

fn failure(url: &Url, error: &client::Error) -> ServiceError {
    let text = format!("the request to {url} failed: {} ({})", error.detail, error.code);
    match error.status {
        Some(StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => ServiceError::Rejected(format!(
            "{text}; check --token or QUARTET_TOKEN, or the token file"
        )),
        Some(StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED) => ServiceError::Rejected(
            format!("{text}; archiving needs a coordinator, broker or replica of 0.3.0 or later"),
        ),
        _ => ServiceError::Failed(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_of_remote_tls_node_exclude_plain_and_loopback_urls() {
        let listed = "https://b:6300 http://c:6300 https://127.0.0.1:6300 invalid";
        let urls = usable_members(&"https://a:6300".parse().unwrap(), listed);
        assert_eq!(urls.iter().map(Url::as_str).collect::<Vec<_>>(), ["https://b:6300/"]);
    }
}
