//! The local node: its Raft groups, its view of the catalog, its clocks and its task lifecycle.
//!
//! This is infrastructure that every feature needs. It holds no state of any feature.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use chassis::clock::Clock;
use chassis::clock_file::Skew;
use chassis::jobs::Jobs;
use chassis::progress::Progress;
use consensus::{GroupId, NodeId};
use erased::boxed;
use futures_util::future::BoxFuture;
use messaging::catalog::{Catalog, CatalogCommand, Changed};
use messaging::frame::{self, Records};
use messaging::ids::RequestId;
use raft_node::{Group, Groups, QueryError};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::directory::Directory;
use crate::encoding::timestamp::rfc3339;
use crate::error::{AdminError, LogError, NotFound};
use crate::features::Feature;
use crate::losses::RecentLosses;
use crate::memory::{BacklogBudget, CopyWindow};
use crate::retry::{Backoff, Limit, Retry};
use crate::storage::entry_cache::EntryCache;
use crate::storage::state_machine::CatalogMachine;
use crate::time::Time;
use crate::trace::{LateLookups, MessageTracer};

pub use storage::internal::disk_space;

/// Maximum time to wait for this broker to apply a catalog revision.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for which a long poll outlasts a stall. Its group may still work and have messages.
const STALL_GRACE: Duration = Duration::from_secs(1);

/// The work that a broker does on its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Activity {
    Normal,
    /// Leaders run no maintenance task, so they do not expire, dead-letter, redrive, clean or push.
    Passive,
}

/// This process as a node of the cluster.
pub struct Node {
    pub name: Arc<str>,
    pub(crate) activity: Activity,
    /// The local replicas of all Raft groups, and the WAL that they share.
    pub(crate) groups: Groups,
    /// Queue entries that were recently read from the WAL.
    pub(crate) entry_cache: EntryCache,
    /// Paces the log entries that exchanges and movers encode for their destinations.
    pub(crate) fan_out_window: CopyWindow,
    pub(crate) memory: BacklogBudget,
    pub(crate) catalog: Group<CatalogMachine>,
    /// The catalog as this node serves it. Only the reconciler writes it.
    pub(crate) directory: watch::Sender<Arc<Directory>>,
    /// The reason that the directory lags behind the catalog, while it does.
    pub(crate) behind: watch::Sender<Option<String>>,
    /// The groups that this node has started to lead, until the replica mover takes them.
    pub(crate) elections: watch::Sender<BTreeSet<GroupId>>,
    /// An entry version that every broker is known to support.
    pub(crate) common_version: AtomicU32,
    /// The local clock, for timeouts and metrics.
    pub clock: Clock,
    /// Cluster time, with which commands are stamped.
    pub(crate) time: Time,
    pub tasks: TaskTracker,
    pub(crate) jobs: Jobs,
    pub(crate) losses: Arc<RecentLosses>,
    pub tracer: MessageTracer,
    pub late_lookups: LateLookups,
    /// The stall state, on which client streams and long polls end.
    pub progress: Progress,
    /// Cancelled when the graceful shutdown starts.
    pub draining: CancellationToken,
    /// Cancelled when background tasks must exit.
    pub(crate) stop: CancellationToken,
}

impl Node {
    pub fn id(&self) -> NodeId {
        self.groups.node()
    }

    pub fn directory(&self) -> Arc<Directory> {
        self.directory.borrow().clone()
    }

