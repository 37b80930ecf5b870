//! The broker's side of continuous backups. `docs/design/broker-backup.md` has the design.
//!
//! ```text
//! base ──── OpenExact, Read ─▶ source (on a broker with a replica) ─▶ exact_state ─▶ WAL
//!   └─▶ batch ─ SurveyLogs ─▶ survey (on every broker, which also renews its pin)
//!             ─ ReadLogs ───▶ log_reader (on a broker with a replica) ─▶ WAL
//! ```
//!
//! **Invariant:** a batch continues each existing group exactly at its cursor, or the archiver needs a new base.
//! **Invariant:** an entry that a later batch sends has a later time than every earlier checkpoint.
//! **Invariant:** a command that a broker proposes as the result of another never has the earlier time.

mod base;
mod batch;
mod cursor;
mod cut;
mod dependencies;
mod exact_state;
mod log_reader;
mod operations;
mod record;
pub(crate) mod restart_pin;
mod sources;
mod survey;

use api::problem::Code;
use archive::{ChangesRequest, Frame, Start};
use bytes::Bytes;
use chassis::operation_span::OperationSpan;
use chassis::problem::Problem;
use erased::boxed;
use messaging::catalog::Catalog;
use telemetry::trace::{self, Span};

use super::{BackupError, Backups, SourceError};
use crate::error::AdminError;
use crate::features::Feature;
use cursor::Cursor;

pub use cursor::{CursorHead, RecoveryPoints, group_title};
pub use cut::{Cut, EarlierPoint, TimedEntry};
pub use exact_state::part_prefix;
pub(super) use exact_state::{ExactState, PartName};
pub(crate) use log_reader::ReadLogs;
pub use record::{BatchClock, FORMAT_VERSION, Record};
pub(crate) use survey::{SurveyLogs, needs_replica};

/// The name of the broker in an archive.
pub const SERVICE: &str = "broker";
/// Time for which an unavailable group may hold back the checkpoint before an empty batch is an error.
const MAX_SILENT_STALL_MS: u64 = 5_000;

/// The reason that a request of the archiver has failed.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    #[error("the cursor was not issued by a broker of this release")]
    InvalidCursor,
    #[error(
        "cannot archive the cluster yet: broker `{0}` runs an older release; finish the upgrade"
    )]
    Outdated(String),
    #[error(transparent)]
    Catalog(AdminError),
    #[error("cannot archive {group}: {cause}")]
    Group { group: String, cause: SourceError },
    /// A response reports it with [`Frame::NeedsBase`].
    #[error("{0}")]
    Gap(String),
    #[error(transparent)]
    Download(#[from] BackupError),
}

impl From<AdminError> for ArchiveError {
    fn from(error: AdminError) -> Self {
        match error {
            AdminError::Outdated { broker, .. } => Self::Outdated(broker),
            other => Self::Catalog(other),
        }
    }
}

impl From<raft_node::QueryError> for ArchiveError {
    fn from(error: raft_node::QueryError) -> Self {
        Self::Catalog(error.into())
    }
}

impl From<ArchiveError> for Problem {
    fn from(error: ArchiveError) -> Self {
        let code = match error {
            ArchiveError::Catalog(error) => return error.into(),
            ArchiveError::Download(error) => return error.into(),
            ArchiveError::InvalidCursor => Code::InvalidRequest,
            ArchiveError::Outdated(_) => Code::Conflict,
            ArchiveError::Group { .. } | ArchiveError::Gap(_) => Code::Unavailable,
        };
        Self::from_error(code, &error)
    }
}

impl Backups {
    /// Returns the encoded frames of the next batch of changes.
    #[boxed]
    pub async fn archive_changes(&self, request: ChangesRequest) -> Result<Vec<Bytes>, Problem> {
        let mut span = OperationSpan::child(|| Span::internal("archive changes"));
        let frames = span.instrument(Box::pin(self.changes(request))).await;
        if let (Some(span), Ok(frames)) = (span.recorded(), &frames) {
            let bytes: usize = frames.iter().map(Bytes::len).sum();
            span.set("quartet.archive.bytes", bytes as u64);
        }
        finish_span(span, frames)
    }

    async fn changes(&self, request: ChangesRequest) -> Result<Vec<Bytes>, ArchiveError> {
        let start = self.start_frame().await?;
        let batch = if start.history == request.history {
            let cursor = Cursor::decode(&request.cursor).ok_or(ArchiveError::InvalidCursor)?;
            self.next_batch(Cursor { accepts_lag: request.accepts_lag, ..cursor }).await
        } else {
            Err(ArchiveError::Gap("the cluster has another history than the archive".to_owned()))
        };
        let mut frames = vec![archive::encode(&Frame::Start(start))];
        let batch = match batch {
            Err(ArchiveError::Gap(reason)) => {
                tracing::warn!(reason, "the archiver needs a new base backup");
                frames.push(archive::encode(&Frame::NeedsBase(reason)));
                return Ok(frames);
            }
            batch => batch?,
        };
        let mut checkpoint = batch.cursor.checkpoint(&batch.catalog);
        if let Some(lag) = &mut checkpoint.lag {
            lag.needs_base = batch.needs_base;
        }
        let point_ms =
            if request.accepts_lag { checkpoint.newest_ms() } else { checkpoint.time_ms };
        let lag_ms = self.wall_ms().saturating_sub(point_ms);
        let is_stalled = batch.data.is_empty() && lag_ms > MAX_SILENT_STALL_MS;
        if let Some(error) = batch.unavailable.filter(|_| is_stalled) {
            return Err(error);
        }
        if batch.data.is_empty() {
            trace::mark_idle();
        }
        frames.extend(batch.data);
        for operation in batch.operations {
            frames.push(archive::encode(&Frame::Operation(operation)));
        }
        frames.push(archive::encode(&Frame::Checkpoint(checkpoint)));
        frames.push(archive::encode(&Frame::End));
        Ok(frames)
    }

    /// Describes the cluster, and gives it a history ID if it has none.
    async fn start_frame(&self) -> Result<Start, ArchiveError> {
        loop {
            let catalog = self.node.current_catalog().await?;
            if let Some(history) = catalog.history() {
                self.node.time.make_causal();
                return Ok(Start::new(SERVICE, history.to_owned(), catalog.ancestors().to_vec()));
            }
            Feature::History.check(&catalog)?;
            let id = format!("{:032x}", rand::random::<u128>());
            let payload = Catalog::history_payload(self.node.now_ms(), &id);
            let proposed = self.node.catalog.propose_freeing(payload).await;
            proposed.map_err(AdminError::from)?.reply.map_err(AdminError::from)?;
        }
    }

    /// Returns cluster time as a wall-clock time.
    fn wall_ms(&self) -> u64 {
        self.node.skew().to_wall(self.node.now_ms())
    }
}

fn finish_span<T>(span: OperationSpan, result: Result<T, ArchiveError>) -> Result<T, Problem> {
    let result = result.map_err(Problem::from);
    match &result {
        Ok(_) => span.succeed(),
        Err(problem) => span.fail(problem.code(), "the request of the archiver has failed"),
    }
    result
}
