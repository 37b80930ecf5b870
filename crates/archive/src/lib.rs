//! The protocol between a service and the archiver of continuous backups, `quartet-backup`.
//!
//! The archiver understands no service's data. It stores sequences of [`Frame`]s, and feeds them to the
//! `restore` command of the service, which replays them with its own state machine.
//!
//! | Exchange | Request | Frames |
//! | --- | --- | --- |
//! | `POST` [`BASE_ROUTE`] | [`BaseRequest`] | `Start`, any parts, `Checkpoint`, `End` |
//! | `POST` [`CHANGES_ROUTE`] | [`ChangesRequest`] | `Start`, any `Data` and `Operation`, `Checkpoint`, `End` |
//! | The input of `restore` | | A base without `Reused`, any consecutive batches of changes, `End` |
//!
//! A part of a base is `Part` followed by its `Data`, or `Reused`. A request is one encoded message. Any
//! node answers for the whole service. A response without `End` is incomplete, and the archiver drops it.
//! In the input of `restore`, which [`Replay`] reads, every response keeps its own `Start` and `End`.
//!
//! **Invariant:** a response has only committed data, which no failover can undo.
//! **Invariant:** a batch of changes starts exactly at the cursor of its request, or the request fails.
//! **Invariant:** variants and fields are added only at the end, because archives store the frames.

mod codec;
pub mod extract;
#[doc(hidden)]
pub mod lag;
#[doc(hidden)]
pub mod partial;
mod replay;
mod target;

use bytes::Bytes;
pub use codec::{DecodeError, MAX_MESSAGE_BYTES, decode, encode, read, split};
use lag::{Lag, Omissions};
pub use replay::{BaseItem, Change, Replay, ReplayError};
use serde::{Deserialize, Deserializer, Serialize};
pub use target::{ReplayOptions, Target, format_time};

/// The route that returns a base backup.
pub const BASE_ROUTE: &str = "/v1/archive/base";
/// The route that returns the committed changes after a cursor.
pub const CHANGES_ROUTE: &str = "/v1/archive/changes";
/// The media type of requests and responses. Generators of API clients support no custom type.
pub const MEDIA_TYPE: &str = "application/octet-stream";
/// The version of this protocol.
pub const VERSION: u32 = 1;
/// A service ends a batch of changes soon after this size.
pub const BATCH_BYTES: usize = 8 << 20;

/// The body of a request for a base backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BaseRequest {
    /// The history to which `stored_parts` belong. A service with another history ignores them.
    pub history: String,
    /// The names of the reusable parts that the archive has.
    pub stored_parts: Vec<String>,
    /// As [`ChangesRequest::accepts_lag`].
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[serde(default, deserialize_with = "appended")]
    pub accepts_lag: bool,
    /// The unavailable groups that the base may lack.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[serde(default, deserialize_with = "appended")]
    pub omissions: Omissions,
}

impl BaseRequest {
    /// Creates a request for a base that reuses these parts.
    pub const fn new(history: String, stored_parts: Vec<String>) -> Self {
        Self { history, stored_parts, accepts_lag: false, omissions: Omissions::None }
    }
}

/// The body of a request for changes. The archiver has durably stored everything up to its cursor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ChangesRequest {
    /// See [`Start::history`].
    pub history: String,
    /// The cursor of the archive's last checkpoint.
    pub cursor: Bytes,
    /// The time of the newest recoverable point in the archive, which the service reports to operators.
    pub archived_ms: u64,
    /// Describes the archiver's failing jobs, such as retention, for operators. It is empty if none fails.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[serde(default, deserialize_with = "appended")]
    pub failure: String,
    /// The archiver reports a [`Lag`], so the service may continue without some groups. That of 0.3.0
    /// needs an error instead.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[serde(default, deserialize_with = "appended")]
    pub accepts_lag: bool,
}

impl ChangesRequest {
    /// Creates a request for the changes after `cursor`.
    pub const fn new(history: String, cursor: Bytes, archived_ms: u64) -> Self {
        Self { history, cursor, archived_ms, failure: String::new(), accepts_lag: false }
    }

