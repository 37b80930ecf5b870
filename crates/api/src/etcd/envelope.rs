//! The parts that all calls share: the response header, the stream wrapper and the error status.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::codec::{Int, Uint, is_default};

/// Header of every response. Responses nested in a transaction have only the revision.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Header {
    /// Cluster ID.
    #[serde(default, skip_serializing_if = "is_default")]
    pub cluster_id: Uint,
    /// ID of the member that handled the request.
    #[serde(default, skip_serializing_if = "is_default")]
    pub member_id: Uint,
    /// Revision of the store when the request was handled.
    #[serde(default, skip_serializing_if = "is_default")]
    pub revision: Int,
    /// Current Raft term.
    #[serde(default, skip_serializing_if = "is_default")]
    pub raft_term: Uint,
}

/// A response that has only a header.
#[derive(Clone, Copy, Debug, Default, Serialize, ToSchema)]
pub struct HeaderOnly {
    /// Response header.
    pub header: Header,
}

/// One successful message of a response stream, as a server writes it.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Streamed<T> {
    /// The message.
    pub result: T,
}

/// One message of a response stream, as a client reads it. A stream starts with status 200, so a
/// later error arrives in the body.
#[derive(Clone, Debug, Deserialize)]
pub struct StreamItem<T> {
    /// The message, unless the stream has failed.
    pub result: Option<T>,
    /// The error that ends the stream.
    pub error: Option<ErrorStatus>,
}

/// A gRPC error in any of the forms that etcd releases send: `{"error","code","message"}` or
/// `{"code","message"}`, and in a stream also `{"grpc_code","http_code","message"}`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct ErrorStatus {
    code: u32,
    grpc_code: u32,
    message: String,
    error: String,
}

impl ErrorStatus {
    /// Returns the gRPC status code, or 0 if the JSON object had none.
    #[must_use]
    pub const fn code(&self) -> u32 {
        if self.code == 0 { self.grpc_code } else { self.code }
    }

    /// Returns the error message.
    #[must_use]
    pub fn message(&self) -> &str {
        if self.message.is_empty() { &self.error } else { &self.message }
    }
}
