//! The routes of the gateway's own API as prepared requests.

use api::gateway::{
    self as wire, AvailabilityList, MethodList, MethodSpec, MethodView, RouteList, RouteSpec,
    RouteView, RpcPending, RpcRequest, RpcResponse, ServiceList, UpstreamList, latest,
};

use crate::request::{Request, RequestFactory, Resource, Response};

/// Builds the requests of a gateway. See [`crate::request`].
#[derive(Clone, Debug)]
pub struct GatewayRequests(pub(super) RequestFactory);

impl GatewayRequests {
    /// Calls a method. If the method fails, the [`RpcResponse`] is in [`crate::Error::body`].
    pub fn rpc(&self, request: &RpcRequest) -> Request<RpcResponse> {
        self.0.post(wire::RPC, &[]).json(request)
    }

    /// Calls a method asynchronously.
    pub fn rpc_async(&self, request: &RpcRequest) -> Request<RpcPending> {
        self.0.post(wire::RPC, &[]).json(request).header("prefer", Some("respond-async"))
    }

    /// Fetches the result of an asynchronous call; see [`Response::is_pending`].
    pub fn rpc_result(&self, id: &str) -> Request<RpcResponse> {
        self.0.get(wire::RPC_CALL, &[id])
    }

    /// Lists the built-in and registered methods.
    pub fn methods(&self) -> Request<MethodList> {
        self.0.get(wire::METHODS, &[])
    }

    /// Reads, registers, changes or deletes a method.
    pub fn method(&self, name: &str) -> Resource<MethodSpec, MethodView> {
        self.0.resource(wire::METHOD, &[name])
    }

    /// Lists the sites.
    pub fn sites(&self) -> Request<latest::SiteList> {
        self.0.get(wire::SITES, &[])
    }

    /// Reads, creates, changes or deletes a site.
    pub fn site(&self, host: &str) -> Resource<latest::SiteSpec, latest::SiteView> {
        self.0.resource(wire::SITE, &[host])
    }

    /// Lists the routes with all of their settings.
    pub fn route_definitions(&self) -> Request<latest::RouteList> {
        self.0.get(wire::ROUTES, &[])
    }

    /// Reads, creates, changes or deletes a route with all of its settings.
    pub fn route_definition(
        &self,
        name: &str,
    ) -> Resource<latest::RouteDefinition, latest::RouteView> {
        self.0.resource(wire::ROUTE, &[name])
    }

    /// Lists the routes with the settings of version 0.1.0.
    pub fn routes(&self) -> Request<RouteList> {
        self.0.get(wire::ROUTES, &[])
    }

    /// Reads, creates, changes or deletes a route with the settings of version 0.1.0.
    ///
    /// A `put` keeps the route's other settings, such as `auth`, if the gateway has version 0.3.0 or
    /// later. [`super::Gateway::put_route`] keeps them with every version.
    pub fn route(&self, name: &str) -> Resource<RouteSpec, RouteView> {
        self.0.resource(wire::ROUTE, &[name]).with_spec_fields(&RouteSpec::FIELDS)
    }

    /// Lists all endpoints with their health, breaker state and latency.
    pub fn upstreams(&self) -> Request<UpstreamList> {
        self.0.get(wire::UPSTREAMS, &[])
    }

    /// Reads the availability and the recent outages of each service.
    pub fn availability(&self) -> Request<AvailabilityList> {
        self.0.get(wire::AVAILABILITY, &[])
    }

    /// Lists the services that are registered with the coordinator.
    pub fn services(&self) -> Request<ServiceList> {
        self.0.get(wire::SERVICES, &[])
    }
}

impl Response<RpcResponse> {
    /// Returns `true` if an asynchronous call has not finished, so that there is no result to
    /// parse.
    #[must_use]
    pub fn is_pending(&self) -> bool {
        self.reply().json::<RpcPending>().is_ok_and(|call| call.status == "pending")
    }
}