    /// Returns retries that end at `deadline` on this node's clock, or when it stops.
    pub(crate) const fn retry_until<E>(&self, backoff: Backoff, deadline: Instant) -> Retry<'_, E> {
        Retry::new(backoff, Limit::ClockDeadline(&self.clock, deadline)).unless_stopped(&self.stop)
    }

    /// Like [`Self::retry_until`], with a deadline that is `timeout` from now.
    pub(crate) fn retry_for<E>(&self, backoff: Backoff, timeout: Duration) -> Retry<'_, E> {
        self.retry_until(backoff, self.clock.now() + timeout)
    }

    /// Runs a long poll, which fails if this broker is stalled, so that its client moves.
    pub(crate) async fn unless_stalled<T, E: From<LogError>>(
        &self,
        poll: impl Future<Output = Result<T, E>> + Unpin,
    ) -> Result<T, E> {
        let stalled = async {
            Box::pin(self.progress.stalled()).await;
            Box::pin(tokio::time::sleep(STALL_GRACE)).await;
        };
        tokio::select! {
            biased;
            outcome = poll => outcome,
            () = stalled => Err(LogError::NoLeader { hint: None }.into()),
        }
    }

    /// Returns the directory for a listing. Fails until this node has caught up with the catalog.
    pub fn complete_directory(&self) -> Result<Arc<Directory>, NotFound> {
        let directory = self.directory();
        directory.check_caught_up()?;
        Ok(directory)
    }

    /// Waits until the directory reflects this revision of the catalog.
    pub(crate) async fn wait_for_revision(&self, revision: u64) -> Result<(), LogError> {
        let mut directory = self.directory.subscribe();
        let reached = directory.wait_for(|directory| directory.revision >= revision);
        match tokio::time::timeout(CATCH_UP_TIMEOUT, reached).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(LogError::Stopped),
            Err(_) => {
                let reason = self.behind.borrow().clone();
                let reason = reason
                    .unwrap_or_else(|| "this broker has not caught up with the catalog".to_owned());
                Err(LogError::NotReady { reason })
            }
        }
    }

    /// Returns the catalog as this node has applied it, without a read barrier.
    #[boxed]
    pub async fn local_catalog(&self) -> Result<Catalog, QueryError> {
        self.catalog.local(|machine| machine.state.clone()).await
    }

    /// Returns the catalog after a read barrier, so that it has every acknowledged change.
    pub fn current_catalog(&self) -> BoxFuture<'_, Result<Catalog, AdminError>> {
        Box::pin(async move { Ok(self.catalog.query(|machine| machine.state.clone()).await?) })
    }

    /// Returns the directory once it has every acknowledged change of the catalog.
    pub fn current_directory(&self) -> BoxFuture<'_, Result<Arc<Directory>, LogError>> {
        Box::pin(async move {
            let revision = self.catalog.query(|machine| machine.state.revision()).await?;
            self.wait_for_revision(revision).await?;
            Ok(self.directory())
        })
    }

    /// Fails unless every broker supports the feature.
    #[boxed]
    pub async fn require(&self, feature: Feature) -> Result<(), AdminError> {
        if self.supports(feature).await {
            return Ok(());
        }
        feature.check(&self.current_catalog().await?)
    }

    /// Returns a catalog on which a request may be rejected for lack of the feature. It needs a read
    /// barrier only while the feature is not known to be supported.
    pub(crate) async fn catalog_for(&self, feature: Feature) -> Result<Catalog, QueryError> {
        let local = self.local_catalog().await?;
        if feature.is_in(local.min_version()) {
            return Ok(local);
        }
        self.catalog.query(|machine| machine.state.clone()).await
    }

    /// Returns true if this broker has learned that every broker supports the feature.
    pub async fn supports(&self, feature: Feature) -> bool {
        self.try_supports(feature).await.unwrap_or(false)
    }

    /// Like [`Self::supports`], but fails if the local catalog cannot be read.
    pub(crate) async fn try_supports(&self, feature: Feature) -> Result<bool, QueryError> {
        if feature.is_in(self.common_version.load(Ordering::Relaxed)) {
            return Ok(true);
        }
        Ok(feature.is_in(self.read_common_version().await?))
    }

    #[boxed]
    async fn read_common_version(&self) -> Result<u32, QueryError> {
        let version = self.catalog.local(|machine| machine.state.min_version()).await?;
        self.common_version.fetch_max(version, Ordering::Relaxed);
        Ok(version)
    }

    /// Commits a cluster management command to the catalog, even if the disk is full.
    pub(crate) async fn manage(&self, command: &CatalogCommand) -> Result<Changed, AdminError> {
        Ok(self.catalog.propose_freeing(self.payload(command)).await?.reply?)
    }

    /// Returns the cluster time in milliseconds.
    pub fn now_ms(&self) -> u64 {
        self.time.now_ms()
    }

    /// Returns the offset between cluster time and the wall-clock time of the API.
    pub fn skew(&self) -> Skew {
        self.time.skew()
    }

    /// Formats a cluster time for a response.
    pub fn timestamp(&self, cluster_ms: u64) -> String {
        rfc3339(self.skew().to_wall(cluster_ms))
    }

    /// Raises the version of an entry, so that its group keeps all keys and request IDs for their whole
    /// windows, if every broker supports that.
    pub(crate) fn retaining_keys(&self, payload: Bytes) -> Bytes {
        if !self.directory.borrow().supports(Feature::RetainedKeys) {
            return payload;
        }
        frame::with_min_version(payload, Feature::RetainedKeys.version())
    }

    /// Adds a request ID to an entry, so that its group applies it at most once.
    pub(crate) fn with_request(&self, payload: Bytes, request: Option<RequestId>) -> Bytes {
        if request.is_none() {
            return payload;
        }
        self.retaining_keys(frame::with_request(payload, request))
    }

    /// Encodes a command without records as a log entry, stamped with the current time.
    pub fn payload(&self, command: &impl frame::Command) -> Bytes {
        frame::encode(self.now_ms(), command, &Records::default())
    }
}
