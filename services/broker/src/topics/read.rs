//! Reads a topic by offset, without a subscription: pages and long polls.

use api::broker::Message;
use std::sync::Arc;
use std::time::Duration;

use chassis::clock_file::Skew;
use futures_util::future::try_join_all;
use messaging::config::Start;
use messaging::ids::Name;
use serde::{Deserialize, Serialize};

use super::Topics;
use crate::delivery::long_poll::{MessageSource, PollResult};
use crate::directory::{GroupVersion, PartitionHandle, TopicHandle};
use crate::encoding::outgoing::Parts;
use crate::encoding::timestamp::rfc3339;
use crate::error::{LogError, MessageError, NotFound};
use crate::route::{Op, OpContext, OpKind, Router, RunsOn};
use crate::storage::log::{
    self, Locations, MAX_RESPONSE_BYTES, PartitionMessage, Selection, record_bytes,
};

/// How long a partition is asked to wait at a time.
const GROWN_MS: u64 = 30_000;
/// Before a partition that cannot be asked is asked again.
const PAUSE: Duration = Duration::from_millis(50);
/// How often a page is looked up whose messages are all gone before they are read.
const LOOKS: usize = 5;

/// A reader of some partitions of a topic: where it is in each.
pub(crate) struct Reader {
    router: Arc<Router>,
    pub(super) topic: Arc<TopicHandle>,
    positions: Vec<Position>,
    /// Reads every partition, also those that are added.
    pub(super) includes_new_partitions: bool,
    max: usize,
    /// The position that is read first next time, so that a busy partition starves none.
    turn: usize,
}

struct Position {
    partition: u32,
    offset: u64,
    /// The moment when it was last looked at.
    seen: GroupVersion,
}

/// Where to read from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReadPosition {
    /// The same place in every partition.
    Start(Start),
    /// An offset for each of these partitions, in the order they are read. Others were added since,
    /// and begin with their first message.
    Offsets(Vec<(u32, u64)>),
}

/// A message with its partition.
#[derive(Debug)]
pub(crate) struct ReadMessage {
    /// Which partition.
    pub partition: u32,
    /// The message.
    pub message: PartitionMessage,
}

impl Topics {
    /// A reader of one partition or of all, `max` messages at a time.
    pub(crate) async fn reader(
        &self,
        topic: &Name,
        partition: Option<u32>,
        from: &ReadPosition,
        max: usize,
    ) -> Result<Reader, MessageError> {
        let topic = self.node.directory().topic(topic)?;
        let partitions = match partition {
            Some(partition) => vec![partition],
            None => from.order(topic.partition_count()),
        };
        let mut positions = Vec::with_capacity(partitions.len());
        for number in partitions {
            let handle = topic.partition(number)?;
            let offset = match from {
                // Without a partition it is from when the first one was all there was.
                ReadPosition::Start(Start::Offset(_)) if partition.is_none() && number > 0 => 0,
                ReadPosition::Start(Start::Offset(offset)) => *offset,
                ReadPosition::Start(Start::Earliest) => 0,
                ReadPosition::Start(from) => {
                    self.router.run(handle, Locate { from: *from }).await?
                }
                ReadPosition::Offsets(offsets) => {
                    offsets.iter().find(|(other, _)| *other == number).map_or(0, |(_, at)| *at)
                }
            };
            positions.push(Position { partition: number, offset, seen: GroupVersion::default() });
        }
        if matches!(from, ReadPosition::Offsets(_) | ReadPosition::Start(Start::Offset(_))) {
            let given = positions.iter().filter(|at| at.offset > 0);
            try_join_all(given.map(|at| self.check(&topic, at))).await?;
        }
        let includes_new_partitions = partition.is_none();
        Ok(Reader {
            router: self.router.clone(),
            topic,
            positions,
            includes_new_partitions,
            max,
            turn: 0,
        })
    }

    /// Refuses a position that its partition has not come to. Whoever waited there would miss what is
    /// published meanwhile: it may be one of a topic that had this name before.
    async fn check(&self, topic: &TopicHandle, at: &Position) -> Result<(), MessageError> {
        let Position { partition, offset, .. } = *at;
        let next =
            self.router.run(topic.partition(partition)?, Locate { from: Start::Latest }).await?;
        if offset <= next {
            return Ok(());
        }
        Err(MessageError::Future { offset, next, partition })
    }
}

impl ReadPosition {
    /// All of so many partitions, in the order they are read.
    fn order(&self, count: u32) -> Vec<u32> {
        let Self::Offsets(offsets) = self else { return (0..count).collect() };
        let mut order: Vec<u32> = offsets.iter().map(|(number, _)| *number).collect();
        let added = (0..count).filter(|number| !order.contains(number));
        order.extend(added.collect::<Vec<_>>());
        order
    }
}

impl Reader {
    /// Where it is: `partition:offset,…`, and first what is to be read first next time.
    #[must_use]
    pub(crate) fn cursor(&self) -> String {
        let (after, first) = self.positions.split_at(self.turn);
        let text = first.iter().chain(after).map(|at| format!("{}:{}", at.partition, at.offset));
        text.collect::<Vec<_>>().join(",")
    }

    /// Where it is in each partition it reads.
    pub(crate) fn positions(&self) -> impl Iterator<Item = (u32, u64)> + '_ {
        self.positions.iter().map(|at| (at.partition, at.offset))
    }
}

/// Where something is in a partition, by any member.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Locate {
    pub(crate) from: Start,
}

impl Op for Locate {
    const KIND: OpKind = OpKind::Locate;
    const RUNS_ON: RunsOn = RunsOn::AnyReplica;
    const IDEMPOTENT: bool = true;
    type On = PartitionHandle;
    type Reply = u64;

