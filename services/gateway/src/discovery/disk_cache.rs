//! On-disk cache of the coordinator's data, so that a gateway can start while the coordinator is
//! unavailable.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use client::etcd::{Etcd, KeyValue, Mirror, Snapshot};
use runtime::Spawn as _;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::state_file::store;

/// Minimum time between two writes of a file. Changes in between are coalesced.
const MIN_WRITE_INTERVAL: Duration = Duration::from_secs(1);
/// A large file is written less often, so that the rate of written bytes does not grow with it.
const WRITE_INTERVAL_PER_ENTRY: Duration = Duration::from_millis(1);
const MAX_WRITE_INTERVAL: Duration = Duration::from_secs(60);

/// The stored form of a snapshot.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct CachedSnapshot {
    revision: i64,
    entries: BTreeMap<String, Entry>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Entry {
    revision: i64,
    value: String,
}

/// Watches a key prefix in the coordinator and caches it in `directory`. An empty path disables the
/// cache.
pub(crate) fn watch_prefix(
    etcd: Etcd,
    prefix: &'static str,
    directory: &Path,
    tasks: &TaskTracker,
    stop: &CancellationToken,
) -> Mirror {
    let Some(file) = file_of(prefix, directory) else {
        return Mirror::start(etcd, prefix, tasks, stop.clone());
    };
    let mirror = Mirror::resume(read(&file), etcd, prefix, tasks, stop.clone());
    tasks.spawn_essential("persist_mirror", persist(mirror.watch(), file, stop.clone()));
    mirror
}

/// Reads the cached snapshot of a prefix. Its revision is 0 if there is none.
pub(crate) fn cached(prefix: &str, directory: &Path) -> Snapshot {
    file_of(prefix, directory).as_deref().map(read).unwrap_or_default()
}

fn file_of(prefix: &str, directory: &Path) -> Option<PathBuf> {
    let name = prefix.trim_end_matches('/').replace('/', "-");
    (!directory.as_os_str().is_empty()).then(|| directory.join(name).with_extension("json"))
}

/// Writes each new snapshot to `file`. Runs until the sender is dropped, so that the final state is
/// written too.
async fn persist(
    mut snapshots: watch::Receiver<Arc<Snapshot>>,
    file: PathBuf,
    stop: CancellationToken,
) {
    let mut last = CachedSnapshot::default();
    while snapshots.changed().await.is_ok() {
        let cached = CachedSnapshot::from(&**snapshots.borrow_and_update());
        if cached != last {
            let text = serde_json::to_vec(&cached).expect("snapshots serialize to JSON");
            store(&file, text).await;
            last = cached;
        }
        let entries = u32::try_from(last.entries.len()).unwrap_or(u32::MAX);
        let interval =
            (WRITE_INTERVAL_PER_ENTRY * entries).clamp(MIN_WRITE_INTERVAL, MAX_WRITE_INTERVAL);
        stop.run_until_cancelled(tokio::time::sleep(interval)).await;
    }
}

fn read(file: &Path) -> Snapshot {
    let Ok(text) = std::fs::read(file) else { return Snapshot::default() };
    match serde_json::from_slice::<CachedSnapshot>(&text) {
        Ok(cached) => cached.into(),
        Err(error) => {
            tracing::warn!(?file, %error, "ignoring an invalid cache file; waiting for the coordinator");
            Snapshot::default()
        }
    }
}

impl From<&Snapshot> for CachedSnapshot {
    /// Skips entries that are not UTF-8, which cannot be gateway documents.
    fn from(snapshot: &Snapshot) -> Self {
        let entry = |kv: &KeyValue| {
            let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).ok();
            let entry = Entry { revision: kv.mod_revision, value: text(&kv.value)? };
            Some((text(&kv.key)?, entry))
        };
        let entries = snapshot.entries.values().filter_map(entry).collect();
        Self { revision: snapshot.revision, entries }
    }
}

impl From<CachedSnapshot> for Snapshot {
    fn from(cached: CachedSnapshot) -> Self {
        let entry = |(key, entry): (String, Entry)| {
            let kv = KeyValue {
                key: key.into(),
                value: entry.value.into(),
                mod_revision: entry.revision,
                ..KeyValue::default()
            };
            (kv.key.clone(), kv)
        };
        let entries = cached.entries.into_iter().map(entry).collect();
        Self { connected: false, revision: cached.revision, entries }
    }
}
