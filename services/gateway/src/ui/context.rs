//! The user of a page, and requests to the services with that user's token.

use std::convert::Infallible;
use std::time::Duration;

use api::gateway::EndpointHealth;
use api::problem::{Code, ProblemDetails};
use axum::extract::FromRequestParts;
use bytes::Bytes;
use chassis::Caller;
use chassis::auth::shown;
use chassis::problem::Problem;
use diagnosis::Fetcher;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode};
use serde::de::DeserializeOwned;
use telemetry::trace::WithContext as _;

use super::Dashboard;
use super::page::Done;
use crate::gateway::{Gateway, Outbound};
use crate::handlers::State;
use crate::message::error_cause;
use crate::routing::table::{Policy, SERVICE_POLICY};
use crate::rpc::fetch;

/// Timeout of a request to a service.
const TIMEOUT: Duration = Duration::from_secs(5);

/// See the module.
pub(super) struct Visitor {
    /// Who they are to this gateway.
    pub(super) caller: Caller,
    pub(super) gateway: Gateway,
    pub(super) dashboard: Dashboard,
    authorization: Option<HeaderValue>,
}

/// Reads from one node of a service. It bypasses the proxy, so that refreshing a page changes
/// neither the upstream statistics nor the circuit breakers.
pub(super) struct Reader<'a> {
    visitor: &'a Visitor,
    service: &'a str,
    /// `None` if no endpoint is healthy. The proxy then probes one or explains the failure.
    node: Option<String>,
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
    /// Returns a fetcher for requests to individual nodes with the visitor's token.
    pub(super) fn fetcher(&self) -> Fetcher {
        self.dashboard.fetcher.with_authorization(self.authorization.clone())
    }

    /// Selects the first ready node of a service, so that an unresponsive node does not delay a page.
    pub(super) async fn reader<'a>(&'a self, service: &'a str) -> Result<Reader<'a>, Problem> {
        let upstream = self.gateway.upstreams().get(service);
        let endpoints = upstream.map(|upstream| upstream.view().endpoints).unwrap_or_default();
        let healthy = endpoints.into_iter().filter(|it| it.health == EndpointHealth::Healthy);
        let mut nodes: Vec<String> = healthy.map(|it| it.endpoint).collect();
        if nodes.len() < 2 {
            return Ok(Reader { visitor: self, service, node: nodes.pop() });
        }
        let node = self.dashboard.fetcher.first_ready(nodes).untraced().await.ok_or_else(|| {
            let detail = format!("no node of `{service}` responds; see the overview for details");
            Problem::new(Code::Unavailable, detail)
        })?;
        Ok(Reader { visitor: self, service, node: Some(node) })
    }

    /// Reads one document from a service.
    pub(super) async fn look<T: DeserializeOwned>(
        &self,
        service: &str,
        path: &str,
    ) -> Result<T, Problem> {
        self.reader(service).await?.get(path).await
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
        let policy = Policy { timeout: TIMEOUT, ..SERVICE_POLICY };
        let outbound = Outbound { policy, ..Outbound::own(service, request) };
        let (head, body) = fetch(self.gateway.clone(), outbound).await?;
        if head.status.is_success() {
            return Ok(body);
        }
        Err(error_response(service, head.status, &body))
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
}

impl Reader<'_> {
    /// Sends an untraced `GET` request and parses the response.
    pub(super) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Problem> {
        let service = self.service;
        let body = match &self.node {
            Some(node) => {
                let fetcher = self.visitor.fetcher().with_timeout(TIMEOUT);
                let response = fetcher.get(node, path).untraced().await;
                response.map_err(|error| problem(service, &error))?.body
            }
            None => {
                let request = self.visitor.act(service, (Method::GET, path), Default::default());
                request.untraced().await?
            }
        };
        serde_json::from_slice(&body).map_err(|error| {
            Problem::new(Code::BadGateway, format!("invalid response from `{service}`: {error}"))
        })
    }
}

fn problem(service: &str, error: &client::Error) -> Problem {
    match (error.status, error.answer()) {
        (Some(status), Some(body)) => error_response(service, status, body),
        _ => Problem::new(Code::Unavailable, format!("cannot read from `{service}`: {error}")),
    }
}

fn error_response(service: &str, status: StatusCode, body: &[u8]) -> Problem {
    let details = error_cause::of_response(service, status, body);
    let is_error = status.is_client_error() || status.is_server_error();
    let status = if is_error { status } else { StatusCode::BAD_GATEWAY };
    ProblemDetails { status: status.as_u16(), ..details }.into()
}
