//! The locations of a partition's messages in the log: spans, or single entries if it is compacted.

use std::cmp::Ordering;
use std::ops::Range;

use bytes::Bytes;
use consensus::Index;
use messaging::frame::{self, Record};
use messaging::ids::{Millis, Offset};
use messaging::partition::{RetainedRecord, Span};
use raft_node::Group;

use super::{MAX_RESPONSE_BYTES, PartitionMessage, Selection, Selector, read_spans, redriven};
use crate::error::LogError;
use crate::storage::state_machine::PartitionMachine;

/// Maximum number of spans in one page.
const PAGE_SPANS: usize = 16;
/// Maximum number of spans for a range of offsets. A subscription scans only about 1,000 messages
/// at a time.
const RANGE_SPANS: usize = 1_024;
/// Maximum number of log entries in one read of scattered messages.
const READ_ENTRIES: usize = 64;

/// The locations of some messages, as of the time of the lookup.
#[derive(Clone, Debug)]
pub(crate) enum Locations {
    Spans(Vec<Span>),
    Single(Vec<(u64, RetainedRecord)>),
}

/// The locations of the messages for one response.
pub(crate) struct Page {
    /// The offset at which to start reading, because a span may start with purged messages.
    pub(crate) from: u64,
    pub(crate) locations: Locations,
}

impl Locations {
    /// Locates up to `max` messages from the offset `from`, limited to the size of one response.
    pub(crate) fn page(machine: &PartitionMachine, from: u64, max: usize) -> Page {
        Self::page_of(machine, from, max, MAX_RESPONSE_BYTES)
    }

    /// Like [`Self::page`], for a response of about `max_bytes`.
    pub(crate) fn page_of(
        machine: &PartitionMachine,
        from: u64,
        max: usize,
        max_bytes: u64,
    ) -> Page {
        let from = from.max(machine.state.earliest().0);
        let mut bytes = 0;
        // The first message always fits, so that every read makes progress.
        let mut fits = |more: u64| {
            let is_first = bytes == 0;
            bytes += more.max(1);
            is_first || bytes <= max_bytes
        };
        if let Some(keyed) = machine.state.keyed() {
            let page = keyed.from(Offset(from)).take(max);
            let page = page.take_while(|(_, location)| fits(location.size.total()));
            let page = page.map(|(offset, location)| (offset.0, *location));
            return Page { from, locations: Self::Single(page.collect()) };
        }
        let spans = machine.state.visible_spans(Offset(from)).take(PAGE_SPANS);
        // Counts messages instead of offsets, because compaction, transactions and restores leave gaps.
        let mut count = 0;
        let page = spans.take_while(|span| {
            let is_needed = count < max as u64;
            count += machine.state.spans().count(span.first.0.max(from)..span.end());
            is_needed && fits(span.bytes)
        });
        Page { from, locations: Self::Spans(page.collect()) }
    }

    pub(crate) fn is_empty(&self) -> bool {
        match self {
            Self::Spans(spans) => spans.is_empty(),
            Self::Single(single) => single.is_empty(),
        }
    }

    /// Locates the messages in a range of offsets.
    pub(crate) fn within(machine: &PartitionMachine, range: &Range<u64>) -> Self {
        if let Some(keyed) = machine.state.keyed() {
            let within = keyed.from(Offset(range.start));
            let within = within.take_while(|(offset, _)| offset.0 < range.end);
            return Self::Single(within.map(|(offset, location)| (offset.0, *location)).collect());
        }
        // An aborted transaction can fill more spans than the limit, so those must not count.
        let spans = machine.state.visible_spans(Offset(range.start)).take(RANGE_SPANS);
        Self::Spans(spans.take_while(|span| span.first.0 < range.end).collect())
    }

    /// Locates the messages at ascending `offsets`. Spans also include their neighbours.
    pub(crate) fn holding(machine: &PartitionMachine, offsets: Vec<u64>) -> Self {
        let Some(keyed) = machine.state.keyed() else {
            return Self::Spans(machine.state.spans().holding(offsets));
        };
        let found =
            offsets.into_iter().filter_map(|offset| Some((offset, *keyed.get(Offset(offset))?)));
        Self::Single(found.collect())
    }
}

