//! Loads the stored sites from the disk cache, and then from the coordinator.
//!
//! The cache applies immediately, because the routes file does not wait for the coordinator either.
//! A gateway that may not read sites counts as up to date: its permissions can be older than sites.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use api::gateway::SITE_KEYS;
use api::gateway::latest::SiteSpec;
use client::etcd::{Etcd, Snapshot};
use http::StatusCode;
use resilience::retry::Backoff;
use resilience::system_random;
use runtime::Spawn as _;
use tokio::sync::watch;

use crate::discovery::disk_cache;
use crate::routing::registry::Documents;
use crate::upstream::pool::Tasks;

const BACKOFF: Backoff = Backoff { base: Duration::from_millis(50), cap: Duration::from_secs(2) };
/// Interval between checks for a newly granted permission.
const DENIED_INTERVAL: Duration = Duration::from_secs(30);
/// Limit on the time by which a slow coordinator delays the routes of the routes file.
const UNCACHED_TIMEOUT: Duration = Duration::from_millis(4500);

/// Subscribes to the stored sites. The first snapshot is that of the cache.
pub(crate) fn watch_stored(
    etcd: Etcd,
    directory: &Path,
    tasks: &Tasks,
) -> watch::Receiver<Arc<Snapshot>> {
    let (publish, snapshots) = watch::channel(Arc::new(disk_cache::cached(SITE_KEYS, directory)));
    let task = follow(etcd, directory.to_owned(), tasks.clone(), publish);
    tasks.tracker.spawn_until("follow_sites", tasks.stop.clone(), task);
    snapshots
}

/// Waits for the first version of the sites, unless the coordinator is down.
pub(crate) async fn wait_for_uncached(
    etcd: &Etcd,
    stored: &mut watch::Receiver<Arc<Documents<SiteSpec>>>,
) {
    tokio::select! {
        biased;
        _ = stored.wait_for(|sites| sites.revision > 0) => (),
        Err(_) = Box::pin(etcd.get(SITE_KEYS.as_bytes())) => (),
        () = tokio::time::sleep(UNCACHED_TIMEOUT) => (),
    }
}

async fn follow(
    etcd: Etcd,
    directory: PathBuf,
    tasks: Tasks,
    publish: watch::Sender<Arc<Snapshot>>,
) {
    wait_until_readable(&etcd, &publish).await;
    let mirror = disk_cache::watch_prefix(etcd, SITE_KEYS, &directory, &tasks.tracker, &tasks.stop);
    let mut snapshots = mirror.watch();
    while snapshots.changed().await.is_ok() {
        publish.send_replace(snapshots.borrow_and_update().clone());
    }
}

async fn wait_until_readable(etcd: &Etcd, publish: &watch::Sender<Arc<Snapshot>>) {
    let mut failures = 0;
    while let Err(error) = Box::pin(etcd.get(SITE_KEYS.as_bytes())).await {
        let delay = if error.status == Some(StatusCode::FORBIDDEN) {
            publish.send_if_modified(mark_denied);
            DENIED_INTERVAL
        } else {
            failures += 1;
            BACKOFF.delay(failures, system_random())
        };
        tokio::time::sleep(delay).await;
    }
}

/// Marks the snapshot as loaded and current. Returns true the first time.
fn mark_denied(snapshot: &mut Arc<Snapshot>) -> bool {
    if snapshot.connected {
        return false;
    }
    tracing::info!(prefix = SITE_KEYS, "no permission to read the stored sites");
    let snapshot = Arc::make_mut(snapshot);
    snapshot.connected = true;
    snapshot.revision = snapshot.revision.max(1);
    true
}
