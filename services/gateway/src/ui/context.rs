//! The context of a page request: the user, and requests to the services with that user's token.

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use api::auth::Role;
use api::gateway::EndpointHealth;
use api::problem::{Code, ProblemDetails};
use axum::extract::FromRequestParts;
use bytes::Bytes;
use chassis::Caller;
use chassis::auth::credentials;
use chassis::problem::Problem;
use diagnosis::Fetcher;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode};
use serde::de::DeserializeOwned;
use telemetry::trace::WithContext as _;

use super::Dashboard;
use super::form::Form;
use super::page::FormOutcome;
use crate::gateway::{Gateway, OutboundRequest};
use crate::message::error_cause;
use crate::routing::table::{Policy, SERVICE_POLICY};
use crate::rpc::fetch;
use crate::upstream::exposure::Audience;

/// Timeout of a request to a service.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Extractor for the user of a page and the dashboard's state.
pub(super) struct PageContext {
    /// The authenticated user.
    pub(super) caller: Caller,
    pub(super) gateway: Gateway,
    pub(super) dashboard: Dashboard,
    authorization: Option<HeaderValue>,
}

/// Reads from one node of a service. It bypasses the proxy, so that refreshing a page changes
/// neither the upstream statistics nor the circuit breakers.
pub(super) struct NodeReader<'a> {
    context: &'a PageContext,
    service: &'a str,
    /// `None` if the proxy must send the request: no endpoint is healthy, or the node may rely on being
    /// on loopback.
    node: Option<String>,
    /// True once a response has named its node.
    is_identified: AtomicBool,
}

/// The headers and body of a request to a service, or of its response.
#[derive(Default)]
pub(super) struct Payload {
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
}

impl Payload {
    pub(super) fn json(body: impl Into<Bytes>) -> Self {
        Self::new("application/json", body.into())
    }

    /// Takes a message from the `type` and `data` fields of a form.
    pub(super) fn message(form: &Form) -> Self {
        Self::new(form.content_type(), form.text("data").into())
    }

    pub(super) fn new(content_type: &'static str, body: Bytes) -> Self {
        let header = (http::header::CONTENT_TYPE, HeaderValue::from_static(content_type));
        Self { headers: HeaderMap::from_iter([header]), body }
    }
}

impl FromRequestParts<Dashboard> for PageContext {
    type Rejection = Infallible;

    async fn from_request_parts(
        parts: &mut Parts,
        dashboard: &Dashboard,
    ) -> Result<Self, Infallible> {
        Ok(Self {
            caller: Caller::of(&parts.extensions),
            gateway: dashboard.data.gateway.clone(),
            dashboard: dashboard.clone(),
            authorization: credentials(&parts.headers),
        })
    }
}

/// Returns false for a token that only has the role `read` or `observe`.
pub(super) fn may_change_anything(caller: &Caller) -> bool {
    caller.has(Role::Write) || caller.has(Role::Consume)
}

impl PageContext {
    /// Returns true if pages show the forms that change something.
    pub(super) fn shows_actions(&self) -> bool {
        may_change_anything(&self.caller)
    }

    /// Returns a fetcher for requests to individual nodes with the user's token.
    pub(super) fn fetcher(&self) -> Fetcher {
        self.dashboard.fetcher.with_authorization(self.authorization.clone())
    }

    /// Selects the first ready node of a service, so that an unresponsive node does not delay a page.
    pub(super) async fn reader<'a>(&'a self, service: &'a str) -> Result<NodeReader<'a>, Problem> {
        let upstream = self.gateway.upstreams().get(service);
        let endpoints = upstream.map(|upstream| upstream.view().endpoints).unwrap_or_default();
        let healthy = endpoints.into_iter().filter(|view| view.health == EndpointHealth::Healthy);
        let mut nodes: Vec<String> = healthy.map(|view| view.endpoint).collect();
        if nodes.len() < 2 {
            return Ok(self.reader_of(service, nodes.pop()).await);
        }
        let node = self.dashboard.fetcher.first_ready(nodes).untraced().await.ok_or_else(|| {
            let detail = format!("no node of `{service}` responds; see the overview for details");
            Problem::new(Code::Unavailable, detail)
        })?;
        Ok(self.reader_of(service, Some(node)).await)
    }

