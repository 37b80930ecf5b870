//! A call, and the messages that it takes and answers: they are read off the signature of its
//! handler, so that what `/openapi.json` says of them is true.

use axum::Extension;
use axum::handler::Handler;
use axum::routing::{MethodRouter, post};
use utoipa::ToSchema;

use super::super::caller::Peer;
use super::super::{App, audit};
use super::answer::{Message, Reply};
use super::description::Messages;
use super::message::Empty;
use super::require_leader::Unguarded;
use super::{EtcdError, preflight};

pub(super) struct Call {
    pub(super) method: MethodRouter<App>,
    pub(super) messages: fn() -> Messages,
}

/// Only POST; browsers may ask first.
pub(super) fn call<H, T>(handler: H) -> Call
where
    H: Handler<T, App> + Signature<T>,
    T: 'static,
{
    let method = post(handler).options(preflight);
    Call { method, messages: Messages::of::<H::Request, H::Response> }
}

/// A call with a stream of `Q` or of `R`, whose handler does not name them.
pub(super) fn stream<Q: ToSchema, R: ToSchema, T: 'static>(handler: impl Handler<T, App>) -> Call {
    let method = post(handler).options(preflight);
    Call { method, messages: Messages::streamed::<Q, R> }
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

impl<T: ToSchema> Answer for (Option<Extension<audit::Look>>, Reply<T>) {
    type Message = T;
}
