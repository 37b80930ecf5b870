//! `restore --archive-stream`: replays an archive into a new data directory for each group.

mod engine;
mod extract;
mod group;
mod key_filter;
mod slots;

use std::io::Read;
use std::path::Path;

use archive::{BaseItem, Change, Checkpoint, Replay, ReplayError, Target};
use chassis::clock_file::Skew;
use replication::Position;
use replication::command::{Mutation, Record, UnknownCommand};
use replication::history::fingerprint;
use replication::slots::{Claim, InvalidTable, SlotSet, Table};

use self::engine::GroupEngine;
use self::extract::GroupState;
use self::group::{GroupReplay, Limit, Phase};
use self::key_filter::KeyFilter;
use self::slots::SlotCopies;
use super::SERVICE;
use super::format::{Content, Cursor, GroupCursor, GroupData, PART};
use crate::config::restore_options::RestoreOptions;
use crate::driver::claim_key;
use crate::encoding::from_wire;
use crate::log::parts::LeadingParts;
use crate::restore::{RestoreError, Restored, group_dir};
use crate::store::ancestors;
use crate::store::engine::EngineError;

/// The limit on the write buffers of all groups together, beyond which the largest is flushed.
const MAX_BUFFERED_BYTES: u64 = 48 << 20;

type Result<T, E = ArchiveError> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum ArchiveError {
    #[error(transparent)]
    Input(#[from] ReplayError),
    #[error("invalid --until-position {0:?}: a position of the replica service is EPOCH:INDEX")]
    Position(String),
    #[error(
        "a sharded store has one log per group, and therefore no position; restore it to a time"
    )]
    ShardedPosition,
    #[error(
        "position {position} is not in the archived history, whose entry at that index is {reached}"
    )]
    ForeignPosition { position: Position, reached: Position },
    #[error("the base backup has the unknown part {0:?}; run the release that wrote it")]
    Part(String),
    #[error("the archive has malformed data")]
    Malformed(#[from] postcard::Error),
    #[error(transparent)]
    Command(#[from] UnknownCommand),
    #[error(transparent)]
    Table(#[from] InvalidTable),
    #[error(
        "no group has all keys of slot {0} at this time, because it was moving; choose a later time"
    )]
    Unassigned(u16),
    #[error("cannot write the restored keys")]
    Engine(#[from] EngineError),
    #[error("cannot write the extract")]
    Extract(#[source] std::io::Error),
    #[error(transparent)]
    Restore(#[from] RestoreError),
}

/// Replays `input` into the directory `staging`.
pub(crate) fn restore(
    input: impl Read,
    options: &RestoreOptions,
    staging: &Path,
) -> Result<Vec<Restored>> {
    let target = options.replay.target();
    let position = target.position().map(parse_position).transpose()?;
    let mut input = Replay::open(input, SERVICE, target.clone())?;
    let limit = Limit { target, position };
    let mut store = StoreReplay { options, staging, limit, groups: Vec::new() };
    store.read_base(&mut input)?;
    store.read_changes(&mut input)?;
    let time_ms = match *input.target() {
        Target::Time(until_ms) => until_ms,
        _ => {
            let replayed = store.groups.iter().map(|group| group.time_ms).min().unwrap_or(0);
            replayed.max(input.checkpoint().newest_ms())
        }
    };
    let lagging = store.lagging_groups(input.checkpoint(), time_ms)?;
    for cursor in &lagging {
        telemetry::note!("warning: {}", cursor.lagging());
    }
    if let Some(path) = &options.replay.extract {
        extract::extract(&store.group_states()?, path, time_ms)?;
        return Ok(Vec::new());
    }
    let mut restored = store.finish(&input.ancestors(), time_ms)?;
    for group in &mut restored {
        if let Some(cursor) = lagging.iter().find(|cursor| cursor.group == group.group) {
            group.time_ms = Some(cursor.time_ms());
        }
    }
    Ok(restored)
}

fn parse_position(text: &str) -> Result<Position> {
    text.parse().map(from_wire).map_err(|_invalid| ArchiveError::Position(text.to_owned()))
}

struct StoreReplay<'a> {
    options: &'a RestoreOptions,
    staging: &'a Path,
    limit: Limit,
    groups: Vec<GroupReplay>,
}

impl StoreReplay<'_> {
    fn read_base(&mut self, input: &mut Replay<impl Read>) -> Result<()> {
        while let Some(item) = input.next_base()? {
            match item {
                BaseItem::Part(name) if name == PART => (),
                BaseItem::Part(name) => return Err(ArchiveError::Part(name)),
                BaseItem::Data(data) => self.add(&data)?,
            }
        }
        self.check_cursor(input.checkpoint())?;
        let names: Vec<_> = self.groups.iter().map(|group| &*group.name).collect();
        if let Some(group) = self.options.group.clone().filter(|group| !names.contains(&&**group)) {
            return Err(RestoreError::NoGroup { group, present: names.join(", ") }.into());
        }
        let is_beyond = |position: Position| {
            self.groups.iter().any(|group| group.applied.head.index() > position.index)
        };
        if self.limit.position.is_some_and(is_beyond) {
            return Err(input.position_before_base().into());
        }
        Ok(())
    }

    fn read_changes(&mut self, input: &mut Replay<impl Read>) -> Result<()> {
        while self.groups.iter().any(|group| group.phase != Phase::Reached) {
            match input.next_change()? {
                Some(Change::Data(data)) => self.add(&data)?,
                Some(Change::Checkpoint(checkpoint)) => self.check_cursor(&checkpoint)?,
                None if self.limit.position.is_some() => {
                    return Err(input.position_after_end().into());
                }
                None => break,
            }
        }
        Ok(())
    }

    fn add(&mut self, data: &[u8]) -> Result<()> {
        let GroupData { group: name, skew_ms, content } = postcard::from_bytes(data)?;
        if let Some(group) = self.groups.iter_mut().find(|group| group.name == name) {
            group.add(content, Skew::from_ms(skew_ms), &self.limit)?;
            return self.limit_buffers();
        }
        let Content::Header { applied, table } = content else { return Err(missing_group(&name)) };
        let slots = table.map(|table| Table::decode(&table)).transpose()?.map(SlotCopies::new);
        if slots.is_some() && self.limit.position.is_some() {
            return Err(ArchiveError::ShardedPosition);
        }
        let mut engine = None;
        if self.options.group.as_ref().is_none_or(|selected| *selected == name) {
            let has_own_dir = slots.is_some() && self.options.group.is_none();
            let dir = group_dir(self.staging, has_own_dir.then_some(&name))?;
            engine = Some(GroupEngine::create(dir, &name)?);
        }
        let filter = self.options.replay.extract.as_deref().map(KeyFilter::of_extract);
        let filter = filter.transpose().map_err(ArchiveError::Extract)?;
        let phase = Phase::Loading(0);
        let parts = LeadingParts::default();
        self.groups.push(GroupReplay {
            name,
            engine,
            filter,
            slots,
            applied,
            phase,
            time_ms: 0,
            parts,
            value_parts: Vec::new(),
        });
        Ok(())
    }

    /// Keeps the memory of a restore independent of the number of groups.
    fn limit_buffers(&self) -> Result<()> {
        let engines = || self.groups.iter().filter_map(|group| group.engine.as_ref());
        while engines().map(GroupEngine::buffered_bytes).sum::<u64>() > MAX_BUFFERED_BYTES {
            let largest = engines().max_by_key(|engine| engine.buffered_bytes());
            largest.map_or(Ok(()), GroupEngine::flush_buffers)?;
        }
        Ok(())
    }

    /// Fails if data is missing before a checkpoint.
    fn check_cursor(&self, checkpoint: &Checkpoint) -> Result<()> {
        for cursor in Cursor::decode(&checkpoint.cursor)?.groups {
            let group = self.groups.iter().find(|group| group.name == cursor.group);
            group.ok_or_else(|| missing_group(&cursor.group))?.expect_head(cursor.head)?;
        }
        Ok(())
    }

    /// Returns the groups that the last checkpoint has only up to an earlier time.
    fn lagging_groups(&self, checkpoint: &Checkpoint, time_ms: u64) -> Result<Vec<GroupCursor>> {
        let time_ms = time_ms.min(checkpoint.newest_ms());
        let has_reached = |name: &str| {
            self.groups.iter().any(|group| group.name == name && group.phase == Phase::Reached)
        };
        let mut cursors = Cursor::decode(&checkpoint.cursor)?.groups;
        cursors.retain(|cursor| {
            checkpoint.lag.is_some() && cursor.time_ms() < time_ms && !has_reached(&cursor.group)
        });
        Ok(cursors)
    }

    /// Returns the claim of each group, or none if the store is not sharded.
    fn claims(&self) -> Result<Vec<Claim>> {
        let copies: Vec<_> = self.groups.iter().filter_map(|group| group.slots.as_ref()).collect();
        if copies.is_empty() {
            return Ok(Vec::new());
        }
        let assigned =
            slots::assign(&copies).map_err(|slot| ArchiveError::Unassigned(slot.number()))?;
        // Groups that are restored on different machines form a store only if they reach the same entries.
        let heads = self.groups.iter().map(|group| group.applied.head.hash.0.to_le_bytes());
        let backup = fingerprint([heads.collect::<Vec<_>>().as_flattened()]) as u64;
        Ok(assigned.into_iter().map(|slots| Claim::listed(slots, Some(backup))).collect())
    }

    fn group_states(&self) -> Result<Vec<GroupState>> {
        let mut claims = self.claims()?.into_iter();
        let mut states = Vec::new();
        for group in &self.groups {
            let owned = claims.next().map_or(SlotSet::ALL, |claim| claim.slots);
            if let (Some(engine), Some(filter)) = (&group.engine, group.filter.clone()) {
                states.push(GroupState { snapshot: engine.snapshot()?, owned, filter });
            }
        }
        Ok(states)
    }

    fn finish(self, ancestors: &[String], time_ms: u64) -> Result<Vec<Restored>> {
        let mut claims = self.claims()?.into_iter();
        let mut restored = Vec::new();
        for GroupReplay { name, engine, applied, .. } in self.groups {
            let claim = claims.next();
            let Some(engine) = engine else { continue };
            let from = applied.head.position;
            let owned = claim.as_ref().map_or(SlotSet::ALL, |claim| claim.slots);
            let count = engine.delete_slots(&SlotSet::ALL.without(&owned))?;
            let mut records = vec![ancestors::mutation(ancestors, from)];
            if let Some(claim) = &claim {
                records.push(claim_mutation(claim, from));
            }
            engine.apply(applied.head, records)?;
            engine.finish(&applied)?;
            let is_shard = claim.is_some();
            let has_own_dir = is_shard && self.options.group.is_none();
            let data_dir = group_dir(&self.options.data_dir, has_own_dir.then_some(&name))?;
            let time_ms = Some(time_ms);
            restored.push(Restored { group: name, count, from, time_ms, data_dir, is_shard });
        }
        Ok(restored)
    }
}

fn missing_group(name: &str) -> ArchiveError {
    ReplayError::Gap(format!("group `{}` is missing from the base", name.escape_debug())).into()
}

fn claim_mutation(claim: &Claim, version: Position) -> Mutation {
    let value = serde_json::to_vec(claim).expect("a claim is always serializable").into();
    (claim_key(), Some(Record { version, expires_at_ms: None, content_type: None, value }))
}
