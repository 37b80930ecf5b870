//! Reads messages from the WAL: by [`Locations`] for a partition, and by log index for a queue.

mod batch;
mod locations;
mod queued;
mod redriven;
#[cfg(test)]
mod relocation_tests;

use bytes::Bytes;
use consensus::Index;
use messaging::frame::{self, Decoded, Record};
use messaging::ids::{Millis, Offset};
use messaging::partition::{PartitionCommand, Span};
use messaging::relocation;
use raft_node::Group;
use serde::{Deserialize, Serialize};

use crate::error::LogError;
use crate::storage::state_machine::PartitionMachine;

pub(crate) use batch::{
    MAX_RESPONSE_BYTES, count_fitting, read_batch, record_bytes, reserve_fitting,
};
pub(crate) use locations::{Locations, Page, published_at, read_published, read_scattered};
pub(crate) use queued::read_queued;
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
        let mut span = *span;
        let mut from = span.first.0;
        loop {
            let mut select_unread =
                |offset| if offset < from { Selection::Skip } else { select(offset) };
            match scan_span(group, &span, &mut select_unread, &mut found).await? {
                ScanEnd::Complete => break,
                ScanEnd::Stopped => return Ok(found),
                ScanEnd::Compacted { offset } => from = from.max(offset),
            }
            match Box::pin(relocated(group, span)).await? {
                Some(relocated) => span = relocated,
                None => break,
            }
        }
    }
    Ok(found)
}

/// The reason that the scan of a span has ended.
enum ScanEnd {
    Complete,
    /// The reader needs no further message.
    Stopped,
    /// The log no longer has the entry of the message at `offset`.
    Compacted {
        offset: u64,
    },
}

async fn scan_span(
    group: &Group<PartitionMachine>,
    span: &Span,
    select: &mut impl FnMut(u64) -> Selection,
    found: &mut Vec<PartitionMessage>,
) -> Result<ScanEnd, LogError> {
    let mut scanner = OffsetScanner { offset: span.first.0, at_ms: span.first_ms };
    let mut next = span.first_index;
    while next <= span.last_index {
        let remaining = (span.last_index.0 - next.0 + 1) as usize;
        let bytes = (span.bytes as usize + remaining * ENTRY_BYTES).min(READ_BYTES);
        let read = group.read(next, bytes).await?;
        // Offsets cannot be counted across a gap.
        if read.next == next || read.gap.is_some_and(|gap| gap <= span.last_index) {
            return Ok(ScanEnd::Compacted { offset: scanner.offset });
        }
        next = read.next;
        for entry in read.entries.iter().take_while(|entry| entry.index <= span.last_index) {
            if !scanner.scan(&entry.payload, select, found)? {
                return Ok(ScanEnd::Stopped);
            }
        }
    }
    Ok(ScanEnd::Complete)
}

/// Returns the current location of a span that was relocated after its lookup. Returns `None` if
/// retention or a purge has removed it instead.
async fn relocated(group: &Group<PartitionMachine>, span: Span) -> Result<Option<Span>, LogError> {
    let look_up = move |machine: &mut PartitionMachine| machine.state.spans().at(span.first);
    let current = group.local(look_up).await?;
    Ok(current.filter(|moved| moved.first.0 < span.end() && moved.first_index != span.first_index))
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
        let Ok(Decoded { stamp, command, records: mut at }) = frame::decode(payload) else {
            return self.scan_relocated(payload, select, found);
        };
        // The state machine advances its time in the same way, for every command.
        self.at_ms = self.at_ms.max(stamp);
        let (PartitionCommand::Publish { sizes, .. } | PartitionCommand::PublishAs { sizes, .. }) =
            command
        else {
            return Ok(true);
        };
        for size in sizes {
            if !self.visit(select, || frame::record(payload, at, size), found)? {
                return Ok(false);
            }
            at += size.total() as usize;
        }
        Ok(true)
    }

    /// Like [`Self::scan`], for the entry of a relocated span.
    fn scan_relocated(
        &mut self,
        payload: &Bytes,
        select: &mut impl FnMut(u64) -> Selection,
        found: &mut Vec<PartitionMessage>,
    ) -> Result<bool, LogError> {
        let messages = relocation::span_messages(payload);
        for message in messages.ok_or(LogError::Unreadable { source: None })? {
            self.at_ms = message.at_ms;
            if !self.visit(select, || frame::record(payload, message.at, message.size), found)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Decodes the next message if `select` takes it. Returns false if `select` stops the scan.
    fn visit(
        &mut self,
        select: &mut impl FnMut(u64) -> Selection,
        decode: impl FnOnce() -> Option<Record>,
        found: &mut Vec<PartitionMessage>,
    ) -> Result<bool, LogError> {
        match select(self.offset) {
            Selection::Stop => return Ok(false),
            Selection::Skip => (),
            Selection::Take => {
                let record = decode().ok_or(LogError::Unreadable { source: None })?;
                found.push(PartitionMessage { offset: self.offset, at_ms: self.at_ms, record });
            }
        }
        self.offset += 1;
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
    // If the time falls into a span, only the log has the times of its messages, and `offset` is the
    // lower bound of the result. Otherwise `offset` is the result.
    let (span, offset) = group.query(query).await?;
    let Some(span) = span else { return Ok(offset) };
    let messages = read_spans(group, &[span], |_| Selection::Take).await?;
    let first = messages.iter().find(|message| message.offset >= offset.0 && message.at_ms >= time);
    Ok(first.map_or(Offset(span.end()), |message| Offset(message.offset)))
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
            let tasks = TaskTracker::new();
            let stop = CancellationToken::new();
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
