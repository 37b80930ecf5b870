//! The operations that read a stream and wait for its next change.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chassis::budget::Charge;
use consensus::Index;
use erased::boxed;
use messaging::frame::{self, Decoded};
use messaging::stream::{
    Lifetime, Piece, Position, Stream, StreamCommand, StreamConfig, StreamId, StreamPath,
    StreamRejection,
};
use raft_node::Group;
use serde::{Deserialize, Serialize};

use super::Streams;
use super::expiry::TouchStream;
use crate::directory::StreamsHandle;
use crate::error::{LogError, MessageError};
use crate::memory::CopyWindow;
use crate::route::{Op, OpContext, OpKind, RunsOn};
use crate::storage::log::PACED_READ_BYTES;
use crate::storage::state_machine::StreamsMachine;

/// A page ends with the append that brings it to this size.
const MAX_PAGE_BYTES: u64 = 1 << 20;
/// Maximum size of one read from the log.
const READ_BYTES: usize = 1 << 20;

/// Maximum number of attempts to read a stream that is concurrently deleted and re-created.
const MAX_ATTEMPTS: usize = 3;

/// The start position of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Start {
    Beginning,
    /// The current end, so that the read returns no data.
    Tail,
    /// An offset that the stream returned earlier.
    At(Position),
}

/// The metadata of a stream and one range of its data.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StreamView {
    pub id: StreamId,
    pub config: Arc<StreamConfig>,
    /// The start of the range.
    pub start: Position,
    /// The end of the range.
    pub next: Position,
    /// The current end of the stream.
    pub tail: Position,
    pub closed: bool,
    /// The data of the range, one element per append.
    #[serde(deserialize_with = "crate::memory::shared::payloads")]
    pub appends: Vec<Bytes>,
}

impl StreamView {
    /// Returns true if the range reaches the current end of the stream.
    pub fn is_up_to_date(&self) -> bool {
        self.next == self.tail
    }

    /// Returns true if the range reaches the end of a closed stream.
    pub fn is_end(&self) -> bool {
        self.is_up_to_date() && self.closed
    }
}

impl Streams {
    /// Reads a stream without resetting its idle TTL.
    #[boxed]
    pub async fn peek_stream(
        &self,
        path: &StreamPath,
        start: Start,
    ) -> Result<(Arc<StreamsHandle>, StreamView), MessageError> {
        let group = self.stream_group(path).await?.ok_or(StreamRejection::NoStream)?;
        let view = self.router.run(&group, ReadStream { path: path.clone(), start }).await?;
        Ok((group, view))
    }

    /// Reads a stream and resets its idle TTL.
    #[boxed]
    pub async fn read_stream(
        &self,
        path: &StreamPath,
        start: Start,
    ) -> Result<(Arc<StreamsHandle>, StreamView), MessageError> {
        let (group, view) = self.peek_stream(path, start).await?;
        self.touch_stream(&group, path, &view.config).await;
        Ok((group, view))
    }

    /// Resets the stream's idle TTL, if it has one.
    pub(super) async fn touch_stream(
        &self,
        group: &Arc<StreamsHandle>,
        path: &StreamPath,
        config: &StreamConfig,
    ) {
        if matches!(config.lifetime, Lifetime::Idle(_)) {
            let touch = TouchStream { path: path.clone(), is_new: false };
            if let Err(error) = self.router.run(group, touch).await {
                tracing::debug!(%error, "cannot report a stream read to its leader");
            }
        }
    }
}

/// Reads a range of a stream on any replica.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReadStream {
    path: StreamPath,
    start: Start,
}

/// The log locations of a range.
struct Plan {
    stream: Arc<Stream>,
    start: Position,
    pieces: Vec<Piece>,
    read_window: CopyWindow,
}

impl Op for ReadStream {
    const KIND: OpKind = OpKind::StreamLook;
    const RUNS_ON: RunsOn = RunsOn::AnyReplica;
    const IDEMPOTENT: bool = true;
    type On = StreamsHandle;
    type Reply = StreamView;

    async fn run(self, ctx: OpContext<StreamsHandle>) -> Result<StreamView, MessageError> {
        for _ in 0..MAX_ATTEMPTS {
            let plan = self.plan(&ctx).await?;
            let Some(Page { appends, end }) = read_page(&ctx.group, &plan).await? else {
                // The stream was deleted after the lookup. The next attempt reports that, or finds
                // its successor.
                continue;
            };
            crate::trace::found(appends.len());
            let Plan { stream, start, .. } = plan;
            return Ok(StreamView {
                id: stream.id,
                config: stream.config.clone(),
                start,
                next: stream.skip_gap(end),
                tail: stream.tail,
                closed: stream.is_closed(),
                appends,
            });
        }
        // A follower that is still backfilling lacks entries, so another replica is tried.
        match ctx.handle.route.led() {
            Some(_) => Err(LogError::Unreadable { source: None }.into()),
            None => Err(LogError::NoLocalReplica.into()),
        }
    }
}

