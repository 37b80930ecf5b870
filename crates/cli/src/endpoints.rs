//! The endpoints that the user named, or else the nodes of the local cluster: which service each one is,
//! and which of them respond.
//!
//! A probe precedes the first request. A write that was sent to a hanging node has an unknown
//! outcome and cannot be retried, so such a node must be found without sending it the write.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{bail, ensure};
use api::problem::Code;
use client::Url;
use client::http::Client;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use crate::cluster::{Cluster, Node, Service};
use crate::http::Http;

/// Time for which the other endpoints are awaited after a node has identified itself.
const GRACE_PERIOD: Duration = Duration::from_millis(500);
/// Interval between probes while a command runs.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The result of a probe, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Health {
    Ready,
    NotReady,
    /// It responds, but not as a running Quartet node.
    Unidentified,
    Unresponsive,
}

#[derive(Clone, Debug)]
struct Endpoint {
    url: String,
    /// `None` until a probe or the path of the URL identifies the service.
    service: Option<Service>,
    /// The name that the node must have. A cluster with a port offset may use the same port.
    node: Option<String>,
    health: Health,
}

/// The result of a probe that got a response.
struct Identity {
    service: Option<Service>,
    node: Option<String>,
    health: Health,
}

/// The endpoints of a command.
pub(crate) struct Endpoints {
    /// Empty if the command uses the local cluster.
    current: watch::Receiver<Vec<Endpoint>>,
    /// Clients that fail over. Empty unless there are several endpoints or local nodes.
    clients: BTreeMap<Service, Client>,
}

impl Endpoints {
    /// Takes the URLs as they are, without sending a request.
    pub(crate) fn unprobed(urls: Vec<String>) -> Self {
        let endpoints = urls.into_iter().map(Endpoint::new).collect();
        let (_publish, current) = watch::channel(endpoints);
        Self { current, clients: BTreeMap::new() }
    }

    /// Probes the endpoints, and keeps probing if there are several. Fails if none responds.
    pub(crate) async fn connect(http: &Http, urls: Vec<String>) -> anyhow::Result<Self> {
        // A single URL with a path leaves nothing to choose, and a gateway's own URL has none.
        let has_path =
            |url: &String| crate::url::split(url).is_ok_and(|parts| !parts.path.is_empty());
        if urls.len() <= 1 && urls.iter().all(has_path) {
            return Ok(Self::unprobed(urls));
        }
        let mut endpoints: Vec<_> = urls.into_iter().map(Endpoint::new).collect();
        let failures = probe_all(http, &mut endpoints).await;
        ensure!(failures.len() < endpoints.len(), "{}", failures.join("\n"));
        let (publish, current) = watch::channel(endpoints.clone());
        let mut clients = BTreeMap::new();
        if endpoints.len() == 1 {
            return Ok(Self { current, clients });
        }
        let mut lists = Vec::new();
        for service in Service::ALL {
            let (list, source) = watch::channel(base_urls(&endpoints, service));
            clients.insert(service, http.failover_client(source, endpoints.len())?);
            lists.push((service, list));
        }
        keep_probing(http.clone(), endpoints, move |endpoints| {
            for (service, list) in &lists {
                list.send_replace(base_urls(endpoints, *service));
            }
            publish.send_replace(endpoints.to_vec());
        });
        Ok(Self { current, clients })
    }

    /// Sends the requests for `service` to the first of its healthiest nodes in the local cluster.
    /// Consecutive commands therefore use the same node.
    pub(crate) async fn local(
        http: &Http,
        cluster: &Cluster,
        service: Service,
    ) -> anyhow::Result<Self> {
        let mut local = Self::unprobed(Vec::new());
        let mut nodes = vec![Endpoint::new(cluster.url(Node { service, number: 1 }))];
        for node in Node::all().filter(|node| node.service == service).skip(1) {
            if is_listening(cluster.port(node)).await {
                let name = Some(node.name());
                nodes.push(Endpoint { node: name, ..Endpoint::new(cluster.url(node)) });
            }
        }
        if nodes.len() == 1 {
            return Ok(local);
        }
        let best = move |nodes: &[Endpoint]| {
            Arc::new(base_urls(nodes, service).iter().take(1).cloned().collect::<Vec<_>>())
        };
        // If no node responds, the request to the first one reports the cause.
        probe_all(http, &mut nodes).await;
        let (list, source) = watch::channel(best(&nodes));
        local.clients.insert(service, http.failover_client(source, nodes.len())?);
        keep_probing(http.clone(), nodes, move |nodes| {
            list.send_replace(best(nodes));
        });
        Ok(local)
    }

