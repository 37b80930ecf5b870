//! Reads messages from the WAL: by [`Locations`] for a partition, and by log index for a queue.

mod batch;
mod locations;
mod redriven;

use bytes::Bytes;
use consensus::Index;
use messaging::frame::{self, Decoded, Record};
use messaging::ids::{Millis, Offset};
use messaging::partition::{PartitionCommand, Span};
use messaging::queue::QueuedMessage;
use raft_node::{Entry, Group};
use serde::{Deserialize, Serialize};

use crate::error::LogError;
use crate::storage::entry_cache::EntryCache;
use crate::storage::state_machine::{PartitionMachine, QueueMachine};

pub(crate) use batch::{
    MAX_RESPONSE_BYTES, count_fitting, read_batch, record_bytes, reserve_fitting,
};
pub(crate) use locations::{Locations, published_at, read_published, read_scattered};
pub(crate) use redriven::RedrivenMessages;

/// Maximum size of one read from the log.
const READ_BYTES: usize = 1 << 20;
/// Estimated overhead of an entry beyond its records, used only to size reads.
const ENTRY_BYTES: usize = 256;

/// A message of a partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PartitionMessage {
    pub offset: u64,
    /// The publish time.
    pub at_ms: Millis,
    pub record: Record,
}

/// A reader's position in the log, from which it can resume without rescanning its span.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogCursor {
    /// The offset of the next message.
    pub(crate) offset: u64,
    /// The log index at or after which that message is.
    pub(crate) index: Index,
    /// The publish time of the previous message.
    pub(crate) at_ms: Millis,
}

/// Reads the messages of `spans` that `select` takes, oldest first. Messages that retention has
/// removed in the meantime are omitted.
async fn read_spans(
    group: &Group<PartitionMachine>,
    spans: &[Span],
    mut select: impl FnMut(u64) -> Selection,
) -> Result<Vec<PartitionMessage>, LogError> {
    let mut found = Vec::new();
    for span in spans {
        let mut scanner = OffsetScanner { offset: span.first.0, at_ms: span.first_ms };
        let mut next = span.first_index;
        while next <= span.last_index {
            let remaining = (span.last_index.0 - next.0 + 1) as usize;
            let bytes = (span.bytes as usize + remaining * ENTRY_BYTES).min(READ_BYTES);
            let read = group.read(next, bytes).await?;
            // Retention removed entries after the span was looked up, and offsets cannot be counted
            // across a gap.
            if read.next == next || read.gap.is_some_and(|gap| gap <= span.last_index) {
                break;
            }
            next = read.next;
            for entry in read.entries.iter().take_while(|entry| entry.index <= span.last_index) {
                if !scanner.scan(&entry.payload, &mut select, &mut found)? {
                    return Ok(found);
                }
            }
        }
    }
    Ok(found)
}

/// Reads about `bytes` of a span's messages from a cursor, and returns the cursor after them. If
/// the cursor is outside the span, offsets are counted from the span's start.
pub(crate) async fn read_next(
    group: &Group<PartitionMachine>,
    span: &Span,
    from: LogCursor,
    bytes: usize,
) -> Result<(Vec<PartitionMessage>, LogCursor), LogError> {
    let is_within =
        span.first.0 < from.offset && (span.first_index..=span.last_index).contains(&from.index);
    let (mut scanner, mut index) = if is_within {
        (OffsetScanner { offset: from.offset, at_ms: from.at_ms }, from.index)
    } else {
        (OffsetScanner { offset: span.first.0, at_ms: span.first_ms }, span.first_index)
    };
    let mut found = Vec::new();
    let mut select = |offset| if offset < from.offset { Selection::Skip } else { Selection::Take };
    while index <= span.last_index && found.is_empty() {
        let read = group.read(index, bytes).await?;
        if read.next == index || read.gap.is_some_and(|gap| gap <= span.last_index) {
            break;
        }
        // The span may grow to include later entries.
        index = read.next.min(span.last_index.next());
        for entry in read.entries.iter().take_while(|entry| entry.index <= span.last_index) {
            scanner.scan(&entry.payload, &mut select, &mut found)?;
        }
    }
    let offset = scanner.offset.max(from.offset);
    Ok((found, LogCursor { offset, index, at_ms: scanner.at_ms }))
}

