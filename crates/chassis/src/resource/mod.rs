//! The conventions of a configurable REST resource: entity tags, preconditions and dry runs.
//!
//! A handler extracts [`WriteOptions`], reads the resource, passes its [`ETag`] to
//! [`WriteOptions::check`], and responds with a [`Representation`]. [`describe`] declares all of this in
//! the OpenAPI document.
//!
//! **Invariant:** after a check, the service writes with a compare-and-swap on the state that it has
//! checked, and checks again if the swap fails.
//!
//! An entity tag is a hash of the settings, so every node computes the same one and no store needs a
//! version for it. It does not cover the statistics in a response, so a `GET` never returns 304.
//!
//! This module is internal to Quartet, so any release may change its items.

mod openapi;
mod options;

use axum::response::{IntoResponse, Response};
use http::{HeaderValue, StatusCode, header};
use serde::Serialize;
use sha2::{Digest as _, Sha256};

use crate::extract::Json;

pub(crate) use openapi::EXTENSION;
pub use openapi::describe;
pub use options::{WriteCheck, WriteOptions};

/// The entity tag of a resource's settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ETag(u64);

impl ETag {
    /// Returns the tag of `settings`, whose JSON form must be deterministic.
    pub fn of(settings: &impl Serialize) -> Self {
        Self::of_json(&serde_json::to_vec(settings).unwrap_or_default())
    }

    fn of_json(json: &[u8]) -> Self {
        let mut prefix = [0; 8];
        prefix.copy_from_slice(&Sha256::digest(json)[..8]);
        Self(u64::from_be_bytes(prefix))
    }

    /// Returns the tag without its quotes.
    fn text(self) -> String {
        format!("{:016x}", self.0)
    }
}

/// The JSON document of a resource, with the tag of the settings in it.
#[derive(Debug)]
pub struct Representation {
    response: Response,
    tag: ETag,
}

impl Representation {
    /// Encodes `document`, with the status 200.
    pub fn new<T: Serialize>(document: T, tag: ETag) -> Self {
        Self { response: Json(document).into_response(), tag }
    }

    /// Returns the tag.
    #[must_use]
    pub const fn tag(&self) -> ETag {
        self.tag
    }

    /// Replaces the status of a successful response.
    #[must_use]
    pub fn with_status(mut self, status: StatusCode) -> Self {
        if self.response.status().is_success() {
            *self.response.status_mut() = status;
        }
        self
    }
}

impl IntoResponse for Representation {
    fn into_response(mut self) -> Response {
        if let Ok(tag) = HeaderValue::try_from(format!("\"{}\"", self.tag.text())) {
            self.response.headers_mut().insert(header::ETAG, tag);
        }
        self.response
    }
}
