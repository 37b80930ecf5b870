//! Options of the key requests of the coordinator and the replica service.
//!
//! Levels, versions and tokens are passed as text and validated by the server, which also rejects
//! a query parameter that only the other store supports.

use std::fmt::Display;

use api::coordinator::{DeleteReply, KeyPage, KeyValue, PutReply};
use api::headers;
use api::replica::{Page, PrefixDeleted, Written};

use super::{Opaque, Request};

/// Marks the response types of requests that read keys.
pub trait KeyRead {}

impl KeyRead for Opaque {}
impl KeyRead for KeyValue {}
impl KeyRead for KeyPage {}
impl KeyRead for Page {}

/// Marks the response types of requests that write or delete keys.
pub trait KeyWrite {}

impl KeyWrite for PutReply {}
impl KeyWrite for DeleteReply {}
impl KeyWrite for Written {}
impl KeyWrite for PrefixDeleted {}

impl Request<Page> {
    /// Omits the values from a listing of the replica service.
    pub fn keys_only(self, is_set: bool) -> Self {
        self.flag("keys_only", is_set)
    }
}

impl<T: KeyRead> Request<T> {
    /// Sets the consistency level, such as `serializable` (coordinator) or `strong` (replica).
    pub fn consistency(self, level: Option<&str>) -> Self {
        self.parameter("consistency", level)
    }

    /// Reads the state as of a revision (coordinator only).
    pub fn revision(self, revision: Option<u64>) -> Self {
        self.parameter("revision", revision)
    }

    /// Limits the replication lag of the node that serves the read (replica only).
    pub fn max_lag_ms(self, max_lag_ms: Option<u64>) -> Self {
        self.parameter("max_lag_ms", max_lag_ms)
    }

    /// Requires a result that is at least as recent as a session token (replica only).
    pub fn session_token(self, token: Option<&str>) -> Self {
        self.header(headers::SESSION, token)
    }
}

impl<T: KeyWrite> Request<T> {
    /// Sets the acknowledgement level, such as `quorum` (replica only).
    pub fn ack_level(self, level: Option<&str>) -> Self {
        self.parameter("ack", level)
    }

    /// Deletes the key after this many seconds.
    pub fn ttl_seconds(self, seconds: Option<u64>) -> Self {
        self.parameter("ttl_seconds", seconds)
    }

    /// Attaches the key to a lease (coordinator only).
    pub fn lease(self, id: Option<impl Display>) -> Self {
        self.parameter("lease", id)
    }
}