    /// Sets [`Self::failure`].
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn with_failure(self, failure: String) -> Self {
        Self { failure, ..self }
    }
}

/// Decodes a last field that older releases omit. Postcard reports the omission as an error.
#[expect(clippy::unnecessary_wraps, reason = "serde requires this signature")]
fn appended<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    Ok(T::deserialize(deserializer).unwrap_or_default())
}

/// A unit of a response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Frame {
    /// The first frame of every response.
    Start(Start),
    /// Starts a part of a base.
    Part {
        /// Unique within the base.
        name: String,
        /// Within one history, a part with this name always has the same content.
        is_reusable: bool,
    },
    /// Stands for a part that the request has listed.
    Reused {
        /// The name of the part.
        name: String,
    },
    /// Data in the service's own format. The archiver keeps the boundaries between these frames.
    Data(Bytes),
    /// Describes a destructive change among the data.
    Operation(Operation),
    /// The place that the response has reached.
    Checkpoint(Checkpoint),
    /// The response is complete.
    End,
    /// The service cannot continue from the cursor, for this reason. It replaces all frames after `Start`,
    /// and the archiver takes a new base.
    NeedsBase(String),
}

/// The origin of a response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Start {
    /// See [`VERSION`].
    pub version: u32,
    /// `broker`, `coordinator` or `replica`.
    pub service: String,
    /// Identifies the cluster. A restore starts a new history.
    pub history: String,
    /// The histories from which this cluster was restored, oldest first, as far as it knows them.
    pub ancestors: Vec<String>,
}

impl Start {
    /// Creates the start of a response in the current [`VERSION`].
    pub fn new(service: &str, history: String, ancestors: Vec<String>) -> Self {
        Self { version: VERSION, service: service.to_owned(), history, ancestors }
    }
}

/// A point to which a service can be restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Checkpoint {
    /// Unix time in milliseconds, by the service's wall clock.
    ///
    /// After changes, every write whose time is at most this has been sent. A base has no write with a
    /// later time, so it can be restored to any time from this on.
    pub time_ms: u64,
    /// The position as users write it, such as a revision. It is empty if the service has many logs.
    pub position: String,
    /// The value with which the next request continues. Only the service understands it.
    pub cursor: Bytes,
    /// Present while some groups hold back `time_ms`.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[serde(default, deserialize_with = "appended", skip_serializing_if = "Option::is_none")]
    pub lag: Option<Lag>,
}

impl Checkpoint {
    /// Creates a checkpoint.
    pub const fn new(time_ms: u64, position: String, cursor: Bytes) -> Self {
        Self { time_ms, position, cursor, lag: None }
    }

    /// Returns the time to which the groups that do not lag can be restored.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn newest_ms(&self) -> u64 {
        self.lag.as_ref().map_or(0, |lag| lag.newest_ms).max(self.time_ms)
    }
}

/// A change that destroys data, which an operator may want to undo.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Operation {
    /// The time of the change, like [`Checkpoint::time_ms`]. A restore to any earlier time omits it.
    pub time_ms: u64,
    /// The position before the change, like [`Checkpoint::position`].
    pub position_before: String,
    /// A short fixed name, such as `purge-queue`.
    pub kind: String,
    /// The name of the resource, or a key or prefix. It is the user's text.
    pub target: String,
    /// The number of keys or messages that it has removed, if that is known.
    pub count: Option<u64>,
}

impl Operation {
    /// Creates an operation without a position and a count.
    pub fn new(time_ms: u64, kind: &str, target: String) -> Self {
        Self { time_ms, position_before: String::new(), kind: kind.to_owned(), target, count: None }
    }

    /// Sets [`Self::position_before`].
    #[must_use]
    pub fn with_position_before(self, position_before: String) -> Self {
        Self { position_before, ..self }
    }

    /// Sets [`Self::count`].
    #[must_use]
    pub fn with_count(self, count: Option<u64>) -> Self {
        Self { count, ..self }
    }
}
