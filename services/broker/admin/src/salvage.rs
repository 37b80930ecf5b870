//! `quartet-broker verify-data` and `salvage`. A salvage is a restore whose source is a damaged data
//! directory; [`messaging::salvage`] decides what is kept.

use std::cell::Cell;
use std::io::{self, Write};
use std::ops::RangeInclusive;
use std::path::Path;

use broker_core::encoding::timestamp::rfc3339;
use broker_core::streams::{GROUPS, group_number};
use bytes::Bytes;
use chassis::clock::Clock;
use chassis::offline::{OfflineData, OfflineError, SalvageReport};
use consensus::{EntryKind, GroupId, Index, Membership, Term};
use messaging::catalog::{CATALOG, Catalog};
use messaging::export::Export;
use messaging::salvage::{self, DamagedLog};
use messaging::skip::SkipIds;
use raft_node::{Importer, OfflineNode};
use storage::{GroupState, OfflineGroup};

use crate::cluster_time::ClusterTime;
use crate::restore::{count, import_catalog};

/// The data directory of a stopped broker.
pub(crate) struct BrokerData {
    node: OfflineNode,
    /// `None` without a readable clock file.
    cluster_time: Option<ClusterTime>,
}

impl OfflineData for BrokerData {
    const SERVICE: &'static str = "broker";
    const PARTS: &'static [&'static str] = &["wal", "snapshots"];

    fn open(dir: &Path, _: &Path) -> Result<Self, OfflineError> {
        let cluster_time = ClusterTime::resume(Clock::system(), dir);
        Ok(Self { node: OfflineNode::open(dir)?, cluster_time })
    }

    fn damage(&self) -> Vec<String> {
        self.node.damage.clone()
    }

    fn salvage(self, to: &Path) -> Result<SalvageReport, OfflineError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
        runtime.block_on(self.write(to))
    }
}

impl BrokerData {
    async fn write(mut self, to: &Path) -> Result<SalvageReport, OfflineError> {
        let resumed_time = self.cluster_time.take();
        let entries = self.node.log.groups()?;
        let states = self.node.log.states();
        let no_entries = OfflineGroup::default();
        let open = |id| {
            let entries = entries.get(&id).unwrap_or(&no_entries);
            let snapshot = self.node.snapshot(id)?;
            Ok(StoredGroup { snapshot, entries, state: states.get(&id), error: Cell::new(None) })
        };
        let mut report = SalvageReport::default();
        let mut stored = self.node.groups()?;
        if self.node.log.may_lack_newest_writes() {
            stored.extend(entries.keys());
        }
        if let Some(lost_log) = self.describe_lost_log()? {
            report.lost.push(lost_log);
        }
        let catalog = recover_catalog(&open, Vec::from_iter(stored), &mut report.lost)?;
        let topics = broker_core::directory::user_topic_count(&catalog);
        let queues = catalog.queues().len();
        report.kept = format!("{} and {}", count(topics, "topic"), count(queues, "queue"));

        let now = Clock::system().unix_ms().max(catalog.now());
        let cluster_time = resumed_time.unwrap_or_else(|| ClusterTime::start(Clock::system(), now));
        let cluster_ms = cluster_time.now_ms();
        let mut importer = Importer::open(to, Term(now))?;
        for (old, new) in import_catalog(&mut importer, catalog.clone(), now).await? {
            let kind = &catalog.groups()[&old].kind;
            let log = open(old)?;
            let salvaged = salvage::group(kind, &log, now)?;
            if log.last() == Index::ZERO && log.snapshot.is_none() {
                report.lost.push(format!("{kind}: all messages; this broker has no replica of it"));
            }
            report.lost.extend(salvaged.lost.iter().map(|lost| format!("{kind}: {lost}")));
            let last = import_group(&mut importer, new, salvaged.export, &log).await?;
            importer.append(new, last.next(), SkipIds::payload(cluster_ms, now)).await?;
            log.finish()?;
        }
        importer.finish().await?;
        cluster_time.save(to)?;
        Ok(report)
    }

    /// Describes the losses that cannot be attributed to single entries.
    fn describe_lost_log(&self) -> io::Result<Option<String>> {
        let log = &self.node.log;
        let lost = if log.is_lost() && self.node.snapshot(CATALOG)?.is_none() {
            "all topics, subscriptions, queues and streams, with all their messages, because the \
             whole log is missing or unreadable"
        } else if log.is_lost() {
            // Snapshots refer to the messages in the log, and do not contain them.
            "all messages, and all other changes since the last snapshots, because the whole log \
             is missing or unreadable"
        } else if log.may_lack_newest_writes() {
            "possibly the newest writes to any topic, queue or stream"
        } else {
            return Ok(None);
        };
        Ok(Some(lost.to_owned()))
    }
}

