//! Storage limits per name prefix: one admission check for the new messages of every protocol.
//!
//! The broker that receives a write compares the limits of its name with the usage of the whole
//! cluster. It measures that usage only when a write or a query needs it, and admits up to 1% of the
//! limit on one measurement. Most writes therefore cost one addition, and an idle limit costs nothing.
//!
//! **Invariant:** each broker exceeds a limit by at most 1% of it, plus the requests that it has in
//! flight. This holds while the brokers can read the current size of every group.
//!
//! **Invariant:** a limit never holds back a message that moves between two names which it covers, so
//! consumers can always free space. A message that arrives from another name is a new one for it.
//!
//! A limit also covers the server-named queues of the tokens under its prefix.
//!
//! A send to a queue also needs memory on every broker that has a replica of it; see `crate::memory`.

mod account;
mod gauges;
mod memory;
mod usage;

use std::collections::HashMap;
use std::sync::Arc;

use api::broker::{ALL_NAMES, StorageLimitView};
use erased::boxed;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use messaging::catalog::{Changed, StorageLimitCommand};
use messaging::frame::Records;
use messaging::ids::Name;
use mutex::Mutex;
use telemetry::metrics::{Counter, Family, Registry};
use tokio::sync::OwnedMutexGuard;

use crate::directory::{INTERNAL_QUEUES, TopicHandle, is_coordinator_topic};
use crate::encoding::generated_name::owner_prefix;
use crate::error::{AdminError, MessageError};
use crate::features::Feature;
use crate::route::{Router, retryable_if_upgraded};
use account::{Account, Decision};
use usage::{GroupSizes, Scope};

pub(crate) use gauges::register_gauges;
pub(crate) use usage::UsageQuery;

/// Maximum size of the key and attributes of a tombstone that is accepted at the limit.
pub(crate) const MAX_EXEMPT_TOMBSTONE_BYTES: u32 = 4_096;
/// Number of limits that a listing measures concurrently.
const CONCURRENCY: usize = 16;

/// Sets, measures and enforces the storage limits.
pub struct StorageLimiter {
    router: Arc<Router>,
    /// The prefixes that this broker has measured.
    meters: Mutex<HashMap<String, Arc<Meter>>>,
    rejections: Family<Counter>,
    memory_rejections: Counter,
    measurements: Counter,
}

/// The usage of one prefix.
#[derive(Debug, Default)]
struct Meter {
    account: Mutex<Account>,
    /// The result of the last measurement. The lock lets concurrent writes share the next one.
    sizes: Arc<tokio::sync::Mutex<GroupSizes>>,
}

impl Meter {
    /// Replaces `sizes` with the result of `measurement`, and returns their sum. Other writes wait for
    /// the measurement, so it continues if the caller is cancelled.
    async fn update(
        mut sizes: OwnedMutexGuard<GroupSizes>,
        measurement: impl FnOnce(GroupSizes) -> BoxFuture<'static, GroupSizes>,
    ) -> u64 {
        let measuring = measurement(sizes.clone());
        let update = runtime::spawn("measure_storage", async move {
            *sizes = measuring.await;
            sizes.values().sum()
        });
        update.await.expect("a measurement ends only with its result")
    }
}

/// An admitted write. Hold it until the write has an outcome.
#[derive(Debug, Default)]
#[must_use]
pub(crate) struct StoragePermit {
    meters: Vec<Arc<Meter>>,
    bytes: u64,
}

impl Drop for StoragePermit {
    fn drop(&mut self) {
        for meter in &self.meters {
            meter.account.lock().release(self.bytes);
        }
    }
}

impl StorageLimiter {
    pub(crate) fn new(router: &Arc<Router>, registry: &Registry) -> Self {
        Self {
            router: router.clone(),
            meters: Mutex::default(),
            rejections: registry.counters(
                "messaging_quartet_storage_limit_rejections",
                "Writes that this broker rejected because a storage limit was reached",
                &["prefix"],
            ),
            memory_rejections: registry.counter(
                "messaging_quartet_backlog_memory_rejections",
                "Sends that this broker rejected because a replica of the queue had no memory left",
            ),
            measurements: registry.counter(
                "messaging_quartet_storage_limit_measurements",
                "Measurements of the usage under a storage limit by this broker",
            ),
        }
    }

