//! `restore --archive-stream`: restores a base backup and the changes up to one time.
//!
//! Only the catalog's entries are applied here. Those of the other groups are appended to their logs,
//! and the broker applies them at its first start.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::Read;
use std::path::Path;

use archive::{Change, Checkpoint, Replay, ReplayError, ReplayOptions, Target};
use broker_core::backup::continuous::{
    BatchClock, CursorHead, Cut, Record, RecoveryPoints, SERVICE, TimedEntry,
};
use bytes::Bytes;
use chassis::clock::Clock;
use chassis::clock_file::Skew;
use consensus::{GroupId, Index};
use messaging::catalog::{CATALOG, Catalog, Kind};
use messaging::partition::Partition;
use messaging::queue::Queue;
use messaging::stream::Streams;
use storage::data_dir::RestoreTarget;

use super::archive_base::{BaseReader, decode};
use super::destination::{Contents, Destination, Plan};
use super::lag_report::{describe_backlog, describe_lag};
use super::{RestoreError, runtime};

/// The index of a new group's initial membership, after which its archived log starts.
const FIRST_INDEX: Index = Index(1);

/// The result of a restore.
pub(super) struct Summary {
    pub(super) topics: usize,
    pub(super) queues: usize,
    pub(super) time_ms: u64,
    pub(super) skew: Skew,
    pub(super) contents: Contents,
    /// Names the groups that end before `time_ms`.
    pub(super) omissions: Vec<String>,
    /// Names the group that has kept `time_ms` before the end of the input.
    pub(super) backlog: Option<String>,
}

pub(super) fn restore(
    input: impl Read,
    options: &ReplayOptions,
    plan: &Plan,
    data_dir: &Path,
) -> Result<Summary, RestoreError> {
    let target = options.target();
    let until_ms = match target {
        Target::Time(until_ms) => Some(until_ms),
        Target::Latest => None,
        _ => return Err(RestoreError::Position),
    };
    let directory = RestoreTarget::prepare(data_dir)?;
    let mut replay = Replay::open(input, SERVICE, target)?;
    let summary = runtime()?.block_on(async {
        let mut restore = Restore::from_base(&mut replay, until_ms, plan, directory.path()).await?;
        restore.checkpoint(replay.checkpoint()).await?;
        // The base may already reach the target. A lagging group may reach it in a much later batch.
        while until_ms.is_none_or(|until_ms| replay.checkpoint().time_ms < until_ms) {
            match replay.next_change()? {
                Some(Change::Data(data)) => restore.add_changes(decode(&data)?).await?,
                Some(Change::Checkpoint(checkpoint)) => restore.checkpoint(&checkpoint).await?,
                None => break,
            }
        }
        // An extract must have the messages whose retention has ended since the target.
        let is_extract = options.extract.is_some();
        let now = if is_extract { restore.time_ms } else { Clock::system().unix_ms() };
        restore.finish(now).await
    })?;
    plan.check_omissions(&summary.omissions)?;
    directory.commit()?;
    Ok(summary)
}

/// A restore in progress.
///
/// A batch can have entries that are later than its checkpoint. They are written at once, but are
/// provisional until the [`Cut`] has passed them.
struct Restore<'a> {
    destination: Destination<'a>,
    until_ms: Option<u64>,
    /// The time up to which the entries are final, except in the groups that lag or are held back.
    time_ms: u64,
    skew: Skew,
    /// The clock of the current batch.
    clock: Option<BatchClock>,
    /// The size of its entries.
    batch_bytes: usize,
    entry_count: u64,
    /// The catalog with its final entries.
    catalog: Catalog,
    /// The catalog with its provisional entries too, which knows the groups of the current batch.
    newest_catalog: Catalog,
    provisional_catalog: VecDeque<(u64, Bytes)>,
    catalog_log: LogProgress,
    /// The groups by their archived IDs, until their deletion is final.
    groups: BTreeMap<GroupId, RestoredGroup>,
    cut: Cut,
    /// Those of the last checkpoint.
    points: RecoveryPoints,
    /// The groups that the base lacks.
    omitted: BTreeSet<GroupId>,
    /// The recovery points of the deleted groups whose last entries may be lost.
    truncated: BTreeMap<GroupId, u64>,
}

struct RestoredGroup {
    kind: Kind,
    /// `None` for a group of the base that has not been read.
    log: Option<LogProgress>,
    /// The index of the last final entry.
    last_final: Index,
}

/// The last entry that the input has had for a group.
#[derive(Clone, Copy)]
struct LogProgress {
    index: Index,
    time_ms: u64,
}

impl LogProgress {
    const fn at(index: Index) -> Self {
        Self { index, time_ms: 0 }
    }

    fn check_next(self, first: Index, title: &dyn std::fmt::Display) -> Result<(), ReplayError> {
        if first == self.index.next() {
            return Ok(());
        }
        Err(ReplayError::Gap(format!("entry {first} of {title} follows entry {}", self.index)))
    }

