//! Keeps the snapshot files of recent transfers open, so that a receiver can resume its download
//! after this node has replaced the file with a newer snapshot.

use std::collections::BTreeMap;
use std::sync::Arc;

use consensus::{GroupId, Index};
use mutex::Mutex;
use storage::snapshot::SnapshotReader;
use tokio::time::{Duration, Instant};

/// Time for which a file stays open after its last transfer. It covers a restart of the receiver. A
/// replaced file occupies disk space for this long.
const RESUME_WINDOW: Duration = Duration::from_secs(120);
/// The same while a receiver has not been sent the end of the file. It covers a reboot or a repair.
const INTERRUPTED_WINDOW: Duration = Duration::from_secs(20 * 60);
/// Maximum number of open files.
const OPEN_MAX: usize = 16;
/// A smaller snapshot is not worth resuming.
const MIN_BYTES: u64 = 1 << 20;

#[derive(Clone, Default)]
pub(crate) struct OpenSnapshots(Arc<Mutex<BTreeMap<(GroupId, Index), OpenSnapshot>>>);

struct OpenSnapshot {
    /// Running transfers hold the other references.
    reader: Arc<SnapshotReader>,
    used_at: Instant,
    /// The time for which the file stays open after `used_at`.
    window: Duration,
}

impl OpenSnapshots {
    /// Registers the file of a transfer. At the limit, it replaces the least recently used one.
    pub(super) fn insert(&self, group: GroupId, reader: &Arc<SnapshotReader>) {
        if reader.body_len() < MIN_BYTES {
            return;
        }
        let mut files = self.0.lock();
        let file = OpenSnapshot {
            reader: reader.clone(),
            used_at: Instant::now(),
            window: INTERRUPTED_WINDOW,
        };
        let mut closed = files.insert((group, reader.index()), file);
        if files.len() > OPEN_MAX {
            let oldest = files.iter().min_by_key(|(_, file)| file.used_at).map(|(key, _)| *key);
            closed = oldest.and_then(|key| files.remove(&key));
        }
        close(closed.into_iter().collect());
    }

    pub(super) fn get(&self, group: GroupId, index: Index) -> Option<Arc<SnapshotReader>> {
        self.0.lock().get(&(group, index)).map(|file| file.reader.clone())
    }

    /// Records that a transfer has reached the end of the snapshot at `index`. Its receiver will not
    /// resume an older one.
    pub(super) fn note_sent(&self, group: GroupId, index: Index) {
        for (_, file) in self.0.lock().range_mut((group, Index::ZERO)..=(group, index)) {
            file.window = RESUME_WINDOW;
        }
    }

    /// Closes the files that no transfer has used within their window.
    pub(crate) fn expire(&self, now: Instant) {
        let mut files = self.0.lock();
        let expired = files.extract_if(.., |_, file| {
            if Arc::strong_count(&file.reader) > 1 {
                file.used_at = now;
            }
            now >= file.used_at + file.window
        });
        close(expired.map(|(_, file)| file).collect());
    }
}

/// Closing a replaced file frees its blocks, which can block on the disk.
fn close(files: Vec<OpenSnapshot>) {
    if !files.is_empty() {
        runtime::spawn_blocking("close_snapshots", move || drop(files));
    }
}
