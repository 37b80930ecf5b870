//! Appends the changes of a service to one set.
//!
//! **Invariant:** a batch is created only if its sequence number is free, and starts at the cursor of
//! the batch before it. An archiver that loses a race, or a response of the storage, continues from the
//! stored batch. Several archivers can therefore extend the same set.

use anyhow::Result;
use archive::{ChangesRequest, Checkpoint, Frame, Start};
use bytes::Bytes;

use super::metrics::Metrics;
use super::source::{Received, Response, ServiceError, Source, out_of_order};
use crate::catalog::Set;
use crate::cursor_patches::CursorPatches;
use crate::format::container::MAX_BODY_BYTES;
use crate::format::{BatchHeader, Defect, Manifest, Point, Totals, Writer, layout};
use crate::repository::{BadFile, Repository, separate_bad_file};
use crate::storage::Creation;

/// The longest interval between writes of the head.
const HEAD_INTERVAL_MS: u64 = 5000;
/// The number of empty responses after a change that each advance the head.
const EAGER_HEADS: u32 = 3;
/// The interval at which a cursor that moves without changes is stored, which releases the log.
const CURSOR_INTERVAL_MS: u64 = 60_000;

/// The outcome of one request for changes.
pub(super) enum Polled {
    CaughtUp,
    /// More changes are probably waiting.
    Behind,
    /// The set cannot be continued, for this reason.
    Ended(String),
    /// The endpoint lacks the next changes, for this reason.
    NeedsBase(String),
    OtherCluster(Start),
}

/// The end of a set that is being extended.
pub(super) struct Chain {
    repository: Repository,
    metrics: Metrics,
    pub(super) manifest: Manifest,
    /// The stored size of the base.
    pub(super) base_bytes: u64,
    /// The size of the stored batches.
    pub(super) totals: Totals,
    /// The value of `--changes-every`.
    interval_ms: u64,
    tail: Tail,
    patches: CursorPatches,
    /// The latest response without changes after the tail.
    idle: Option<Batch>,
    /// The newest recoverable point, which includes the head.
    pub(super) end: Point,
    batch_written_ms: u64,
    head_written_ms: Option<u64>,
    empty_responses: u32,
}

/// The last stored batch, or the base if there is none.
struct Tail {
    next_sequence: u64,
    checksum: u64,
    last_operations: Option<u64>,
    point: Point,
    checkpoint: Checkpoint,
}

impl Tail {
    fn of(header: &BatchHeader, checksum: u64, checkpoint: Checkpoint) -> Self {
        Self {
            next_sequence: header.sequence + 1,
            checksum,
            last_operations: header.last_operations(),
            point: header.point.clone(),
            checkpoint,
        }
    }
}

/// A complete response with changes.
struct Batch {
    frames: Vec<u8>,
    /// The start of the checkpoint in `frames`.
    checkpoint_offset: usize,
    checkpoint: Checkpoint,
    has_changes: bool,
    has_operations: bool,
}

impl Batch {
    fn without_changes(start: Start, checkpoint: Checkpoint) -> Self {
        let frames = [Frame::Start(start), Frame::Checkpoint(checkpoint.clone()), Frame::End];
        let encoded = frames.map(|frame| archive::encode(&frame));
        Self {
            frames: encoded.concat(),
            checkpoint_offset: encoded[0].len(),
            checkpoint,
            has_changes: false,
            has_operations: false,
        }
    }
}

impl Chain {
    /// Continues `set`. Fails with [`BadFile`] if it has a defect.
    pub(super) async fn resume(
        repository: &Repository,
        metrics: &Metrics,
        set: Set,
        interval_ms: u64,
        now_ms: u64,
    ) -> Result<Self> {
        if let Some(bad_file) = set.defect() {
            return Err(bad_file.clone().into());
        }
        let mut totals = Totals { stored_bytes: set.change_bytes(), body_bytes: 0 };
        let (mut patches, base_checkpoint) = CursorPatches::open(repository, &set.manifest)?;
        let tail = if let Some(sequence) = set.batch_count().checked_sub(1) {
            let batch = repository.batch(&set.manifest.header, sequence).await?;
            let checkpoint = patches.checkpoint(&batch).await?;
            let earlier_bytes =
                batch.header.totals.map_or(totals.stored_bytes, |earlier| earlier.body_bytes);
            totals.body_bytes = earlier_bytes + batch.body_bytes as u64;
            Tail::of(&batch.header, batch.checksum, checkpoint)
        } else {
            Tail {
                next_sequence: 0,
                checksum: set.manifest.checksum,
                last_operations: None,
                point: set.start().clone(),
                checkpoint: base_checkpoint,
            }
        };
        Ok(Self {
            repository: repository.clone(),
            metrics: metrics.clone(),
            base_bytes: set.manifest.header.stored_bytes(),
            totals,
            interval_ms,
            // The list of chunks is large, and of no use here.
            manifest: Manifest { segments: Vec::new(), ..set.manifest.header },
            tail,
            patches,
            idle: None,
            end: set.end,
            batch_written_ms: now_ms,
            head_written_ms: None,
            empty_responses: 0,
        })
    }

