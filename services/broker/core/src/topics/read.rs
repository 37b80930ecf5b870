//! Reads a topic by offset, without a subscription: pages and long polls.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use api::broker::{Gap, Message};
use chassis::clock_file::Skew;
use erased::{boxed, join_all};
use futures_util::future::BoxFuture;
use messaging::config::Start;
use messaging::ids::{Name, Offset};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::Topics;
use super::all_partitions::EMPTY_BEFORE_PROBE;
use super::incarnation::Incarnation;
use super::outage::Grace;
use super::stats::PartitionStatsQuery;
use crate::delivery::long_poll::{self, MessageSource, POLL_TIMEOUT_MS, PollResult, WaitLimit};
use crate::directory::{GroupVersion, PartitionHandle, TopicHandle};
use crate::encoding::kafka::key_bytes;
use crate::encoding::outgoing::Parts;
use crate::encoding::timestamp::rfc3339;
use crate::error::{LogError, MessageError, NotFound};
use crate::route::scatter::{PartitionCall, is_wide};
use crate::route::{Op, OpContext, OpKind, Router, RunsOn};
use crate::storage::log::{
    self, Locations, MAX_RESPONSE_BYTES, Page, PartitionMessage, Selection, record_bytes,
};
use crate::storage::partition_waiters::Audience;
use crate::storage::state_machine::PartitionMachine;

/// Maximum number of attempts at a page whose messages are all removed between lookup and read.
const MAX_ATTEMPTS: usize = 5;

/// A reader of some partitions of a topic, with its offset in each.
pub struct Reader {
    router: Arc<Router>,
    pub(super) topic: Arc<TopicHandle>,
    pub(super) positions: Vec<Position>,
    /// Also reads partitions that are added later.
    pub(super) includes_new_partitions: bool,
    max: usize,
    /// The index of the position that the next read starts with, so that a busy partition cannot
    /// starve the others.
    first_position: usize,
    /// The error of a partition that the last read skipped because it is down.
    outage: Option<MessageError>,
    /// False if the last read reached the end of every partition.
    pub has_more: bool,
    /// The deleted offsets that the reads have skipped.
    pub gaps: Vec<Gap>,
}

pub(super) struct Position {
    pub(super) partition: u32,
    pub(super) offset: u64,
    /// The partition's version at the last read.
    seen: GroupVersion,
    /// The start of a live reader that is resolved only when the partition is up again.
    pub(super) deferred: Option<PartitionPosition>,
    /// The offset is 0 and stands for the oldest message, so deleted offsets are no gap.
    pub(super) is_earliest: bool,
}

/// The position of a live reader in one partition, as an event ID has it. A partition that is down has
/// no known offset for a time or for `latest`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartitionPosition {
    /// The next offset.
    Offset(u64),
    /// The first message at or after this Unix time, in milliseconds.
    Time(u64),
    /// The end of the partition at this Unix time, in milliseconds.
    LatestAt(u64),
}

impl PartitionPosition {
    const TIME: &str = "time-";
    const LATEST: &str = "latest-";

    /// Parses the form that [`fmt::Display`] writes.
    pub fn parse(text: &str) -> Option<Self> {
        if let Some(unix_ms) = text.strip_prefix(Self::TIME) {
            return unix_ms.parse().ok().map(Self::Time);
        }
        if let Some(unix_ms) = text.strip_prefix(Self::LATEST) {
            return unix_ms.parse().ok().map(Self::LatestAt);
        }
        text.parse().ok().map(Self::Offset)
    }

    pub(super) const fn locate(self) -> Locate {
        match self {
            Self::Offset(offset) => Locate::new(Start::Offset(offset)),
            Self::Time(unix_ms) => Locate::new(Start::Time(unix_ms)),
            Self::LatestAt(unix_ms) => Locate::latest_at(unix_ms),
        }
    }
}

