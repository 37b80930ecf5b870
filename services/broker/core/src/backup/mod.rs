//! Online backup of a whole cluster, and its restore. `docs/design/broker-backup.md` has the design.
//! [`continuous`] serves the archiver of continuous backups, and uses the same sources.
//!
//! ```text
//! GET /v1/snapshot ─▶ plan ─────── Open, Seal ─▶ source (on a broker with a replica) ─▶ capture
//!                  ─▶ download ─── Read ───────▶ source ─▶ format ─▶ WAL
//! restore (in `broker-admin`) ─▶ format ─▶ raft_node::Importer
//! ```
//!
//! **Invariant:** every group is opened before any group is sealed. A backup has the removals until
//! the first step and the messages until the second, so a message that moves between groups is in
//! at least one of them.
//! **Invariant:** no Kafka transaction commits between the first and the last seal, unless the backup is
//! stale. Each is therefore in the backup with all its records and offsets, or is aborted by a restore.
//! **Invariant:** the log entries of a captured state stay on disk until the backup has read them.
//! **Invariant:** an interrupted backup never appears complete: it has no checksum, and its response
//! body is aborted.

pub mod continuous;
mod download;
pub mod format;
mod lease;
mod plan;
mod sessions;
mod source;

use std::sync::Arc;

use api::problem::Code;
use chassis::problem::{Problem, chain};
use serde::{Deserialize, Serialize};

use crate::error::LogError;
use crate::node::Node;
use crate::route::Router;
use crate::transactions::{TransactionError, Transactions};

pub use plan::Freshness;
pub(crate) use sessions::Sessions;
pub(crate) use source::SourceRequest;

/// Coordinates the backups that clients download from this broker.
#[derive(Clone)]
pub struct Backups {
    node: Arc<Node>,
    router: Arc<Router>,
    transactions: Transactions,
    /// The replicas that this broker holds for backups, whichever broker coordinates them.
    pub(crate) sessions: Arc<Sessions>,
}

impl Backups {
    pub(crate) fn new(router: &Arc<Router>, transactions: Transactions) -> Self {
        let node = router.node.clone();
        let sessions = Arc::new(Sessions::new(node.clone()));
        Self { node, router: router.clone(), transactions, sessions }
    }
}

/// The reason that a backup did not start, or was aborted.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("this broker is already streaming {max} backups; retry when one has finished")]
    TooMany { max: usize },
    #[error(
        "this broker cannot confirm that it is up to date, because the catalog has no leader that \
         it can reach; use another broker, or request a stale backup with `?stale=true` (`--stale`)"
    )]
    NoQuorum,
    #[error("cannot read the catalog: {0}; use another broker")]
    Catalog(SourceError),
    #[error(
        "cannot back up {group}: {cause}; retry, or request a stale backup of what is available \
         with `?stale=true` (`--stale`)"
    )]
    Group { group: String, cause: SourceError },
    #[error(
        "cannot delay the commits of Kafka transactions while the backup starts ({0}); retry, or \
         request a stale backup with `?stale=true` (`--stale`)"
    )]
    Transactions(TransactionError),
    #[error("topics or queues were created or deleted faster than they could be captured; retry")]
    Unstable,
    #[error("the client disconnected or stopped reading")]
    ClientGone,
    #[error("this broker is shutting down")]
    Draining,
}

impl From<BackupError> for Problem {
    fn from(error: BackupError) -> Self {
        let code = match &error {
            BackupError::TooMany { .. } => Code::Overloaded,
            BackupError::NoQuorum => Code::NoLeader,
            BackupError::Catalog(_)
            | BackupError::Group { .. }
            | BackupError::Transactions(_)
            | BackupError::Unstable
            | BackupError::ClientGone
            | BackupError::Draining => Code::Unavailable,
        };
        Self::from_error(code, &error)
    }
}

/// The reason that a broker cannot provide its replica of a group. It is sent between brokers.
#[derive(Debug, thiserror::Error, Serialize, Deserialize)]
pub enum SourceError {
    /// A retry, or another replica, may succeed.
    #[error("{0}")]
    Unavailable(String),
    #[error("its replica was restarted, moved or replaced during the backup")]
    Lost,
    #[error("its replica is unreadable ({0})")]
    Unreadable(String),
}

impl SourceError {
    fn unreadable(error: impl std::error::Error + 'static) -> Self {
        Self::Unreadable(chain(&error))
    }

    fn no_replica() -> Self {
        Self::Unavailable("no complete replica is available".to_owned())
    }
}

impl From<LogError> for SourceError {
    fn from(error: LogError) -> Self {
        match error {
            LogError::NoLeader { .. } => Self::Unavailable("it has no leader".to_owned()),
            LogError::Unreachable { reason } => {
                Self::Unavailable(format!("no replica is reachable ({reason})"))
            }
            LogError::Corrupt { reason } => Self::Unreadable(reason),
            _ => Self::no_replica(),
        }
    }
}

impl From<raft_node::QueryError> for SourceError {
    fn from(error: raft_node::QueryError) -> Self {
        LogError::from(error).into()
    }
}
