//! Collects one batch of changes from all groups, and advances the cursor.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use archive::{BATCH_BYTES, Operation};
use bytes::Bytes;
use consensus::{GroupId, Index, NodeId};
use erased::SortErased as _;
use messaging::catalog::{CATALOG, Catalog};

use super::cursor::{Cursor, LogPosition, group_title};
use super::log_reader::{LogRead, LogTail, ReadFailure, ReadLogs};
use super::operations::OperationList;
use super::sources::{GroupPlan, LogSource, SourceSelector};
use super::{ArchiveError, BatchClock, Record};
use crate::backup::{Backups, SourceError};
use crate::storage::state_machine::CatalogMachine;

/// A record of entries ends at this size, so that a restore can write it to the WAL at once.
const RECORD_BYTES: usize = 1 << 20;
/// The same for the number of entries.
const RECORD_ENTRIES: usize = 8_192;
/// Maximum number of groups that were created since the previous batch.
const MAX_NEW_GROUPS: u64 = 100_000;

/// The changes after a cursor.
pub(super) struct Batch {
    /// Encoded `Data` frames. An idle cluster has none.
    pub(super) data: Vec<Bytes>,
    pub(super) operations: Vec<Operation>,
    pub(super) cursor: Cursor,
    /// The failure of a group that holds back the checkpoint.
    pub(super) unavailable: Option<ArchiveError>,
    pub(super) catalog: Catalog,
    /// As [`archive::lag::Lag::needs_base`].
    pub(super) needs_base: bool,
}

/// A group whose entries are still to be read.
struct PendingRead {
    group: GroupId,
    position: LogPosition,
    limit: Index,
    sources: VecDeque<LogSource>,
    /// The failure of the previous source.
    failure: SourceError,
}

struct Collector<'a> {
    backups: &'a Backups,
    catalog: &'a Catalog,
    selector: SourceSelector<'a>,
    cursor: Cursor,
    /// The Unix time at which the batch started.
    started_ms: u64,
    budget: usize,
    /// The entries that were read. The catalog has the lowest ID, so it comes first.
    tails: BTreeMap<GroupId, LogTail>,
    unavailable: Option<ArchiveError>,
    unavailable_groups: BTreeSet<GroupId>,
    /// The frames for deleted groups whose last entries may be lost.
    truncations: Vec<Bytes>,
}

impl Backups {
    pub(super) async fn next_batch(&self, cursor: Cursor) -> Result<Batch, ArchiveError> {
        let node = &self.node;
        let now_ms = node.now_ms();
        let started_ms = node.skew().to_wall(now_ms);
        // From here on, every broker stamps its commands with a later time than the checkpoint's.
        node.time.observe(now_ms + 1);
        self.router.exchange_time().await;
        node.catalog.barrier().await?;
        let read_catalog = |machine: &mut CatalogMachine, index| {
            (machine.state.clone(), machine.removals.clone(), index)
        };
        let (catalog, journal, catalog_index) = node.catalog.at_applied(read_catalog).await?;
        let surveys = self.survey(&catalog, &cursor).await;
        let mut collector = Collector {
            backups: self,
            catalog: &catalog,
            selector: SourceSelector::new(node.id(), &catalog, &surveys),
            cursor,
            started_ms,
            budget: BATCH_BYTES,
            tails: BTreeMap::new(),
            unavailable: None,
            unavailable_groups: BTreeSet::new(),
            truncations: Vec::new(),
        };
        // A restore must know a group before it gets its entries.
        if collector.read_catalog(catalog_index).await? {
            collector.read_groups().await?;
        }
        Ok(collector.finish(OperationList::new(&catalog, &journal)))
    }
}

