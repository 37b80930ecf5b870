//! The conventions of a compatible API that has a listener of its own, such as Consul's.

use std::sync::{Arc, OnceLock};

use axum::extract::Request;

use crate::error_formats::Render;

/// The ways in which the middleware of one listener differs from that of the client listener.
#[derive(Clone, Copy, Debug)]
pub struct ApiConventions {
    /// Renders every error of the listener.
    pub render_error: Render,
    /// Moves a token from wherever the API's clients send it into `Authorization`.
    pub normalize_token: fn(&mut Request),
    /// Returns true for a request whose handler enforces a timeout of its own, which may exceed the
    /// request timeout.
    pub has_own_timeout: fn(&Request) -> bool,
}

/// The conventions of a listener, which its service sets when it starts.
pub(crate) type ConventionsSlot = Arc<OnceLock<ApiConventions>>;
