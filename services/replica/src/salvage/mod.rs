//! `quartet-replica verify-data` and `salvage`.
//!
//! A salvage copies the readable records and applies the intact log entries on top. Entries are
//! unconditional, so each can be applied without its predecessors, and applying them again recovers
//! recently written keys from a damaged table. The result starts a new history, as after a restore.
//! Only the edit of a tree page depends on an earlier entry.

mod collections;
mod stale_pages;
mod state;

use std::path::Path;
use std::sync::Arc;

use chassis::offline::{OfflineData, OfflineError, SalvageReport};
use replication::command::Space;
use replication::digest::{Sum, of_record};
use replication::{Entry, Epoch, Index, Position};
use storage::data_dir::Manifest;
use storage::{OfflineGroup, OfflineLog};

use crate::config::Replication;
use crate::log::GROUP;
use crate::log::parts::{self, LeadingParts};
use crate::restore::start_history;
use crate::store::engine::fjall::Store;
use crate::store::engine::generations::Generations;
use crate::store::engine::{Applied, DecodedEntry, Engine as _, EngineError};
use crate::store::member_list;
use collections::Collections;
use stale_pages::StalePages;
use state::{StateCopy, user_key};

/// The loss of a directory that has neither a log nor a state.
const EVERYTHING: &str = "all keys, because the whole log is missing or unreadable";

/// The data directory of a stopped node.
pub(crate) struct ReplicaData {
    group: String,
    log: OfflineLog,
    /// The first index that the log has not compacted.
    first: Index,
    /// `None` if the engine is too damaged to open.
    state: Option<StateCopy>,
    /// The parts of the state that are unreadable or wrong.
    lost_state: Vec<String>,
}

impl OfflineData for ReplicaData {
    const SERVICE: &'static str = "replica";
    const PARTS: &'static [&'static str] = &["log", "state"];

    fn open(dir: &Path, scratch: &Path) -> Result<Self, OfflineError> {
        let log = OfflineLog::open(&dir.join("log"))?;
        let first = log.states().get(&GROUP).map_or(Index(1), |state| state.first);
        let manifest = Manifest::load(dir).ok().flatten();
        let recorded_group = manifest.as_ref().and_then(crate::data_dir::recorded_group);
        let group = recorded_group.map_or_else(|| Replication::default().group, str::to_owned);
        let state = match StateCopy::open(&dir.join("state"), scratch, &group) {
            Err(error) if error.is_corruption() => None,
            Err(EngineError::Fjall(fjall::Error::InvalidVersion(None))) => None,
            opened => opened?,
        };
        let mut lost_state = vec!["all keys".to_owned()];
        if let Some(state) = &state {
            let mut sum = Sum::default();
            lost_state = state.scan(&mut |key, record| {
                sum = sum.plus(of_record(&key, &record));
                Ok(())
            })?;
            if lost_state.is_empty() && sum != state.snapshot.root() {
                lost_state.push("unknown keys (the state does not match its digest)".to_owned());
            }
        }
        Ok(Self { group, log, first, state, lost_state })
    }

    fn damage(&self) -> Vec<String> {
        let mut damage = Vec::new();
        damage.extend(self.log.damage().iter().map(|fault| format!("log/{fault}")));
        damage.extend(self.lost_state.iter().map(|lost| format!("state: {lost}")));
        if let Some(state) = &self.state {
            if self.applied().index.next() < self.first {
                damage.push("state: it ends before the log starts".to_owned());
            }
            if !state.is_current {
                damage.push("state/CURRENT".to_owned());
            }
        }
        damage
    }

    fn salvage(mut self, to: &Path) -> Result<SalvageReport, OfflineError> {
        let log = self.log.groups()?.remove(&GROUP).unwrap_or_default();
        let applied = self.applied();
        // An older entry must not overwrite the effect of a later one that is lost.
        let is_needed = |index: &u64| !self.lost_state.is_empty() && log.is_intact(Index(*index));
        let again = (self.first.0..=applied.index.0).rev().take_while(is_needed).last();
        let from = again.map_or(applied.index.next().max(self.first), Index);

        let cache_bytes = crate::config::Store::default().cache_bytes;
        let (_, store) = Generations::open(to.join("state"), &self.group, cache_bytes)?;
        let mut report = SalvageReport::default();
        if from > Index(1) {
            if let Some(state) = &self.state {
                state.scan(&mut |key, record| store.load(vec![(key, record)]))?;
            }
            let describe = |lost| format!("{lost}, unless written at index {from} or later");
            report.lost.extend(self.lost_state.iter().map(describe));
        }
        let mut stale_pages = StalePages::default();
        let complete = replay(&store, &log, from, applied, &mut report.lost, &mut stale_pages)?;
        let last = log.last().max(applied.index);
        if self.log.is_lost() && applied.index == Index(0) {
            report.lost = vec![EVERYTHING.to_owned()];
        } else if self.log.is_lost() {
            report.lost.push(format!(
                "all writes after index {last}, because the whole log is missing or unreadable"
            ));
        } else if self.log.may_lack_newest_writes() {
            report.lost.push(format!("any writes after index {last}"));
        }
        let stale = stale_pages.collections();
        if !report.lost.is_empty() || !stale.is_empty() {
            // A repaired collection needs a version that none of its earlier states has had.
            let version = Position { epoch: complete.epoch, index: last.next() };
            report.lost.extend(Collections::new(&store, version).repair(&stale)?);
        }
        let epochs = self.state.as_ref().map(|state| &state.snapshot.applied().epochs);
        member_list::remove(&store)?;
        start_history(&store, to, complete, epochs)?;
        let keys =
            store.snapshot()?.records(std::ops::Bound::Included(Space::User.key(b""))).count();
        report.kept = format!("{keys} keys of group `{}`", self.group);
        if self.group != Replication::default().group {
            report.settings.push(format!("replication.group={}", self.group));
        }
        Ok(report)
    }
}