impl fmt::Display for PartitionPosition {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Offset(offset) => offset.fmt(formatter),
            Self::Time(unix_ms) => write!(formatter, "{}{unix_ms}", Self::TIME),
            Self::LatestAt(unix_ms) => write!(formatter, "{}{unix_ms}", Self::LATEST),
        }
    }
}

/// The use of a [`Reader`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadMode {
    /// Pages of up to this many messages.
    Pages(usize),
    /// A live stream, which opens even if partitions are down.
    Live,
}

/// The start position of a read or the target of a seek.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadPosition {
    /// The same position in every partition.
    Start(Start),
    /// An offset per partition, in reading order. Other partitions were added later, and are read
    /// from their start.
    Offsets(Vec<(u32, u64)>),
}

/// A position that a client has sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientPosition {
    pub position: ReadPosition,
    /// The topic that has issued the position, if it is a cursor or an event ID.
    pub issuer: Option<Incarnation>,
    /// The partitions for which an event ID has no offset yet. `position` has the offset 0 for them.
    pub unresolved: BTreeMap<u32, PartitionPosition>,
}

impl ClientPosition {
    /// Returns the position of a cursor or an event ID.
    pub fn of_cursor(
        issuer: Incarnation,
        partitions: impl IntoIterator<Item = (u32, PartitionPosition)>,
    ) -> Self {
        let mut offsets = Vec::new();
        let mut unresolved = BTreeMap::new();
        for (partition, position) in partitions {
            if let PartitionPosition::Offset(offset) = position {
                offsets.push((partition, offset));
            } else {
                offsets.push((partition, 0));
                unresolved.insert(partition, position);
            }
        }
        Self { position: ReadPosition::Offsets(offsets), issuer: Some(issuer), unresolved }
    }

    /// Returns true if another topic of the same name has issued the position.
    pub fn is_stale_for(&self, topic: &TopicHandle) -> bool {
        self.issuer.is_some_and(|issuer| issuer != Incarnation::of(topic))
    }
}

impl From<Start> for ClientPosition {
    fn from(start: Start) -> Self {
        ReadPosition::Start(start).into()
    }
}

impl From<ReadPosition> for ClientPosition {
    fn from(position: ReadPosition) -> Self {
        Self { position, issuer: None, unresolved: BTreeMap::new() }
    }
}

/// A message with its partition.
#[derive(Debug)]
pub struct ReadMessage {
    pub partition: u32,
    pub(crate) message: PartitionMessage,
}

impl Topics {
    /// Opens a reader of one partition or of all.
    #[boxed]
    pub async fn reader(
        &self,
        topic: &Name,
        partition: Option<u32>,
        from: &ReadPosition,
        mode: ReadMode,
    ) -> Result<Reader, MessageError> {
        let topic = self.node.directory().topic(topic)?;
        self.open_reader(topic, partition, &from.clone().into(), mode).await
    }

    /// Like [`Self::reader`], for a client's position. The cursor of a deleted topic precedes all messages.
    #[boxed]
    pub async fn resume_reader(
        &self,
        name: &Name,
        partition: Option<u32>,
        from: &ClientPosition,
        mode: ReadMode,
    ) -> Result<Reader, MessageError> {
        let mut topic = self.node.directory().topic(name)?;
        if from.is_stale_for(&topic) {
            // The cursor may be from a broker whose catalog is ahead.
            topic = Box::pin(self.node.current_directory()).await?.topic(name)?;
        }
        let earliest = ClientPosition::from(Start::Earliest);
        let position = if from.is_stale_for(&topic) { &earliest } else { from };
        self.open_reader(topic, partition, position, mode).await
    }