    /// Admits the records for one or more partitions of a topic. A write that has only tombstones is
    /// always admitted, because it deletes keys.
    pub(crate) async fn admit_to_topic<P: AsRef<Records> + Sync>(
        &self,
        topic: &TopicHandle,
        parts: &[P],
    ) -> Result<StoragePermit, MessageError> {
        if topic.entry.compacted && parts.iter().all(|part| has_only_tombstones(part.as_ref())) {
            return Ok(StoragePermit::default());
        }
        let bytes = parts.iter().map(|part| part.as_ref().len()).sum();
        self.admit(topic.name.as_str(), bytes).await
    }

    /// Admits messages for a queue.
    pub(crate) async fn admit_to_queue(
        &self,
        queue: &Name,
        bytes: usize,
    ) -> Result<StoragePermit, MessageError> {
        if is_internal(queue) {
            return Ok(StoragePermit::default());
        }
        self.check_memory(queue)?;
        self.admit(queue.as_str(), bytes).await
    }

    /// Admits messages for the queue or topic `to` that take the place of messages in `from`.
    pub(crate) async fn admit_move(
        &self,
        from: &Name,
        to: &Name,
        bytes: usize,
    ) -> Result<StoragePermit, MessageError> {
        if is_internal(to) || !self.has_limits() {
            return Ok(StoragePermit::default());
        }
        Box::pin(self.admit_under_limits(Some(from), to.as_str(), bytes as u64)).await
    }

    /// Admits `bytes` for a topic, queue or stream, unless a limit that covers `name` is reached.
    pub(crate) async fn admit(
        &self,
        name: &str,
        bytes: usize,
    ) -> Result<StoragePermit, MessageError> {
        if !self.has_limits() {
            return Ok(StoragePermit::default());
        }
        // Boxed, to keep the future of a write small.
        Box::pin(self.admit_under_limits(None, name, bytes as u64)).await
    }

    fn has_limits(&self) -> bool {
        !self.router.node.directory.borrow().storage_limits.is_empty()
    }

    /// Applies the limits that cover `name` and do not cover `from`.
    async fn admit_under_limits(
        &self,
        from: Option<&Name>,
        name: &str,
        bytes: u64,
    ) -> Result<StoragePermit, MessageError> {
        let directory = self.router.node.directory();
        let owner = owner_prefix(name);
        let mut limits: Vec<_> = directory.storage_limits.covering(name).collect();
        if let Some(owner) = &owner {
            let of_owner = directory.storage_limits.covering(owner);
            limits.extend(of_owner.filter(|(prefix, _)| !name.starts_with(prefix)));
        }
        if let Some(from) = from {
            limits.retain(|(prefix, _)| !covers(prefix, from));
        }
        let mut permit = StoragePermit { meters: Vec::new(), bytes };
        for (prefix, limit) in limits {
            let meter = self.meter(prefix);
            let decision = self.decide(prefix, &meter, limit, bytes).await;
            if let Decision::Reject { used_bytes } = decision {
                let prefix = display_prefix(prefix).to_owned();
                self.rejections.with(&[&prefix]).inc();
                return Err(MessageError::StorageLimit { prefix, limit, used_bytes });
            }
            permit.meters.push(meter);
        }
        Ok(permit)
    }

    /// Returns true if a limit that covers `name` rejects writes.
    pub(crate) async fn is_reached(&self, name: &str) -> bool {
        let directory = self.router.node.directory();
        for (prefix, limit) in directory.storage_limits.covering(name) {
            if let Decision::Reject { .. } =
                self.decide(prefix, &self.meter(prefix), limit, 0).await
            {
                return true;
            }
        }
        false
    }

    /// Admits or rejects a write under one limit, and measures the usage first if necessary.
    async fn decide(&self, prefix: &str, meter: &Arc<Meter>, limit: u64, bytes: u64) -> Decision {
        let arrival = meter.account.lock().next_measurement();
        let decide =
            || meter.account.lock().decide(limit, bytes, arrival, self.router.node.clock.now());
        let mut decision = decide();
        if decision != Decision::Measure {
            return decision;
        }
        let sizes = meter.sizes.clone().lock_owned().await;
        // Another write may have measured while this one waited for the lock.
        decision = decide();
        if decision == Decision::Measure {
            self.measure(prefix, meter, sizes).await;
            decision = decide();
        }
        decision
    }

