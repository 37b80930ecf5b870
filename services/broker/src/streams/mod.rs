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
pub(crate) mod json;
mod live;
mod read;

use std::sync::Arc;

use bytes::Bytes;
use messaging::catalog::CatalogCommand;
use messaging::frame;
use messaging::ids::stable_hash;
use messaging::stream::{Lifetime, StreamCommand, StreamDone, StreamPath, StreamRefused};

use crate::catalog::CatalogAdmin;
use crate::directory::StreamsHandle;
use crate::error::{AdminError, LogError, MessageError};
use crate::node::Node;
use crate::route::served_by::RequestScope;
use crate::route::{OnFullDisk, Router};
use crate::storage::state_machine::CatalogMachine;

pub(crate) use expiry::{StreamExpiry, TouchStream};
pub(crate) use live::{LiveReader, WaitOutcome};
pub(crate) use read::{ReadStream, Start, StreamView, WaitForChange};

/// Groups that share the streams. Fixed by the first stream of a cluster.
const GROUPS: u32 = 16;
/// How long somebody is looked for who takes a command.
const PATIENCE: std::time::Duration = std::time::Duration::from_secs(5);

/// Why a stream was not created.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CreateStreamError {
    /// The groups for streams could not be made.
    #[error(transparent)]
    Found(#[from] AdminError),
    /// It was refused, or its group did not take it.
    #[error(transparent)]
    Stream(#[from] MessageError),
}

/// The operations on Durable Streams.
pub(crate) struct Streams {
    node: Arc<Node>,
    router: Arc<Router>,
    catalog: Arc<CatalogAdmin>,
    /// Maximum number of live readers per group.
    max_waiters: usize,
}

impl Streams {
    pub(crate) fn new(
        router: &Arc<Router>,
        catalog: Arc<CatalogAdmin>,
        max_waiters: usize,
    ) -> Self {
        Self { node: router.node.clone(), router: router.clone(), catalog, max_waiters }
    }

    /// Where a stream of this path lives, if there are streams at all.
    pub(crate) async fn stream_group(
        &self,
        path: &StreamPath,
    ) -> Result<Option<Arc<StreamsHandle>>, LogError> {
        if self.node.directory().streams.is_empty() {
            // A broker that has just started does not know yet what there is.
            let look = |machine: &CatalogMachine| {
                machine.0.streams().is_some().then(|| machine.0.revision())
            };
            let Some(revision) = self.node.catalog.query(look).await? else { return Ok(None) };
            self.node.wait_for_revision(revision).await?;
        }
        let streams = self.node.directory().streams.clone();
        let number = stable_hash(path.as_str().as_bytes()) % (streams.len().max(1) as u64);
        Ok(usize::try_from(number).ok().and_then(|number| streams.get(number).cloned()))
    }

    /// Creates a stream with its first content, unless it is there.
    pub(crate) async fn create_stream(
        &self,
        command: StreamCommand,
        content: &[u8],
    ) -> Result<StreamDone, CreateStreamError> {
        let StreamCommand::Create { path, config, .. } = &command else {
            return Err(MessageError::from(LogError::Misunderstood).into());
        };
        let home = match self.stream_group(path).await.map_err(MessageError::from)? {
            Some(home) => home,
            None => {
                let copies = self.catalog.replica_request(None);
                self.catalog
                    .change(CatalogCommand::FoundStreams { groups: GROUPS, copies })
                    .await?;
                let home = self.stream_group(path).await.map_err(MessageError::from)?;
                home.ok_or(MessageError::from(LogError::NotHere))?
            }
        };
        let (path, lifetime) = (path.clone(), config.lifetime);
        let payload = frame::encode_with(self.node.now_ms(), &command, content);
        let done = self.command(&home, payload, OnFullDisk::Reject).await?;
        if lifetime != Lifetime::Unbounded {
            // Its leader has to know when it is due, but is none the wiser for being told twice.
            let _ = self.router.run(&home, TouchStream { path, is_new: true }).await;
        }
        Ok(done)
    }

    /// Appends to a stream, closes or deletes it.
    pub(crate) async fn change_stream(
        &self,
        path: &StreamPath,
        command: &StreamCommand,
        content: &[u8],
    ) -> Result<StreamDone, MessageError> {
        let home = self.stream_group(path).await?.ok_or(StreamRefused::NoStream)?;
        let payload = frame::encode_with(self.node.now_ms(), command, content);
        let on_full_disk = match command {
            StreamCommand::Delete { .. } => OnFullDisk::Allow,
            _ => OnFullDisk::Reject,
        };
        self.command(&home, payload, on_full_disk).await
    }

    /// Repeats what was certainly not done.
    async fn command(
        &self,
        home: &Arc<StreamsHandle>,
        payload: Bytes,
        on_full_disk: OnFullDisk,
    ) -> Result<StreamDone, MessageError> {
        let until = self.node.clock.now() + PATIENCE;
        loop {
            match self.router.propose(home, payload.clone(), on_full_disk, RequestScope).await {
                Err(error) if error.is_retryable() && self.node.clock.now() < until => {
                    home.route.wait_for_leader_change().await;
                }
                reply => return Ok(reply??),
            }
        }
    }
}