    /// Advances by one entry. Returns false if that is after the target.
    fn advance(&mut self, time_ms: u64, until_ms: Option<u64>) -> bool {
        self.index = self.index.next();
        self.time_ms = self.time_ms.max(time_ms);
        until_ms.is_none_or(|until_ms| self.time_ms <= until_ms)
    }
}

impl<'a> Restore<'a> {
    async fn from_base(
        replay: &mut Replay<impl Read>,
        until_ms: Option<u64>,
        plan: &'a Plan,
        data_dir: &'a Path,
    ) -> Result<Self, RestoreError> {
        let (mut base, base_ms) = BaseReader::open(replay)?;
        let (catalog, catalog_index) = base.read_catalog()?;
        let mut groups = BTreeMap::new();
        for (old, placement) in catalog.groups() {
            let kind = placement.kind.clone();
            groups.insert(*old, RestoredGroup { kind, log: None, last_final: Index::ZERO });
        }
        let mut restore = Self {
            destination: Destination::open(data_dir, plan, &catalog, base_ms)?,
            until_ms,
            time_ms: 0,
            skew: Skew::default(),
            clock: None,
            batch_bytes: 0,
            entry_count: 0,
            newest_catalog: catalog.clone(),
            catalog,
            provisional_catalog: VecDeque::new(),
            catalog_log: LogProgress::at(catalog_index),
            groups,
            cut: Cut::default(),
            points: RecoveryPoints::default(),
            omitted: BTreeSet::new(),
            truncated: BTreeMap::new(),
        };
        while let Some(record) = base.next_record()? {
            let Record::Group { id, index } = record else {
                restore.add_changes(record).await?;
                continue;
            };
            let group = restore.groups.get_mut(&id).filter(|group| group.log.is_none());
            let group = group.ok_or(ReplayError::Order("a group of the catalog"))?;
            base.import_group(&mut restore.destination, id, index, &group.kind.to_string()).await?;
            group.log = Some(LogProgress::at(index));
            group.last_final = index;
        }
        Ok(restore)
    }

    async fn add_changes(&mut self, record: Record) -> Result<(), RestoreError> {
        match (record, self.clock) {
            (Record::Batch(clock), _) => {
                self.clock = Some(clock);
                self.batch_bytes = 0;
                Ok(())
            }
            (Record::Truncated { group, time_ms }, Some(_)) => {
                if self.groups.contains_key(&group) {
                    self.truncated.insert(group, time_ms);
                }
                Ok(())
            }
            (Record::Entries { group, first, payloads }, Some(clock)) => {
                self.entry_count += payloads.len() as u64;
                self.batch_bytes += payloads.iter().map(Bytes::len).sum::<usize>();
                if group == CATALOG {
                    self.add_catalog_entries(clock, first, payloads).await
                } else {
                    self.add_entries(clock, group, first, payloads).await
                }
            }
            _ => Err(ReplayError::Order("log entries").into()),
        }
    }

    async fn add_catalog_entries(
        &mut self,
        clock: BatchClock,
        first: Index,
        payloads: Vec<Bytes>,
    ) -> Result<(), RestoreError> {
        self.catalog_log.check_next(first, &"the catalog")?;
        for payload in payloads {
            let is_included = self.catalog_log.advance(clock.time_of(&payload), self.until_ms);
            if !is_included || payload.is_empty() {
                continue;
            }
            let first_new = self.newest_catalog.next_group();
            // The archived cluster has rejected the same commands.
            let _ = self.newest_catalog.apply(&payload);
            self.provisional_catalog.push_back((self.catalog_log.time_ms, payload));
            let created = self.newest_catalog.groups().range(first_new..);
            let created: Vec<_> = created.map(|(id, group)| (*id, group.clone())).collect();
            for (old, placement) in created {
                self.destination.add_group(old, &placement);
                self.start_empty(old, placement.kind.clone()).await?;
            }
        }
        Ok(())
    }

    async fn start_empty(&mut self, old: GroupId, kind: Kind) -> Result<(), RestoreError> {
        let snapshot = match kind {
            Kind::Partition { .. } => Partition::default().snapshot()(),
            Kind::Queue { .. } => Queue::default().snapshot()(),
            Kind::Streams { .. } => Streams::default().snapshot()(),
        };
        let mut state = Some(Bytes::from(snapshot));
        self.destination.begin(old, FIRST_INDEX, &mut || Ok(state.take())).await?;
        self.destination.end(old).await?;
        let log = Some(LogProgress::at(FIRST_INDEX));
        self.groups.insert(old, RestoredGroup { kind, log, last_final: FIRST_INDEX });
        Ok(())
    }