    /// Updates `sizes` and the account, and returns the stored bytes under the prefix.
    async fn measure(
        &self,
        prefix: &str,
        meter: &Arc<Meter>,
        sizes: OwnedMutexGuard<GroupSizes>,
    ) -> u64 {
        self.measurements.inc();
        let scope = Scope::Prefix(prefix.to_owned());
        let router = self.router.clone();
        let meter = meter.clone();
        let measurement = |previous: GroupSizes| {
            let measuring = async move {
                usage::await_unmeasured_groups(&router.node, &scope, &previous).await;
                let start = meter.account.lock().start_measurement(router.node.clock.now());
                let sizes = usage::measure(&router, scope, &previous).await;
                meter.account.lock().finish_measurement(start, sizes.values().sum());
                sizes
            };
            measuring.boxed()
        };
        Meter::update(sizes, measurement).await
    }

    fn meter(&self, prefix: &str) -> Arc<Meter> {
        let mut meters = self.meters.lock();
        if let Some(meter) = meters.get(prefix) {
            return meter.clone();
        }
        // Only an insertion grows the table, so this is the time to drop the deleted limits.
        let directory = self.router.node.directory();
        meters.retain(|prefix, _| {
            let exists = directory.storage_limits.get(prefix).is_some();
            if !exists {
                self.rejections.remove(&[display_prefix(prefix)]);
            }
            exists
        });
        meters.entry(prefix.to_owned()).or_default().clone()
    }

    /// Returns a limit with its current usage.
    #[boxed]
    pub async fn view(&self, prefix: &str, limit: u64) -> StorageLimitView {
        let meter = self.meter(prefix);
        let sizes = meter.sizes.clone().lock_owned().await;
        let used_bytes = self.measure(prefix, &meter, sizes).await;
        StorageLimitView::new(display_prefix(prefix).to_owned(), limit, used_bytes)
    }

    /// Returns these limits with their current usage, in the same order.
    #[boxed]
    pub async fn views(&self, limits: Vec<(&str, u64)>) -> Vec<StorageLimitView> {
        let mut views = Vec::new();
        for (prefix, limit) in limits {
            views.push(self.view(prefix, limit));
        }
        stream::iter(views).buffered(CONCURRENCY).collect().await
    }

    /// Returns the size of the streams that never expire and are under no limit.
    #[boxed]
    pub async fn unlimited_stream_bytes(&self) -> u64 {
        let sizes = usage::measure(&self.router, Scope::UnlimitedStreams, &GroupSizes::new()).await;
        sizes.values().sum()
    }

    /// Commits a change of the limits, and waits until this broker enforces it.
    #[boxed]
    pub async fn change(&self, command: &StorageLimitCommand) -> Result<Changed, AdminError> {
        let node = &self.router.node;
        node.require(Feature::StorageLimits).await?;
        // Accepted on a full disk, where a limit keeps a client from filling it again.
        let applied = node.catalog.propose_freeing(command.payload(node.now_ms())).await;
        let version = Feature::StorageLimits.version().into();
        let applied = applied.map_err(|error| retryable_if_upgraded(error, version));
        let changed = applied?.reply?;
        node.wait_for_revision(node.local_catalog().await?.revision()).await?;
        Ok(changed)
    }
}

/// Returns a prefix as clients write it.
pub fn display_prefix(prefix: &str) -> &str {
    if prefix.is_empty() { ALL_NAMES } else { prefix }
}

/// Returns true if a limit on `prefix` applies to a topic or queue.
fn covers(prefix: &str, name: &Name) -> bool {
    name.as_str().starts_with(prefix)
        || owner_prefix(name.as_str()).is_some_and(|owner| owner.starts_with(prefix))
}

/// Returns true for the topics and the queues that the services share among all clients. They hold
/// offsets, replies and results of accepted work, so no limit covers them.
fn is_internal(name: &Name) -> bool {
    is_coordinator_topic(name.as_str()) || INTERNAL_QUEUES.contains(&name.as_str())
}

fn has_only_tombstones(records: &Records) -> bool {
    records.sizes.iter().all(|size| size.body == 0 && size.envelope <= MAX_EXEMPT_TOMBSTONE_BYTES)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use consensus::GroupId;
    use tokio::time::{sleep, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn next_write_gets_measurement_of_cancelled_write() {
        let meter = Meter::default();
        let measured = GroupSizes::from([(GroupId(7), 100)]);
        let result = measured.clone();
        let measurement = |_| sleep(Duration::from_secs(2)).map(|()| result).boxed();
        let update = Meter::update(meter.sizes.clone().lock_owned().await, measurement);
        assert!(timeout(Duration::from_secs(1), update).await.is_err());
        assert_eq!(*meter.sizes.lock().await, measured);
    }
}