    /// Returns the URLs as the user gave them.
    pub(crate) fn urls(&self) -> Vec<String> {
        self.current.borrow().iter().map(|endpoint| endpoint.url.clone()).collect()
    }

    /// Returns the base URLs of all endpoints that may offer `service`, whatever their health.
    pub(crate) fn urls_of(&self, service: Service) -> Vec<String> {
        self.current.borrow().iter().filter_map(|endpoint| endpoint.base_url(service)).collect()
    }

    /// Returns the services as which at least one endpoint is identified.
    pub(crate) fn identified_services(&self) -> Vec<Service> {
        let endpoints = self.current.borrow();
        let mut services = Service::ALL.to_vec();
        services
            .retain(|&service| endpoints.iter().any(|endpoint| endpoint.service == Some(service)));
        services
    }

    /// Returns the best base URL for `service`, or `None` without endpoints.
    pub(crate) fn base_url(&self, service: Service) -> Option<String> {
        select(&self.current.borrow(), service).into_iter().next()
    }

    /// Returns a client that fails over, if there are several endpoints or local nodes.
    pub(crate) fn client(&self, service: Service) -> Option<Client> {
        self.clients.get(&service).cloned()
    }

    /// Returns false if every endpoint is known to be a different service.
    pub(crate) fn may_serve(&self, service: Service) -> bool {
        let endpoints = self.current.borrow();
        endpoints.is_empty()
            || endpoints.iter().any(|endpoint| endpoint.base_url(service).is_some())
    }

    /// Fails unless a request for `service` can reach it. Several services share paths such as
    /// `/v1/cluster`, so the wrong one could execute the request.
    pub(crate) fn require(&self, service: Service) -> anyhow::Result<()> {
        // `quartet kv` works with either store, whatever `--store` says.
        let stores = [Service::Coordinator, Service::Replica];
        let is_store =
            stores.contains(&service) && stores.iter().any(|&store| self.may_serve(store));
        if is_store || self.may_serve(service) {
            return Ok(());
        }
        let Endpoint { url, service: found, .. } = self.current.borrow()[0].clone();
        bail!(
            "{url} is a {}, but this command needs the {}; pass the URL of a gateway with \
             --endpoint or QUARTET_ENDPOINT",
            found.map_or("different service", Service::name),
            service.name()
        )
    }

    /// Returns true if the user cannot know which node receives a request.
    pub(crate) fn is_balanced(&self) -> bool {
        let endpoints = self.current.borrow();
        endpoints.len() > 1
            || endpoints.iter().any(|endpoint| endpoint.service == Some(Service::Gateway))
    }
}

impl Endpoint {
    fn new(url: String) -> Self {
        let path = crate::url::split(&url).map_or("", |parts| parts.path);
        let service = path.rsplit_once('/').and_then(|(_, name)| service_named(name));
        Self { url, service, node: None, health: Health::Unresponsive }
    }

    /// Returns the URL under which this endpoint may offer `service`.
    fn base_url(&self, service: Service) -> Option<String> {
        match self.service {
            Some(own) if own == service => Some(self.url.clone()),
            Some(Service::Gateway) => Some(format!("{}/{}", self.url, service.name())),
            Some(_) => None,
            None => Some(self.url.clone()),
        }
    }
}

fn service_named(name: &str) -> Option<Service> {
    Service::ALL.into_iter().find(|service| service.name() == name)
}

/// Returns the base URLs of the healthiest endpoints that may offer `service`. If none does, the
/// healthiest of all are used as they are.
fn select(endpoints: &[Endpoint], service: Service) -> Vec<String> {
    let has_offer = endpoints.iter().any(|endpoint| endpoint.base_url(service).is_some());
    let url_of = |endpoint: &Endpoint| {
        if has_offer { endpoint.base_url(service) } else { Some(endpoint.url.clone()) }
    };
    let candidates = endpoints.iter().filter(|endpoint| url_of(endpoint).is_some());
    let best_health = candidates.map(|endpoint| endpoint.health).min();
    let healthiest = endpoints.iter().filter(|endpoint| Some(endpoint.health) == best_health);
    healthiest.filter_map(url_of).collect()
}

fn base_urls(endpoints: &[Endpoint], service: Service) -> Arc<Vec<Url>> {
    Arc::new(select(endpoints, service).iter().filter_map(|url| url.parse().ok()).collect())
}

