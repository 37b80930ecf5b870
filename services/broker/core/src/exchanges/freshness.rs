//! Makes a confirmed change of the routing table apply on every broker.
//!
//! Two rules work together:
//!
//! - A change returns only after each live broker has reported it in its directory, or after that
//!   broker has failed to respond for the duration of a [`LEASE`].
//! - A broker routes through an exchange only within a `LEASE` after the start of a read barrier on
//!   the catalog. A broker that was paused during a change therefore catches up before it routes.
//!
//! A broker whose read barrier fails continues with the table that it has, so that publishes do not
//! depend on the catalog's quorum.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use consensus::NodeId;
use erased::join_all;
use messaging::catalog::{CATALOG, Catalog};
use mutex::Mutex;
use runtime::Spawn as _;
use serde::{Deserialize, Serialize};

use crate::directory::Directory;
use crate::error::{LogError, MessageError};
use crate::node::Node;
use crate::retry::{Backoff, Failure, Limit, Retry};
use crate::route::{OpKind, PeerRequest, Router};

/// The time for which a broker routes with its directory after a read barrier.
const LEASE: Duration = Duration::from_secs(1);
/// Delay between the calls to a broker that has not confirmed a revision.
const BACKOFF: Backoff = Backoff::constant_ms(50);
/// The time for which further changes do not wait again for a broker that has failed to confirm one.
const FAILURE_MEMORY: Duration = Duration::from_secs(10);

/// Waits until the addressed broker's directory has a revision of the catalog.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AwaitRevision {
    pub(crate) revision: u64,
}

impl PeerRequest for AwaitRevision {
    const KIND: OpKind = OpKind::AwaitRevision;
    const IDEMPOTENT: bool = true;
    type Reply = ();
}

impl AwaitRevision {
    pub(crate) async fn execute(&self, node: &Node) -> Result<(), MessageError> {
        Ok(node.wait_for_revision(self.revision).await?)
    }
}

/// The state of both rules on this broker. Clones share it.
#[derive(Clone)]
pub(super) struct Freshness(Arc<Shared>);

struct Shared {
    router: Arc<Router>,
    /// The start of the latest read barrier.
    lease_start: Mutex<Option<Instant>>,
    is_renewing: AtomicBool,
    /// The highest revision that this broker has spread.
    spread_revision: AtomicU64,
    /// The time of each broker's latest failure to confirm a revision.
    failures: Mutex<BTreeMap<NodeId, Instant>>,
}

impl Freshness {
    pub(super) fn new(router: &Arc<Router>) -> Self {
        Self(Arc::new(Shared {
            router: router.clone(),
            lease_start: Mutex::new(None),
            is_renewing: AtomicBool::new(false),
            spread_revision: AtomicU64::new(0),
            failures: Mutex::default(),
        }))
    }

    fn node(&self) -> &Node {
        &self.0.router.node
    }

    /// Returns true if a directory that is read after this call may be used for routing. Renews the
    /// lease in the background in its second half, so that steady traffic never waits.
    pub(super) fn has_lease(&self) -> bool {
        let Some(start) = *self.0.lease_start.lock() else { return false };
        let age = self.node().clock.now().saturating_duration_since(start);
        if age >= LEASE {
            return false;
        }
        if age >= LEASE / 2 && !self.0.is_renewing.swap(true, Ordering::AcqRel) {
            let freshness = self.clone();
            self.node().tasks.spawn_essential("renew_routing_lease", async move {
                freshness.renew().await;
                freshness.0.is_renewing.store(false, Ordering::Release);
            });
        }
        true
    }

    /// Returns a directory that may be used for routing.
    pub(super) async fn leased_directory(&self) -> Arc<Directory> {
        if !self.has_lease() {
            self.renew().await;
        }
        self.node().directory()
    }

    async fn renew(&self) {
        if !matches!(tokio::time::timeout(LEASE, self.catch_up()).await, Ok(Ok(_))) {
            tracing::debug!("cannot reach the catalog; routing with the known bindings");
            self.extend_lease(self.node().clock.now());
        }
    }

    /// Returns the directory once it has every acknowledged change.
    pub(super) async fn catch_up(&self) -> Result<Arc<Directory>, LogError> {
        let start = self.node().clock.now();
        let directory = self.node().current_directory().await?;
        self.extend_lease(start);
        Ok(directory)
    }

    fn extend_lease(&self, start: Instant) {
        let mut lease_start = self.0.lease_start.lock();
        *lease_start = (*lease_start).max(Some(start));
    }

    /// Waits until no live broker routes with an older state than `catalog`.
    pub(super) async fn spread(&self, catalog: &Catalog) -> Result<(), LogError> {
        let revision = catalog.revision();
        if self.0.spread_revision.load(Ordering::Acquire) >= revision {
            return Ok(());
        }
        self.0.failures.lock().retain(|broker, _| catalog.brokers().contains_key(broker));
        let mut confirmations = Vec::new();
        for (broker, entry) in catalog.brokers() {
            if entry.up && *broker != self.node().id() {
                confirmations.push(self.await_broker(*broker, revision));
            }
        }
        let (local, _) =
            tokio::join!(self.node().wait_for_revision(revision), join_all(confirmations));
        local?;
        self.0.spread_revision.fetch_max(revision, Ordering::AcqRel);
        Ok(())
    }

    async fn await_broker(&self, broker: NodeId, revision: u64) {
        let clock = &self.node().clock;
        let failed_at = self.0.failures.lock().get(&broker).copied();
        let has_failed =
            failed_at.is_some_and(|failed_at| clock.now() - failed_at < FAILURE_MEMORY);
        let request = AwaitRevision { revision };
        let attempt = || self.0.router.call(broker, CATALOG, &request);
        let classify = |error: &MessageError| {
            tracing::debug!(%error, "a broker has not confirmed a change of the routing table");
            // The lease of a broker that has failed before has ended during the earlier change.
            Failure::transient_if(!has_failed)
        };
        let confirm = Retry::new(BACKOFF, Limit::Never).run(attempt, classify);
        if matches!(tokio::time::timeout(LEASE, confirm).await, Ok(Ok(()))) {
            self.0.failures.lock().remove(&broker);
        } else {
            self.0.failures.lock().insert(broker, clock.now());
        }
    }
}
