//! The HTTP service of the peer listener, which routes the requests under `/peer/v1/`.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use api::problem::Code;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderMap, Method, Request, Response, header};
use http_body::Body;
use http_body_util::{BodyExt as _, Limited};

use super::peers::Shared;
use super::respond::{self, BodyError, PeerBody, problem};
use super::{connect, entries, inbound, snapshots};

/// Maps a JSON request body to its response.
pub(crate) type JsonHandler =
    Arc<dyn Fn(Bytes) -> BoxFuture<'static, Response<PeerBody>> + Send + Sync>;

/// Returns this node's identity as JSON.
pub(super) const IDENTITY: &str = "/peer/v1/identity";
/// Accepts membership requests.
pub(super) const MEMBERS: &str = "/peer/v1/members";
/// Accepts queries about the caller's history.
pub(super) const HISTORY: &str = "/peer/v1/history";
/// Reports the state of the running replicas.
pub(super) const REPLICAS: &str = "/peer/v1/replicas";
/// Reports the running copies.
pub(super) const COPIES: &str = "/peer/v1/copies";
/// Maximum size of a JSON request in bytes.
const REQUEST_MAX: usize = 64 << 10;
/// Optional request header: the expected cluster ID, as 16 hex digits.
pub(super) const CLUSTER: &str = "x-quartet-cluster";
/// Optional request header: the expected node ID, as 16 hex digits.
pub(super) const TO: &str = "x-quartet-to";

/// Serves the peer endpoints under `/peer/v1/`: streams, snapshots, entries, membership, history
/// and identity.
///
/// With axum: `Router::new().route_service("/peer/v1/{*path}", service)`. The listener must not
/// limit the request body size, because a stream never ends.
#[derive(Clone)]
pub struct PeerService {
    pub(super) shared: Arc<Shared>,
    pub(crate) members: Option<JsonHandler>,
    pub(crate) history: Option<JsonHandler>,
    pub(crate) replicas: Option<JsonHandler>,
    pub(crate) copies: Option<JsonHandler>,
    pub(crate) entries: Option<entries::Source>,
}

impl PeerService {
    /// Handles one request.
    pub async fn handle<B>(&self, request: Request<B>) -> Response<PeerBody>
    where
        B: Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BodyError>,
    {
        let (head, body) = request.into_parts();
        if let Err(detail) = self.check(&head.headers) {
            return problem(Code::Conflict, detail);
        }
        let path = head.uri.path();
        let is_get = head.method == Method::GET;
        if path == connect::STREAM {
            if head.method != Method::POST {
                return not_allowed("POST");
            }
            let body = body.map_err(Into::into).boxed_unsync();
            return inbound::accept(self.shared.clone(), &head.headers, body).await;
        }
        if path == IDENTITY {
            return if is_get {
                respond::json(&self.shared.identity_json())
            } else {
                not_allowed("GET")
            };
        }
        let handlers = [
            (MEMBERS, &self.members),
            (HISTORY, &self.history),
            (REPLICAS, &self.replicas),
            (COPIES, &self.copies),
        ];
        if let Some((_, handler)) = handlers.into_iter().find(|(route, _)| *route == path) {
            let handler = match handler {
                Some(handler) if head.method == Method::POST => handler.clone(),
                _ => return not_allowed("POST"),
            };
            return match Limited::new(body, REQUEST_MAX).collect().await {
                Ok(body) => handler(body.to_bytes()).await,
                Err(_) => {
                    problem(Code::InvalidRequest, "the request body is too large or truncated")
                }
            };
        }
        if entries::is_path(path) {
            let source = match &self.entries {
                Some(source) if head.method == Method::POST => source.clone(),
                _ => return not_allowed("POST"),
            };
            let Some((group, through)) = entries::parse(path, head.uri.query()) else {
                return problem(Code::InvalidRequest, "the group and `through` are required");
            };
            return match Limited::new(body, entries::REQUEST_MAX).collect().await {
                Ok(body) => {
                    let ranges = body.to_bytes();
                    entries::serve(&self.shared, source, group, through, &head.headers, &ranges)
                }
                Err(_) => {
                    problem(Code::InvalidRequest, "the request body is too large or truncated")
                }
            };
        }
        match snapshots::parse(path) {
            Some(_) if !is_get => not_allowed("GET"),
            Some((group, index)) => {
                snapshots::serve(&self.shared, group, index, &head.headers, self.entries.as_ref())
                    .await
            }
            None => {
                let detail = "unknown peer endpoint; clients must use the client port (`listen`)";
                problem(Code::NotFound, detail)
            }
        }
    }

    /// Rejects a request that is addressed to another cluster or node.
    fn check(&self, headers: &HeaderMap) -> Result<(), String> {
        let config = &self.shared.config;
        for (name, ours) in [(CLUSTER, config.cluster), (TO, config.node.0)] {
            let Some(requested) = headers.get(name) else { continue };
            let ours = format!("{ours:016x}");
            if requested.as_bytes() != ours.as_bytes() {
                let hint = match name {
                    CLUSTER => "; compare cluster.token on both nodes",
                    _ => "",
                };
                return Err(format!(
                    "the request has {name} {requested:?}, but this node has {ours}{hint}"
                ));
            }
        }
        Ok(())
    }
}

fn not_allowed(method: &'static str) -> Response<PeerBody> {
    let mut response =
        problem(Code::MethodNotAllowed, format!("this endpoint only accepts {method}"));
    let allow = http::HeaderValue::from_static(method);
    response.headers_mut().insert(header::ALLOW, allow);
    response
}

impl<B> tower::Service<Request<B>> for PeerService
where
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BodyError>,
{
    type Response = Response<PeerBody>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let service = self.clone();
        Box::pin(async move { Ok(service.handle(request).await) })
    }
}