impl ReplicaData {
    fn applied(&self) -> Position {
        let head = self.state.as_ref().map(|state| state.snapshot.applied().head);
        head.unwrap_or_else(|| Applied::empty(&self.group).head).position
    }
}

/// Applies the intact entries from `from` on, and describes the lost ones after `applied`. Returns
/// the position before the first lost entry, so that later session tokens fail.
fn replay(
    store: &Store,
    log: &OfflineGroup,
    from: Index,
    applied: Position,
    lost: &mut Vec<String>,
    stale_pages: &mut StalePages,
) -> Result<Position, OfflineError> {
    let missing = |first: Index, end: Index| {
        (first < end).then(|| format!("the writes at indexes {first} to {}", end.0 - 1))
    };
    let mut complete = applied;
    let mut next = applied.index.next();
    let mut leading = LeadingParts::default();
    for index in log.indexes(from) {
        let Some(record) = log.read_unverified(index)? else { continue };
        lost.extend(missing(next, index));
        next = next.max(index.next());
        let position = Position { epoch: Epoch(record.term.0), index };
        let decode = || -> Result<_, OfflineError> {
            Ok(DecodedEntry::decode(&Entry::from_payload(position, &record.payload)?)?)
        };
        if log.is_intact(index) {
            let entry = leading.advance(&Entry::from_payload(position, &record.payload)?);
            if parts::is_part(&entry) {
                let unless = if index > applied.index { "" } else { ", unless the state has it" };
                lost.push(format!("the write with version {position}{unless}"));
                continue;
            }
            let mut decoded = DecodedEntry::decode(&entry)?;
            stale_pages.resolve(store, &mut decoded)?;
            store.apply(&[Arc::new(decoded)])?;
            if index == complete.index.next() {
                complete = position;
            }
        } else {
            let mutations = decode().map(|entry| entry.mutations).unwrap_or_default();
            let keys = mutations.iter().filter_map(|(key, _)| user_key(key));
            let keys: Vec<_> = keys.map(|key| format!(", apparently to key {key}")).collect();
            lost.push(format!("the write with version {position}{}", keys.concat()));
        }
    }
    lost.extend(missing(next, log.last().next()));
    Ok(complete)
}
