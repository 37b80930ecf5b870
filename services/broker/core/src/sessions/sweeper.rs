//! Deletes the exclusive queues that have no owner any more.
//!
//! Each broker deletes those of its own closed sessions, which include all sessions of its earlier
//! runs. The catalog's leader evicts the brokers that stay down or were removed, such as those of the
//! cluster from which a backup was taken.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use chassis::jobs::Job;
use consensus::{GroupId, NodeId};
use messaging::catalog::{Catalog, QueueChange};
use messaging::ids::Name;
use runtime::Spawn as _;
use tokio::time::Instant;

use super::Sessions;
use crate::catalog::{delete_queues, remove_queues};
use crate::error::AdminError;
use crate::route::peer_probe::SUSPICION_TIMEOUT;

/// The time for which a stopped broker must be marked down before it is evicted.
const EVICTION_DELAY: Duration = Duration::from_secs(5);
/// The longest pause of this process after which its consumers can register again in time.
const MAX_PAUSE: Duration = SUSPICION_TIMEOUT.saturating_sub(Duration::from_secs(10));
/// Interval between passes while there are exclusive queues.
const PASS_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of queues that one entry deletes.
const MAX_DELETIONS: usize = 256;

/// The state of the owners of all exclusive queues.
#[derive(Default)]
struct Ownership {
    has_exclusive: bool,
    /// The queues of this broker's closed sessions.
    abandoned: Vec<(Name, GroupId)>,
    /// The brokers that this broker must evict.
    dead_brokers: BTreeSet<NodeId>,
}

impl Sessions {
    pub(crate) fn spawn_sweeper(self: &Arc<Self>) {
        self.node.jobs.spawn("session_sweeper", |job| self.clone().sweep_periodically(job));
        let evicting = self.clone().evict_after_pauses();
        self.node.tasks.spawn_until("evict_after_pauses", self.node.stop.clone(), evicting);
    }

    /// Evicts all sessions after a pause in which the other brokers may have deleted their auto-delete
    /// queues. Clients declare those again after a reconnect, but most ignore a cancelled consumer.
    async fn evict_after_pauses(self: Arc<Self>) {
        loop {
            let before = Instant::now();
            tokio::time::sleep(PASS_INTERVAL).await;
            if before.elapsed() > MAX_PAUSE && !self.router.other_brokers().is_empty() {
                for session in self.table().values() {
                    session.evicted.cancel();
                }
            }
        }
    }

    async fn sweep_periodically(self: Arc<Self>, job: Job) {
        let mut directory = self.node.directory.subscribe();
        loop {
            directory.mark_unchanged();
            let has_exclusive = job.run(Box::pin(self.sweep())).await.unwrap_or_else(|error| {
                tracing::debug!(%error, "deletion of exclusive queues postponed");
                true
            });
            let next_pass = async {
                if !has_exclusive {
                    // Cannot fail, because the node owns the sender.
                    let _ = directory.changed().await;
                }
                tokio::time::sleep(PASS_INTERVAL).await;
            };
            tokio::select! {
                () = next_pass => (),
                () = self.abandoned.notified() => (),
            }
        }
    }

    /// Returns true if the catalog had exclusive queues.
    async fn sweep(&self) -> Result<bool, AdminError> {
        let catalog = self.node.local_catalog().await?;
        self.forget_deleted_queues(&catalog);
        let Ownership { has_exclusive, abandoned, dead_brokers } = self.check_owners(&catalog);
        for queues in abandoned.chunks(MAX_DELETIONS) {
            delete_queues(&self.node, queues.to_vec()).await?;
        }
        for broker in dead_brokers {
            let name = self.router.name_of(broker);
            tracing::info!(broker = name, "deleting the exclusive queues of a broker that is down");
            let evict = QueueChange::Evict { broker, before: catalog.next_group() };
            remove_queues(&self.node, &evict).await?;
        }
        Ok(has_exclusive)
    }

    fn check_owners(&self, catalog: &Catalog) -> Ownership {
        let directory = self.node.directory();
        // A dead-letter queue stays until no queue or subscription refers to it.
        let kept = LazyCell::new(|| directory.dead_letter_queues().collect::<BTreeSet<_>>());
        let mut ownership = Ownership::default();
        for (name, options) in catalog.queue_options() {
            let Some(owner) = options.owner else { continue };
            ownership.has_exclusive = true;
            if owner.broker() != self.node.id() {
                if self.must_evict(catalog, owner.broker()) && !kept.contains(name) {
                    ownership.dead_brokers.insert(owner.broker());
                }
            } else if !self.is_open(owner)
                && !kept.contains(name)
                && let Some(queue) = catalog.queues().get(name)
            {
                ownership.abandoned.push((name.clone(), queue.group));
            }
        }
        ownership
    }

    fn must_evict(&self, catalog: &Catalog, broker: NodeId) -> bool {
        // The exclusive queues of a backup have owners that this cluster does not know.
        if catalog.suspension().retention && !catalog.brokers().contains_key(&broker) {
            return false;
        }
        let delay =
            if self.router.has_stopped(broker) { EVICTION_DELAY } else { SUSPICION_TIMEOUT };
        let is_dead = catalog.brokers().get(&broker).is_none_or(|entry| {
            entry.down_for(self.node.now_ms()).is_some_and(|ms| Duration::from_millis(ms) >= delay)
        });
        is_dead && self.node.catalog.leadership().borrow().is_here
    }

    /// Removes deleted queues from their sessions, and notifies the sessions that were evicted.
    fn forget_deleted_queues(&self, catalog: &Catalog) {
        for session in self.table().values_mut() {
            session.queues.retain(|group, _| {
                let is_listed =
                    catalog.groups().contains_key(group) && catalog.former_name(*group).is_none();
                let exists = is_listed || catalog.predates(*group);
                if !exists && catalog.was_evicted(self.node.id(), *group) {
                    session.evicted.cancel();
                }
                exists
            });
        }
    }
}
