//! Failover between datacenters: an attempt goes to the first datacenter that has a healthy
//! endpoint, starting with the local one.
//!
//! A request consults the local load balancer first. That lets an open breaker send its probe,
//! which is how traffic returns. If no datacenter has a healthy endpoint, the local result stands.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use resilience::balance::{PickError, Strategy, Tried};
use resilience::breaker::State;

use super::health_state::is_serving;
use super::{Endpoint, EndpointKey, EndpointMetadata, Pick, Selection, Upstream, UpstreamSettings};

/// The desired endpoints of a service in another datacenter.
#[derive(Debug)]
pub(crate) struct RemoteSpec {
    pub datacenter: String,
    pub endpoints: BTreeMap<EndpointKey, EndpointMetadata>,
}

impl Upstream {
    /// Adds an upstream named `SERVICE@DATACENTER` for each datacenter. They only hold endpoints:
    /// the limits, the retry budget and the metrics of a call remain those of `self`.
    pub(super) fn with_remote(mut self, specs: &[RemoteSpec], settings: &UpstreamSettings) -> Self {
        for RemoteSpec { datacenter, .. } in specs {
            let name = format!("{}@{datacenter}", self.name);
            self.remote.push(Arc::new(Self {
                datacenter: Some(datacenter.as_str().into()),
                budget: self.budget.clone(),
                hedges: self.hedges.clone(),
                ..Self::new(name, self.breaker, Arc::clone(&self.calls), settings)
            }));
        }
        self
    }

    /// Chooses an endpoint for the first attempt of a request.
    pub(crate) fn pick(&self, tried: &Tried, selection: Selection) -> Result<Pick, PickError> {
        let local = self.pick_here(tried, selection);
        if self.remote.is_empty() || local.as_ref().is_ok_and(|pick| self.accepts(pick)) {
            return local;
        }
        match self.pick_probe(tried).or_else(|| self.pick_remote(tried, selection)) {
            Some(pick) => Ok(pick),
            None => local,
        }
    }

    /// Chooses an endpoint for a retry or a hedged request. It prefers another datacenter to a local
    /// probe, so that probes cannot use up the attempts of one request.
    pub(crate) fn pick_again(
        &self,
        tried: &Tried,
        selection: Selection,
    ) -> Result<Pick, PickError> {
        let fails_over = !self.remote.is_empty() && !self.has_healthy_endpoint();
        if fails_over && let Some(pick) = self.pick_remote(tried, selection) {
            return Ok(pick);
        }
        self.pick_here(tried, selection)
    }

    fn pick_here(&self, tried: &Tried, selection: Selection) -> Result<Pick, PickError> {
        let strategy = match selection.strategy {
            // Comparing two endpoints would give the heavier one all requests while both are idle.
            Strategy::LeastLatency if self.is_weighted.load(Relaxed) => Strategy::RoundRobin,
            strategy => strategy,
        };
        self.endpoints.pick_sticky(selection.sticky, strategy, tried)
    }

    fn pick_remote(&self, tried: &Tried, selection: Selection) -> Option<Pick> {
        self.remote.iter().find_map(|remote| {
            let pick = remote.pick_here(tried, selection).ok();
            pick.filter(|pick| remote.accepts(pick)).or_else(|| remote.pick_probe(tried))
        })
    }

    /// Tries to pick an endpoint whose open breaker is due for a probe. Below the panic threshold,
    /// consistent hashing could otherwise keep choosing an unhealthy one, and traffic would never
    /// return. Round robin reaches every endpoint within a few requests.
    fn pick_probe(&self, tried: &Tried) -> Option<Pick> {
        let is_due = |endpoint: &Arc<Endpoint>| {
            self.passes_checks(endpoint) && endpoint.retry_after().is_none()
        };
        if !self.endpoints.snapshot().iter().any(is_due) {
            return None;
        }
        let pick = self.endpoints.pick_by(Strategy::RoundRobin, tried).ok();
        pick.filter(|pick| self.passes_checks(&pick.endpoint))
    }

    /// Returns the upstream of the datacenter that currently receives the traffic.
    pub(super) fn active(&self) -> &Self {
        if self.remote.is_empty() || self.has_healthy_endpoint() {
            return self;
        }
        self.remote.iter().find(|remote| remote.has_healthy_endpoint()).map_or(self, Arc::as_ref)
    }

    /// Returns true if the attempt stays in this datacenter. Below the panic threshold, the load
    /// balancer may pick an unhealthy endpoint although there is a healthy one.
    fn accepts(&self, pick: &Pick) -> bool {
        self.passes_checks(&pick.endpoint) || self.has_healthy_endpoint()
    }

    fn has_healthy_endpoint(&self) -> bool {
        self.endpoints.snapshot().iter().any(|endpoint| {
            self.passes_checks(endpoint)
                && matches!(endpoint.state(), State::Closed | State::Ramping)
        })
    }

    /// Returns true if the registry's check, the gateway's check and outlier detection all pass.
    fn passes_checks(&self, endpoint: &Endpoint) -> bool {
        !endpoint.key.is_failing
            && is_serving(endpoint)
            && self.endpoints.ejected_for(endpoint).is_none()
    }
}
