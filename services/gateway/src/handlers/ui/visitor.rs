//! Whoever looks at a page, and what the services tell them.

use std::convert::Infallible;
use std::time::Duration;

use api::gateway::EndpointView;
use api::problem::{Code, ProblemDetails};
use axum::extract::FromRequestParts;
use bytes::Bytes;
use chassis::Caller;
use chassis::auth::shown;
use chassis::problem::Problem;
use client::http::{Client, Config};
use futures_util::future::join_all;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode};
use serde::de::DeserializeOwned;

use super::Dashboard;
use super::page::Done;
use crate::cause;
use crate::gateway::{Gateway, Outbound};
use crate::handlers::State;
use crate::rpc::fetch;
use crate::table::{Policy, SERVICE_POLICY};

/// A page that comes later is of no use.
const PATIENCE: Duration = Duration::from_secs(5);
/// One node that hangs holds a page no longer than this.
const NODE_PATIENCE: Duration = Duration::from_secs(1);
/// The largest answer that is shown, in bytes.
const MAX_BYTES: usize = 8 << 20;

/// See the module.
pub(super) struct Visitor {
    /// Who they are to this gateway.
    pub(super) caller: Caller,
    pub(super) gateway: Gateway,
    pub(super) dashboard: Dashboard,
    authorization: Option<HeaderValue>,
}

/// A node of a service, and what it says itself.
pub(super) struct Node<T> {
    pub(super) endpoint: EndpointView,
    /// Or why it says nothing.
    pub(super) said: Result<T, String>,
}

impl FromRequestParts<State> for Visitor {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, state: &State) -> Result<Self, Infallible> {
        Ok(Self {
            caller: Caller::of(&parts.extensions),
            gateway: state.gateway.clone(),
            dashboard: state.dashboard.clone(),
            authorization: shown(&parts.headers),
        })
    }
}

impl Visitor {
    /// What a service answers, whichever of its nodes.
    pub(super) async fn look<T: DeserializeOwned>(
        &self,
        service: &str,
        path: &str,
    ) -> Result<T, Problem> {
        let body = self.act(service, (Method::GET, path), Default::default()).await?;
        serde_json::from_slice(&body).map_err(|error| {
            let detail = format!("invalid response from `{service}`: {error}");
            Problem::new(Code::BadGateway, detail)
        })
    }

    /// Has a service do something.
    pub(super) async fn act(
        &self,
        service: &str,
        (method, path): (Method, &str),
        (mut headers, body): (HeaderMap, Bytes),
    ) -> Result<Bytes, Problem> {
        if let Some(authorization) = &self.authorization {
            headers.insert(http::header::AUTHORIZATION, authorization.clone());
        }
        let mut request = Request::new(body);
        *request.method_mut() = method;
        *request.uri_mut() = path.parse().map_err(|_| {
            let detail = "the name is too long or not valid in a URL";
            Problem::new(Code::InvalidRequest, detail)
        })?;
        *request.headers_mut() = headers;
        let policy = Policy { timeout: PATIENCE, ..SERVICE_POLICY };
        let outbound = Outbound { policy, ..Outbound::own(service, request) };
        let (head, body) = fetch(self.gateway.clone(), outbound).await?;
        if head.status.is_success() {
            return Ok(body);
        }
        let is_error = head.status.is_client_error() || head.status.is_server_error();
        let status = if is_error { head.status } else { StatusCode::BAD_GATEWAY };
        let details = cause::of_response(service, head.status, &body);
        Err(ProblemDetails { status: status.as_u16(), ..details }.into())
    }

    /// Creates a resource unless it exists: a `PUT` would reset the settings of an existing one.
    pub(super) async fn create(
        &self,
        service: &str,
        path: &str,
        definition: (HeaderMap, Bytes),
    ) -> Result<Done, Problem> {
        match self.act(service, (Method::GET, path), Default::default()).await {
            Ok(_) => Ok(Done::Exists),
            Err(problem) if problem.details().status == StatusCode::NOT_FOUND => {
                self.act(service, (Method::PUT, path), definition).await?;
                Ok(Done::Created)
            }
            Err(problem) => Err(problem),
        }
    }

    /// What each node of a service says itself, side by side.
    pub(super) async fn ask_each<T: DeserializeOwned>(
        &self,
        service: &str,
        path: &str,
    ) -> Vec<Node<T>> {
        let upstream = self.gateway.upstreams().get(service);
        let endpoints = upstream.map(|upstream| upstream.view().endpoints).unwrap_or_default();
        let asked = endpoints.into_iter().map(async |endpoint| {
            let said = self.ask(&endpoint.endpoint, path).await;
            Node { said: said.map_err(|error| error.to_string()), endpoint }
        });
        join_all(asked).await
    }

    async fn ask<T: DeserializeOwned>(&self, node: &str, path: &str) -> Result<T, client::Error> {
        let url =
            client::Url::parse(node).map_err(|_| client::Error::invalid("invalid endpoint URL"))?;
        let config = Config {
            timeout: NODE_PATIENCE,
            max_reply_bytes: MAX_BYTES,
            trust: self.dashboard.trust.clone(),
            authorization: self.authorization.clone(),
            user_agent: concat!("quartet-gateway/", env!("CARGO_PKG_VERSION")),
            ..Config::default()
        };
        let path = client::http::Path::encoded(path);
        Client::new(config, [url])?.call(Method::GET, path).send().await?.json()
    }
}