    pub(super) const fn batch_count(&self) -> u64 {
        self.tail.next_sequence
    }

    pub(super) fn cursor(&self) -> Bytes {
        self.tail.checkpoint.cursor.clone()
    }

    /// Makes the next poll write the head.
    pub(super) const fn expire_head(&mut self) {
        self.head_written_ms = None;
    }

    /// Requests the changes after the last stored batch, and stores them. The request also reports
    /// `failure` to the service.
    #[tracing::instrument(name = "archive.changes", skip_all, fields(set = self.manifest.set))]
    pub(super) async fn poll(
        &mut self,
        source: &dyn Source,
        failure: String,
        now_ms: u64,
    ) -> Result<Polled> {
        let cursor = self.cursor();
        let archived_ms = self.metrics.newest_point_ms().unwrap_or_default().max(self.end.time_ms);
        let request = ChangesRequest::new(self.manifest.history.clone(), cursor, archived_ms);
        let mut request = request.with_failure(failure);
        request.accepts_lag = true;
        let body = source.post(archive::CHANGES_ROUTE, archive::encode(&request)).await?;
        let mut response = Response::new(body);
        let (start, encoded_start) = response.start().await?;
        if start.history != self.manifest.history || start.service != self.manifest.service {
            return Ok(Polled::OtherCluster(start));
        }
        match read_batch(response, encoded_start.into()).await? {
            Ok(batch) => Box::pin(self.store(source, start, batch, now_ms)).await,
            // The cursor may be old only because another archiver has gone ahead.
            Err(reason) => {
                Ok(self.skip_stored_batches().await?.unwrap_or(Polled::NeedsBase(reason)))
            }
        }
    }

    async fn store(
        &mut self,
        source: &dyn Source,
        start: Start,
        batch: Batch,
        now_ms: u64,
    ) -> Result<Polled> {
        // A group that starts to lag keeps its time in the request's cursor, which must be the latest.
        if let Some(idle) = self.idle.take_if(|idle| lagging_count(idle) < lagging_count(&batch)) {
            self.append(idle).await?;
            return Ok(Polled::Behind);
        }
        let is_cursor_due = batch.checkpoint.cursor != self.tail.checkpoint.cursor
            && now_ms.abs_diff(self.batch_written_ms) >= CURSOR_INTERVAL_MS;
        if !batch.has_changes && !is_cursor_due {
            self.empty_responses = self.empty_responses.saturating_add(1);
            if self.empty_responses <= EAGER_HEADS || self.is_head_due(now_ms) {
                let writer = self.writer(source, &start, now_ms).await;
                self.write_head(&batch, writer).await?;
            }
            self.idle = Some(batch);
            return Ok(Polled::CaughtUp);
        }

        let is_full = batch.frames.len() >= archive::BATCH_BYTES / 2;
        if self.append(batch).await? == Creation::AlreadyExists {
            return Ok(self.skip_stored_batches().await?.unwrap_or(Polled::CaughtUp));
        }
        self.batch_written_ms = now_ms;
        self.empty_responses = 0;
        // The head reveals the loss of the newest batches, which nothing else refers to.
        if self.is_head_due(now_ms) {
            let writer = self.writer(source, &start, now_ms).await;
            let head = Batch::without_changes(start, self.tail.checkpoint.clone());
            self.write_head(&head, writer).await?;
        }
        Ok(if is_full { Polled::Behind } else { Polled::CaughtUp })
    }

    async fn append(&mut self, batch: Batch) -> Result<Creation> {
        let Batch { mut frames, checkpoint_offset, checkpoint, has_operations, .. } = batch;
        let patch = if self.patches.is_worn() {
            None
        } else {
            self.patches.shorten(&mut frames, checkpoint_offset)
        };
        let header = BatchHeader { has_operations, patch, ..self.next_header(&checkpoint) };
        let body_bytes = frames.len() as u64;
        let file_header = header.clone();
        let file =
            runtime::spawn_blocking("encode_changes", move || file_header.encode(&frames)).await?;
        let bytes = file.content.len() as u64;
        let path = layout::batch(self.manifest.set, header.sequence);
        let creation = self.repository.storage().create(&path, file.content).await?;
        if creation == Creation::Created {
            self.metrics.change_bytes.add(bytes);
            self.patches.observe(&header, &checkpoint);
            let size = Totals { stored_bytes: bytes, body_bytes };
            self.advance(Tail::of(&header, file.checksum, checkpoint), size);
        }
        Ok(creation)
    }

