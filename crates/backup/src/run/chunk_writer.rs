//! Cuts the frames of a base into chunks, and compresses and stores several of them concurrently.

use std::collections::VecDeque;

use anyhow::Result;
use telemetry::metrics::Counter;
use tokio_util::task::AbortOnDropHandle;

use crate::format::{ChunkHeader, ChunkRef, Segment, container, layout};
use crate::repository::Repository;

/// The size after which a chunk ends. It is small enough for a single `PUT` on a slow link.
pub(crate) const CHUNK_BYTES: usize = 4 << 20;
/// The limits of the chunks that are being written. Beyond them, the download waits.
const MAX_PENDING_BYTES: usize = 4 * CHUNK_BYTES;
const MAX_PENDING_CHUNKS: usize = 8;
/// After this many segments, a small part shares its chunk with others, and is not reused.
const MANY_SEGMENTS: usize = 64;
/// The size below which a part is small.
const SMALL_PART_BYTES: usize = 64 << 10;
/// The same after compression.
const SMALL_STORED_BYTES: u64 = 4 << 10;

/// Returns false if the segment at `position` of a manifest is cheaper to send again than to keep apart.
pub(super) fn is_worth_reusing(position: usize, segment: &Segment) -> bool {
    let stored_bytes: u64 = segment.chunks.iter().map(|chunk| chunk.bytes).sum();
    position < MANY_SEGMENTS || stored_bytes >= SMALL_STORED_BYTES
}

pub(super) struct ChunkWriter {
    repository: Repository,
    history: String,
    upload: String,
    stored_bytes: Counter,
    segments: Vec<Segment>,
    /// The frames at the end of the last segment that are in no chunk yet.
    buffer: Vec<u8>,
    small_part: Option<SmallPart>,
    next_number: u64,
    pending: VecDeque<PendingChunk>,
}

/// A reusable part that has no segment yet.
struct SmallPart {
    name: String,
    frames: Vec<u8>,
}

struct PendingChunk {
    segment: usize,
    body_bytes: usize,
    write: AbortOnDropHandle<Result<ChunkRef>>,
}

impl ChunkWriter {
    pub(super) fn new(
        repository: Repository,
        history: String,
        upload: String,
        stored_bytes: Counter,
    ) -> Self {
        Self {
            repository,
            history,
            upload,
            stored_bytes,
            segments: Vec::new(),
            buffer: Vec::new(),
            small_part: None,
            next_number: 0,
            pending: VecDeque::new(),
        }
    }

    /// Starts a reusable part, or with `None` frames that no later base reuses.
    pub(super) async fn start_part(&mut self, reusable_part: Option<String>) -> Result<()> {
        self.pack_small_part().await?;
        match reusable_part {
            Some(name) if self.segments.len() >= MANY_SEGMENTS => {
                self.small_part = Some(SmallPart { name, frames: Vec::new() });
                Ok(())
            }
            other => self.start_segment(other).await,
        }
    }

    /// Ends the current segment, and continues after `segment`.
    pub(super) async fn add_segment(&mut self, segment: Segment) -> Result<()> {
        self.pack_small_part().await?;
        self.flush().await?;
        self.segments.push(segment);
        Ok(())
    }

    /// Appends an encoded frame to the part that was started last.
    pub(super) async fn write(&mut self, frame: &[u8]) -> Result<()> {
        let Some(mut part) = self.small_part.take() else { return self.append(frame).await };
        part.frames.extend_from_slice(frame);
        if part.frames.len() < SMALL_PART_BYTES {
            self.small_part = Some(part);
            return Ok(());
        }
        self.start_segment(Some(part.name)).await?;
        self.append(&part.frames).await
    }

    async fn pack_small_part(&mut self) -> Result<()> {
        let Some(part) = self.small_part.take() else { return Ok(()) };
        self.start_segment(None).await?;
        self.append(&part.frames).await
    }

    async fn start_segment(&mut self, reusable_part: Option<String>) -> Result<()> {
        let is_in_plain_segment =
            self.segments.last().is_some_and(|segment| segment.reusable_part.is_none());
        if reusable_part.is_some() || !is_in_plain_segment {
            self.flush().await?;
            let upload = self.upload.clone();
            self.segments.push(Segment { reusable_part, upload, chunks: Vec::new() });
        }
        Ok(())
    }

    async fn append(&mut self, frames: &[u8]) -> Result<()> {
        self.buffer.extend_from_slice(frames);
        if self.buffer.len() >= CHUNK_BYTES {
            self.flush().await?;
        }
        Ok(())
    }

    /// Waits until all chunks are durable.
    pub(super) async fn finish(mut self) -> Result<Vec<Segment>> {
        self.pack_small_part().await?;
        self.flush().await?;
        while !self.pending.is_empty() {
            self.await_oldest().await?;
        }
        Ok(self.segments)
    }

    #[expect(clippy::disallowed_methods, reason = "the task ends with the writer")]
    async fn flush(&mut self) -> Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let body = std::mem::take(&mut self.buffer);
        let body_bytes = body.len();
        let header = ChunkHeader { history: self.history.clone() };
        let number = self.next_number;
        self.next_number += 1;
        let path = layout::chunk(&self.upload, number);
        let repository = self.repository.clone();
        let write = tokio::spawn(async move {
            let file =
                runtime::spawn_blocking("encode_chunk", move || container::encode(&header, &body))
                    .await?;
            let chunk =
                ChunkRef { number, bytes: file.content.len() as u64, checksum: file.checksum };
            // The name is unique, so an existing file comes from a retry of this write.
            repository.storage().create(&path, file.content).await?;
            Ok(chunk)
        });
        let segment = self.segments.len() - 1;
        let write = AbortOnDropHandle::new(write);
        self.pending.push_back(PendingChunk { segment, body_bytes, write });
        while self.is_full() {
            self.await_oldest().await?;
        }
        Ok(())
    }

    fn is_full(&self) -> bool {
        let bytes: usize = self.pending.iter().map(|chunk| chunk.body_bytes).sum();
        bytes >= MAX_PENDING_BYTES || self.pending.len() >= MAX_PENDING_CHUNKS
    }

    async fn await_oldest(&mut self) -> Result<()> {
        if let Some(pending) = self.pending.pop_front() {
            let chunk = pending.write.await??;
            self.stored_bytes.add(chunk.bytes);
            self.segments[pending.segment].chunks.push(chunk);
        }
        Ok(())
    }
}