    async fn run(self, at: OpContext<PartitionHandle>) -> Result<u64, MessageError> {
        Ok(match self.from {
            Start::Offset(offset) => offset,
            Start::Earliest => 0,
            Start::Time(time) => {
                log::offset_at(&at.group, at.node().skew().to_service(time)).await?.0
            }
            Start::Latest => at.group.query(|machine| machine.0.next()).await?.0,
        })
    }
}

/// The next messages of one partition, by any member.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ReadPage {
    pub(crate) from: u64,
    pub(crate) max: usize,
}

/// See [`ReadPage`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PageReply {
    pub(crate) messages: Vec<PartitionMessage>,
    seen: GroupVersion,
}

impl Op for ReadPage {
    const KIND: OpKind = OpKind::Page;
    const RUNS_ON: RunsOn = RunsOn::AnyReplica;
    const IDEMPOTENT: bool = true;
    type On = PartitionHandle;
    type Reply = PageReply;

    async fn run(self, at: OpContext<PartitionHandle>) -> Result<PageReply, MessageError> {
        let Self { from, max } = self;
        let group = &at.group;
        let seen = at.handle.route.version(group);
        for _ in 0..LOOKS {
            let places = group.query(move |machine| Locations::page(machine, from, max)).await?;
            let mut count = 0;
            let batch = log::read_batch(group, &places, |offset| {
                if offset < from {
                    return Selection::Skip;
                }
                count += 1;
                if count <= max { Selection::Take } else { Selection::Stop }
            });
            let messages = batch.await?.reserve()?.messages;
            // An empty page says that this is the end.
            if !messages.is_empty() || places.is_empty() {
                return Ok(PageReply { messages, seen });
            }
        }
        Err(LogError::Unreadable { source: None }.into())
    }
}

/// Waits until a partition has more than it had, at any member.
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

    async fn run(self, at: OpContext<PartitionHandle>) -> Result<(), MessageError> {
        let (wait, draining) = (Duration::from_millis(self.wait_ms), &at.node().draining);
        let growth = at.handle.route.changed_since(&at.group, self.seen);
        if chassis::long_poll::wait(growth, wait, None, draining).await.is_none() {
            // It may be draining: nobody has to ask without a pause.
            tokio::time::sleep(PAUSE).await;
        }
        Ok(())
    }

    fn wait_ms(&self) -> u64 {
        self.wait_ms
    }
}

impl MessageSource for Reader {
    type Message = ReadMessage;

    async fn take(&mut self) -> Result<PollResult<ReadMessage>, MessageError> {
        let mut looked = PollResult::default();
        let count = self.positions.len();
        let mut read_to = Vec::new();
        let mut bytes = 0;
        for step in 0..count {
            let left = self.max - looked.messages.len();
            if left == 0 || bytes > MAX_RESPONSE_BYTES / 2 {
                break;
            }
            let number = (self.turn + step) % count;
            let at = &mut self.positions[number];
            let page = ReadPage { from: at.offset, max: left };
            let paged = match self.router.run(self.topic.partition(at.partition)?, page).await {
                // The messages that were read may be the ones that exhaust the memory budget.
                Err(MessageError::Log(LogError::Overloaded, _)) if bytes > 0 => break,
                paged => paged?,
            };
            let messages = paged.messages;
            bytes += messages.iter().map(|message| record_bytes(&message.record)).sum::<u64>();
            at.seen = paged.seen;
            read_to.extend(messages.last().map(|last| (number, last.offset + 1)));
            let partition = at.partition;
            let messages = messages.into_iter();
            looked.messages.extend(messages.map(|message| ReadMessage { partition, message }));
        }
        for (number, offset) in read_to {
            self.positions[number].offset = offset;
        }
        self.turn = (self.turn + 1) % count.max(1);
        Ok(looked)
    }

    async fn changed(&mut self) {
        let (router, topic) = (&self.router, &self.topic);
        let changes = self.positions.iter().map(|at| {
            Box::pin(async move {
                let grown = WaitForAppend { seen: at.seen, wait_ms: GROWN_MS };
                let Ok(partition) = topic.partition(at.partition) else { return };
                if router.run(partition, grown).await.is_err() {
                    tokio::time::sleep(PAUSE).await;
                }
            })
        });
        futures_util::future::select_all(changes).await;
    }
}

impl Reader {
    /// Waits for the next messages.
    async fn next(&mut self) -> Result<Vec<ReadMessage>, MessageError> {
        loop {
            let looked = self.take().await?;
            if !looked.messages.is_empty() {
                return Ok(looked.messages);
            }
            let gone = self.topic.partitions[0].route.gone.clone();
            tokio::select! {
                () = self.changed() => (),
                () = gone.cancelled() => {
                    return Err(NotFound::Topic(self.topic.name.clone()).into());
                }
            }
        }
    }

    /// The first messages within this patience, or none.
    pub(crate) async fn read(
        &mut self,
        wait_limit: crate::delivery::long_poll::WaitLimit,
    ) -> Result<Vec<ReadMessage>, MessageError> {
        let looked = self.take().await?;
        if !looked.messages.is_empty() || wait_limit.wait.is_zero() {
            return Ok(looked.messages);
        }
        let draining = self.router.node.draining.clone();
        let wait =
            chassis::long_poll::wait(self.next(), wait_limit.wait, wait_limit.deadline, &draining);
        wait.await.unwrap_or(Ok(Vec::new()))
    }
}

impl ReadMessage {
    /// Converts the message to its API representation.
    pub(crate) fn into_api(self, skew: Skew) -> Message {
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
        }
    }

    /// Encodes the message as the data of an SSE event.
    pub(super) fn into_json(self, skew: Skew) -> String {
        serde_json::to_string(&self.into_api(skew)).expect("encoding a message as JSON cannot fail")
    }
}
