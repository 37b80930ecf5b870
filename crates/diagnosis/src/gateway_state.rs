//! The gateway's own view of the cluster.

use std::collections::BTreeSet;

use api::gateway::{
    AvailabilityList, BreakerState, EndpointHealth, EndpointSource, EndpointView, MethodSpec,
    PoolView, RouteSpec, UpstreamList, UpstreamView,
};

use crate::node::Readiness;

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
    /// Stands in for the gateway of a service that runs alone. `urls` are the nodes of that service.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn of_service(service: &str, urls: &[String]) -> Self {
        let endpoint = |url: &String| EndpointView {
            endpoint: url.clone(),
            instance: None,
            source: EndpointSource::Static,
            health: EndpointHealth::Healthy,
            breaker: BreakerState::Closed,
            retry_after_ms: None,
            in_flight: 0,
            latency_ewma_ms: None,
            requests: 0,
            failures: 0,
            last_failure: None,
            pool: PoolView { open: 0, idle: 0, max: 0, waiting: 0 },
        };
        let upstream = UpstreamView {
            service: service.to_owned(),
            budget_left: 0,
            hedge_after_ms: None,
            endpoints: urls.iter().map(endpoint).collect(),
        };
        Self {
            upstreams: UpstreamList { upstreams: vec![upstream] },
            availability: AvailabilityList { services: Vec::new() },
            readiness: Readiness::default(),
            routes: Vec::new(),
            methods: Vec::new(),
        }
    }

    /// Names of the services that are upstreams, or that a route or a method sends requests to.
    pub(crate) fn services_in_use(&self) -> BTreeSet<&str> {
        let mut names = self.called_services();
        names.extend(self.upstreams.upstreams.iter().map(|upstream| upstream.service.as_str()));
        names
    }

    /// Names of the services that a route or a method sends requests to.
    pub(crate) fn called_services(&self) -> BTreeSet<&str> {
        let targets = self.routes.iter().filter_map(|route| route.service.as_ref());
        let splits =
            self.routes.iter().flat_map(|route| &route.policy.split).map(|share| &share.service);
        let methods = self.methods.iter().map(|method| &method.service);
        targets.chain(splits).chain(methods).map(|service| service.as_str()).collect()
    }

    /// Names of the services that have or had an endpoint. The gateway samples availability once a
    /// second, so a service with endpoints may have no sample yet.
    pub(crate) fn discovered_services(&self) -> BTreeSet<&str> {
        let present = self.upstreams.upstreams.iter().filter(|view| !view.endpoints.is_empty());
        let sampled = self.availability.services.iter().map(|view| view.service.as_str());
        present.map(|view| view.service.as_str()).chain(sampled).collect()
    }
}
