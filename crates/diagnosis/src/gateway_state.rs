//! The gateway's own view of the cluster.

use std::collections::BTreeSet;

use api::gateway::{AvailabilityList, MethodSpec, RouteSpec, UpstreamList};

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
    /// Names of the services that are upstreams, or that a route or a method sends requests to.
    pub(crate) fn services_in_use(&self) -> BTreeSet<&str> {
        let upstreams = self.upstreams.upstreams.iter().map(|upstream| upstream.service.as_str());
        let targets = self.routes.iter().filter_map(|route| route.service.as_ref());
        let splits =
            self.routes.iter().flat_map(|route| &route.policy.split).map(|share| &share.service);
        let methods = self.methods.iter().map(|method| &method.service);
        upstreams
            .chain(targets.chain(splits).chain(methods).map(|service| service.as_str()))
            .collect()
    }
}
