//! The gateway's own API: calls by method, and what it knows of its upstreams.

mod requests;

use std::time::Duration;

use api::gateway::{
    METHOD, MethodList, MethodSpec, MethodView, ROUTE, RouteList, RouteSpec, RouteView, RpcId,
    RpcRequest, RpcResponse, ServiceList, UpstreamList,
};
use serde::Serialize;
use serde_json::value::to_raw_value;

use crate::Error;
use crate::http::Client;
use crate::request::RequestFactory;

pub use requests::GatewayRequests;

/// Calls a gateway. Clones share connections.
#[derive(Clone, Debug)]
pub struct Gateway {
    http: Client,
}

/// How to call a method.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RpcOptions {
    /// Chosen by the caller; comes back with the answer.
    pub id: Option<String>,
    pub timeout: Option<Duration>,
    /// Makes the call repeatable: see [`crate::idempotency_key`].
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

    /// Calls a method. A method that answers with an error is an answer: see
    /// [`RpcResponse::status`].
    ///
    /// # Errors
    ///
    /// When the gateway itself gives no such answer.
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
                let answer = error.answer().and_then(|body| serde_json::from_slice(body).ok());
                answer.ok_or(error)
            }
        }
    }

    /// Registers a method.
    ///
    /// # Errors
    ///
    /// As for every call.
    pub async fn put_method(&self, name: &str, spec: &MethodSpec) -> Result<(), Error> {
        self.requests().method(name).put(spec).send().await.map(drop)
    }

    /// Applies a JSON merge patch (RFC 7396) to a registered method and returns the result.
    ///
    /// # Errors
    ///
    /// `method-not-found`, a validation error for the patched method, or a transport error.
    pub async fn patch_method(
        &self,
        name: &str,
        patch: &impl Serialize,
    ) -> Result<MethodView, Error> {
        self.requests().0.patch(METHOD, &[name]).json(patch).fetch().await
    }

    /// # Errors
    ///
    /// As for every call.
    pub async fn methods(&self) -> Result<MethodList, Error> {
        self.requests().methods().fetch().await
    }

    /// # Errors
    ///
    /// `method-not-found`, or as for every call.
    pub async fn delete_method(&self, name: &str) -> Result<(), Error> {
        self.requests().method(name).delete().send().await.map(drop)
    }

    /// Creates or replaces a route.
    ///
    /// # Errors
    ///
    /// As for every call.
    pub async fn put_route(&self, name: &str, spec: &RouteSpec) -> Result<(), Error> {
        self.requests().route(name).put(spec).send().await.map(drop)
    }

    /// Applies a JSON merge patch (RFC 7396) to a route and returns the result.
    ///
    /// # Errors
    ///
    /// `route-not-found`, a validation error for the patched route, or a transport error.
    pub async fn patch_route(
        &self,
        name: &str,
        patch: &impl Serialize,
    ) -> Result<RouteView, Error> {
        self.requests().0.patch(ROUTE, &[name]).json(patch).fetch().await
    }

    /// # Errors
    ///
    /// As for every call.
    pub async fn routes(&self) -> Result<RouteList, Error> {
        self.requests().routes().fetch().await
    }

    /// # Errors
    ///
    /// `route-not-found`, or as for every call.
    pub async fn delete_route(&self, name: &str) -> Result<(), Error> {
        self.requests().route(name).delete().send().await.map(drop)
    }

    /// Every endpoint with its health, breaker and latency.
    ///
    /// # Errors
    ///
    /// As for every call.
    pub async fn upstreams(&self) -> Result<UpstreamList, Error> {
        self.requests().upstreams().fetch().await
    }

    /// What is registered, through the coordinator.
    ///
    /// # Errors
    ///
    /// As for every call.
    pub async fn services(&self) -> Result<ServiceList, Error> {
        self.requests().services().fetch().await
    }
}