    /// Returns a reader of `node`, or of the proxy if that has to check whether it exposes the node.
    async fn reader_of<'a>(&'a self, service: &'a str, node: Option<String>) -> NodeReader<'a> {
        let needs_proxy = match &node {
            Some(url) if self.gateway.audience == Audience::Public => {
                self.may_be_loopback(service, url).await
            }
            _ => false,
        };
        let node = if needs_proxy { None } else { node };
        NodeReader { context: self, service, node, is_identified: AtomicBool::new(false) }
    }

    async fn may_be_loopback(&self, service: &str, url: &str) -> bool {
        let upstream = self.gateway.upstreams().get(service);
        let endpoint = upstream.and_then(|upstream| upstream.endpoint(url));
        match endpoint.as_ref().and_then(|endpoint| endpoint.value.exposure.as_ref()) {
            Some(guard) => guard.may_be_loopback().await,
            None => true,
        }
    }

    /// Reads one document from a service.
    pub(super) async fn get<T: DeserializeOwned>(
        &self,
        service: &str,
        path: &str,
    ) -> Result<T, Problem> {
        self.reader(service).await?.get(path).await
    }

    /// Sends a request to a service through the proxy and returns a successful response.
    pub(super) async fn request(
        &self,
        service: &str,
        method: Method,
        path: &str,
        Payload { mut headers, body }: Payload,
    ) -> Result<Payload, Problem> {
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
        let outbound = OutboundRequest { policy, ..OutboundRequest::own(service, request) };
        let (head, body) = fetch(self.gateway.clone(), outbound).await?;
        if head.status.is_success() {
            return Ok(Payload { headers: head.headers, body });
        }
        Err(error_response(service, head.status, &body))
    }

    /// Creates a resource unless it exists: a `PUT` would reset the settings of an existing one.
    pub(super) async fn create(
        &self,
        service: &str,
        path: &str,
        definition: Payload,
    ) -> Result<FormOutcome, Problem> {
        match self.request(service, Method::GET, path, Payload::default()).untraced().await {
            Ok(_) => Ok(FormOutcome::Exists),
            Err(problem) if problem.details().status == StatusCode::NOT_FOUND => {
                self.request(service, Method::PUT, path, definition).await?;
                Ok(FormOutcome::Created)
            }
            Err(problem) => Err(problem),
        }
    }
}

impl NodeReader<'_> {
    /// Sends an untraced `GET` request and parses the response.
    pub(super) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Problem> {
        self.parse(&self.fetch(path).await?)
    }

    /// Returns true if a response has come from a node of Quartet, which names itself in each one. Any
    /// other upstream lacks the routes under `/v1/node`.
    pub(super) fn has_node_routes(&self) -> bool {
        self.is_identified.load(Ordering::Relaxed)
    }

    /// Sends an untraced `GET` request.
    pub(super) async fn fetch(&self, path: &str) -> Result<Payload, Problem> {
        let response = self.send(path).await?;
        if response.headers.contains_key(api::headers::NODE) {
            self.is_identified.store(true, Ordering::Relaxed);
        }
        Ok(response)
    }

    async fn send(&self, path: &str) -> Result<Payload, Problem> {
        let service = self.service;
        let Some(node) = &self.node else {
            let request = self.context.request(service, Method::GET, path, Payload::default());
            return Box::pin(request).untraced().await;
        };
        let fetcher = self.context.fetcher().with_timeout(TIMEOUT);
        match fetcher.get(node, path).untraced().await {
            Ok(reply) => Ok(Payload { headers: reply.headers, body: reply.body }),
            Err(error) => Err(problem(service, &error)),
        }
    }

    pub(super) fn parse<T: DeserializeOwned>(&self, response: &Payload) -> Result<T, Problem> {
        erased::from_json(&response.body).map_err(|error| {
            let detail = format!("invalid response from `{}`: {error}", self.service);
            Problem::new(Code::BadGateway, detail)
        })
    }
}

fn problem(service: &str, error: &client::Error) -> Problem {
    match (error.status, error.body()) {
        (Some(status), Some(body)) => error_response(service, status, body),
        _ => {
            // The client reports an oversized response with the same code as the proxy.
            let is_invalid = error.known_code() == Some(Code::BadGateway);
            let code = if is_invalid { Code::BadGateway } else { Code::Unavailable };
            Problem::new(code, format!("cannot read from `{service}`: {error}"))
        }
    }
}

fn error_response(service: &str, status: StatusCode, body: &[u8]) -> Problem {
    let details = error_cause::of_response(service, status, body);
    let is_error = status.is_client_error() || status.is_server_error();
    let status = if is_error { status } else { StatusCode::BAD_GATEWAY };
    ProblemDetails { status: status.as_u16(), ..details }.into()
}