    async fn open_reader(
        &self,
        topic: Arc<TopicHandle>,
        partition: Option<u32>,
        from: &ClientPosition,
        mode: ReadMode,
    ) -> Result<Reader, MessageError> {
        let ClientPosition { position: from, unresolved, .. } = from;
        let partitions = match partition {
            Some(partition) => vec![partition],
            None => from.order(topic.partition_count()),
        };
        let start_in = |number: u32| match from {
            // A bare offset refers to partition 0, and dates from when the topic had only that one.
            ReadPosition::Start(Start::Offset(_)) if partition.is_none() && number > 0 => {
                Start::Earliest
            }
            ReadPosition::Start(start) => *start,
            ReadPosition::Offsets(offsets) => match offset_in(offsets, number) {
                Some(offset) => Start::Offset(offset),
                None => Start::Earliest,
            },
        };
        let positions = partitions.into_iter().map(|number| {
            let start = match unresolved.get(&number) {
                Some(position) => position.locate(),
                None => Locate::new(start_in(number)),
            };
            self.locate(&topic, number, start, mode)
        });
        let positions = join_all(positions).await.into_iter().collect::<Result<_, _>>()?;
        let mut reader = Reader {
            router: self.router.clone(),
            topic,
            positions,
            includes_new_partitions: partition.is_none(),
            max: if let ReadMode::Pages(max) = mode { max } else { 1 },
            first_position: 0,
            outage: None,
            has_more: false,
            gaps: Vec::new(),
        };
        if mode == ReadMode::Live {
            reader.resolve_earliest().await;
        }
        Ok(reader)
    }

    /// Resolves the start in one partition. Rejects an offset beyond its end, because waiting there
    /// would skip new messages.
    async fn locate(
        &self,
        topic: &TopicHandle,
        partition: u32,
        locate: Locate,
        mode: ReadMode,
    ) -> Result<Position, MessageError> {
        let handle = topic.partition(partition)?;
        let start = locate.from;
        let resolved = |offset| Position {
            partition,
            offset,
            seen: GroupVersion::default(),
            deferred: None,
            is_earliest: start == Start::Earliest,
        };
        let opened_ms = self.node.skew().to_wall(self.node.now_ms());
        let (query, deferred) = match start {
            Start::Earliest | Start::Offset(0) => return Ok(resolved(0)),
            // The end of the partition shows whether an offset is valid.
            Start::Offset(offset) => (Locate::LATEST, PartitionPosition::Offset(offset)),
            // The later end of the partition would skip the messages that appear until then.
            Start::Latest => (locate, PartitionPosition::LatestAt(opened_ms)),
            Start::Time(unix_ms) if locate.includes_open_transactions => {
                (locate, PartitionPosition::LatestAt(unix_ms))
            }
            Start::Time(unix_ms) => (locate, PartitionPosition::Time(unix_ms)),
        };
        let located = self.router.run_unless_down(handle, query, Grace::Failover).await;
        match (located, start) {
            (Ok(latest), Start::Offset(offset)) => {
                check_offset(&self.router, handle, offset, latest).await?;
                Ok(resolved(offset))
            }
            (Ok(offset), _) => Ok(resolved(offset)),
            (Err(error), _) if mode == ReadMode::Live && error.is_retryable() => {
                Ok(Position { deferred: Some(deferred), ..resolved(0) })
            }
            // The cursor keeps the offset, so the next request checks it.
            (Err(error), Start::Offset(offset)) if mode != ReadMode::Live && error.is_outage() => {
                Ok(resolved(offset))
            }
            (Err(error), _) => Err(error),
        }
    }
}

/// Returns the offset that [`ReadPosition::Offsets`] lists for a partition.
pub(crate) fn offset_in(offsets: &[(u32, u64)], partition: u32) -> Option<u64> {
    let (_, offset) = offsets.iter().find(|(number, _)| *number == partition)?;
    Some(*offset)
}

impl ReadPosition {
    /// Returns all `count` partitions in reading order.
    fn order(&self, count: u32) -> Vec<u32> {
        let Self::Offsets(offsets) = self else { return (0..count).collect() };
        let mut order: Vec<u32> = offsets.iter().map(|(number, _)| *number).collect();
        let added = (0..count).filter(|number| !order.contains(number));
        order.extend(added.collect::<Vec<_>>());
        order
    }
}

