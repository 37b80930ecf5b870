//! Polls endpoints for the cluster identity that `GET /livez` returns in a header.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use client::etcd::ClusterIdentity;
use erased::join_all;
use tokio::sync::watch;

use crate::discovery::changed;
use crate::gateway::Gateway;
use crate::upstream::EndpointKey;
use crate::upstream::health_check;
use crate::upstream::pool::Pool;

/// Pause between two rounds of probes, and the timeout of a probe.
const INTERVAL: Duration = Duration::from_secs(1);
const USER_AGENT: &str = "quartet-gateway identity probe";

pub(super) type Targets = BTreeSet<EndpointKey>;
pub(super) type Observations = BTreeMap<EndpointKey, Observation>;

/// The probe results of one endpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Observation {
    /// `None` before the first response. It is kept while the node is down or starting, so that a
    /// restart does not send the traffic to another cluster.
    pub(super) identity: Option<ClusterIdentity>,
    /// Cause of the last failure, until the first response.
    pub(super) error: Option<String>,
}

/// The task that probes the endpoints.
pub(crate) struct Prober {
    targets: watch::Receiver<Targets>,
    /// Excluded endpoints have no connection pool, so the prober keeps its own.
    pools: BTreeMap<EndpointKey, Pool>,
    observations: watch::Sender<Observations>,
}

impl Prober {
    pub(super) fn new(targets: watch::Receiver<Targets>) -> Self {
        Self { targets, pools: BTreeMap::new(), observations: watch::Sender::default() }
    }

    pub(super) fn observations(&self) -> watch::Receiver<Observations> {
        self.observations.subscribe()
    }

    /// Probes periodically, and immediately when the endpoints change.
    pub(crate) async fn run(mut self, gateway: Gateway) {
        loop {
            let _ = tokio::time::timeout(INTERVAL, changed(Some(&mut self.targets))).await;
            self.probe_all(&gateway).await;
        }
    }

    /// Probes every endpoint once.
    pub(crate) async fn probe_all(&mut self, gateway: &Gateway) {
        let targets = self.targets.borrow_and_update().clone();
        self.pools.retain(|key, _| targets.contains(key));
        for key in targets {
            self.pools.entry(key).or_insert_with_key(|key| gateway.upstreams().new_pool(key));
        }
        let mut probes = Vec::new();
        for (key, pool) in &self.pools {
            probes.push(Box::pin(probe(key, pool)));
        }
        let results = join_all(probes).await;
        self.observations.send_if_modified(|observations| {
            let mut next = Observations::new();
            for (key, result) in self.pools.keys().zip(results) {
                let previous =
                    observations.get(key).and_then(|observation| observation.identity.clone());
                next.insert(key.clone(), Observation::new(previous, result));
            }
            let is_changed = *observations != next;
            *observations = next;
            is_changed
        });
    }
}

impl Observation {
    fn new(previous: Option<ClusterIdentity>, result: Result<ClusterIdentity, String>) -> Self {
        let is_starting =
            |identity: &ClusterIdentity| identity.is_published() && identity.id().is_none();
        let identity = match (previous, result) {
            (None, Err(error)) => return Self { identity: None, error: Some(error) },
            (Some(previous), Err(_)) => previous,
            (Some(previous), Ok(reported)) if previous.id().is_some() && is_starting(&reported) => {
                previous
            }
            (_, Ok(reported)) => reported,
        };
        Self { identity: Some(identity), error: None }
    }
}

/// A server that sends no identity, such as etcd or an older release, has the default identity.
async fn probe(key: &EndpointKey, pool: &Pool) -> Result<ClusterIdentity, String> {
    let request = health_check::get(pool, &key.address, "/livez", USER_AGENT);
    let response = tokio::time::timeout(INTERVAL, request).await;
    let response = response.map_err(|_| format!("GET /livez timed out after {INTERVAL:?}"))??;
    if response.status.is_server_error() {
        return Err(format!("GET /livez returned {}", response.status));
    }
    let header = response.headers.get(ClusterIdentity::HEADER);
    Ok(header.and_then(|json| serde_json::from_slice(json.as_bytes()).ok()).unwrap_or_default())
}
