//! Remembers how far the log is committed, across restarts.
//!
//! Raft stores its commit index only together with a vote and learns the rest from the next leader.
//! A node that restarts without a quorum would therefore serve a state far older than the one it
//! served before. The hint closes that gap. It is never synced, and a missing, old or corrupt hint
//! is ignored, so it costs a write no time.
//!
//! Layout: version (1 byte), node ID, index and term (8 bytes each), CRC-32C (4 bytes); big-endian.
//!
//! **Invariant:** a hint is used only if this node wrote it and its log has an entry with that
//! index and term. By the Log Matching Property (Raft §5.3), the log is then committed up to that
//! entry.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, BufMut as _};
use consensus::{HardState, Index, NodeId, Term};
use raft_node::{Group, Groups};
use storage::internal::{file_system, read_file};
use storage::{File, Write};

use crate::state_machine::{GROUP, LogPosition, SharedStore, StoreMachine};

const FILE: &str = "commit-hint";
const VERSION: u8 = 1;
const LEN: usize = 29;
/// Minimum time between two updates.
const UPDATE_INTERVAL: Duration = Duration::from_millis(20);

/// Raises the commit index in the log to the hint, and returns the hinted index if it is valid.
/// The group must not be running yet.
pub(crate) async fn recover(data_dir: &Path, groups: &Groups) -> Option<Index> {
    let hint = decode(&read_file(&data_dir.join(FILE)).ok()?, groups.node())?;
    let wal = groups.wal();
    let state = wal.group(GROUP).filter(|state| !state.filling && state.faulty.is_none())?;
    if wal.term(GROUP, hint.index) != Some(hint.term) {
        return None;
    }
    if hint.index > state.hard_state.commit {
        let hard_state = HardState { commit: hint.index, ..state.hard_state };
        let token = wal.submit(vec![Write::HardState { group: GROUP, hard_state }]).ok()?;
        let mut durable = wal.durable();
        let outcome =
            durable.wait_for(|state| state.token >= token || state.failed.is_some()).await;
        let is_durable = outcome.is_ok_and(|state| state.failed.is_none());
        if !is_durable {
            return None;
        }
    }
    Some(hint.index)
}

/// Keeps the hint at the last applied command until the group stops.
pub(crate) async fn record(
    data_dir: PathBuf,
    node: NodeId,
    group: Group<StoreMachine>,
    shared_store: SharedStore,
) {
    let file = match open(&data_dir.join(FILE)) {
        Ok(file) => file,
        Err(error) => return tracing::warn!(%error, "cannot open the commit hint"),
    };
    let mut applied = group.applied();
    applied.mark_changed();
    while applied.changed().await.is_ok() {
        let file = Arc::clone(&file);
        let shared_store = shared_store.clone();
        let write = move || match shared_store.last_command() {
            Some(position) => file.write_at(&encode(node, position), 0),
            None => Ok(()),
        };
        if let Ok(Err(error)) = runtime::spawn_blocking("write_commit_hint", write).await {
            tracing::debug!(%error, "cannot update the commit hint");
        }
        tokio::time::sleep(UPDATE_INTERVAL).await;
    }
}

/// Opens or creates the file, and keeps an existing hint.
fn open(path: &Path) -> io::Result<Arc<dyn File>> {
    let disk = file_system();
    match disk.open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => disk.create(path),
        opened => opened,
    }
}

fn encode(node: NodeId, position: LogPosition) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(LEN);
    bytes.put_u8(VERSION);
    bytes.put_u64(node.0);
    bytes.put_u64(position.index.0);
    bytes.put_u64(position.term.0);
    let checksum = checksum::crc32c(&bytes);
    bytes.put_u32(checksum);
    bytes
}

fn decode(bytes: &[u8], node: NodeId) -> Option<LogPosition> {
    let mut fields = bytes.get(1 + size_of::<u64>()..LEN)?;
    let position = LogPosition { index: Index(fields.get_u64()), term: Term(fields.get_u64()) };
    // Encoding the position again checks the version, the node ID, the length and the checksum.
    (encode(node, position) == bytes).then_some(position)
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION_1: [u8; LEN] = [
        1, 0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 1, 44, 0, 0, 0, 0, 0, 0, 0, 2, 15, 17, 11, 57,
    ];

    #[test]
    fn hint_is_read_only_if_intact_and_written_by_this_node() {
        let position = LogPosition { index: Index(300), term: Term(2) };
        assert_eq!(decode(&VERSION_1, NodeId(7)), Some(position));
        assert_eq!(decode(&VERSION_1, NodeId(8)), None);
        for at in 0..LEN {
            let mut corrupt = VERSION_1;
            corrupt[at] ^= 1;
            assert_eq!(decode(&corrupt, NodeId(7)), None, "byte {at}");
            assert_eq!(decode(&VERSION_1[..at], NodeId(7)), None, "{at} bytes");
        }
    }
}
