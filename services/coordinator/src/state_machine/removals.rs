//! The effects of recent destructive commands, which a log entry alone does not show. Continuous backups
//! report them to operators.

use std::collections::VecDeque;

use consensus::Index;

use super::Outcome;
use crate::store::consul::keys::{is_reserved, split_instance};
use crate::store::{Command, KeyRange, Op, OpResult, Reply, Revision, Store, TxnResult};

/// About 1 MiB.
const MAX_REMOVALS: usize = 32_768;
/// The prefixes of the keys that Quartet's own nodes hold with leases, besides their registrations.
const NODE_PREFIXES: [&str; 4] =
    ["quartet/acme/", "quartet/clusters/", "quartet/replication/", "quartet/wants/"];

/// The effect of one destructive command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Removal {
    index: Index,
    pub(crate) revision_before: Revision,
    pub(crate) deleted_keys: u64,
    /// The command is a transaction whose comparisons did not hold.
    pub(crate) ran_failure_branch: bool,
}

/// The knowledge about the effect of one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RemovalLookup {
    Removed(Removal),
    Harmless,
    /// This process has not applied the entry, or has dropped its record.
    Unknown,
}

/// The state of the store before a command.
#[derive(Clone, Copy, Debug)]
pub(super) struct StoreCounters {
    revision: Revision,
    live_keys: u64,
}

impl StoreCounters {
    pub(super) const fn of(store: &Store) -> Self {
        Self { revision: store.revision(), live_keys: store.mvcc.live_keys() }
    }
}

#[derive(Debug, Default)]
pub(super) struct Removals {
    /// Every removal from this index on is recorded.
    first: Option<Index>,
    recent: VecDeque<Removal>,
}

impl Removals {
    /// Records the effect of an entry that [may be destructive](may_remove), or of a Consul command.
    pub(super) fn record(
        &mut self,
        index: Index,
        before: StoreCounters,
        store: &Store,
        outcome: &Outcome,
    ) {
        let deleted_keys = match &outcome.reply {
            Reply::Txn(Ok(result)) => deleted_by(result),
            _ => before.live_keys.saturating_sub(store.mvcc.live_keys()),
        };
        let has_effect = deleted_keys > 0
            || matches!(outcome.reply, Reply::Compact(Ok(_)) | Reply::Auth(Ok(())));
        if !has_effect {
            return;
        }
        if self.recent.len() == MAX_REMOVALS {
            self.first = self.recent.pop_front().map(|dropped| dropped.index.next());
        }
        let ran_failure_branch =
            matches!(&outcome.reply, Reply::Txn(Ok(result)) if !result.succeeded);
        let revision_before = before.revision;
        self.recent.push_back(Removal { index, revision_before, deleted_keys, ran_failure_branch });
    }

    /// Notes that the entry at `index` was applied.
    pub(super) fn advance(&mut self, index: Index) {
        self.first.get_or_insert(index);
    }

    pub(super) fn lookup(&self, index: Index) -> RemovalLookup {
        if self.first.is_none_or(|first| index < first) {
            return RemovalLookup::Unknown;
        }
        match self.recent.binary_search_by_key(&index, |removal| removal.index) {
            Ok(found) => RemovalLookup::Removed(self.recent[found]),
            Err(_) => RemovalLookup::Harmless,
        }
    }
}

/// Returns false for the frequent commands that are never reported, so that they fill no record.
pub(super) fn may_remove(command: &Command, store: &Store) -> bool {
    match command {
        Command::Once { command, .. } => may_remove(command, store),
        Command::Txn(txn) => {
            deleted_range(&txn.success).is_some() || deleted_range(&txn.failure).is_some()
        }
        Command::Revoke { id } => {
            store.leases.get(*id).is_some_and(|lease| lease.keys.iter().any(|key| !is_of_node(key)))
        }
        Command::Deregister { key, .. } => !is_of_node(key),
        Command::Compact { .. } | Command::Auth(_) => true,
        _ => false,
    }
}

/// Returns true for a key that one of Quartet's nodes gives up at a switchover or a shutdown.
fn is_of_node(key: &[u8]) -> bool {
    NODE_PREFIXES.iter().any(|prefix| key.starts_with(prefix.as_bytes()))
        || split_instance(key).is_some_and(|(service, _)| is_reserved(service))
}

/// Returns the first range of several keys that `ops` may delete.
pub(crate) fn deleted_range(ops: &[Op]) -> Option<&KeyRange> {
    ops.iter().find_map(|op| match op {
        Op::Delete(delete) if !matches!(delete.range, KeyRange::One(_)) => Some(&delete.range),
        Op::Txn(txn) => deleted_range(&txn.success).or_else(|| deleted_range(&txn.failure)),
        Op::Delete(_) | Op::Range(_) | Op::Put(_) => None,
    })
}

fn deleted_by(result: &TxnResult) -> u64 {
    let deleted = |result: &OpResult| match result {
        OpResult::Delete { deleted, .. } => *deleted,
        OpResult::Txn(nested) => deleted_by(nested),
        OpResult::Range(_) | OpResult::Put { .. } => 0,
    };
    result.results.iter().map(deleted).sum()
}