impl Collector<'_> {
    /// Returns true if it has read the catalog's log up to `limit`.
    async fn read_catalog(&mut self, limit: Index) -> Result<bool, ArchiveError> {
        let position = self.cursor.groups[&CATALOG];
        if position.index == limit {
            self.complete(CATALOG);
            return Ok(true);
        }
        let reads = self.plan(CATALOG, position, limit)?;
        self.read(Vec::from_iter(reads)).await?;
        Ok(self.tails.get(&CATALOG).is_some_and(|tail| tail.is_complete))
    }

    async fn read_groups(&mut self) -> Result<(), ArchiveError> {
        let new_groups = self.cursor.next_group.0..self.catalog.next_group().0;
        if new_groups.end.saturating_sub(new_groups.start) > MAX_NEW_GROUPS {
            let reason = "too many partitions and queues were created since the last checkpoint";
            return Err(ArchiveError::Gap(reason.to_owned()));
        }
        let start = LogPosition { through_ms: self.cursor.newest_ms, ..LogPosition::START };
        self.cursor.groups.extend(new_groups.map(|id| (GroupId(id), start)));
        self.cursor.next_group = self.catalog.next_group();
        let mut reads = Vec::new();
        for (group, position) in self.cursor.groups.clone() {
            if position.is_omitted() && self.selector.is_deleted(group) {
                self.cursor.groups.remove(&group);
            } else if position.is_omitted() {
                self.unavailable_groups.insert(group);
            } else if group != CATALOG {
                reads.extend(self.plan(group, position, Index(u64::MAX))?);
            }
        }
        // The groups that hold back the checkpoint get the budget first.
        reads.sort_erased_by_key(|read| read.position.through_ms);
        self.read(reads).await
    }

    /// Returns `None` if the group has nothing to read.
    fn plan(
        &mut self,
        group: GroupId,
        position: LogPosition,
        limit: Index,
    ) -> Result<Option<PendingRead>, ArchiveError> {
        match self.selector.plan(group, position) {
            GroupPlan::Unchanged => {
                self.complete(group);
                Ok(None)
            }
            GroupPlan::Read(sources) => {
                let failure = SourceError::no_replica();
                Ok(Some(PendingRead { group, position, limit, sources: sources.into(), failure }))
            }
            GroupPlan::Lost => {
                self.truncate(group, "the brokers no longer have the entries").map(|()| None)
            }
        }
    }

    /// Asks one broker after another, until all groups are read or the batch is full.
    async fn read(&mut self, mut pending: Vec<PendingRead>) -> Result<(), ArchiveError> {
        while self.budget > 0 {
            for read in pending.extract_if(.., |read| read.sources.is_empty()) {
                self.give_up(read)?;
            }
            let Some(node) = pending.first().map(|read| read.sources[0].node) else { break };
            let assigned = pending.extract_if(.., |read| read.sources[0].node == node).collect();
            pending.extend(self.read_from(node, assigned).await?);
        }
        Ok(())
    }

    /// Returns the reads that have failed, without this source.
    async fn read_from(
        &mut self,
        node: NodeId,
        assigned: Vec<PendingRead>,
    ) -> Result<Vec<PendingRead>, ArchiveError> {
        let reads = assigned.iter().map(|read| LogRead {
            group: read.group,
            after: read.position,
            limit: read.limit,
            completeness: read.sources[0].completeness,
        });
        let request = ReadLogs { reads: reads.collect(), max_bytes: self.budget };
        let results = self.backups.read_logs(node, request).await;
        let mut failed = Vec::new();
        for (mut read, result) in assigned.into_iter().zip(results) {
            match result {
                Ok(tail) => {
                    let bytes = tail.payloads.iter().map(Bytes::len).sum();
                    self.budget = self.budget.saturating_sub(bytes);
                    self.tails.insert(read.group, tail);
                }
                Err(ReadFailure::Diverged) => {
                    return Err(self.gap(read.group, "a forced recovery has dropped entries"));
                }
                Err(ReadFailure::Source(failure)) => {
                    read.sources.pop_front();
                    failed.push(PendingRead { failure, ..read });
                }
            }
        }
        Ok(failed)
    }

    /// Handles a group that no replica could provide.
    fn give_up(&mut self, read: PendingRead) -> Result<(), ArchiveError> {
        if self.selector.is_deleted(read.group) {
            return self.truncate(read.group, "no quorum can confirm the last entries");
        }
        self.unavailable_groups.insert(read.group);
        let group = group_title(self.catalog, read.group);
        self.unavailable.get_or_insert(ArchiveError::Group { group, cause: read.failure });
        Ok(())
    }

    /// Ends the log of a deleted group at its recovery point, because a new base would not have its
    /// entries either. Any other group needs a new base.
    fn truncate(&mut self, group: GroupId, cause: &str) -> Result<(), ArchiveError> {
        if !self.selector.is_deleted(group) || !self.cursor.accepts_lag {
            return Err(self.gap(group, cause));
        }
        if let Some(position) = self.cursor.groups.remove(&group) {
            tracing::debug!(
                group = group.0,
                cause,
                "the archive may lack the last entries of a deleted group"
            );
            let time_ms = position.through_ms.max(self.cursor.head.time_ms);
            self.truncations.push(Record::Truncated { group, time_ms }.frame());
        }
        Ok(())
    }

    /// Records that the archive has every entry of `group` that was acknowledged before this batch.
    fn complete(&mut self, group: GroupId) {
        if self.selector.is_deleted(group) {
            self.cursor.groups.remove(&group);
        } else if let Some(position) = self.cursor.groups.get_mut(&group) {
            position.through_ms = position.through_ms.max(self.started_ms);
        }
    }

    fn finish(mut self, mut operations: OperationList<'_>) -> Batch {
        let node = &self.backups.node;
        let skew_ms = node.skew().ms();
        let clock =
            BatchClock { after_ms: self.cursor.head.time_ms, read_ms: node.now_ms(), skew_ms };
        let mut data = Vec::new();
        for (group, tail) in std::mem::take(&mut self.tails) {
            let Some(position) = self.cursor.groups.get_mut(&group) else { continue };
            let first = position.index.next();
            let mut time_ms = 0;
            for payload in &tail.payloads {
                position.index = position.index.next();
                time_ms = clock.time_of(payload).max(time_ms);
                operations.add(group, position.index, payload, time_ms);
            }
            position.term = tail.last_term;
            // The next entry can have the same time as the last one.
            let through_ms = time_ms.saturating_sub(1).min(self.started_ms);
            position.through_ms = position.through_ms.max(through_ms);
            self.cursor.head.entry_count += tail.payloads.len() as u64;
            encode_entries(&mut data, group, first, tail.payloads);
            if tail.is_complete {
                self.complete(group);
            }
        }
        data.append(&mut self.truncations);
        if !data.is_empty() {
            data.insert(0, Record::Batch(clock).frame());
        }
        self.cursor.head.skew_ms = skew_ms;
        // The groups that the cursor does not list yet may have entries of any time.
        if self.cursor.next_group == self.catalog.next_group() {
            self.cursor.advance_time(&self.unavailable_groups);
        }
        let operations = operations.finish();
        let needs_base = self.cursor.lagging().all(|(_, position)| position.is_omitted())
            && self.cursor.lagging().any(|(group, _)| self.selector.has_quorum(*group));
        let catalog = self.catalog.clone();
        Batch {
            data,
            operations,
            cursor: self.cursor,
            unavailable: self.unavailable,
            catalog,
            needs_base,
        }
    }

    fn gap(&self, group: GroupId, cause: &str) -> ArchiveError {
        let title = group_title(self.catalog, group);
        ArchiveError::Gap(format!("cannot continue the log of {title}: {cause}"))
    }
}

impl Backups {
    async fn read_logs(
        &self,
        node: NodeId,
        request: ReadLogs,
    ) -> Vec<Result<LogTail, ReadFailure>> {
        if node == self.node.id() {
            return request.execute(&self.node).await;
        }
        self.router.call(node, CATALOG, &request).await.unwrap_or_else(|error| {
            let failure = || ReadFailure::Source(SourceError::Unavailable(error.to_string()));
            request.reads.iter().map(|_| Err(failure())).collect()
        })
    }
}

/// Appends the frames for consecutive entries. An entry that exceeds the size of a record has its own.
fn encode_entries(frames: &mut Vec<Bytes>, group: GroupId, mut first: Index, payloads: Vec<Bytes>) {
    let mut remaining = payloads.into_iter().peekable();
    while let Some(payload) = remaining.next() {
        let mut bytes = payload.len();
        let mut payloads = vec![payload];
        while payloads.len() < RECORD_ENTRIES
            && let Some(next) = remaining.next_if(|next| bytes + next.len() <= RECORD_BYTES)
        {
            bytes += next.len();
            payloads.push(next);
        }
        let count = payloads.len() as u64;
        frames.push(Record::Entries { group, first, payloads }.frame());
        first = Index(first.0 + count);
    }
}