/// A reader's decision on one message during a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Selection {
    Take,
    Skip,
    /// Skips this message and all later ones.
    Stop,
}

/// Assigns offsets and publish times to the messages of consecutive log entries.
struct OffsetScanner {
    offset: u64,
    at_ms: Millis,
}

impl OffsetScanner {
    /// Adds the selected messages of one entry to `found`. Returns false if `select` stops the scan.
    fn scan(
        &mut self,
        payload: &Bytes,
        select: &mut impl FnMut(u64) -> Selection,
        found: &mut Vec<PartitionMessage>,
    ) -> Result<bool, LogError> {
        let Decoded { stamp, command, records: mut at } =
            frame::decode(payload).map_err(|_| LogError::Unreadable { source: None })?;
        // The state machine advances its time in the same way, for every command.
        self.at_ms = self.at_ms.max(stamp);
        let (PartitionCommand::Publish { sizes, .. } | PartitionCommand::PublishAs { sizes, .. }) =
            command
        else {
            return Ok(true);
        };
        for size in sizes {
            match select(self.offset) {
                Selection::Stop => return Ok(false),
                Selection::Skip => (),
                Selection::Take => {
                    let record = frame::record(payload, at, size);
                    let record = record.ok_or(LogError::Unreadable { source: None })?;
                    found.push(PartitionMessage { offset: self.offset, at_ms: self.at_ms, record });
                }
            }
            self.offset += 1;
            at += size.total() as usize;
        }
        Ok(true)
    }
}

/// Returns the offset of the first message that was published at or after `time`.
pub(crate) async fn offset_at(
    group: &Group<PartitionMachine>,
    time: Millis,
) -> Result<Offset, LogError> {
    let query = move |machine: &PartitionMachine| match machine.state.keyed() {
        Some(keyed) => (None, keyed.since(time)),
        None => match machine.state.spans().since(time) {
            Some(span) => (Some(span), machine.state.earliest()),
            None => (None, machine.state.next()),
        },
    };
    let (span, offset) = group.query(query).await?;
    let Some(span) = span else { return Ok(offset) };
    let messages = read_spans(group, &[span], |_| Selection::Take).await?;
    let first = messages.iter().find(|it| it.offset >= offset.0 && it.at_ms >= time);
    Ok(first.map_or(Offset(span.end()), |message| Offset(message.offset)))
}

/// Reads messages of a queue, in the given order.
pub(crate) async fn read_queued(
    group: &Group<QueueMachine>,
    messages: &[&QueuedMessage],
    cache: &EntryCache,
) -> Result<Vec<Record>, LogError> {
    let mut indexes: Vec<Index> = messages.iter().map(|stored| stored.index).collect();
    indexes.sort_unstable();
    indexes.dedup();
    let bytes: u64 = messages.iter().map(|stored| stored.size.total()).sum();
    let entries = read_entries(group, &indexes, bytes as usize, cache).await?;
    if entries.len() < indexes.len() {
        return Box::pin(copy_queued(group, messages, &indexes, cache)).await;
    }
    if let [one] = &entries[..]
        && 2 * bytes < one.payload.len() as u64
    {
        // The rest of the batch is likely to be read next.
        cache.insert(group.id(), one);
    }
    let record = |stored: &&QueuedMessage| {
        let position = entries.binary_search_by_key(&stored.index, |entry| entry.index).ok()?;
        frame::record(&entries[position].payload, stored.at as usize, stored.size)
    };
    messages
        .iter()
        .map(|stored| record(stored).ok_or(LogError::Unreadable { source: None }))
        .collect()
}

/// Reads messages whose log entries are too large to be in memory together, by copying them out.
async fn copy_queued(
    group: &Group<QueueMachine>,
    messages: &[&QueuedMessage],
    mut indexes: &[Index],
    cache: &EntryCache,
) -> Result<Vec<Record>, LogError> {
    let mut records = vec![None; messages.len()];
    while !indexes.is_empty() {
        let entries = read_entries(group, indexes, READ_BYTES, cache).await?;
        indexes = &indexes[entries.len()..];
        for (stored, record) in messages.iter().zip(&mut records) {
            if let Ok(position) = entries.binary_search_by_key(&stored.index, |entry| entry.index) {
                let payload = &entries[position].payload;
                let shared = frame::record(payload, stored.at as usize, stored.size);
                *record = shared.map(|shared| locations::detach_body(shared, payload));
            }
        }
    }
    records.into_iter().collect::<Option<_>>().ok_or(LogError::Unreadable { source: None })
}

