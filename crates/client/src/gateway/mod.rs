//! Client of the gateway's own API: RPC calls, methods, routes and upstream status.

mod requests;

use std::time::Duration;

use api::gateway::latest::{self, RouteDefinition};
use api::gateway::{
    MethodList, MethodSpec, RouteList, RouteSpec, RpcId, RpcRequest, RpcResponse, ServiceList,
    UpstreamList,
};
use api::merge_patch;
use http::StatusCode;
use serde::Serialize;
use serde_json::value::to_raw_value;
use serde_json::{Value, json};

use crate::Error;
use crate::http::Client;
use crate::request::RequestFactory;

pub use requests::GatewayRequests;

/// Client of a gateway. Clones share connections.
#[derive(Clone, Debug)]
pub struct Gateway {
    http: Client,
}

/// Options of an RPC call.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RpcOptions {
    /// Client-chosen ID that the response echoes.
    pub id: Option<String>,
    pub timeout: Option<Duration>,
    /// Makes the call safe to retry: see [`crate::idempotency_key`].
    pub idempotency_key: Option<String>,
}

impl Gateway {
    #[must_use]
    pub const fn new(http: Client) -> Self {
        Self { http }
    }

    /// Builds prepared requests, which cover more operations and options than the methods of this
    /// type and give access to the unparsed response.
    #[must_use]
    pub fn requests(&self) -> GatewayRequests {
        GatewayRequests(RequestFactory(self.http.clone()))
    }

    /// Calls a method. A failed method also returns `Ok`: check [`RpcResponse::status`].
    ///
    /// # Errors
    ///
    /// Fails if the gateway does not return an RPC response.
    pub async fn rpc(
        &self,
        method: &str,
        data: Option<&impl Serialize>,
        options: &RpcOptions,
    ) -> Result<RpcResponse, Error> {
        let data = data.map(to_raw_value).transpose().map_err(|error| {
            Error::invalid("cannot serialize the RPC data as JSON").because(error)
        })?;
        let id = options.id.clone().map(RpcId::Text);
        let request = RpcRequest {
            id,
            method: method.to_owned(),
            data,
            callback: None,
            callback_secret: None,
        };
        let call =
            self.requests().rpc(&request).idempotency_key(options.idempotency_key.as_deref());
        let call = match options.timeout {
            Some(timeout) => call.timeout(timeout),
            None => call,
        };
        match call.send().await {
            Ok(response) => response.parse(),
            Err(error) => {
                let response = error.body().and_then(|body| serde_json::from_slice(body).ok());
                response.ok_or(error)
            }
        }
    }

    /// Registers a method.
    pub async fn put_method(&self, name: &str, spec: &MethodSpec) -> Result<(), Error> {
        self.requests().method(name).put(spec).send().await.map(drop)
    }

    /// Lists the built-in and registered methods.
    pub async fn methods(&self) -> Result<MethodList, Error> {
        self.requests().methods().fetch().await
    }

    /// Deletes a method.
    ///
    /// # Errors
    ///
    /// Returns `method-not-found` if the method is not registered.
    pub async fn delete_method(&self, name: &str) -> Result<(), Error> {
        self.requests().method(name).delete().send().await.map(drop)
    }

    /// Reads a route with all of its settings.
    ///
    /// # Errors
    ///
    /// Returns `route-not-found` if the route does not exist.
    pub async fn route_definition(&self, name: &str) -> Result<RouteDefinition, Error> {
        Ok(self.requests().route_definition(name).get().fetch().await?.spec)
    }

    /// Creates a route or replaces all of its settings, including `auth`.
    pub async fn put_route_definition(
        &self,
        name: &str,
        route: &RouteDefinition,
    ) -> Result<(), Error> {
        self.requests().route_definition(name).put(route).send().await.map(drop)
    }

    /// Lists the routes with all of their settings.
    pub async fn route_definitions(&self) -> Result<latest::RouteList, Error> {
        self.requests().route_definitions().fetch().await
    }

    /// Creates a route, or replaces the settings that [`RouteSpec`] has.
    ///
    /// The route keeps its other settings, such as `auth`, even if another client changes them at the
    /// same time. [`Gateway::put_route_definition`] replaces them too.
    pub async fn put_route(&self, name: &str, spec: &RouteSpec) -> Result<(), Error> {
        let route = self.requests().route(name);
        // A gateway of version 0.2.0 would remove the other settings on a `PUT`, but not on a `PATCH`.
        if let Some(current) = self.route_with_newer_settings(name).await? {
            let patch = merge_patch::replacing(&current, &json!(spec), &RouteSpec::FIELDS);
            let request = route.patch(&patch).replace_fields(&RouteSpec::FIELDS);
            match request.send().await {
                Err(error) if error.status == Some(StatusCode::NOT_FOUND) => (),
                result => return result.map(drop),
            }
        }
        route.put(spec).send().await.map(drop)
    }

    /// Returns the settings that [`RouteSpec`] has, if the route exists and also has others.
    async fn route_with_newer_settings(&self, name: &str) -> Result<Option<Value>, Error> {
        let route = match self.route_definition(name).await {
            Err(error) if error.status == Some(StatusCode::NOT_FOUND) => return Ok(None),
            result => result?,
        };
        let released = json!(route.to_released());
        Ok((released != json!(route)).then_some(released))
    }

    /// Lists the routes with the settings of version 0.1.0.
    pub async fn routes(&self) -> Result<RouteList, Error> {
        self.requests().routes().fetch().await
    }

    /// Deletes a route.
    ///
    /// # Errors
    ///
    /// Returns `route-not-found` if the route does not exist.
    pub async fn delete_route(&self, name: &str) -> Result<(), Error> {
        self.requests().route(name).delete().send().await.map(drop)
    }

    /// Lists all endpoints with their health, breaker state and latency.
    pub async fn upstreams(&self) -> Result<UpstreamList, Error> {
        self.requests().upstreams().fetch().await
    }

    /// Lists the services that are registered in the coordinator.
    pub async fn services(&self) -> Result<ServiceList, Error> {
        self.requests().services().fetch().await
    }
}
