//! Replays the base and the entries of one group up to the target.

use archive::{ReplayError, Target};
use bytes::Bytes;
use chassis::clock_file::Skew;
use replication::command::{Command, Mutation, Record, Space};
use replication::slots::{Slot, Table};
use replication::{Head, Position};

use super::engine::GroupEngine;
use super::key_filter::KeyFilter;
use super::slots::SlotCopies;
use super::{ArchiveError, Result};
use crate::archiving::format::{ArchivedEntry, Content};
use crate::log::edits;
use crate::log::parts::LeadingParts;
use crate::store::engine::Applied;
use crate::store::slot_table::table_key;

/// The last write that a restore includes.
#[derive(Clone, Debug)]
pub(super) struct Limit {
    pub(super) target: Target,
    /// The parsed position of `target`.
    pub(super) position: Option<Position>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// This many records of the base have been read.
    Loading(u64),
    Replaying,
    /// The group has reached the target, and ignores further entries.
    Reached,
}

pub(super) struct GroupReplay {
    pub(super) name: String,
    /// `None` for a group that `--group` excludes. Its slots still matter.
    pub(super) engine: Option<GroupEngine>,
    /// `None` unless the replay is for an extract.
    pub(super) filter: Option<KeyFilter>,
    /// `None` unless the store is sharded.
    pub(super) slots: Option<SlotCopies>,
    pub(super) applied: Applied,
    pub(super) phase: Phase,
    /// The time of the last replayed entry.
    pub(super) time_ms: u64,
    pub(super) parts: LeadingParts,
    /// The leading bytes of the value of the next record in the base.
    pub(super) value_parts: Vec<Bytes>,
}

impl GroupReplay {
    pub(super) fn add(&mut self, content: Content, skew: Skew, limit: &Limit) -> Result<()> {
        match (self.phase, content) {
            (Phase::Loading(_), Content::ValuePart(part)) => self.value_parts.push(part),
            (Phase::Loading(count), Content::Records(mut records)) => {
                if !self.value_parts.is_empty()
                    && let Some((_, record)) = records.first_mut()
                {
                    self.value_parts.push(record.value.clone());
                    let value: Vec<u8> = std::mem::take(&mut self.value_parts).concat();
                    record.value = value.into();
                }
                self.phase = Phase::Loading(count + records.len() as u64);
                if let Some(filter) = &mut self.filter {
                    filter.retain_records(&mut records);
                }
                for (_, record) in &mut records {
                    convert_expiry(record, skew);
                }
                self.engine.as_ref().map_or(Ok(()), |engine| engine.load(records))?;
            }
            (Phase::Loading(count), Content::End { records }) => {
                if count != records {
                    return Err(self.gap(&format!("has {count} of {records} records in the base")));
                }
                self.phase = Phase::Replaying;
                self.engine
                    .as_ref()
                    .map_or(Ok(()), |engine| engine.loaded(self.applied.clone()))?;
                self.check_position(limit)?;
            }
            (Phase::Replaying, Content::Entries { after, entries, last }) => {
                self.expect_head(after)?;
                self.replay(entries, skew, limit)?;
                if self.phase == Phase::Replaying && self.applied.head.hash != last {
                    return Err(self.gap("has entries that do not match their hash"));
                }
            }
            (Phase::Reached, Content::Entries { .. }) => (),
            _ => return Err(ReplayError::Order("the next data of a group").into()),
        }
        Ok(())
    }

    /// Fails unless the group has replayed exactly the entries up to `head`.
    pub(super) fn expect_head(&self, head: Head) -> Result<()> {
        match self.phase {
            Phase::Loading(_) => Err(self.gap("is incomplete in the base")),
            Phase::Replaying if head != self.applied.head => {
                let own = self.applied.head.position;
                Err(self.gap(&format!("ends at {own}, but continues after {}", head.position)))
            }
            Phase::Replaying | Phase::Reached => Ok(()),
        }
    }

    fn gap(&self, fact: &str) -> ArchiveError {
        ReplayError::Gap(format!("group `{}` {fact}", self.name.escape_debug())).into()
    }

    fn check_position(&mut self, limit: &Limit) -> Result<()> {
        let reached = self.applied.head.position;
        if let Some(position) = limit.position.filter(|position| position.index == reached.index) {
            if position != reached {
                return Err(ArchiveError::ForeignPosition { position, reached });
            }
            self.phase = Phase::Reached;
        }
        Ok(())
    }

    fn replay(&mut self, entries: Vec<ArchivedEntry>, skew: Skew, limit: &Limit) -> Result<()> {
        let table_key = table_key();
        let mut batch = Vec::new();
        for ArchivedEntry { epoch, time_ms, command } in entries {
            if self.phase == Phase::Reached || limit.target.excludes_time(time_ms) {
                self.phase = Phase::Reached;
                break;
            }
            let entry = self.parts.advance(&self.applied.head.extend(epoch, command));
            let command = edits::decode(&entry)?;
            let is_move = matches!(command, Command::Move { .. });
            for (key, mut record) in command.mutations(entry.position) {
                if let Some(record) = &mut record {
                    convert_expiry(record, skew);
                }
                if key == table_key {
                    self.change_table(record.as_ref(), &mut batch)?;
                } else if self.is_restored(&key, is_move) {
                    batch.push((key, record));
                }
            }
            self.applied.advance(entry.head());
            self.time_ms = time_ms;
            self.check_position(limit)?;
        }
        self.flush(&mut batch)
    }

    /// As in a snapshot, idempotency keys and the state of slot moves are omitted.
    fn is_restored(&self, key: &Bytes, is_move: bool) -> bool {
        match key.split_first() {
            Some((space, name)) if *space == Space::User as u8 => {
                let is_retained = |slots: &SlotCopies| slots.retains(Slot::of(name));
                !(is_move && self.slots.as_ref().is_some_and(is_retained))
            }
            _ => redis::elements::is_in_space(key),
        }
    }

    fn change_table(&mut self, record: Option<&Record>, batch: &mut Vec<Mutation>) -> Result<()> {
        let (Some(slots), Some(record)) = (&mut self.slots, record) else { return Ok(()) };
        let obsolete = slots.advance(Table::decode(&record.value)?);
        if obsolete.is_empty() {
            return Ok(());
        }
        self.flush(batch)?;
        if let Some(engine) = &self.engine {
            engine.delete_slots(&obsolete)?;
        }
        Ok(())
    }

    fn flush(&mut self, batch: &mut Vec<Mutation>) -> Result<()> {
        let mut mutations = std::mem::take(batch);
        if let Some(filter) = &mut self.filter {
            filter.retain_mutations(&mut mutations);
        }
        Ok(self
            .engine
            .as_ref()
            .map_or(Ok(()), |engine| engine.apply(self.applied.head, mutations))?)
    }
}

/// The time of a restored group starts at the wall clock.
fn convert_expiry(record: &mut Record, skew: Skew) {
    record.expires_at_ms = record.expires_at_ms.map(|at| skew.to_wall(at));
}
