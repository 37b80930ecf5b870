//! Reads messages from the WAL: by [`Locations`] for a partition, and by log index for a queue.

mod batch;
pub(crate) mod chunks;
mod locations;
pub(crate) mod messages;
mod queued;
mod redriven;
#[cfg(test)]
mod relocation_tests;

use consensus::Index;
use messaging::frame::Record;
use messaging::ids::{Millis, Offset};
use messaging::partition::Span;
use raft_node::Group;
use serde::{Deserialize, Serialize};

use crate::error::LogError;
use crate::storage::state_machine::PartitionMachine;
use chunks::ChunkReader;
use messages::{Collecting, MessageCollector};

pub(crate) use batch::{
    MAX_RESPONSE_BYTES, PACED_READ_BYTES, admit_read, count_fitting, read_batch, record_bytes,
    reserve_fitting,
};
pub(crate) use locations::{Locations, Page, published_at, read_published, read_scattered};
pub(crate) use queued::{read_for_response, read_queued};
pub(crate) use redriven::RedrivenMessages;

/// A message of a partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PartitionMessage {
    pub offset: u64,
    /// The publish time.
    pub at_ms: Millis,
    #[serde(deserialize_with = "crate::memory::shared::record")]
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

/// Decides by its offset whether a read returns a message.
pub(crate) type Selector<'a> = &'a mut (dyn FnMut(u64) -> Selection + Send);

/// Reads the messages of `spans` that `select` takes, oldest first. Messages that retention has
/// removed in the meantime are omitted.
async fn read_spans(
    group: &Group<PartitionMachine>,
    spans: &[Span],
    select: Selector<'_>,
) -> Result<Vec<PartitionMessage>, LogError> {
    let mut collector = MessageCollector::new(select, u64::MAX);
    for span in spans {
        if collector.read(group, span.first.0..span.end()).await? != Collecting::More {
            break;
        }
    }
    Ok(collector.messages)
}

/// Reads about `bytes` of a span's messages from a cursor, and returns the cursor after them.
pub(crate) async fn read_next(
    group: &Group<PartitionMachine>,
    span: &Span,
    from: LogCursor,
    bytes: usize,
) -> Result<(Vec<PartitionMessage>, LogCursor), LogError> {
    let offsets = from.offset..span.end();
    let mut reader = ChunkReader::new(group, offsets.clone()).resuming(from);
    let mut take_all = |_| Selection::Take;
    let mut collector = MessageCollector::new(&mut take_all, bytes as u64);
    let mut next = from;
    while let Some(entry) = reader.next().await? {
        if collector.add_entry(&entry, &offsets).await? != Collecting::More {
            // The read has ended within an entry, so the next one counts from the span's start.
            if let Some(last) = collector.messages.last().filter(|last| last.offset >= next.offset)
            {
                next = LogCursor { offset: last.offset + 1, ..LogCursor::default() };
            }
            break;
        }
        next = reader.cursor();
    }
    Ok((collector.messages, next))
}

/// A reader's decision on one message during a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Selection {
    Take,
    Skip,
    /// Skips this message and all later ones.
    Stop,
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
    let mut reader = ChunkReader::new(group, offset.0.max(span.first.0)..span.end());
    while let Some(entry) = reader.next().await? {
        if let Some(chunk) = entry.chunks.iter().find(|chunk| chunk.at_ms >= time) {
            return Ok(chunk.first.max(offset));
        }
    }
    Ok(Offset(span.end()))
}

/// Returns the offset that `latest` had at `time`, or a lower one if the replica no longer knows it.
pub(crate) async fn latest_at(
    group: &Group<PartitionMachine>,
    time: Millis,
) -> Result<Offset, LogError> {
    let log_end = offset_at(group, time).await?;
    let query = move |machine: &PartitionMachine| machine.state.first_unstable_since(time);
    Ok(log_end.min(group.query(query).await?))
}

#[cfg(test)]
mod tests {
    use messaging::frame::{self, Envelope, Records};
    use messaging::partition::PartitionCommand;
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

    /// The span contains an entry that is not a command.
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
        let spans = second.group.query(query).await.unwrap();
        assert_eq!(spans.len(), 1);
        let found = read_spans(&second.group, &spans, &mut |_| Selection::Take).await.unwrap();
        let offsets: Vec<_> = found.iter().map(|message| message.offset).collect();
        assert_eq!(offsets, [0, 1, 2]);
        second.end().await;
    }
}
