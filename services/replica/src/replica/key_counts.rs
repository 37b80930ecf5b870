//! The number and the size of a node's keys, for eviction and for Redis's `INFO`.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use chassis::problem::chain;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::ReplicaHandle;
use crate::store::background;
use crate::store::engine::Footprint;
use crate::store::engine::key_counts::KeyCounts;
use crate::view::View;

/// Interval at which the node checks for an engine that has not counted its keys.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Delay before the next attempt after a scan has failed.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// Maximum number of unapplied keys that [`visible_counts`] reads from the engine.
const MAX_UNAPPLIED_KEYS: usize = 1024;

/// Counts the keys of each engine that this node opens. `stop` ends a scan early.
pub(crate) async fn count_keys(replica: ReplicaHandle, stop: CancellationToken) {
    loop {
        let engine = Arc::clone(&replica.view().engine);
        let mut delay = POLL_INTERVAL;
        if engine.key_counts().is_none() && replica.view().quarantine.is_none() {
            let disk = replica.shared.disk.clone();
            let stop = stop.clone();
            let scan = background::scan("count_keys", move || {
                // On a full disk, the engine frees space only while no snapshot is open.
                engine.count_keys(&|| stop.is_cancelled() || disk.is_low())
            });
            if let Err(error) = scan.await {
                tracing::warn!(error = chain(&error), "cannot count the keys; retrying");
                delay = RETRY_DELAY;
            }
        } else {
            drop(engine);
        }
        sleep(delay).await;
    }
}

/// Returns the counts of the keys that readers see, or `None` while the node is counting them. Under a
/// heavy write load, they may lack the entries that the engine has not applied yet.
pub(crate) fn visible_counts(view: &View) -> Option<KeyCounts> {
    let (applied, counts) = view.engine.key_counts()?;
    let unapplied = view.unapplied.range(&[], Bound::Unbounded, applied, view.visible.index);
    let unapplied: Vec<_> = unapplied.take(MAX_UNAPPLIED_KEYS + 1).collect();
    if unapplied.len() > MAX_UNAPPLIED_KEYS || unapplied.is_empty() {
        return Some(counts);
    }
    let snapshot = match view.engine.snapshot() {
        Ok(snapshot) if snapshot.applied().head.index() == applied => snapshot,
        _ => return view.engine.key_counts().map(|(_, newer_counts)| newer_counts),
    };
    let mut counts = counts;
    for (key, new) in &unapplied {
        let old = snapshot.get(key).ok()?;
        let footprint = |record| Footprint::of(key, record);
        counts.replace(key, old.as_ref().map(footprint), new.as_ref().map(footprint));
    }
    Some(counts)
}
