//! Collects everything that the checks evaluate.

use std::collections::BTreeSet;

use api::gateway::{AvailabilityList, MethodSpec, RouteSpec, UpstreamList};
use api::replica::Verification;
use api::{broker, coordinator};
use client::Error;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;

use crate::node::{Nodes, Readiness, Target};
use crate::{Fetcher, Finding, checks};

/// The state of the gateway from which a survey starts.
#[derive(Clone, Debug)]
pub struct GatewayState {
    /// `GET /v1/upstreams`.
    pub upstreams: UpstreamList,
    /// `GET /v1/availability`.
    pub availability: AvailabilityList,
    /// `GET /readyz?verbose`.
    pub readiness: Readiness,
    /// The definitions in `GET /v1/routes`.
    pub routes: Vec<RouteSpec>,
    /// The definitions in `GET /v1/methods`.
    pub methods: Vec<MethodSpec>,
}

impl GatewayState {
    /// Names of the services that are upstreams, or that a route or a method sends requests to.
    pub(crate) fn services_in_use(&self) -> BTreeSet<&str> {
        let upstreams = self.upstreams.upstreams.iter().map(|it| it.service.as_str());
        let targets = self.routes.iter().filter_map(|route| route.service.as_ref());
        let splits = self.routes.iter().flat_map(|it| &it.policy.split).map(|it| &it.service);
        let methods = self.methods.iter().map(|method| &method.service);
        upstreams.chain(targets.chain(splits).chain(methods).map(|it| it.as_str())).collect()
    }
}

/// The path of the queries that any node of a service can serve.
#[derive(Clone, Copy, Debug)]
pub enum Access<'a> {
    /// Through the gateway at this URL. It works when the caller cannot reach the nodes.
    Gateway(&'a str),
    /// To the first node that is ready. It leaves the gateway's counters and breakers unchanged.
    Direct,
}

/// The result of a query; `None` if it was not sent.
pub(crate) type Queried<T> = Option<Result<T, Error>>;

/// The state of a cluster at one moment.
#[derive(Debug)]
pub struct Survey {
    /// The gateway's own state.
    pub gateway: GatewayState,
    /// The responses of the individual nodes.
    pub nodes: Nodes,
    /// All queues.
    pub queues: Queried<broker::QueueList>,
    /// All topics.
    pub topics: Queried<broker::TopicList>,
    pub(crate) coordinator: Queried<coordinator::Cluster>,
    pub(crate) broker: Queried<broker::Cluster>,
    pub(crate) digests: Queried<Verification>,
    /// URLs of the nodes that serve other hosts without authentication.
    pub(crate) unauthenticated: Vec<String>,
    pub(crate) is_direct: bool,
}

impl Survey {
    /// Queries the services, and `targets` individually.
    pub async fn collect(
        fetcher: &Fetcher,
        gateway: GatewayState,
        targets: Vec<Target>,
        access: Access<'_>,
    ) -> Self {
        let is_direct = matches!(access, Access::Direct);
        // A list reads from the leader of every queue or partition.
        let patient = fetcher.with_timeout(fetcher.timeout() * 2);
        let clusters = async {
            let Access::Gateway(url) = access else { return (None, None) };
            tokio::join!(
                query(fetcher, Some(format!("{url}/coordinator")), "/v1/cluster"),
                query(fetcher, Some(format!("{url}/broker")), "/v1/cluster"),
            )
        };
        let lists = async {
            let base = base_url(fetcher, access, &targets, "broker").await;
            tokio::join!(
                query(&patient, base.clone(), "/v1/queues"),
                query(&patient, base.clone(), "/v1/topics"),
            )
        };
        let digests = async {
            let base = base_url(fetcher, access, &targets, "replica").await;
            query(fetcher, base, "/v1/replication/verify").await
        };
        let (nodes, (coordinator, broker), (queues, topics), digests, unauthenticated) = tokio::join!(
            Nodes::fetch(fetcher, targets.clone()),
            Box::pin(clusters),
            Box::pin(lists),
            Box::pin(digests),
            unauthenticated(fetcher, &targets),
        );
        Self {
            gateway,
            nodes,
            queues,
            topics,
            coordinator,
            broker,
            digests,
            unauthenticated,
            is_direct,
        }
    }

    /// Runs all checks. Errors come before warnings.
    #[must_use]
    pub fn findings(&self) -> Vec<Finding> {
        checks::run(self)
    }
}

async fn base_url(
    fetcher: &Fetcher,
    access: Access<'_>,
    targets: &[Target],
    service: &str,
) -> Option<String> {
    if let Access::Gateway(url) = access {
        return Some(format!("{url}/{service}"));
    }
    let usable = targets.iter().filter(|it| it.service == service && it.is_in_rotation());
    let urls = usable.map(|target| target.url.clone()).collect();
    fetcher.first_ready(urls).await
}

async fn query<T: DeserializeOwned>(
    fetcher: &Fetcher,
    base: Option<String>,
    path: &str,
) -> Queried<T> {
    Some(fetcher.json(&base?, path).await)
}

async fn unauthenticated(fetcher: &Fetcher, targets: &[Target]) -> Vec<String> {
    let anonymous = &fetcher.with_authorization(None);
    let mut probes = Vec::new();
    for Target { url, endpoint, .. } in targets {
        let host = url.split_once("://").map_or("", |(_, host)| host);
        let is_local = ["127.", "localhost", "[::1]"].iter().any(|it| host.starts_with(it));
        if endpoint.is_some() && !is_local {
            probes.push(
                async move { anonymous.get(url, "/metrics").await.ok().map(|_| url.clone()) },
            );
        }
    }
    join_all(probes).await.into_iter().flatten().collect()
}