impl Reader {
    /// Returns the cursor, `partition:offset,…`, starting with the partition to read next.
    #[must_use]
    pub fn cursor(&self) -> String {
        let (last, first) = self.positions.split_at(self.first_position);
        let format = |position: &Position| format!("{}:{}", position.partition, position.offset);
        let offsets = first.iter().chain(last).map(format).collect::<Vec<_>>().join(",");
        format!("{}{offsets}", self.incarnation())
    }

    /// Returns the prefix of the topic's cursors.
    pub fn incarnation(&self) -> Incarnation {
        Incarnation::of(&self.topic)
    }

    /// Returns the position in each partition.
    pub fn positions(&self) -> impl Iterator<Item = (u32, PartitionPosition)> + '_ {
        self.positions.iter().map(|position| {
            let offset = PartitionPosition::Offset(position.offset);
            (position.partition, position.deferred.unwrap_or(offset))
        })
    }

    /// Moves each position that stands for the oldest message past the deleted offsets. A later read with
    /// the cursor would otherwise report them as a gap.
    #[boxed]
    pub async fn resolve_earliest(&mut self) {
        let mut calls = Vec::new();
        for position in self.positions.iter().filter(|position| position.is_earliest) {
            let partition = &self.topic.partitions[position.partition as usize];
            calls.push(PartitionCall { partition, op: ReadPage { from: 0, max: 0 } });
        }
        if calls.is_empty() {
            return;
        }
        let outcomes = self.router.query_each(&self.topic, &calls, Grace::Transfer).await;
        let earliest = self.positions.iter_mut().filter(|position| position.is_earliest);
        for (position, outcome) in earliest.zip(outcomes) {
            if let Ok(PageReply { deleted_until: Some(offset), .. }) = outcome {
                position.offset = offset;
                position.is_earliest = false;
            }
        }
    }
}

impl Topics {
    /// Resolves a start position to an offset of one partition. Rejects an offset beyond its end.
    pub fn resolve_start<'a>(
        &'a self,
        topic: &'a TopicHandle,
        partition: u32,
        start: Start,
    ) -> BoxFuture<'a, Result<u64, MessageError>> {
        Box::pin(async move {
            let handle = topic.partition(partition)?;
            let Start::Offset(offset) = start else {
                return self.router.run(handle, Locate::new(start)).await;
            };
            let latest = self.router.run(handle, Locate::LATEST).await?;
            check_offset(&self.router, handle, offset, latest).await?;
            Ok(offset)
        })
    }
}

/// Rejects an offset beyond the end of the log. An offset above `latest` is valid while an open
/// transaction holds its message back.
pub(crate) async fn check_offset(
    router: &Arc<Router>,
    partition: &Arc<PartitionHandle>,
    offset: u64,
    latest: u64,
) -> Result<(), MessageError> {
    if offset <= latest {
        return Ok(());
    }
    let stats = Box::pin(router.run(partition, PartitionStatsQuery)).await?;
    let next = stats.log_end.unwrap_or(stats.next);
    if offset > next {
        return Err(MessageError::OffsetOutOfRange { offset, next, partition: partition.number });
    }
    Ok(())
}

/// Resolves a start position to an offset, on any replica. `latest` is the last stable offset.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Locate {
    pub(crate) from: Start,
    /// A time stands for `latest` at that time. Must stay last: 0.2.0, which has no transactions,
    /// ignores it.
    #[serde(deserialize_with = "crate::route::wire::default_if_absent")]
    includes_open_transactions: bool,
}

impl Locate {
    pub(crate) const LATEST: Self = Self::new(Start::Latest);

    const fn new(from: Start) -> Self {
        Self { from, includes_open_transactions: false }
    }

    /// Resolves `latest` as of an earlier Unix time.
    const fn latest_at(unix_ms: u64) -> Self {
        Self { from: Start::Time(unix_ms), includes_open_transactions: true }
    }
}