/// Reads the located messages that `select` takes, oldest first. Messages that were removed in the
/// meantime are omitted.
pub(crate) async fn read_published(
    group: &Group<PartitionMachine>,
    locations: &Locations,
    select: Selector<'_>,
) -> Result<Vec<PartitionMessage>, LogError> {
    let single = match locations {
        Locations::Spans(spans) => return read_spans(group, spans, select).await,
        Locations::Single(single) => single,
    };
    let mut selected = Vec::new();
    for (offset, location) in single {
        match select(*offset) {
            Selection::Take => selected.push((*offset, *location)),
            Selection::Skip => (),
            Selection::Stop => break,
        }
    }
    read_scattered(group, &selected).await
}

/// Returns the publish time of the first message at or after `offset`.
pub(crate) async fn published_at(
    group: &Group<PartitionMachine>,
    locations: &Locations,
    offset: u64,
) -> Result<Option<Millis>, LogError> {
    if let Locations::Spans(spans) = locations
        && let Some(span) = spans.first().filter(|span| span.first_ms == span.last_ms)
    {
        return Ok(Some(span.first_ms));
    }
    let mut is_found = false;
    let mut select = |candidate| {
        if candidate < offset {
            return Selection::Skip;
        }
        if is_found {
            return Selection::Stop;
        }
        is_found = true;
        Selection::Take
    };
    let found = read_published(group, locations, &mut select);
    Ok(found.await?.first().map(|message| message.at_ms))
}

/// Reads messages that are not adjacent in the log. Messages that were removed in the meantime are
/// omitted, and those that were relocated are read from their new entries.
pub(crate) async fn read_scattered(
    group: &Group<PartitionMachine>,
    selected: &[(u64, RetainedRecord)],
) -> Result<Vec<PartitionMessage>, LogError> {
    let mut found = Vec::with_capacity(selected.len());
    for chunk in selected.chunks(READ_ENTRIES) {
        let indexes: Vec<Index> = chunk.iter().map(|(_, location)| location.index).collect();
        let entries = group.read_at(&indexes).await?;
        for (offset, location) in chunk {
            let message = match entries.binary_search_by_key(&location.index, |entry| entry.index) {
                Ok(position) => Some(decode(*offset, location, &entries[position].payload)?),
                Err(_) => Box::pin(read_relocated(group, *offset, location.index)).await?,
            };
            if let Some(message) = message {
                found.push(message);
            }
        }
    }
    Ok(found)
}

/// Reads a message whose entry `missing` was compacted. Returns `None` if the message was removed.
async fn read_relocated(
    group: &Group<PartitionMachine>,
    offset: u64,
    mut missing: Index,
) -> Result<Option<PartitionMessage>, LogError> {
    loop {
        let look_up = move |machine: &mut PartitionMachine| {
            let published = machine.state.keyed().and_then(|keyed| keyed.get(Offset(offset)));
            let location = published.copied().or_else(|| redriven::locate(machine, offset));
            (location, machine.state.spans().at(Offset(offset)))
        };
        let (current, span) = group.local(look_up).await?;
        // The partition was converted after the lookup.
        if let Some(span) = span.filter(|span| span.first.0 <= offset) {
            let mut select = |candidate: u64| match candidate.cmp(&offset) {
                Ordering::Less => Selection::Skip,
                Ordering::Equal => Selection::Take,
                Ordering::Greater => Selection::Stop,
            };
            return Ok(read_spans(group, &[span], &mut select).await?.pop());
        }
        let Some(location) = current.filter(|location| location.index != missing) else {
            return Ok(None);
        };
        if let Some(entry) = group.read_at(&[location.index]).await?.first() {
            return decode(offset, &location, &entry.payload).map(Some);
        }
        missing = location.index;
    }
}

fn decode(
    offset: u64,
    location: &RetainedRecord,
    entry: &Bytes,
) -> Result<PartitionMessage, LogError> {
    let record = frame::record(entry, location.at as usize, location.size);
    let record = record.ok_or(LogError::Unreadable { source: None })?;
    Ok(PartitionMessage { offset, at_ms: location.at_ms, record: detach_body(record, entry) })
}

