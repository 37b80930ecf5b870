//! Durable Streams: create, append, close, delete and read, on any broker.
//!
//! ```text
//! command ───▶ group of the path ─▶ log ─▶ apply, which alone decides the outcome
//! read ──────▶ any replica, behind a read barrier ─▶ locations ─▶ bodies from the log
//! long poll ─▶ any replica: woken by the stream's next entry
//! ```
//!
//! Streams are sharded by the hash of their path over a fixed number of groups, which are created
//! with the first stream. A stream therefore costs one log entry, and 100,000 streams need no more
//! timers, elections or files than 16.
//!
//! **Invariant:** a read on any broker reflects every write that was acknowledged before it.

mod expiry;
mod live;
mod read;
mod recreate;

use std::sync::Arc;

use bytes::Bytes;
use erased::boxed;
use messaging::catalog::CatalogCommand;
use messaging::ids::{RequestId, stable_hash};
use messaging::stream::{Lifetime, StreamCommand, StreamDone, StreamPath, StreamRejection};
use messaging::{dedup, frame};

use crate::catalog::CatalogAdmin;
use crate::directory::StreamsHandle;
use crate::error::{AdminError, LogError, MessageError};
use crate::idempotency::compares_whole_requests;
use crate::node::Node;
use crate::retry::Failure;
use crate::route::served_by::RequestScope;
use crate::route::{OnFullDisk, ROUTE_BACKOFF, Router};
use crate::storage::state_machine::CatalogMachine;
use crate::storage_limits::{StorageLimiter, StoragePermit};

pub(crate) use expiry::{StreamExpiry, TouchStream};
pub use live::{LiveReader, WaitOutcome};
pub(crate) use read::{ReadStream, WaitForChange};
pub use read::{Start, StreamView};
pub(crate) use recreate::PrepareStream;

/// Number of stream groups. It is fixed when a cluster creates its first stream.
pub const GROUPS: u32 = 16;

/// Returns the number of the group that holds `path`, among `count` groups.
pub fn group_number(path: &StreamPath, count: usize) -> u64 {
    stable_hash(path.as_str().as_bytes()) % (count.max(1) as u64)
}
/// Maximum time to find a replica that accepts a command.
const PROPOSE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

/// The reason that a stream was not created.
#[derive(Debug, thiserror::Error)]
pub enum CreateStreamError {
    /// The stream groups could not be created.
    #[error(transparent)]
    Groups(#[from] AdminError),
    /// The command was rejected or not committed.
    #[error(transparent)]
    Stream(#[from] MessageError),
}

/// The operations on Durable Streams.
pub struct Streams {
    node: Arc<Node>,
    router: Arc<Router>,
    catalog: Arc<CatalogAdmin>,
    /// Maximum number of live readers per group.
    max_waiters: usize,
    storage_limiter: Arc<StorageLimiter>,
}

impl Streams {
    pub(crate) fn new(
        router: &Arc<Router>,
        catalog: Arc<CatalogAdmin>,
        max_waiters: usize,
        storage_limiter: Arc<StorageLimiter>,
    ) -> Self {
        Self {
            node: router.node.clone(),
            router: router.clone(),
            catalog,
            max_waiters,
            storage_limiter,
        }
    }

    /// Returns the group of a stream path, or `None` if the stream groups do not exist yet.
    pub(crate) async fn stream_group(
        &self,
        path: &StreamPath,
    ) -> Result<Option<Arc<StreamsHandle>>, LogError> {
        if self.node.directory().streams.is_empty() {
            // The directory of a broker that has just started may be stale.
            let query = |machine: &CatalogMachine| {
                machine.state.streams().is_some().then(|| machine.state.revision())
            };
            let Some(revision) = self.node.catalog.query(query).await? else { return Ok(None) };
            self.node.wait_for_revision(revision).await?;
        }
        let streams = self.node.directory().streams.clone();
        let number = group_number(path, streams.len());
        Ok(usize::try_from(number).ok().and_then(|number| streams.get(number).cloned()))
    }

    /// Creates a stream with its initial content, unless it exists.
    #[boxed]
    pub async fn create_stream(
        &self,
        command: StreamCommand,
        content: &[u8],
    ) -> Result<StreamDone, CreateStreamError> {
        let StreamCommand::Create { path, config, .. } = &command else {
            return Err(MessageError::from(LogError::UnexpectedReply).into());
        };
        let group = match self.stream_group(path).await.map_err(MessageError::from)? {
            Some(group) => group,
            None => {
                let copies = self.catalog.replica_request(None);
                self.catalog
                    .change(CatalogCommand::FoundStreams { groups: GROUPS, copies })
                    .await?;
                let group = self.stream_group(path).await.map_err(MessageError::from)?;
                group.ok_or(MessageError::from(LogError::NoLocalReplica))?
            }
        };
        let _storage_permit = self.admit(path, content).await?;
        Box::pin(self.prepare(&group, path)).await?;
        let path = path.clone();
        let lifetime = config.lifetime;
        let payload = frame::encode_with(self.node.now_ms(), &command, content);
        let result = self.propose(&group, payload, OnFullDisk::Reject).await?;
        if lifetime != Lifetime::Unbounded {
            // The leader must schedule the expiry. A duplicate notification is harmless.
            let _ = self.router.run(&group, TouchStream { path, is_new: true }).await;
        }
        Ok(result)
    }

    /// Appends to a stream, closes or deletes it.
    #[boxed]
    pub async fn change_stream(
        &self,
        path: &StreamPath,
        command: &StreamCommand,
        content: &[u8],
        request: Option<RequestId>,
    ) -> Result<StreamDone, MessageError> {
        let group = self.stream_group(path).await?.ok_or(StreamRejection::NoStream)?;
        let _storage_permit = self.admit(path, content).await?;
        let payload = frame::encode_with(self.node.now_ms(), command, content);
        let mut payload = self.node.with_request(payload, request);
        if request.is_some() && compares_whole_requests(&self.node) {
            payload = frame::with_min_version(payload, dedup::VERSION);
        }
        let on_full_disk = match command {
            StreamCommand::Delete { .. } => OnFullDisk::Allow,
            _ => OnFullDisk::Reject,
        };
        self.propose(&group, payload, on_full_disk).await
    }

    /// Checks the storage limits. A command without content, such as a close or a delete, passes.
    async fn admit(
        &self,
        path: &StreamPath,
        content: &[u8],
    ) -> Result<StoragePermit, MessageError> {
        if content.is_empty() {
            return Ok(StoragePermit::default());
        }
        self.storage_limiter.admit(path.as_str(), content.len()).await
    }

    /// Proposes a command, and retries while it was certainly not applied.
    async fn propose(
        &self,
        group: &Arc<StreamsHandle>,
        payload: Bytes,
        on_full_disk: OnFullDisk,
    ) -> Result<StreamDone, MessageError> {
        let mut retry = self.node.retry_for(ROUTE_BACKOFF, PROPOSE_TIMEOUT);
        loop {
            match self.router.propose(group, payload.clone(), on_full_disk, RequestScope).await {
                Ok(reply) => return Ok(reply?),
                Err(error) => {
                    let failure = Failure::of(&error);
                    group.route.wait_for_leader_change(retry.next(error, failure)?).await;
                }
            }
        }
    }
}
