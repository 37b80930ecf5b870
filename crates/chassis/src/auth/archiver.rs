//! The role `archive`, which permits the two requests of the archiver and nothing else.
//!
//! A token with only this role is rejected before any handler or protocol session sees it, so the
//! routes that accept every valid token do not accept it either.

use api::problem::Code;
use archive::{BASE_ROUTE, CHANGES_ROUTE};
use http::{Method, Request};

use super::tokens::Grant;
use crate::problem::Problem;

/// A request of the archiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ArchiverRequest {
    Base,
    Changes,
}

impl ArchiverRequest {
    /// Matches the path and not the route, so that a node that is starting responds with 503.
    pub(super) fn of<B>(request: &Request<B>) -> Option<Self> {
        match (request.method(), request.uri().path()) {
            (&Method::POST, BASE_ROUTE) => Some(Self::Base),
            (&Method::POST, CHANGES_ROUTE) => Some(Self::Changes),
            _ => None,
        }
    }
}

/// Rejects a token whose only role is `archive`.
pub(super) fn require_other_role(grant: &Grant) -> Result<(), Problem> {
    if !grant.is_archive_only() {
        return Ok(());
    }
    let detail = format!(
        "token `{}` has only the role `archive`, which permits nothing but `quartet backup run`",
        grant.name
    );
    Err(Problem::new(Code::Forbidden, detail))
}