/// Reads the entries at these ascending indexes, or only a prefix if they exceed twice the size of
/// a response. Adjacent entries are read together.
async fn read_entries(
    group: &Group<QueueMachine>,
    indexes: &[Index],
    bytes: usize,
    cache: &EntryCache,
) -> Result<Vec<Entry>, LogError> {
    let mut found: Vec<Entry> = Vec::with_capacity(indexes.len());
    let mut retained = 0;
    while let Some(next) = indexes.get(found.len())
        && retained <= 2 * MAX_RESPONSE_BYTES
    {
        if let Some(entry) = cache.get(group.id(), *next) {
            retained += entry.payload.len() as u64;
            found.push(entry);
            continue;
        }
        let adjacent =
            indexes[found.len()..].windows(2).take_while(|w| w[0].0 + 1 == w[1].0).count();
        let budget =
            if adjacent == 0 { 1 } else { (bytes + adjacent * ENTRY_BYTES).min(READ_BYTES) };
        let entries = group.read(*next, budget).await?.entries;
        let before = found.len();
        for entry in entries {
            if indexes.get(found.len()) == Some(&entry.index) {
                retained += entry.payload.len() as u64;
                found.push(entry);
            }
        }
        if found.len() == before {
            return Err(LogError::Unreadable { source: None });
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use messaging::frame::{Envelope, Records};
    use raft_node::{Config, Groups, Host};
    use telemetry::metrics::Registry;
    use tokio_util::sync::CancellationToken;
    use tokio_util::task::TaskTracker;

    use super::*;

    const GROUP: consensus::GroupId = consensus::GroupId(7);

    /// One incarnation of a partition. It starts with a blank log entry.
    pub(crate) struct Incarnation {
        pub(crate) groups: Groups,
        pub(crate) group: Group<PartitionMachine>,
        tasks: TaskTracker,
        stop: CancellationToken,
    }

    impl Incarnation {
        pub(crate) async fn start(config: Config) -> Self {
            let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
            let host = Host {
                tasks: tasks.clone(),
                stop: stop.clone(),
                links: stop.clone(),
                metrics: Registry::default(),
            };
            let groups = Groups::open(config, host).unwrap();
            let group = groups.start(GROUP, PartitionMachine::default()).await.unwrap();
            Self { groups, group, tasks, stop }
        }

        async fn publish(&self, body: &[u8]) {
            let mut records = Records::default();
            records.push(&Envelope::default(), body);
            let sizes = records.sizes.clone();
            let command = PartitionCommand::Publish { idempotency_key: None, sizes };
            self.group.propose(frame::encode(1, &command, &records)).await.unwrap();
        }

        pub(crate) async fn end(self) {
            let Self { groups, group, tasks, stop } = self;
            stop.cancel();
            drop((groups, group));
            tasks.close();
            tasks.wait().await;
        }
    }

    /// Includes a read that ends just before an entry that is not a command.
    #[tokio::test(flavor = "multi_thread")]
    async fn span_is_read_across_restart() {
        let dir = tempfile::tempdir().unwrap();
        let body = vec![b'x'; 2_000];
        let config = Config::new(dir.path().to_owned());
        let first = Incarnation::start(config.clone()).await;
        first.publish(&body).await;
        first.end().await;
        let second = Incarnation::start(config).await;
        second.publish(&body).await;
        second.publish(&body).await;
        let query = |machine: &PartitionMachine| machine.state.spans().from(Offset(0), 9);
        let mut spans = second.group.query(query).await.unwrap();
        assert_eq!(spans.len(), 1);
        // A span's `bytes` only sizes the reads, so this makes them small.
        spans[0].bytes = 0;
        let found = read_spans(&second.group, &spans, |_| Selection::Take).await.unwrap();
        let offsets: Vec<_> = found.iter().map(|message| message.offset).collect();
        assert_eq!(offsets, [0, 1, 2]);
        second.end().await;
    }
}