impl Op for Locate {
    const KIND: OpKind = OpKind::Locate;
    const RUNS_ON: RunsOn = RunsOn::AnyReplica;
    const IDEMPOTENT: bool = true;
    type On = PartitionHandle;
    type Reply = u64;

    async fn run(self, ctx: OpContext<PartitionHandle>) -> Result<u64, MessageError> {
        Ok(match self.from {
            Start::Offset(offset) => offset,
            Start::Earliest => 0,
            Start::Time(time) if self.includes_open_transactions => {
                let time = ctx.node().skew().to_service(time);
                Box::pin(log::latest_at(&ctx.group, time)).await?.0
            }
            Start::Time(time) => {
                log::offset_at(&ctx.group, ctx.node().skew().to_service(time)).await?.0
            }
            Start::Latest => ctx.group.query(|machine| machine.state.stable_end()).await?.0,
        })
    }
}

/// Reads the next messages of one partition, on any replica.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ReadPage {
    pub(crate) from: u64,
    pub(crate) max: usize,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PageReply {
    pub(crate) messages: Vec<PartitionMessage>,
    seen: GroupVersion,
    /// True if no message follows. 0.1.0 ends its reply before this field.
    #[serde(deserialize_with = "crate::route::wire::default_if_absent")]
    is_end: bool,
    /// The end of the deleted offsets, if the requested one is among them. 0.4.0 ends its reply before this
    /// field.
    #[serde(deserialize_with = "crate::route::wire::default_if_absent")]
    pub(super) deleted_until: Option<u64>,
}

impl Op for ReadPage {
    const KIND: OpKind = OpKind::Page;
    const RUNS_ON: RunsOn = RunsOn::AnyReplica;
    const IDEMPOTENT: bool = true;
    type On = PartitionHandle;
    type Reply = PageReply;

    async fn run(self, ctx: OpContext<PartitionHandle>) -> Result<PageReply, MessageError> {
        let Self { from: requested, max } = self;
        let group = &ctx.group;
        let seen = ctx.handle.route.version(group);
        for _ in 0..MAX_ATTEMPTS {
            let locate = move |machine: &PartitionMachine| Locations::page(machine, requested, max);
            let Page { from, locations } = group.query(locate).await?;
            let mut count = 0;
            let mut select = |offset| {
                if offset < from {
                    return Selection::Skip;
                }
                count += 1;
                if count <= max { Selection::Take } else { Selection::Stop }
            };
            let batch = log::read_batch(group, &locations, &mut select);
            let messages = batch.await?.reserve()?.messages;
            ctx.node().tracer.found(messages.len());
            // An empty page means the end of the partition, so a page that was just removed is
            // retried.
            if !messages.is_empty() || locations.is_empty() {
                let next = Offset(messages.last().map_or(from, |last| last.offset + 1));
                // The start of the log is read last, because it may have risen since the lookup.
                let bounds = move |machine: &mut PartitionMachine| {
                    let state = &machine.state;
                    let is_deleted = state.is_before_start(Offset(requested));
                    (state.has_messages_from(next), is_deleted.then(|| state.log_start().0))
                };
                let (has_more, log_start) = group.local(bounds).await?;
                let first = messages.first().map_or(u64::MAX, |first| first.offset);
                let deleted_until =
                    log_start.map(|start| start.min(first)).filter(|end| *end > requested);
                return Ok(PageReply { messages, seen, is_end: !has_more, deleted_until });
            }
        }
        Err(LogError::Unreadable { source: None }.into())
    }
}

/// Long-polls any replica of a partition until it may have new messages. The caller usually cancels
/// it, so it runs untraced.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct WaitForAppend {
    seen: GroupVersion,
    wait_ms: u64,
}

impl Op for WaitForAppend {
    const KIND: OpKind = OpKind::Grown;
    const RUNS_ON: RunsOn = RunsOn::AnyReplica;
    const IDEMPOTENT: bool = true;
    type On = PartitionHandle;
    type Reply = ();

