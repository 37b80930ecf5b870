//! Reads the messages of one topic or queue into an [extract](archive::extract).
//!
//! The broker was [started passively](crate::start_passive) on a restored directory, and leads every group.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

use archive::extract::{BATCH_BYTES, BATCH_LEN, Consumer, ExtractWriter, Item};
use archive::partial::{Detail, SettledMessages};
use chassis::clock_file::Skew;
use erased::boxed;
use kafka::transaction::{Change, Filter};
use messaging::config::Start;
use messaging::frame::Record;
use messaging::ids::{MessageId, Millis};
use messaging::queue::Queue;
use messaging::subscription::Subscription;
use serde::{Deserialize, Serialize};

use crate::broker::Broker;
use crate::delivery::long_poll::WaitLimit;
use crate::directory::{QueueHandle, TopicHandle};
use crate::storage::log;
use crate::storage::state_machine::{PartitionMachine, QueueMachine};
use crate::topics::read::{ReadMode, ReadPosition};
use crate::transactions::TransactionError;

/// Poll interval and number of polls while the coordinators end the open transactions.
const TRANSACTION_POLL: Duration = Duration::from_millis(50);
const MAX_TRANSACTION_POLLS: usize = 1_200;
const NOT_RUNNING: &str = "a Raft group of the restored directory has not started";

pub type ExtractResult<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

/// A restored directory from which a part is extracted.
#[derive(Clone, Debug)]
pub struct Extraction {
    pub data_dir: PathBuf,
    pub file: PathBuf,
    /// The wall-clock time that the restore has reached.
    pub time_ms: u64,
    /// The skew of the archived cluster.
    pub skew: Skew,
}

/// A message of a queue in an extract. A message of a topic is a plain [`Record`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ExtractedJob {
    pub(crate) id: MessageId,
    pub(crate) priority: u8,
    /// The wall-clock time of the earliest delivery.
    pub(crate) due_ms: Millis,
    /// The time to live that the message had left.
    pub(crate) ttl_ms: Option<u64>,
    pub(crate) record: Record,
}

/// Further properties of an [`ExtractedJob`]. They follow the batch, where release 0.3.0 ignores them.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct JobExtension {
    /// A redrive can return the message to the source in its dead-letter note.
    pub(crate) has_source: bool,
    /// The message is in no group, even if it has a key.
    pub(crate) is_ungrouped: bool,
    /// The priority in its dead-letter note, which the encoding of a [`Record`] omits.
    pub(crate) original_priority: Option<u8>,
    /// A delayed exchange has set the due time, at which the queue's TTL starts.
    pub(crate) is_deferred: bool,
}

/// Groups the messages of a partition or queue into batches.
struct Batcher<'a, M> {
    writer: &'a mut ExtractWriter,
    partition: u32,
    max_bytes: usize,
    messages: Vec<M>,
    /// One for each message of a queue.
    extensions: Vec<JobExtension>,
    bytes: usize,
    body_bytes: u64,
}

impl<'a, M: Serialize> Batcher<'a, M> {
    const fn new(writer: &'a mut ExtractWriter, partition: u32, max_bytes: usize) -> Self {
        Self {
            writer,
            partition,
            max_bytes,
            messages: Vec::new(),
            extensions: Vec::new(),
            bytes: 0,
            body_bytes: 0,
        }
    }

    fn push(&mut self, message: M, body_len: usize) -> ExtractResult {
        let size = postcard::experimental::serialized_size(&message)?;
        if self.bytes + size > self.max_bytes || self.messages.len() >= BATCH_LEN {
            self.flush()?;
        }
        self.messages.push(message);
        self.bytes += size;
        self.body_bytes += body_len as u64;
        Ok(())
    }

    fn flush(&mut self) -> ExtractResult {
        if self.messages.is_empty() {
            return Ok(());
        }
        self.writer.write(&Item::Messages {
            partition: self.partition,
            count: self.messages.len() as u64,
            body_bytes: self.body_bytes,
            data: postcard::to_extend(&(&self.messages, &self.extensions), Vec::new())?.into(),
        })?;
        self.messages.clear();
        self.extensions.clear();
        self.bytes = 0;
        self.body_bytes = 0;
        Ok(())
    }
}

