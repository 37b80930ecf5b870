//! Route definitions. One handler serves a call under `/v3`, under `/v3beta` and as a gRPC method.
//!
//! The OpenAPI request and response types are inferred from the handler's signature, so that the two
//! cannot disagree.

use api::etcd::Empty;
use axum::Extension;
use axum::extract::Request;
use axum::handler::Handler;
use axum::middleware::from_fn_with_state;
use axum::routing::{MethodRouter, post};
use chassis::RouteTable;
use chassis::fast_path::ResponseFuture;
use chassis::routing::{BoxedHandler, MethodRouterExt as _, options};
use http::Method;
use telemetry::trace::{self, Value};
use utoipa::ToSchema;

use super::super::caller::Peer;
use super::super::{App, audit};
use super::grpc::GrpcMethod;
use super::openapi::Messages;
use super::request_body::{Message, NoMessage};
use super::require_leader::EtcdClient;
use super::response::Reply;
use super::{EtcdError, preflight};

/// One call of the API.
pub(super) struct Call {
    /// The JSON path below `/v3`.
    pub(super) path: &'static str,
    pub(super) messages: fn() -> Messages,
    /// The gRPC path. A second JSON path of a call has none.
    pub(super) method: Option<&'static str>,
    json: MethodRouter<App>,
    grpc: MethodRouter<App>,
    /// The routes under `/v3` and of gRPC, if the fast path serves them.
    fast: Option<RouteTable<App>>,
    is_audited: bool,
}

impl Call {
    fn new(
        path: &'static str,
        method: Option<&'static str>,
        handler: BoxedHandler<App>,
        messages: fn() -> Messages,
    ) -> Self {
        let grpc = post(GrpcMethod(handler.clone()));
        let json = post(JsonCall { handler, method }).or_options(preflight);
        Self { path, messages, method, json, grpc, fast: None, is_audited: false }
    }

    /// Marks an administrative call that changes state, for the audit log.
    pub(super) fn audited(self) -> Self {
        Self { is_audited: true, ..self }
    }

    /// Registers each route by its full path, because a nested router rewrites the URI of every
    /// request.
    pub(super) fn register(self, routes: RouteTable<App>, app: &App) -> RouteTable<App> {
        let audited = |route: MethodRouter<App>| {
            if self.is_audited {
                route.layer(from_fn_with_state(app.clone(), audit::log))
            } else {
                route
            }
        };
        let json = audited(self.json);
        let routes = routes.route(&format!("/v3beta{}", self.path), json.clone());
        if let Some(fast) = self.fast {
            return routes.merge(fast);
        }
        let routes = routes.route(&format!("/v3{}", self.path), json);
        match self.method {
            Some(method) => routes.route(method, audited(self.grpc)),
            None => routes,
        }
    }
}

/// Serves a handler on a JSON path, and names its gRPC method on the server span.
#[derive(Clone)]
struct JsonCall<H> {
    handler: H,
    method: Option<&'static str>,
}

impl<H: Handler<T, App>, T> Handler<T, App> for JsonCall<H> {
    type Future = H::Future;

    fn call(self, request: Request, app: App) -> H::Future {
        if trace::is_recorded() {
            trace::annotate_request("quartet.protocol", Value::constant("etcd-json"));
            trace::annotate_request("rpc.system.name", Value::constant("grpc-gateway"));
            if let Some(method) = self.method {
                trace::annotate_request("rpc.method", Value::constant(&method[1..]));
            }
        }
        self.handler.call(request, app)
    }
}

/// Defines a unary call by its path below `/v3` and its gRPC method.
pub(super) fn unary<H, T>(
    path: &'static str,
    method: impl Into<Option<&'static str>>,
    handler: H,
) -> Call
where
    H: Handler<T, App, Future = ResponseFuture> + Signature<T>,
    T: 'static,
{
    Call::new(
        path,
        method.into(),
        BoxedHandler::new(handler),
        Messages::of::<H::Request, H::Response>,
    )
}

/// Defines a hot call by its full path under `/v3`. The fast path does not write the audit log.
pub(super) fn fast<H, T>(path: &'static str, method: &'static str, handler: H) -> Call
where
    H: Handler<T, App, Future = ResponseFuture> + Signature<T>,
    T: 'static,
{
    let routes = RouteTable::new()
        .fast(&Method::POST, method, GrpcMethod(handler.clone()))
        .fast(&Method::POST, path, JsonCall { handler: handler.clone(), method: Some(method) })
        .route(path, options(preflight));
    Call { fast: Some(routes), ..unary(path.trim_start_matches("/v3"), method, handler) }
}

/// Defines a streaming call with request `Q` and response `R`, which its handler's signature does
/// not name.
pub(super) fn stream<Q: ToSchema, R: ToSchema, T: 'static>(
    path: &'static str,
    method: &'static str,
    handler: impl Handler<T, App, Future = ResponseFuture>,
) -> Call {
    Call::new(path, Some(method), BoxedHandler::new(handler), Messages::streamed::<Q, R>)
}

/// The request and response messages of a handler. `T` is axum's type for its extractors.
pub(super) trait Signature<T> {
    type Request: ToSchema;
    type Response: ToSchema;
}

impl<F, Fut, M, R> Signature<(M, EtcdClient, NoMessage)> for F
where
    F: Fn(EtcdClient, NoMessage) -> Fut,
    Fut: Future<Output = Result<R, EtcdError>>,
    R: HandlerOutput,
{
    type Request = Empty;
    type Response = R::Message;
}

impl<F, Fut, M, Q, R> Signature<(M, EtcdClient, Message<Q>)> for F
where
    F: Fn(EtcdClient, Message<Q>) -> Fut,
    Fut: Future<Output = Result<R, EtcdError>>,
    Q: ToSchema,
    R: HandlerOutput,
{
    type Request = Q;
    type Response = R::Message;
}

impl<F, Fut, M, Q, R> Signature<(M, EtcdClient, Peer, Message<Q>)> for F
where
    F: Fn(EtcdClient, Peer, Message<Q>) -> Fut,
    Fut: Future<Output = Result<R, EtcdError>>,
    Q: ToSchema,
    R: HandlerOutput,
{
    type Request = Q;
    type Response = R::Message;
}

/// A handler's return type, which wraps a response message.
pub(super) trait HandlerOutput {
    type Message: ToSchema;
}

impl<T: ToSchema> HandlerOutput for Reply<T> {
    type Message = T;
}

impl<T: ToSchema> HandlerOutput for (Option<Extension<audit::ReadOnly>>, Reply<T>) {
    type Message = T;
}