/// Returns the intact part of the catalog, with new names for the `stored` groups that it lacks.
fn recover_catalog<'a>(
    open: &dyn Fn(GroupId) -> io::Result<StoredGroup<'a>>,
    mut stored: Vec<GroupId>,
    lost: &mut Vec<String>,
) -> Result<Catalog, OfflineError> {
    let log = open(CATALOG)?;
    let (mut catalog, is_complete) = salvage::catalog(&log)?;
    log.finish()?;
    if !is_complete {
        lost.push(format!(
            "the creation, deletion and settings of topics, subscriptions and queues after {}",
            rfc3339(catalog.now())
        ));
    }
    stored.retain(|id| catalog.predates(*id));
    for id in &stored {
        let log = open(*id)?;
        salvage::adopt(&mut catalog, *id, &log);
        log.finish()?;
        if let Some(adopted) = catalog.groups().get(id) {
            lost.push(format!("the original name of {}", adopted.kind));
        }
    }
    stored.retain(|id| !catalog.groups().contains_key(id));
    for id in &stored {
        let log = open(*id)?;
        // The stream groups have consecutive ids, so one stream locates all of them.
        if catalog.streams().is_none()
            && let Some(path) = salvage::any_stream(&log)
            && let Some(first) = id.0.checked_sub(group_number(&path, GROUPS as usize))
            && (first..first + u64::from(GROUPS))
                .all(|id| id > CATALOG.0 && !catalog.groups().contains_key(&GroupId(id)))
        {
            catalog.adopt_streams(GroupId(first), GROUPS);
        }
        log.finish()?;
    }
    stored.retain(|id| !catalog.groups().contains_key(id));
    if !stored.is_empty() {
        lost.push(format!("{} without an intact message", count(stored.len(), "unnamed group")));
    }
    Ok(catalog)
}

/// Writes a group with its intact entries, and returns the index of its snapshot.
async fn import_group(
    importer: &mut Importer,
    id: GroupId,
    export: Export,
    log: &StoredGroup<'_>,
) -> Result<Index, OfflineError> {
    let ranges = export.entries().to_vec();
    let last = ranges.last().map_or(Index(1), |range| *range.end());
    let voters = [importer.node()].into_iter().collect();
    let encode = |file: &mut dyn Write| {
        export.encode(&mut |part| file.write_all(&part.into_bytes())).map(drop)
    };
    importer.begin(id, last, &Membership { voters, ..Membership::default() }, encode).await?;
    for index in ranges.iter().flat_map(|range| range.start().0..=range.end().0).map(Index) {
        let payload = if log.is_lost(index) { Bytes::new() } else { log.read(index) };
        importer.add_entries(id, vec![(index, payload)]).await?;
    }
    importer.end(id).await?;
    Ok(last)
}

/// The snapshot and the entries of one group.
struct StoredGroup<'a> {
    snapshot: Option<(Index, Bytes)>,
    entries: &'a OfflineGroup,
    /// The state in which its log would start.
    state: Option<&'a GroupState>,
    /// A failed read, which invalidates all results.
    error: Cell<Option<io::Error>>,
}

impl StoredGroup<'_> {
    fn finish(self) -> io::Result<()> {
        match self.error.into_inner() {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }
}

impl DamagedLog for StoredGroup<'_> {
    fn snapshot(&self) -> Option<(Index, &[u8])> {
        self.snapshot.as_ref().map(|(index, bytes)| (*index, &bytes[..]))
    }

    fn last(&self) -> Index {
        self.entries.last()
    }

    fn next_stored(&self, after: Index) -> Option<Index> {
        self.entries.indexes(after.next()).next()
    }

    fn is_lost(&self, index: Index) -> bool {
        if self.entries.is_intact(index) {
            return false;
        }
        match self.entries.read_unverified(index) {
            // The new cluster needs no entry other than a command.
            Ok(Some(entry)) => entry.kind == EntryKind::Command,
            // An entry of an unknown kind may have been one.
            Ok(None) | Err(_) => true,
        }
    }

    fn read(&self, index: Index) -> Bytes {
        match self.entries.read_unverified(index) {
            Ok(Some(entry)) if entry.kind == EntryKind::Command => return entry.payload,
            Ok(_) => (),
            Err(error) => self.error.set(Some(error)),
        }
        Bytes::new()
    }

    fn live_entries(&self) -> Option<Vec<RangeInclusive<Index>>> {
        let state = self.state.filter(|state| state.faulty.is_none() && !state.filling)?;
        let mut live = state.retained.clone();
        live.push(state.first..=self.last());
        Some(live)
    }
}
