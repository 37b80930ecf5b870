//! Streams the base backup of this node's group from one snapshot of the engine.

use std::ops::Bound;
use std::sync::Arc;

use api::problem::Code;
use archive::Frame;
use bytes::Bytes;
use chassis::problem::Problem;
use futures_util::StreamExt as _;
use replication::command::Space;
use replication::slots::Table;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::format::{Content, FRAME_BYTES, GroupCursor, GroupData, PART, VALUE_PART_BYTES};
use super::{Frames, no_history, start};
use crate::blocking;
use crate::replica::ReplicaHandle;
use crate::store::ancestors;
use crate::store::engine::{EngineError, Snapshot};
use crate::store::slot_table::table_key;

/// Capacity of the queue between the reader thread and the response body.
const FRAMES_MAX: usize = 2;
/// The memory of a record besides its key and value.
const RECORD_OVERHEAD_BYTES: usize = 96;

/// Starts the response. The caller must have confirmed that the engine has every acknowledged write.
pub(crate) async fn stream(replica: &ReplicaHandle) -> Result<Frames, Problem> {
    if matches!(replica.view().pending_claim(), Ok(Some(_))) {
        let detail = "the restore of this group has not finished; see GET /v1/slots";
        return Err(Problem::new(Code::TooStale, detail));
    }
    let permit = replica.shared.read_limits.snapshot()?;
    let engine = Arc::clone(&replica.view().engine);
    let log_pin = replica.shared.pins.pin(engine.applied().head.index());
    let source = Arc::clone(&engine);
    let snapshot = blocking::run("pin_snapshot", move || source.snapshot()).await;
    let snapshot = snapshot.map_err(|error| replica.read_error(&engine, error))?;
    let cursor = GroupCursor {
        group: replica.shared.config.replication.group.clone(),
        history: snapshot.applied().history.ok_or_else(no_history)?,
        is_sharded: replica.shared.groups.is_some(),
        holder: rand::random(),
        head: snapshot.applied().head,
        next_ms: replica.shared.clock.unix_ms() + 1,
    };
    let (frames, receiver) = mpsc::channel(FRAMES_MAX);
    let replica = replica.clone();
    runtime::spawn_blocking("write_base_backup", move || {
        let _guards = (permit, log_pin);
        let skew_ms = replica.shared.time.skew().ms();
        let writer = BaseWriter { snapshot: &*snapshot, cursor: &cursor, skew_ms, frames: &frames };
        match writer.write() {
            Ok(()) => replica.shared.pins.renew_archive(cursor.holder, cursor.head.index()),
            Err(WriteError::Disconnected) => (),
            Err(WriteError::Engine(error)) => {
                let error = replica.read_error(&engine, error);
                tracing::error!(%error, "base backup aborted by a read error");
                let _disconnected = frames.blocking_send(Err(error.into()));
            }
        }
    });
    Ok(ReceiverStream::new(receiver).boxed())
}

#[derive(Debug, thiserror::Error)]
enum WriteError {
    #[error("the archiver has disconnected")]
    Disconnected,
    #[error(transparent)]
    Engine(#[from] EngineError),
}

struct BaseWriter<'a> {
    snapshot: &'a dyn Snapshot,
    cursor: &'a GroupCursor,
    skew_ms: i64,
    frames: &'a mpsc::Sender<Result<Frame, Problem>>,
}

impl BaseWriter<'_> {
    fn write(&self) -> Result<(), WriteError> {
        self.send(start(self.cursor.history, self.snapshot.get(&ancestors::key())?))?;
        self.send(Frame::Part { name: PART.to_owned(), is_reusable: false })?;
        let applied = self.snapshot.applied().clone();
        self.send_data(Content::Header { applied, table: self.table()? })?;
        let records = self.write_records()?;
        self.send_data(Content::End { records })?;
        self.send(Frame::Checkpoint(self.cursor.clone().checkpoint()))?;
        self.send(Frame::End)
    }

    fn table(&self) -> Result<Option<Bytes>, EngineError> {
        if !self.cursor.is_sharded {
            return Ok(None);
        }
        let stored = self.snapshot.get(&table_key())?;
        Ok(Some(stored.map_or_else(|| Table::default().encode().into(), |record| record.value)))
    }

    /// Writes the users' keys and the elements of collections, and returns their number. The records of a
    /// slot that is being imported are among them, because later entries complete that import.
    fn write_records(&self) -> Result<u64, WriteError> {
        let mut count = 0;
        let mut chunk = Vec::new();
        let mut bytes = 0;
        for space in [redis::elements::SPACE, Space::User as u8] {
            let first = Bound::Included(Bytes::copy_from_slice(&[space]));
            for found in self.snapshot.records_with_prefix(&[space], first) {
                let (key, mut record) = found?;
                count += 1;
                bytes += RECORD_OVERHEAD_BYTES + key.len() + record.value.len();
                while record.value.len() > VALUE_PART_BYTES {
                    if !chunk.is_empty() {
                        self.send_data(Content::Records(std::mem::take(&mut chunk)))?;
                    }
                    self.send_data(Content::ValuePart(record.value.split_to(VALUE_PART_BYTES)))?;
                }
                chunk.push((key, record));
                if bytes >= FRAME_BYTES {
                    self.send_data(Content::Records(std::mem::take(&mut chunk)))?;
                    bytes = 0;
                }
            }
        }
        self.send_data(Content::Records(chunk))?;
        Ok(count)
    }

    fn send_data(&self, content: Content) -> Result<(), WriteError> {
        let group = self.cursor.group.clone();
        self.send(GroupData { group, skew_ms: self.skew_ms, content }.into_frame())
    }

    fn send(&self, frame: Frame) -> Result<(), WriteError> {
        self.frames.blocking_send(Ok(frame)).map_err(|_closed| WriteError::Disconnected)
    }
}