impl ReadStream {
    async fn plan(&self, ctx: &OpContext<StreamsHandle>) -> Result<Plan, MessageError> {
        let path = self.path.clone();
        let start = self.start;
        let now = ctx.node().now_ms();
        let query = move |machine: &StreamsMachine| {
            let stream = machine.state.get(&path, now).ok_or(StreamRejection::NoStream)?.clone();
            let start = match start {
                Start::Beginning => Position::default(),
                Start::Tail => stream.tail,
                Start::At(position) => position,
            };
            let start = stream.skip_gap(start);
            let is_within = start.appends < stream.tail.appends || start == stream.tail;
            let pieces = stream.from(start, MAX_PAGE_BYTES);
            let plan = Plan { stream, start, pieces, read_window: machine.read_window.clone() };
            if is_within { Ok(plan) } else { Err(MessageError::NoSuchPosition) }
        };
        ctx.group.query(query).await?
    }
}

/// The appends that a read has collected.
struct Page {
    appends: Vec<Bytes>,
    /// The position after the last of them.
    end: Position,
}

/// Reads the appends of a plan. Returns `None` if the log no longer has them.
///
/// A piece of the plan is a run of log entries, of which only the first position is known. The read
/// therefore counts positions from there, and skips the appends before its start.
async fn read_page(
    group: &Group<StreamsMachine>,
    plan: &Plan,
) -> Result<Option<Page>, MessageError> {
    let start = plan.start;
    let mut page = Page { appends: Vec::new(), end: start };
    let is_full = |page: &Page| page.end.bytes - start.bytes >= MAX_PAGE_BYTES;
    let mut charge = Charge::current();
    let unread = plan.stream.tail.bytes.saturating_sub(start.bytes);
    let bytes = unread.min(MAX_PAGE_BYTES);
    let _permit =
        if bytes >= PACED_READ_BYTES { Some(plan.read_window.admit(bytes).await) } else { None };
    charge.wait_for(bytes).await.map_err(|_| LogError::Overloaded)?;
    for piece in &plan.pieces {
        let mut position = piece.start;
        let mut index = piece.first.0;
        let last = *piece.indexes().end();
        while index <= last {
            let first_unread = index;
            for entry in group.read(Index(first_unread), READ_BYTES).await?.entries {
                if index > last || is_full(&page) {
                    break;
                }
                if entry.index.0 != index {
                    return Ok(None);
                }
                let body = append_body(&entry.payload)?;
                let after = Position {
                    appends: position.appends + 1,
                    bytes: position.bytes + body.len() as u64,
                };
                // The two numbers of the client's offset must describe the same position.
                if position.appends == start.appends && position.bytes != start.bytes {
                    return Err(MessageError::NoSuchPosition);
                }
                if position.appends >= start.appends {
                    page.appends.push(chassis::payload::share(body));
                    page.end = after;
                }
                position = after;
                index += 1;
            }
            if is_full(&page) {
                return Ok(Some(page));
            }
            if index == first_unread {
                return Ok(None);
            }
        }
    }
    Ok(Some(page))
}

/// Returns the data that a log entry has appended to its stream.
fn append_body(payload: &Bytes) -> Result<Bytes, LogError> {
    match frame::decode::<StreamCommand>(payload) {
        Ok(Decoded { records, .. }) => Ok(payload.slice(records..)),
        Err(_) => Err(LogError::Unreadable { source: None }),
    }
}

/// Long-polls any replica until a stream grows, closes or is deleted.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct WaitForChange {
    pub(super) path: StreamPath,
    pub(super) id: StreamId,
    pub(super) tail: Position,
    pub(super) wait_ms: u64,
}

impl Op for WaitForChange {
    const KIND: OpKind = OpKind::StreamGrown;
    const RUNS_ON: RunsOn = RunsOn::AnyReplica;
    const IDEMPOTENT: bool = true;
    type On = StreamsHandle;
    type Reply = ();

    async fn run(self, ctx: OpContext<StreamsHandle>) -> Result<(), MessageError> {
        let Self { path, id, tail, wait_ms } = self;
        let subscribe = move |machine: &mut StreamsMachine| {
            let stream = machine.state.get(&path, 0);
            // A lagging replica has a smaller tail, and also waits.
            let is_same = stream.is_some_and(|stream| {
                stream.id == id && stream.tail <= tail && !stream.is_closed()
            });
            if is_same { Some(machine.waiters.subscribe(&path)) } else { None }
        };
        let Some(mut changes) = ctx.group.local(subscribe).await? else { return Ok(()) };
        let wait = Duration::from_millis(wait_ms);
        let draining = &ctx.node().draining;
        // A closed channel means that the replica was removed, and the caller retries on another.
        chassis::long_poll::wait(changes.changed(), wait, None, draining).await;
        Ok(())
    }

    fn wait_ms(&self) -> u64 {
        self.wait_ms
    }
}
