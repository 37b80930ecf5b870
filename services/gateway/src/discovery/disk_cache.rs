//! What the coordinator said last, in files: a gateway that starts while it is away goes on with that.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use client::etcd::{Etcd, KeyValue, Mirror, Snapshot};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Between two writes of a file: of many changes at a time the last is enough.
const PAUSE: Duration = Duration::from_secs(1);

/// A snapshot as it is written.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Kept {
    revision: i64,
    entries: BTreeMap<String, Entry>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Entry {
    revision: i64,
    value: String,
}

/// Mirrors a prefix of the coordinator's keys, and keeps it in `directory`; nowhere, if that is empty.
pub(crate) fn mirror(
    etcd: Etcd,
    prefix: &'static str,
    directory: &Path,
    (tasks, stop): (&TaskTracker, &CancellationToken),
) -> Mirror {
    if directory.as_os_str().is_empty() {
        return Mirror::start(etcd, prefix, tasks, stop.clone());
    }
    let name = prefix.trim_end_matches('/').replace('/', "-");
    let file = directory.join(name).with_extension("json");
    let mirror = Mirror::resume(read(&file), etcd, prefix, tasks, stop.clone());
    tasks.spawn(keep(mirror.watch(), file, stop.clone()));
    mirror
}

/// Ends after whoever says something, so that the last of it is kept, too.
async fn keep(mut said: watch::Receiver<Arc<Snapshot>>, file: PathBuf, stop: CancellationToken) {
    let mut last = Kept::default();
    while said.changed().await.is_ok() {
        let kept = Kept::from(&**said.borrow_and_update());
        if kept != last {
            let text = serde_json::to_vec(&kept).expect("snapshots serialize to JSON");
            store(&file, text).await;
            last = kept;
        }
        stop.run_until_cancelled(tokio::time::sleep(PAUSE)).await;
    }
}

fn read(file: &Path) -> Snapshot {
    let Ok(text) = std::fs::read(file) else { return Snapshot::default() };
    match serde_json::from_slice::<Kept>(&text) {
        Ok(kept) => kept.into(),
        Err(error) => {
            tracing::warn!(?file, %error, "ignoring an invalid cache file; waiting for the coordinator");
            Snapshot::default()
        }
    }
}

/// Replaces a file as a whole.
pub(crate) async fn store(file: &Path, text: Vec<u8>) {
    let (new, old) = (file.with_extension("new"), file.to_owned());
    let write = move || {
        if let Some(directory) = old.parent() {
            std::fs::create_dir_all(directory)?;
        }
        std::fs::write(&new, text)?;
        std::fs::rename(new, old)
    };
    if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await {
        tracing::warn!(?file, %error, "cannot write the state file");
    }
}

impl From<&Snapshot> for Kept {
    /// What is no text is no document of ours.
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

impl From<Kept> for Snapshot {
    fn from(kept: Kept) -> Self {
        let entry = |(key, entry): (String, Entry)| {
            let (key, value) = (key.into(), entry.value.into());
            let kv = KeyValue { key, value, mod_revision: entry.revision, ..KeyValue::default() };
            (kv.key.clone(), kv)
        };
        let entries = kept.entries.into_iter().map(entry).collect();
        Self { connected: false, revision: kept.revision, entries }
    }
}
