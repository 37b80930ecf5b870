//! Keeps the logs for an archiver between the start of a broker and the archiver's next request.
//!
//! A log pin exists only in memory. An empty file records that the broker has one, and a broker that finds
//! the file pins all its logs before it starts a group.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use consensus::GroupId;
use raft_node::{Groups, LogPin};
use storage::internal::{exists, file_system};
use tokio::time::{sleep, timeout};

use crate::backup::Sessions;

const FILE: &str = "archive-pin";
/// The holders of archives are random.
const HOLDER: u64 = 0;
/// The file is removed this long after the last renewal, when the pin expires too.
const TTL: Duration = Duration::from_secs(15 * 60);
/// Time after the first renewal in which further archives can renew their pins.
const HANDOVER: Duration = Duration::from_secs(10);

/// Pins all logs if the broker had a pin when it stopped.
pub(crate) fn resume(groups: &Groups, data_dir: &Path) {
    if exists(&data_dir.join(FILE)) {
        groups.pin_log(HOLDER, LogPin::new(BTreeMap::new(), GroupId(0)));
    }
}

/// Keeps the file up to date, and releases the pin of [`resume`] once the archiver has its own.
pub(crate) async fn maintain(sessions: Arc<Sessions>, data_dir: PathBuf) {
    let mut is_recorded = exists(&data_dir.join(FILE));
    let mut pins_all_logs = is_recorded;
    loop {
        let is_pinned = timeout(TTL, sessions.pin_renewed.notified()).await.is_ok();
        if std::mem::take(&mut pins_all_logs) {
            sleep(HANDOVER).await;
            sessions.node.groups.pin_log(HOLDER, LogPin::new(BTreeMap::new(), GroupId(u64::MAX)));
        }
        if is_pinned != is_recorded {
            match record(data_dir.clone(), is_pinned).await {
                Ok(()) => is_recorded = is_pinned,
                // A full disk drops the pin anyway.
                Err(error) => tracing::debug!(%error, "cannot record the log pin of an archiver"),
            }
        }
    }
}

async fn record(data_dir: PathBuf, is_pinned: bool) -> io::Result<()> {
    let write = move || {
        let path = data_dir.join(FILE);
        if is_pinned { file_system().replace_file(&path, &[]) } else { file_system().remove(&path) }
    };
    runtime::spawn_blocking("record_log_pin", write).await?
}
