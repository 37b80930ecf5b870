//! `quartet-coordinator verify-data` and `salvage`. A salvage replays the intact entries, and restores
//! the result like a backup.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use chassis::offline::{OfflineData, OfflineError, SalvageReport};
use consensus::{EntryKind, Index};
use raft_node::OfflineNode;
use storage::OfflineGroup;

use super::restore::Restore;
use crate::state_machine::{GROUP, apply_entry};
use crate::store::{Command, KeyRange, LoggedCommand, Op, Reply, Store};

/// The data directory of a stopped coordinator.
pub(crate) struct CoordinatorData(OfflineNode);

impl OfflineData for CoordinatorData {
    const SERVICE: &'static str = "coordinator";
    const PARTS: &'static [&'static str] = &["wal", "snapshots", "seed"];

    fn open(dir: &Path, _: &Path) -> Result<Self, OfflineError> {
        Ok(Self(OfflineNode::open(dir)?))
    }

    fn damage(&self) -> Vec<String> {
        self.0.damage.clone()
    }

    fn salvage(mut self, to: &Path) -> Result<SalvageReport, OfflineError> {
        let log = self.0.log.groups()?.remove(&GROUP).unwrap_or_default();
        let (index, snapshot) = match self.0.snapshot(GROUP)? {
            Some((index, bytes)) => (index, Store::decode(&bytes)?),
            None => (Index::ZERO, Store::default()),
        };
        // Conditional writes compare revisions, so they show whether the lost entries had one.
        let replay = |revisions| Replay::run(snapshot.clone(), index, &log, revisions);
        let mut best = replay(1)?;
        if best.rejections > 0 {
            best = std::cmp::min_by_key(best, replay(0)?, |replay| replay.rejections);
        }
        let Replay { store, mut lost, rejected, .. } = best;
        let uncertain = |key| format!("possibly a write to {key} that depended on a lost request");
        lost.extend(rejected.into_iter().map(uncertain));
        let revision = store.revision().0;
        let keys = store.mvcc.live_keys();
        if self.0.log.is_lost() && keys == 0 {
            lost = vec![format!(
                "all keys, and all other writes after revision {revision}, because the whole log \
                 is missing or unreadable"
            )];
        } else if self.0.log.is_lost() {
            lost.push(format!(
                "all writes after revision {revision}, because the whole log is missing or \
                 unreadable"
            ));
        } else if self.0.log.may_lack_newest_writes() {
            lost.push(format!("any writes after revision {revision}"));
        }
        let mut report = SalvageReport::default();
        let auth = if store.auth.is_enabled() { "enabled" } else { "disabled" };
        report.kept = format!("{keys} keys at revision {revision}, with authentication {auth}");
        let restore =
            Restore { cluster: None, bump_revision: None, mark_compacted: !lost.is_empty() };
        let runtime = tokio::runtime::Builder::new_current_thread().build()?;
        runtime.block_on(restore.write(store, &[], to))?;
        report.lost = lost;
        Ok(report)
    }
}

/// The result of applying the intact entries of a log.
#[derive(Default)]
struct Replay {
    store: Store,
    lost: Vec<String>,
    /// The number of commands that failed after a lost entry, and their keys.
    rejections: u64,
    rejected: BTreeSet<String>,
}

impl Replay {
    /// Applies the entries after `applied`, and skips `revisions` for each lost one.
    fn run(
        store: Store,
        mut applied: Index,
        log: &OfflineGroup,
        revisions: u64,
    ) -> io::Result<Self> {
        let mut replay = Self { store, ..Self::default() };
        if applied == Index::ZERO && !log.is_intact(Index(1)) {
            // Index 1 holds the first membership or a restored backup, and never a request.
            replay.lost.push("the data that was restored into this cluster, if any".to_owned());
            applied = Index(1);
        }
        for index in log.indexes(applied.next()) {
            replay.skip(index.0 - applied.next().0, revisions, &[]);
            applied = index;
            let entry = log.read_unverified(index)?;
            let Some(entry) = entry.filter(|entry| entry.kind == EntryKind::Command) else {
                continue;
            };
            if !log.is_intact(index) {
                replay.skip(1, revisions, &entry.payload);
                continue;
            }
            let outcome = apply_entry(&mut replay.store, &entry, |_, _| {});
            let has_failed = match outcome.reply {
                Reply::Txn(result) => !result.is_ok_and(|result| result.succeeded),
                Reply::Denied(_) => true,
                _ => outcome.consul.is_some_and(|reply| reply.is_err()),
            };
            if has_failed && !replay.lost.is_empty() {
                replay.rejections += 1;
                replay.rejected.extend(written_keys(&entry.payload));
            }
        }
        replay.skip(log.last().0.saturating_sub(applied.0), revisions, &[]);
        Ok(replay)
    }

    /// Records the loss of `count` entries. A `corrupt` payload may still show its keys.
    fn skip(&mut self, count: u64, revisions: u64, corrupt: &[u8]) {
        if count == 0 {
            return;
        }
        let after = self.store.revision().0;
        self.lost.push(match written_keys(corrupt).join(", ") {
            keys if keys.is_empty() => {
                format!("up to {count} of the requests after revision {after}")
            }
            keys => format!("the write after revision {after}, apparently to {keys}"),
        });
        self.store.skip_revisions(count * revisions);
    }
}

/// Names the keys that a transaction writes if its conditions hold.
fn written_keys(payload: &[u8]) -> Vec<String> {
    let command = LoggedCommand::decode(payload).map(|logged| match logged.command {
        Command::Once { command, .. } => *command,
        command => command,
    });
    let Ok(Command::Txn(txn)) = command else { return Vec::new() };
    let name = |key: &[u8]| format!("key {:?}", String::from_utf8_lossy(key));
    let names = txn.success.iter().filter_map(|op| match op {
        Op::Put(put) => Some(name(&put.key)),
        Op::Delete(delete) => Some(match &delete.range {
            KeyRange::One(key) => name(key),
            _ => "a range of keys".to_owned(),
        }),
        Op::Txn(_) => Some("the keys of a nested transaction".to_owned()),
        Op::Range(_) => None,
    });
    names.collect()
}