    async fn run(self, ctx: OpContext<PartitionHandle>) -> Result<(), MessageError> {
        long_poll::wait_for_change(&ctx, Some(Audience::Readers), self.seen, self.wait_ms).await;
        Ok(())
    }

    fn wait_ms(&self) -> u64 {
        self.wait_ms
    }
}

impl MessageSource for Reader {
    type Message = ReadMessage;

    async fn poll(&mut self) -> Result<PollResult<ReadMessage>, MessageError> {
        let mut result = PollResult::default();
        let count = self.positions.len();
        let mut progress = Vec::new();
        let mut bytes = 0;
        let mut skipped = 0;
        let mut outage = None;
        let mut empty = 0;
        let mut probed = BTreeMap::new();
        self.has_more = false;
        for step in 0..count {
            // After a full page, an empty read only finds out whether more messages follow.
            let is_too_large = bytes > MAX_RESPONSE_BYTES / 2;
            let remaining = if is_too_large { 0 } else { self.max - result.messages.len() };
            if remaining == 0 && self.has_more {
                break;
            }
            let number = (self.first_position + step) % count;
            let position = &mut self.positions[number];
            let page = ReadPage { from: position.offset, max: remaining };
            let handle = self.topic.partition(position.partition)?;
            let may_skip = skipped + 1 < count;
            let grace = if remaining == 0 { Grace::Transfer } else { Grace::Failover };
            let reply = if let Some(reply) = probed.remove(&number) {
                Ok(reply)
            } else if may_skip {
                self.router.run_unless_down(handle, page, grace).await
            } else {
                self.router.run(handle, page).await
            };
            self.has_more |= !reply.as_ref().is_ok_and(|reply| reply.is_end);
            let reply = match reply {
                Err(_) if remaining == 0 => break,
                Err(error) if may_skip && error.is_outage() => {
                    skipped += 1;
                    outage = Some(error);
                    continue;
                }
                // The messages that were read may be the ones that exhaust the memory budget.
                Err(MessageError::Log(LogError::Overloaded, _)) if bytes > 0 => break,
                reply => reply?,
            };
            let messages = reply.messages;
            bytes += messages.iter().map(|message| record_bytes(&message.record)).sum::<u64>();
            position.seen = reply.seen;
            let next = messages.last().map(|last| last.offset + 1);
            progress.push(Progress { position: number, deleted_until: reply.deleted_until, next });
            let partition = position.partition;
            if messages.is_empty() {
                empty += 1;
                if empty == EMPTY_BEFORE_PROBE && is_wide(count) {
                    probed = Box::pin(self.exhausted_positions()).await;
                }
            }
            let messages = messages.into_iter();
            result.messages.extend(messages.map(|message| ReadMessage { partition, message }));
        }
        // The positions advance only now, so that a failed or cancelled read skips no message.
        for progress in progress {
            self.advance(progress);
        }
        self.outage = outage;
        self.first_position = (self.first_position + 1) % count.max(1);
        Ok(result)
    }

    async fn changed(&mut self) {
        let calls =
            self.calls(|position| WaitForAppend { seen: position.seen, wait_ms: POLL_TIMEOUT_MS });
        self.router.wait_for_any(&calls).await;
    }
}

/// The result of a read in one partition.
#[derive(Clone, Copy)]
struct Progress {
    /// The index of the reader's position.
    position: usize,
    /// See [`PageReply::deleted_until`].
    deleted_until: Option<u64>,
    /// The offset after the last message, if the read has returned one.
    next: Option<u64>,
}

impl Reader {
    fn advance(&mut self, progress: Progress) {
        let position = &mut self.positions[progress.position];
        if let Some(end) = progress.deleted_until.filter(|_| !position.is_earliest) {
            let partition = position.partition;
            self.gaps.push(Gap { partition, first: position.offset, last: end - 1 });
        }
        position.offset = progress.next.or(progress.deleted_until).unwrap_or(position.offset);
        position.is_earliest = false;
    }

