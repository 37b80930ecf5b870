//! Route definitions whose OpenAPI request and response types are inferred from the handler's
//! signature, so that the two cannot disagree.

use api::etcd::Empty;
use axum::Extension;
use axum::handler::Handler;
use axum::routing::{MethodRouter, options, post};
use chassis::RouteTable;
use chassis::fast_path::ResponseFuture;
use http::Method;
use utoipa::ToSchema;

use super::super::caller::Peer;
use super::super::{App, audit};
use super::openapi::Messages;
use super::require_leader::EtcdClient;
use super::response::{LargeReply, Message, Reply};
use super::{EtcdError, Route, preflight};

pub(super) struct Call {
    pub(super) method: MethodRouter<App>,
    pub(super) messages: fn() -> Messages,
    /// The route under `/v3`, if the fast path serves it.
    pub(super) fast: Option<RouteTable<App>>,
}

/// Defines a unary call: POST, and OPTIONS for CORS preflight.
pub(super) fn call<H, T>(handler: H) -> Call
where
    H: Handler<T, App> + Signature<T>,
    T: 'static,
{
    let method = post(handler).options(preflight);
    Call { method, messages: Messages::of::<H::Request, H::Response>, fast: None }
}

/// Defines a hot call by its full path under `/v3`. The fast path does not write the audit log.
pub(super) fn fast<H, T>(path: &'static str, handler: H) -> Route
where
    H: Handler<T, App, Future = ResponseFuture> + Signature<T>,
    T: 'static,
{
    let routes = RouteTable::new().fast(&Method::POST, path, handler.clone());
    let fast = Some(routes.route(path, options(preflight)));
    (path.trim_start_matches("/v3"), Call { fast, ..call(handler) })
}

/// Defines a streaming call with request `Q` and response `R`, which its handler's signature does
/// not name.
pub(super) fn stream<Q: ToSchema, R: ToSchema, T: 'static>(handler: impl Handler<T, App>) -> Call {
    let method = post(handler).options(preflight);
    Call { method, messages: Messages::streamed::<Q, R>, fast: None }
}

/// The request and response messages of a handler. `T` is axum's type for its extractors.
pub(super) trait Signature<T> {
    type Request: ToSchema;
    type Response: ToSchema;
}

impl<F, Fut, M, R> Signature<(M, EtcdClient)> for F
where
    F: Fn(EtcdClient) -> Fut,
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

impl<T: ToSchema> HandlerOutput for LargeReply<T> {
    type Message = T;
}

impl<T: ToSchema> HandlerOutput for (Option<Extension<audit::ReadOnly>>, Reply<T>) {
    type Message = T;
}