/// Copies a small body out of a large log entry, so that it does not keep the entry in memory.
pub(super) fn detach_body(record: Record, entry: &Bytes) -> Record {
    if entry.len() <= 2 * record.body.len() + 1_024 {
        return Record { body: chassis::payload::share(record.body), ..record };
    }
    Record { body: chassis::payload::copy(&record.body), ..record }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use messaging::frame::{Envelope, Records};
    use messaging::partition::keyed::SUPERSEDED_MS;
    use messaging::partition::{Key, KeyedRecord, PartitionCommand};
    use raft_node::Config;

    use super::*;
    use crate::storage::log::tests::Incarnation;

    const BODY: usize = 1_000;
    /// Messages per log entry.
    const BATCH: u32 = 50;
    const BATCHES: u32 = 800;

    fn small(dir: &std::path::Path) -> Config {
        let mut config = Config::new(dir.to_owned());
        config.wal.segment_bytes = 1 << 20;
        config.wal.queue_bytes = 256 << 10;
        config.wal.cache_bytes = 256 << 10;
        config.max_command_bytes = 128 << 10;
        config.snapshot_bytes = 1 << 20;
        config
    }

    /// Publishes a batch, one second after the one before it.
    async fn publish(node: &Incarnation, number: u32, keys: &[u32]) {
        let mut records = Records::default();
        let mut keyed = Vec::new();
        for key in keys {
            let envelope = Envelope { key: Some(key.to_string()), ..Envelope::default() };
            records.push(&envelope, &body(number));
            let size = *records.sizes.last().unwrap();
            keyed.push(KeyedRecord { key: Key(u128::from(*key).to_le_bytes()), size });
        }
        let command = PartitionCommand::PublishKeyed {
            idempotency_key: None,
            producer: None,
            records: keyed,
        };
        let now = u64::from(number) * 1_000;
        node.group.propose(frame::encode(now, &command, &records)).await.unwrap();
    }

    fn body(number: u32) -> Vec<u8> {
        number.to_le_bytes().repeat(BODY / 4)
    }

    /// Returns the latest body of each key, as a reader from offset 0 sees it.
    async fn read(node: &Incarnation) -> BTreeMap<String, Bytes> {
        let query = |machine: &PartitionMachine| Locations::page(machine, 0, usize::MAX).locations;
        let locations = node.group.query(query).await.unwrap();
        let messages =
            read_published(&node.group, &locations, &mut |_| Selection::Take).await.unwrap();
        let of =
            |message: PartitionMessage| (message.record.envelope.key.unwrap(), message.record.body);
        messages.into_iter().map(of).collect()
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn compaction_frees_disk_and_keeps_latest_per_key_across_restart() {
        let dir = tempfile::tempdir().unwrap();
        let node = Incarnation::start(small(dir.path())).await;
        let mut newest = BTreeMap::new();
        for number in 0..BATCHES {
            // Ten keys are overwritten constantly, and every 20th batch adds a permanent key.
            let mut keys: Vec<u32> = (0..BATCH).map(|at| at % 10).collect();
            if number % 20 == 0 {
                keys[25] = 1_000 + number;
            }
            publish(&node, number, &keys).await;
            newest.extend(keys.iter().map(|key| (key.to_string(), Bytes::from(body(number)))));
        }
        let end = BATCHES + u32::try_from(SUPERSEDED_MS / 1_000).unwrap();
        publish(&node, end, &[0]).await;
        newest.insert("0".to_owned(), Bytes::from(body(end)));
        assert_eq!(read(&node).await, newest);

        // Of the 40 MB that were published, only active segments, spare segments and live keys
        // remain.
        let wal = node.groups.wal().clone();
        assert!(wal.stats().appended_bytes > 40_000_000);
        let freed = async {
            while wal.stats().disk_bytes > 12 << 20 {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        let freed = tokio::time::timeout(Duration::from_secs(20), freed).await;
        assert!(freed.is_ok(), "{:?}", wal.stats());
        drop(wal);
        assert_eq!(read(&node).await, newest);
        node.end().await;

        let node = Incarnation::start(small(dir.path())).await;
        assert_eq!(read(&node).await, newest);
        node.end().await;
    }
}