    fn is_head_due(&self, now_ms: u64) -> bool {
        self.head_written_ms.is_none_or(|written| now_ms.abs_diff(written) >= HEAD_INTERVAL_MS)
    }

    async fn writer(&self, source: &dyn Source, start: &Start, now_ms: u64) -> Writer {
        let origin = source.origin(start).await;
        Writer { origin, interval_ms: self.interval_ms, written_ms: now_ms }
    }

    async fn write_head(&mut self, batch: &Batch, writer: Writer) -> Result<()> {
        let now_ms = writer.written_ms;
        let mut frames = batch.frames.clone();
        let patch = self.patches.shorten(&mut frames, batch.checkpoint_offset);
        let header =
            BatchHeader { writer: Some(writer), patch, ..self.next_header(&batch.checkpoint) };
        // After a failover to a node with a slower clock, the stored head is the better one.
        if header.point.newest_ms() < self.end.newest_ms() {
            return Ok(());
        }
        let content = header.encode(&frames).content;
        self.repository.storage().replace(&layout::head(self.manifest.set), content).await?;
        self.end = header.point;
        self.head_written_ms = Some(now_ms);
        Ok(())
    }

    fn next_header(&self, checkpoint: &Checkpoint) -> BatchHeader {
        BatchHeader {
            history: self.manifest.history.clone(),
            sequence: self.tail.next_sequence,
            previous: self.tail.checksum,
            point: self.tail.point.advance(checkpoint),
            previous_operations: self.tail.last_operations,
            has_operations: false,
            totals: Some(self.totals),
            writer: None,
            patch: None,
        }
    }

    fn advance(&mut self, tail: Tail, size: Totals) {
        self.totals.stored_bytes += size.stored_bytes;
        self.totals.body_bytes += size.body_bytes;
        self.end = tail.point.clone();
        self.idle = None;
        self.tail = tail;
    }

    /// Moves past the batches that are already stored. Returns `None` if there is none.
    async fn skip_stored_batches(&mut self) -> Result<Option<Polled>> {
        let mut outcome = None;
        loop {
            match separate_bad_file(self.skip_next_batch().await)? {
                Ok(()) => outcome = Some(Polled::Behind),
                Err(BadFile { defect: Defect::Missing, .. }) => return Ok(outcome),
                Err(bad_file) => return Ok(Some(Polled::Ended(bad_file.to_string()))),
            }
        }
    }

    async fn skip_next_batch(&mut self) -> Result<()> {
        let batch = self.repository.batch(&self.manifest, self.tail.next_sequence).await?;
        let path = layout::batch(self.manifest.set, self.tail.next_sequence);
        if batch.header.previous != self.tail.checksum {
            return Err(BadFile { path, defect: Defect::Misplaced }.into());
        }
        let size = Totals { stored_bytes: batch.stored_bytes, body_bytes: batch.body_bytes as u64 };
        let checkpoint = self.patches.checkpoint(&batch).await?;
        self.advance(Tail::of(&batch.header, batch.checksum, checkpoint), size);
        Ok(())
    }
}

fn lagging_count(batch: &Batch) -> u64 {
    batch.checkpoint.lag.as_ref().map_or(0, |lag| lag.count)
}

/// Reads the frames after `Start`. The inner error is the reason why the service needs a new base.
async fn read_batch(
    mut response: Response,
    mut frames: Vec<u8>,
) -> Result<Result<Batch, String>, ServiceError> {
    let mut has_changes = false;
    let mut has_operations = false;
    let (checkpoint, checkpoint_offset) = loop {
        let Received { frame, encoded } = response.next().await?;
        frames.extend_from_slice(&encoded);
        // The margin leaves room for the last frame.
        if frames.len() > MAX_BODY_BYTES - 1024 {
            return Ok(Err("the service sent a batch of changes that is too large".to_owned()));
        }
        match frame {
            Frame::Data(_) => has_changes = true,
            Frame::Operation(_) => has_operations = true,
            Frame::Checkpoint(checkpoint) => break (checkpoint, frames.len() - encoded.len()),
            Frame::NeedsBase(reason) => return Ok(Err(reason)),
            _ => return Err(out_of_order()),
        }
    };
    frames.extend_from_slice(&response.end().await?);
    Ok(Ok(Batch {
        frames,
        checkpoint_offset,
        checkpoint,
        has_changes: has_changes || has_operations,
        has_operations,
    }))
}