    /// Pairs each position with an operation on its partition. The partitions of a reader exist.
    fn calls<O>(&self, op: fn(&Position) -> O) -> Vec<PartitionCall<'_, O>> {
        let mut calls = Vec::with_capacity(self.positions.len());
        for position in &self.positions {
            let partition = &self.topic.partitions[position.partition as usize];
            calls.push(PartitionCall { partition, op: op(position) });
        }
        calls
    }

    /// Returns the empty page of each position that is at the end of its partition, by its index.
    async fn exhausted_positions(&self) -> BTreeMap<usize, PageReply> {
        let calls = self.calls(|position| ReadPage { from: position.offset, max: 0 });
        let outcomes = self.router.query_each(&self.topic, &calls, Grace::Transfer).await;
        let mut exhausted = BTreeMap::new();
        for (index, outcome) in outcomes.into_iter().enumerate() {
            if let Ok(reply @ PageReply { is_end: true, .. }) = outcome {
                exhausted.insert(index, reply);
            }
        }
        exhausted
    }

    /// Waits until `end` for the next messages.
    async fn next(&mut self, end: Instant) -> Result<Vec<ReadMessage>, MessageError> {
        loop {
            let result = self.poll().await?;
            if !result.messages.is_empty() {
                return Ok(result.messages);
            }
            let deleted = self.topic.partitions[0].route.deleted.clone();
            tokio::select! {
                biased;
                () = tokio::time::sleep_until(end) => return Ok(Vec::new()),
                () = self.changed() => (),
                () = deleted.cancelled() => {
                    return Err(NotFound::Topic(self.topic.name.clone()).into());
                }
            }
        }
    }

    /// Returns the next messages, or none if the wait limit passes first. An empty page means the
    /// end of the topic, so it is an error while a partition is down.
    #[boxed]
    pub async fn read(&mut self, wait_limit: WaitLimit) -> Result<Vec<ReadMessage>, MessageError> {
        let messages = self.read_available(wait_limit).await?;
        match &messages[..] {
            // A read without a wait only browses the topic.
            [only] if !wait_limit.wait.is_zero() => {
                let from = crate::trace::Destination::named(&self.topic.name);
                crate::trace::read(&self.router.node.tracer, from, &only.message.record.envelope);
            }
            _ => crate::trace::found(messages.len()),
        }
        match self.outage.take() {
            Some(outage) if messages.is_empty() => Err(outage),
            _ => Ok(messages),
        }
    }

    async fn read_available(
        &mut self,
        wait_limit: WaitLimit,
    ) -> Result<Vec<ReadMessage>, MessageError> {
        let result = self.poll().await?;
        if !result.messages.is_empty() || wait_limit.wait.is_zero() {
            return Ok(result.messages);
        }
        let router = self.router.clone();
        let next = Box::pin(self.next(wait_limit.end(&router.node)));
        long_poll::run(&router, wait_limit, next).await
    }
}

impl ReadMessage {
    /// Returns true if the message has this key. A Kafka producer's key can be any bytes.
    #[must_use]
    pub fn has_key(&self, key: &[u8]) -> bool {
        let envelope = &self.message.record.envelope;
        envelope.key.as_deref().is_some_and(|own| *key_bytes(own, &envelope.attributes) == *key)
    }

    /// Converts the message to its API representation.
    pub fn into_api(self, skew: Skew) -> Message {
        let Self { partition, message } = self;
        let Parts { key, data, data_base64, content_type, attributes, .. } =
            Parts::new(message.record, skew);
        Message {
            partition,
            offset: message.offset,
            key,
            data,
            data_base64,
            content_type,
            attributes,
            published_at: rfc3339(skew.to_wall(message.at_ms)),
            gap: None,
        }
    }

    /// Encodes the message as the data of an SSE event, with the `gap` that precedes it.
    pub(super) fn into_json(self, skew: Skew, gap: Option<Gap>) -> String {
        serde_json::to_string(&Message { gap, ..self.into_api(skew) })
            .expect("encoding a message as JSON cannot fail")
    }
}
