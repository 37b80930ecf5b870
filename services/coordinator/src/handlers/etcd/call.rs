//! A call, and the messages that it takes and answers: they are read off the signature of its
//! handler, so that what `/openapi.json` says of them is true.

use axum::Extension;
use axum::handler::Handler;
use axum::routing::{MethodRouter, options, post};
use chassis::RouteTable;
use chassis::front::Answering;
use http::Method;
use utoipa::ToSchema;

use super::super::caller::Peer;
use super::super::{App, audit};
use super::message::Empty;
use super::openapi::Messages;
use super::require_leader::Unguarded;
use super::response::{LargeReply, Message, Reply};
use super::{EtcdError, Route, preflight};

pub(super) struct Call {
    pub(super) method: MethodRouter<App>,
    pub(super) messages: fn() -> Messages,
    /// The route under `/v3`, if the fast path serves it.
    pub(super) fast: Option<RouteTable<App>>,
}

/// Only POST; browsers may ask first.
pub(super) fn call<H, T>(handler: H) -> Call
where
    H: Handler<T, App> + Signature<T>,
    T: 'static,
{
    let method = post(handler).options(preflight);
    Call { method, messages: Messages::of::<H::Request, H::Response>, fast: None }
}

/// A hot call, given by its full path under `/v3`. The fast path does not write the audit log.
pub(super) fn fast<H, T>(path: &'static str, handler: H) -> Route
where
    H: Handler<T, App, Future = Answering> + Signature<T>,
    T: 'static,
{
    let routes = RouteTable::new().fast(&Method::POST, path, handler.clone());
    let fast = Some(routes.route(path, options(preflight)));
    (path.trim_start_matches("/v3"), Call { fast, ..call(handler) })
}

/// A call with a stream of `Q` or of `R`, whose handler does not name them.
pub(super) fn stream<Q: ToSchema, R: ToSchema, T: 'static>(handler: impl Handler<T, App>) -> Call {
    let method = post(handler).options(preflight);
    Call { method, messages: Messages::streamed::<Q, R>, fast: None }
}

/// What a handler takes and answers. `T` is axum's name for its arguments.
pub(super) trait Signature<T> {
    type Request: ToSchema;
    type Response: ToSchema;
}

impl<F, Fut, M, R> Signature<(M, Unguarded)> for F
where
    F: Fn(Unguarded) -> Fut,
    Fut: Future<Output = Result<R, EtcdError>>,
    R: Answer,
{
    type Request = Empty;
    type Response = R::Message;
}

impl<F, Fut, M, Q, R> Signature<(M, Unguarded, Message<Q>)> for F
where
    F: Fn(Unguarded, Message<Q>) -> Fut,
    Fut: Future<Output = Result<R, EtcdError>>,
    Q: ToSchema,
    R: Answer,
{
    type Request = Q;
    type Response = R::Message;
}

impl<F, Fut, M, Q, R> Signature<(M, Unguarded, Peer, Message<Q>)> for F
where
    F: Fn(Unguarded, Peer, Message<Q>) -> Fut,
    Fut: Future<Output = Result<R, EtcdError>>,
    Q: ToSchema,
    R: Answer,
{
    type Request = Q;
    type Response = R::Message;
}

/// What goes out: a message, and perhaps a word to the audit log.
pub(super) trait Answer {
    type Message: ToSchema;
}

impl<T: ToSchema> Answer for Reply<T> {
    type Message = T;
}

impl<T: ToSchema> Answer for LargeReply<T> {
    type Message = T;
}

impl<T: ToSchema> Answer for (Option<Extension<audit::Look>>, Reply<T>) {
    type Message = T;
}
