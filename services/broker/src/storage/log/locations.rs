//! The locations of a partition's messages in the log: spans, or single entries if it is compacted.

use std::ops::Range;

use bytes::Bytes;
use consensus::Index;
use messaging::frame::{self, Record};
use messaging::ids::{Millis, Offset};
use messaging::partition::{Kept, Span};
use raft_node::Group;

use super::{PartitionMessage, Selection, published_in};
use crate::error::LogError;
use crate::storage::log::MAX_RESPONSE_BYTES;
use crate::storage::state_machine::PartitionMachine;

/// Spans looked up for one page.
const PAGE_SPANS: usize = 16;
/// Spans looked up for a range of offsets: more than a feed ever needs, which looks at about a
/// thousand messages.
const RANGE_SPANS: usize = 1_024;
/// Log entries read at a time for messages that lie apart.
const ENTRIES: usize = 64;

/// See the module. The messages of what a partition held when it was looked at.
#[derive(Clone, Debug)]
pub(crate) enum Locations {
    Spans(Vec<Span>),
    Single(Vec<(u64, Kept)>),
}

impl Locations {
    /// Of up to `max` messages from this offset on, or as many as one answer holds.
    pub(crate) fn page(machine: &PartitionMachine, from: u64, max: usize) -> Self {
        let mut bytes = 0;
        let mut fits = |more: u64| {
            let is_first = bytes == 0;
            bytes += more.max(1);
            is_first || bytes <= MAX_RESPONSE_BYTES
        };
        if let Some(keyed) = machine.0.keyed() {
            let page = keyed.from(Offset(from)).take(max);
            let page = page.take_while(|(_, kept)| fits(kept.size.total()));
            return Self::Single(page.map(|(offset, kept)| (offset.0, *kept)).collect());
        }
        let spans = machine.0.spans().from(Offset(from), PAGE_SPANS);
        // Counts messages instead of offsets, because retention and restores leave gaps.
        let mut count = 0;
        let page = spans.into_iter().take_while(|span| {
            let is_needed = count < max as u64;
            count += span.end() - span.first.0.max(from);
            is_needed && fits(span.bytes)
        });
        Self::Spans(page.collect())
    }

    /// Whether there was no message.
    pub(crate) fn is_empty(&self) -> bool {
        match self {
            Self::Spans(spans) => spans.is_empty(),
            Self::Single(single) => single.is_empty(),
        }
    }

    /// Of the messages in this range.
    pub(crate) fn within(machine: &PartitionMachine, range: &Range<u64>) -> Self {
        if let Some(keyed) = machine.0.keyed() {
            let within = keyed.from(Offset(range.start));
            let within = within.take_while(|(offset, _)| offset.0 < range.end);
            return Self::Single(within.map(|(offset, kept)| (offset.0, *kept)).collect());
        }
        let mut spans = machine.0.spans().from(Offset(range.start), RANGE_SPANS);
        spans.retain(|span| span.first.0 < range.end);
        Self::Spans(spans)
    }

    /// Of the messages at these offsets, which ascend, and of neighbours.
    pub(crate) fn holding(machine: &PartitionMachine, offsets: Vec<u64>) -> Self {
        let Some(keyed) = machine.0.keyed() else {
            return Self::Spans(machine.0.spans().holding(offsets));
        };
        let found = offsets.into_iter().filter_map(|at| Some((at, *keyed.get(Offset(at))?)));
        Self::Single(found.collect())
    }
}

/// Reads the messages of these places, oldest first, as long as `want` says so. Messages that have
/// been dropped meanwhile are left out.
pub(crate) async fn read_published(
    group: &Group<PartitionMachine>,
    places: &Locations,
    mut want: impl FnMut(u64) -> Selection,
) -> Result<Vec<PartitionMessage>, LogError> {
    let single = match places {
        Locations::Spans(spans) => return published_in(group, spans, want).await,
        Locations::Single(single) => single,
    };
    let mut wanted = Vec::new();
    for (offset, kept) in single {
        match want(*offset) {
            Selection::Take => wanted.push((*offset, *kept)),
            Selection::Skip => (),
            Selection::Stop => break,
        }
    }
    read_scattered(group, &wanted).await
}

/// When the first message from this offset on was published.
pub(crate) async fn published_at(
    group: &Group<PartitionMachine>,
    places: &Locations,
    offset: u64,
) -> Result<Option<Millis>, LogError> {
    if let Locations::Spans(spans) = places
        && let Some(span) = spans.first().filter(|span| span.first_ms == span.last_ms)
    {
        return Ok(Some(span.first_ms));
    }
    let mut is_found = false;
    let found = read_published(group, places, |at| match at < offset {
        true => Selection::Skip,
        false if std::mem::replace(&mut is_found, true) => Selection::Stop,
        false => Selection::Take,
    });
    Ok(found.await?.first().map(|message| message.at_ms))
}