    async fn add_entries(
        &mut self,
        clock: BatchClock,
        old: GroupId,
        first: Index,
        payloads: Vec<Bytes>,
    ) -> Result<(), RestoreError> {
        // Any other group was created after the target, or is deleted.
        let Some(group) = self.groups.get_mut(&old) else { return Ok(()) };
        let log = group.log.as_mut().ok_or_else(|| missing_group(&group.kind))?;
        log.check_next(first, &group.kind)?;
        let mut entries = Vec::with_capacity(payloads.len());
        let is_restored = self.destination.is_restored(old);
        for payload in payloads {
            if log.advance(clock.time_of(&payload), self.until_ms) && is_restored {
                let entry =
                    TimedEntry { index: log.index, time_ms: log.time_ms, payload: &payload };
                self.cut.add(old, &group.kind, &entry);
                entries.push((log.index, payload));
            }
        }
        if !entries.is_empty() {
            self.destination.append_uncommitted(old, entries).await?;
        }
        Ok(())
    }

    /// Checks that no entry is missing, and makes those up to the checkpoint final.
    async fn checkpoint(&mut self, checkpoint: &Checkpoint) -> Result<(), RestoreError> {
        let head = CursorHead::decode(&checkpoint.cursor).ok_or(RestoreError::ArchiveFormat)?;
        if head.entry_count != self.entry_count {
            return Err(RestoreError::Replay(ReplayError::Gap(format!(
                "the checkpoint at {} follows {} log entries, but the input has had {}",
                archive::format_time(checkpoint.time_ms),
                head.entry_count,
                self.entry_count
            ))));
        }
        self.skew = Skew::from_ms(head.skew_ms);
        self.clock = None;
        let points =
            RecoveryPoints::decode(&checkpoint.cursor, std::mem::take(&mut self.batch_bytes));
        self.points = points.ok_or(RestoreError::ArchiveFormat)?;
        self.omitted.append(&mut self.points.omitted);
        self.time_ms =
            self.time_ms.max(self.points.newest_ms).min(self.until_ms.unwrap_or(u64::MAX));
        let final_ms = self.time_ms;
        let previous_catalog = self.catalog.clone();
        while let Some((_, payload)) =
            self.provisional_catalog.pop_front_if(|(time_ms, _)| *time_ms <= final_ms)
        {
            let _ = self.catalog.apply(&payload);
        }
        if self.catalog.revision() != previous_catalog.revision() {
            self.remove_unlisted_groups(self.catalog.next_group()).await?;
        }
        let lagging = self.lagging_groups();
        for (old, last) in self.cut.advance(final_ms, &lagging, [&previous_catalog, &self.catalog])
        {
            if let Some(group) = self.groups.get_mut(&old) {
                group.last_final = last;
            }
        }
        Ok(())
    }

    /// Returns the restored groups that are archived only up to an earlier time.
    fn lagging_groups(&self) -> BTreeMap<GroupId, u64> {
        let mut lagging = BTreeMap::new();
        for (old, own_ms) in self.points.behind.iter().chain(&self.truncated) {
            let exists = self.catalog.groups().contains_key(old);
            if *own_ms < self.time_ms && exists && self.destination.is_restored(*old) {
                lagging.insert(*old, *own_ms);
            }
        }
        lagging
    }

    /// Removes the groups with IDs below `end` that the final catalog does not have.
    async fn remove_unlisted_groups(&mut self, end: GroupId) -> Result<(), RestoreError> {
        let listed = self.catalog.groups();
        let unlisted = self.groups.extract_if(..end, |old, _| !listed.contains_key(old));
        let ids: Vec<GroupId> = unlisted.map(|(old, _)| old).collect();
        for id in ids {
            self.destination.remove(id).await?;
            self.cut.remove(id);
            self.truncated.remove(&id);
        }
        Ok(())
    }

    async fn finish(mut self, now: u64) -> Result<Summary, RestoreError> {
        self.remove_unlisted_groups(GroupId(u64::MAX)).await?;
        let now = now.max(self.time_ms);
        for old in self.omitted.clone() {
            if let Some(kind) = self.groups.get(&old).map(|group| group.kind.clone()) {
                self.start_empty(old, kind).await?;
            }
        }
        self.omitted.retain(|old| self.destination.is_restored(*old));
        let omissions = describe_lag(&self.catalog, &self.cut, &self.omitted);
        let backlog = describe_backlog(&self.catalog, &self.points, self.time_ms)
            .filter(|_| self.until_ms.is_none());
        for (old, group) in &self.groups {
            if group.log.is_none() {
                return Err(missing_group(&group.kind).into());
            }
            if self.cut.has_provisional_entries(*old) {
                self.destination.truncate(*old, group.last_final.next()).await?;
            }
            self.destination.commit(*old, group.last_final);
        }
        Ok(Summary {
            omissions,
            backlog,
            topics: broker_core::directory::user_topic_count(&self.catalog),
            queues: self.catalog.queues().len(),
            time_ms: self.time_ms,
            skew: self.skew,
            contents: self.destination.finish(self.catalog, self.skew, now).await?,
        })
    }
}

fn missing_group(kind: &Kind) -> ReplayError {
    ReplayError::Gap(format!("the base backup lacks {kind}"))
}