/// Writes all messages of a queue in the order of their sends, whatever their delivery state.
#[boxed]
pub async fn queue(
    broker: &Broker,
    queue: &QueueHandle,
    extraction: &Extraction,
    writer: &mut ExtractWriter,
) -> ExtractResult {
    let group = queue.route.group().ok_or(NOT_RUNNING)?;
    let mut batcher = Batcher::new(writer, 0, BATCH_BYTES);
    let mut next = MessageId(0);
    let mut dead_letters = 0;
    loop {
        let read_page = move |machine: &mut QueueMachine| {
            machine.state.messages_from(next).take(BATCH_LEN).collect::<Vec<_>>()
        };
        let mut page = group.local(read_page).await?;
        if page.is_empty() {
            break;
        }
        page.truncate(log::reserve_fitting(&page, |(_, stored)| stored.size.total())?);
        let located: Vec<_> = page.iter().map(|(id, stored)| (*id, stored)).collect();
        let records = log::read_queued(&group, &located, &broker.node.entry_cache).await?;
        for ((id, stored), record) in page.into_iter().zip(records) {
            let expires_ms =
                (stored.expires_ms > 0).then(|| extraction.skew.to_wall(stored.expires_ms));
            let ttl_ms = expires_ms.map(|at_ms| at_ms.saturating_sub(extraction.time_ms).max(1));
            let due_ms = extraction.skew.to_wall(stored.due_ms);
            let body_len = record.body.len();
            dead_letters += u64::from(record.envelope.dead_letter.is_some());
            let extension = JobExtension {
                has_source: stored.source.is_some(),
                is_ungrouped: stored.group.is_none(),
                is_deferred: messaging::queue::deferral::was_deferred(&stored),
                original_priority: record
                    .envelope
                    .dead_letter
                    .as_ref()
                    .and_then(|note| note.priority),
            };
            let job = ExtractedJob { id, priority: stored.priority, due_ms, ttl_ms, record };
            batcher.push(job, body_len)?;
            batcher.extensions.push(extension);
            next = MessageId(id.0 + 1);
        }
    }
    batcher.flush()?;
    if dead_letters > 0 {
        writer.write(&Item::Warning(format!(
            "a redrive of the restored dead letters ({dead_letters}) must name its destination, unless \
             their source exists during the restore and all brokers run 0.4.0 or later"
        )))?;
    }
    for item in group.local(|machine: &mut QueueMachine| omitted_state(&machine.state)).await? {
        writer.write(&item)?;
    }
    Ok(())
}

/// Describes the delivery state of a queue, which a restore omits.
fn omitted_state(queue: &Queue) -> Vec<Item> {
    let mut items = Vec::new();
    let messages = queue.messages_from(MessageId(0));
    let delivered = messages.filter(|(id, _)| queue.dispatcher().attempts(id.0) > 0).count();
    if delivered > 0 {
        items.push(Item::Warning(format!(
            "the messages that were in flight or had failed ({delivered}) are ready, and their delivery \
             counts start again"
        )));
    }
    let blocked = queue.blocked_dead_letters();
    if blocked > 0 {
        items.push(Item::Warning(format!(
            "the dead letters that their destination had refused ({blocked}) are ready messages"
        )));
    }
    if queue.task().is_some() {
        let omission = "the running redrive task is not restored; start it again";
        items.push(Item::Omission(omission.to_owned()));
    }
    items
}

/// Writes the committed messages of a topic, and the positions of its consumers.
#[boxed]
pub async fn topic(
    broker: &Broker,
    topic: &TopicHandle,
    writer: &mut ExtractWriter,
) -> ExtractResult {
    end_open_transactions(broker).await?;
    let mut group_offsets = group_offsets(broker, topic, writer).await?;
    // The live topic rejects a batch that exceeds one of these limits.
    let limits = [topic.entry.retention.bytes, topic.settings.max_message_bytes()];
    let max_bytes = limits.into_iter().flatten().map(|limit| limit as usize / 2);
    let max_bytes = max_bytes.fold(BATCH_BYTES, usize::min);
    for partition in 0..topic.partition_count() {
        let from = ReadPosition::Start(Start::Earliest);
        let mode = ReadMode::Pages(BATCH_LEN);
        let mut reader = broker.topics.reader(&topic.name, Some(partition), &from, mode).await?;
        let mut positions = group_offsets.remove(&partition).unwrap_or_default();
        let mut subscriptions = subscriptions(topic, partition, &mut positions, writer).await?;
        let mut number = 0;
        let mut consumed = vec![0; positions.len()];
        let mut batcher = Batcher::new(writer, partition, max_bytes);
        loop {
            for read in reader.read(WaitLimit { wait: Duration::ZERO, deadline: None }).await? {
                for (count, (_, position)) in consumed.iter_mut().zip(&positions) {
                    *count += u64::from(read.message.offset < *position);
                }
                for subscription in &mut subscriptions {
                    subscription.add(read.message.offset, number, batcher.writer)?;
                }
                number += 1;
                let body_len = read.message.record.body.len();
                batcher.push(read.message.record, body_len)?;
            }
            if !reader.has_more {
                break;
            }
        }
        batcher.flush()?;
        for subscription in &mut subscriptions {
            subscription.flush(writer)?;
        }
        for ((consumer, _), consumed) in positions.into_iter().zip(consumed) {
            writer.write(&Item::Position { consumer, partition, consumed })?;
        }
    }
    Ok(())
}