/// Reads messages that lie apart.
pub(crate) async fn read_scattered(
    group: &Group<PartitionMachine>,
    wanted: &[(u64, Kept)],
) -> Result<Vec<PartitionMessage>, LogError> {
    let mut found = Vec::with_capacity(wanted.len());
    for part in wanted.chunks(ENTRIES) {
        let indexes: Vec<Index> = part.iter().map(|(_, kept)| kept.index).collect();
        let entries = group.read_at(&indexes).await?;
        for (offset, kept) in part {
            let at = entries.binary_search_by_key(&kept.index, |entry| entry.index);
            let Ok(at) = at else { continue };
            let record = frame::record(&entries[at].payload, kept.at as usize, kept.size);
            let record = record.ok_or(LogError::Unreadable { source: None })?;
            let record = alone(record, &entries[at].payload);
            found.push(PartitionMessage { offset: *offset, at_ms: kept.at_ms, record });
        }
    }
    Ok(found)
}

/// Of a batch there may be one message left, and it must not keep all of it in memory.
pub(super) fn alone(record: Record, entry: &Bytes) -> Record {
    if entry.len() <= 2 * record.body.len() + 1_024 {
        return record;
    }
    Record { body: Bytes::copy_from_slice(&record.body), ..record }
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
    use crate::storage::log::tests::Life;

    const BODY: usize = 1_000;
    /// Messages of one entry.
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
    async fn publish(life: &Life, number: u32, keys: &[u32]) {
        let (mut records, mut keyed) = (Records::default(), Vec::new());
        for key in keys {
            let envelope = Envelope { key: Some(key.to_string()), ..Envelope::default() };
            records.push(&envelope, &body(number));
            let size = *records.sizes.last().unwrap();
            keyed.push(KeyedRecord { key: Key(u128::from(*key).to_le_bytes()), size });
        }
        let (idempotency_key, producer, records_of) = (None, None, records);
        let command = PartitionCommand::PublishKeyed { idempotency_key, producer, records: keyed };
        let now = u64::from(number) * 1_000;
        life.group.propose(frame::encode(now, &command, &records_of)).await.unwrap();
    }

    fn body(number: u32) -> Vec<u8> {
        number.to_le_bytes().repeat(BODY / 4)
    }

    /// What somebody who reads from the beginning knows of each key.
    async fn read(life: &Life) -> BTreeMap<String, Bytes> {
        let look = |machine: &PartitionMachine| Locations::page(machine, 0, usize::MAX);
        let places = life.group.query(look).await.unwrap();
        let messages = read_published(&life.group, &places, |_| Selection::Take).await.unwrap();
        let of =
            |message: PartitionMessage| (message.record.envelope.key.unwrap(), message.record.body);
        messages.into_iter().map(of).collect()
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_disk_has_its_space_back_and_every_key_its_newest_message_also_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let life = Life::begin(small(dir.path())).await;
        let mut newest = BTreeMap::new();
        for number in 0..BATCHES {
            // Ten keys change all the time; every twentieth batch also brings one for good.
            let mut keys: Vec<u32> = (0..BATCH).map(|at| at % 10).collect();
            if number % 20 == 0 {
                keys[25] = 1_000 + number;
            }
            publish(&life, number, &keys).await;
            newest.extend(keys.iter().map(|key| (key.to_string(), Bytes::from(body(number)))));
        }
        let end = BATCHES + u32::try_from(SUPERSEDED_MS / 1_000).unwrap();
        publish(&life, end, &[0]).await;
        newest.insert("0".to_owned(), Bytes::from(body(end)));
        assert_eq!(read(&life).await, newest);

        // 40 MB were published. What is left are segments in use, spares, and what stays.
        let wal = life.groups.wal().clone();
        assert!(wal.stats().appended_bytes > 40_000_000);
        let freed = async {
            while wal.stats().disk_bytes > 12 << 20 {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        let freed = tokio::time::timeout(Duration::from_secs(20), freed).await;
        assert!(freed.is_ok(), "{:?}", wal.stats());
        drop(wal);
        assert_eq!(read(&life).await, newest);
        life.end().await;

        let life = Life::begin(small(dir.path())).await;
        assert_eq!(read(&life).await, newest);
        life.end().await;
    }
}
