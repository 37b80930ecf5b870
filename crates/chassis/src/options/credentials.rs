//! Lets a service that authenticates its clients itself do so before an option is rejected.

use std::fmt;
use std::sync::Arc;

use axum::extract::Request;
use futures_util::future::BoxFuture;
use http::request::Parts;

use crate::problem::Problem;

pub(crate) type CheckCredentials =
    dyn Fn(Parts) -> BoxFuture<'static, Result<(), Problem>> + Send + Sync;

/// A service's check of a request's credentials.
#[derive(Clone)]
pub(crate) struct CredentialCheck(pub(crate) Arc<CheckCredentials>);

/// A [`CredentialCheck`] that runs only if the request turns out to have an unsupported option.
pub(crate) struct PendingCredentials {
    check: CredentialCheck,
    parts: Parts,
}

impl CredentialCheck {
    pub(super) fn prepare(&self, request: &Request) -> PendingCredentials {
        let (mut parts, ()) = http::Request::new(()).into_parts();
        parts.method = request.method().clone();
        parts.uri = request.uri().clone();
        parts.headers = request.headers().clone();
        parts.extensions = request.extensions().clone();
        PendingCredentials { check: self.clone(), parts }
    }
}

impl PendingCredentials {
    /// Returns the service's rejection of the credentials, or else `problem`.
    pub(crate) fn rejection_or(self, problem: Problem) -> BoxFuture<'static, Problem> {
        Box::pin(async move {
            let is_about_credentials =
                |rejection: &Problem| matches!(rejection.details().status, 401 | 403);
            let rejection = (self.check.0)(self.parts).await.err();
            rejection.filter(is_about_credentials).unwrap_or(problem)
        })
    }
}

impl fmt::Debug for CredentialCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CredentialCheck").finish_non_exhaustive()
    }
}