/// Aborts the ongoing transactions, which hold back the messages after them, and waits for the markers of
/// all that are decided.
async fn end_open_transactions(broker: &Broker) -> ExtractResult {
    let transactions = &broker.transactions;
    let partitions = transactions.partitions().await?;
    for _ in 0..MAX_TRANSACTION_POLLS {
        match transactions.list(&partitions, &Filter::open()).await {
            // A partition can also have an open transaction that no coordinator knows.
            Ok(open) if open.is_empty() => return Ok(transactions.end_orphans_once().await?),
            Ok(open) => {
                for transaction in open {
                    let terminate = Change::Terminate { number: transaction.number };
                    // The coordinator rejects the abort of a transaction that is already decided.
                    if let Err(TransactionError::Unavailable(error)) =
                        transactions.change(&transaction.id, terminate).await
                    {
                        return Err(error.into());
                    }
                }
            }
            // A coordinator is still loading.
            Err(TransactionError::Rejected(_)) => (),
            Err(TransactionError::Unavailable(error)) => return Err(error.into()),
        }
        tokio::time::sleep(TRANSACTION_POLL).await;
    }
    Err("the open Kafka transactions of the restored directory did not end".into())
}

/// Writes the messages that a subscription has settled after its first unsettled one.
struct SettledWriter {
    state: Subscription,
    pending: SettledMessages,
}

impl SettledWriter {
    /// `number` counts the extracted messages before the one at `offset`.
    fn add(&mut self, offset: u64, number: u64, writer: &mut ExtractWriter) -> ExtractResult {
        if offset >= self.state.floor() && self.state.is_settled(offset) {
            self.pending.offsets.push(number);
        }
        if self.pending.offsets.len() >= BATCH_LEN { self.flush(writer) } else { Ok(()) }
    }

    fn flush(&mut self, writer: &mut ExtractWriter) -> ExtractResult {
        if !self.pending.offsets.is_empty() {
            writer.write(&Item::Detail(Detail::Settled(self.pending.clone())))?;
            self.pending.offsets.clear();
        }
        Ok(())
    }
}

/// Reads the subscriptions of a partition, and adds the first unsettled offset of each to `positions`.
async fn subscriptions(
    topic: &TopicHandle,
    partition: u32,
    positions: &mut Vec<(Consumer, u64)>,
    writer: &mut ExtractWriter,
) -> ExtractResult<Vec<SettledWriter>> {
    let group = topic.partition(partition)?.route.group().ok_or(NOT_RUNNING)?;
    let mut subscriptions = Vec::new();
    for (name, subscription) in &topic.subscriptions {
        let id = subscription.entry.id;
        let read = move |machine: &mut PartitionMachine| machine.state.subscription(id).cloned();
        let state = group.local(read).await?;
        let floor = state.as_ref().map_or(0, Subscription::floor);
        positions.push((Consumer::Subscription(name.to_string()), floor));
        let Some(state) = state else { continue };
        let redriven = state.redriven().len();
        if redriven > 0 {
            writer.write(&Item::Omission(format!(
                "the dead letters that were redriven to subscription `{name}` in partition \
                 {partition} ({redriven}) are not delivered again"
            )))?;
        }
        let pending = SettledMessages::new(name.to_string(), partition, Vec::new());
        subscriptions.push(SettledWriter { state, pending });
    }
    Ok(subscriptions)
}

/// Returns the committed offsets of the consumer groups by partition, and writes their metadata.
async fn group_offsets(
    broker: &Broker,
    topic: &TopicHandle,
    writer: &mut ExtractWriter,
) -> ExtractResult<BTreeMap<u32, Vec<(Consumer, u64)>>> {
    let groups = &broker.consumer_groups;
    let mut by_partition = BTreeMap::<u32, Vec<_>>::new();
    for shard in groups.partitions().await? {
        for (name, _protocol_type) in groups.list(&shard).await? {
            let offsets = groups.offsets(&shard, &name).await?;
            let offsets =
                offsets.map_err(|code| format!("cannot read consumer group {name:?}: {code:?}"))?;
            for ((topic_name, partition), committed) in offsets {
                if topic_name == topic.name.as_str()
                    && let Ok(offset) = u64::try_from(committed.offset)
                {
                    let partition = partition.cast_unsigned();
                    let positions = by_partition.entry(partition).or_default();
                    positions.push((Consumer::Group(name.clone()), offset));
                    if !committed.metadata.is_empty() {
                        let metadata = committed.metadata;
                        let detail =
                            Detail::OffsetMetadata { group: name.clone(), partition, metadata };
                        writer.write(&Item::Detail(detail))?;
                    }
                }
            }
        }
    }
    Ok(by_partition)
}