/// Returns true unless a local port refuses connections. The backlog of a paused node may be full.
async fn is_listening(port: u16) -> bool {
    let connected = timeout(GRACE_PERIOD, TcpStream::connect((Ipv4Addr::LOCALHOST, port))).await;
    !matches!(connected, Ok(Err(_)))
}

/// Probes the endpoints until the command ends, and passes each result to `publish`.
fn keep_probing(
    http: Http,
    mut endpoints: Vec<Endpoint>,
    publish: impl Fn(&[Endpoint]) + Send + 'static,
) {
    #[expect(clippy::disallowed_methods, reason = "the task ends with the command's runtime")]
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(PROBE_INTERVAL).await;
            probe_all(&http, &mut endpoints).await;
            publish(&endpoints);
        }
    });
}

/// Updates the endpoints from concurrent probes, and returns the errors of those that failed.
async fn probe_all(http: &Http, endpoints: &mut [Endpoint]) -> Vec<String> {
    let has_choice = endpoints.len() > 1;
    let mut probes = FuturesUnordered::new();
    for (index, endpoint) in endpoints.iter_mut().enumerate() {
        endpoint.health = Health::Unresponsive;
        let url = endpoint.url.clone();
        probes.push(async move { (index, probe(http, &url, has_choice).await) });
    }
    let mut failures = Vec::new();
    let mut deadline = None;
    loop {
        let next = match deadline {
            Some(deadline) => timeout_at(deadline, probes.next()).await.unwrap_or_default(),
            None => probes.next().await,
        };
        match next {
            Some((index, Ok(Identity { service, node, health }))) => {
                let endpoint = &mut endpoints[index];
                if endpoint.node.is_some() && endpoint.node != node {
                    continue;
                }
                endpoint.service = service.or(endpoint.service);
                endpoint.health = health;
                if deadline.is_none() && service.is_some() {
                    deadline = Some(Instant::now() + GRACE_PERIOD);
                }
            }
            Some((_, Err(failure))) => failures.push(failure),
            None => return failures,
        }
    }
}

/// Identifies the service at `url`. Readiness matters only if there is a choice of endpoints.
async fn probe(http: &Http, url: &str, has_choice: bool) -> Result<Identity, String> {
    let client = http.client(url).map_err(|error| error.to_string())?;
    let get = |path: &'static str| client.call(::http::Method::GET, path).send();
    let version: Value = match get("/version").await {
        Ok(reply) => reply.json().unwrap_or_default(),
        Err(error) if error.status.is_some() => Value::Null,
        Err(error) if error.known_code() == Some(Code::Indeterminate) => {
            return Err(format!("{url} does not respond, so the request was not sent"));
        }
        Err(error) => return Err(error.to_string()),
    };
    let name = version["service"].as_str().and_then(|name| name.strip_prefix("quartet-"));
    let service = name.and_then(service_named);
    let health = match service {
        None => Health::Unidentified,
        Some(_) if has_choice && get("/readyz").await.is_err() => Health::NotReady,
        Some(_) => Health::Ready,
    };
    let node = version["node"].as_str().map(str::to_owned);
    Ok(Identity { service, node, health })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn healthiest_endpoints_of_service_are_selected() {
        let endpoint =
            |url: &str, service, health| Endpoint { url: url.into(), service, node: None, health };
        let endpoints = [
            endpoint("hung", None, Health::Unresponsive),
            endpoint("leaderless", Some(Service::Broker), Health::NotReady),
            endpoint("coordinator", Some(Service::Coordinator), Health::Ready),
            endpoint("gw", Some(Service::Gateway), Health::Ready),
        ];
        assert_eq!(select(&endpoints, Service::Broker), ["gw/broker"]);
        assert_eq!(select(&endpoints, Service::Coordinator), ["coordinator", "gw/coordinator"]);
        assert_eq!(select(&endpoints, Service::Gateway), ["gw"]);
        assert_eq!(select(&endpoints[..3], Service::Broker), ["leaderless"]);
        assert_eq!(select(&endpoints[..3], Service::Replica), ["hung"]);
    }

    #[test]
    fn gateway_prefix_names_service() {
        let endpoints = Endpoints::unprobed(vec!["http://gw:8080/broker".to_owned()]);
        assert_eq!(endpoints.base_url(Service::Broker).unwrap(), "http://gw:8080/broker");
        assert!(endpoints.require(Service::Coordinator).is_err());
        assert!(Endpoints::unprobed(vec!["http://broker".to_owned()]).may_serve(Service::Gateway));
    }
}
