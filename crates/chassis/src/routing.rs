//! Replacements for the functions of `axum::routing` that erase the handler's type.
//!
//! axum wraps each handler type in its own stack of generic services, and for each of their methods
//! the compiler proves again that the handler's future is `Send`. With these functions it compiles
//! that stack once per state type, which shortens an unoptimized build of the broker by a quarter.

use std::fmt;
use std::sync::Arc;

use axum::extract::Request;
use axum::handler::Handler;
use axum::response::Response;
use axum::routing::MethodRouter;
use futures_util::future::BoxFuture;

type ResponseFuture = BoxFuture<'static, Response>;

/// A handler of any type that takes the state `S`.
#[derive(Clone)]
pub struct BoxedHandler<S>(Arc<dyn Fn(Request, S) -> ResponseFuture + Send + Sync>);

impl<S> BoxedHandler<S> {
    /// Erases the type of `handler`. Its future is already boxed, so a call allocates nothing more.
    pub fn new<T>(handler: impl Handler<T, S, Future = ResponseFuture>) -> Self {
        Self(Arc::new(move |request, state| handler.clone().call(request, state)))
    }
}

impl<S: Clone + 'static> Handler<(), S> for BoxedHandler<S> {
    type Future = ResponseFuture;

    fn call(self, request: Request, state: S) -> ResponseFuture {
        (self.0)(request, state)
    }
}

impl<S> fmt::Debug for BoxedHandler<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BoxedHandler").finish_non_exhaustive()
    }
}

/// Routes every method to the handler.
pub fn any<T, S: Clone + Send + Sync + 'static>(
    handler: impl Handler<T, S, Future = ResponseFuture>,
) -> MethodRouter<S> {
    axum::routing::any(BoxedHandler::new(handler))
}

macro_rules! methods {
    ($($method:ident $chained:ident,)+) => {
        $(
            #[doc = concat!("Like [`axum::routing::", stringify!($method), "`].")]
            pub fn $method<T, S: Clone + Send + Sync + 'static>(
                handler: impl Handler<T, S, Future = ResponseFuture>,
            ) -> MethodRouter<S> {
                axum::routing::$method(BoxedHandler::new(handler))
            }
        )+

        /// Adds further methods to a route, as in `get(show).or_put(replace)`.
        pub trait MethodRouterExt<S: Clone + Send + Sync + 'static>: Into<MethodRouter<S>> {$(
            #[doc = concat!("Like [`MethodRouter::", stringify!($method), "`].")]
            fn $chained<T>(
                self,
                handler: impl Handler<T, S, Future = ResponseFuture>,
            ) -> MethodRouter<S> {
                self.into().$method(BoxedHandler::new(handler))
            }
        )+}
    };
}

methods! {
    delete or_delete,
    get or_get,
    head or_head,
    options or_options,
    patch or_patch,
    post or_post,
    put or_put,
}

impl<S: Clone + Send + Sync + 'static> MethodRouterExt<S> for MethodRouter<S> {}
