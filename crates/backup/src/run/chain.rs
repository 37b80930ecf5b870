//! Appends the changes of a service to one set.
//!
//! **Invariant:** a batch is created only if its sequence number is free, and starts at the cursor of
//! the batch before it. An archiver that loses a race, or a response of the storage, continues from the
//! stored batch. Several archivers can therefore extend the same set.

use anyhow::Result;
use archive::{ChangesRequest, Checkpoint, Frame, Start};

use super::metrics::Metrics;
use super::source::{Received, Response, ServiceError, Source, out_of_order};
use crate::catalog::Set;
use crate::format::container::{self, MAX_BODY_BYTES};
use crate::format::{
    self, BatchHeader, Container, Defect, Manifest, Point, Totals, Writer, layout,
};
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
    /// The time of the newest recoverable point, which includes the head.
    pub(super) end_ms: u64,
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
    checkpoint: Checkpoint,
    has_changes: bool,
    has_operations: bool,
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
        let tail = if let Some(sequence) = set.batch_count().checked_sub(1) {
            let batch = repository.batch(&set.manifest.header, sequence).await?;
            let checkpoint = checkpoint_of(&batch, layout::batch(set.number(), sequence))?;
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
                checkpoint: checkpoint_of(&set.manifest, layout::manifest(set.number()))?,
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
            end_ms: set.end.time_ms,
            batch_written_ms: now_ms,
            head_written_ms: None,
            empty_responses: 0,
        })
    }

    pub(super) const fn batch_count(&self) -> u64 {
        self.tail.next_sequence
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
        let cursor = self.tail.checkpoint.cursor.clone();
        let archived_ms = self.metrics.newest_point_ms().unwrap_or_default().max(self.end_ms);
        let request = ChangesRequest::new(self.manifest.history.clone(), cursor, archived_ms);
        let request = request.with_failure(failure);
        let body = source.post(archive::CHANGES_ROUTE, archive::encode(&request)).await?;
        let mut response = Response::new(body);
        let (start, encoded_start) = response.start().await?;
        if start.history != self.manifest.history || start.service != self.manifest.service {
            return Ok(Polled::OtherCluster(start));
        }
        match read_batch(response, encoded_start.into()).await? {
            Ok(batch) => self.store(source, start, batch, now_ms).await,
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
        let is_cursor_due = batch.checkpoint.cursor != self.tail.checkpoint.cursor
            && now_ms.abs_diff(self.batch_written_ms) >= CURSOR_INTERVAL_MS;
        if !batch.has_changes && !is_cursor_due {
            self.empty_responses = self.empty_responses.saturating_add(1);
            if self.empty_responses <= EAGER_HEADS || self.is_head_due(now_ms) {
                let writer = self.writer(source, &start, now_ms).await;
                self.write_head(&batch.checkpoint, &batch.frames, writer).await?;
            }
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
            let checkpoint = self.tail.checkpoint.clone();
            let frames = [Frame::Start(start), Frame::Checkpoint(checkpoint.clone()), Frame::End];
            let frames: Vec<u8> = frames.iter().flat_map(archive::encode).collect();
            self.write_head(&checkpoint, &frames, writer).await?;
        }
        Ok(if is_full { Polled::Behind } else { Polled::CaughtUp })
    }

    async fn append(&mut self, batch: Batch) -> Result<Creation> {
        let Batch { frames, checkpoint, has_operations, .. } = batch;
        let header = BatchHeader { has_operations, ..self.next_header(&checkpoint) };
        let body_bytes = frames.len() as u64;
        let file_header = header.clone();
        let file = runtime::spawn_blocking("encode_changes", move || {
            container::encode(&file_header, &frames)
        })
        .await?;
        let bytes = file.content.len() as u64;
        let path = layout::batch(self.manifest.set, header.sequence);
        let creation = self.repository.storage().create(&path, file.content).await?;
        if creation == Creation::Created {
            self.metrics.change_bytes.add(bytes);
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

    async fn write_head(
        &mut self,
        checkpoint: &Checkpoint,
        frames: &[u8],
        writer: Writer,
    ) -> Result<()> {
        let now_ms = writer.written_ms;
        let header = BatchHeader { writer: Some(writer), ..self.next_header(checkpoint) };
        // After a failover to a node with a slower clock, the stored head is the better one.
        if header.point.time_ms < self.end_ms {
            return Ok(());
        }
        let content = container::encode(&header, frames).content;
        self.repository.storage().replace(&layout::head(self.manifest.set), content).await?;
        self.end_ms = header.point.time_ms;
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
        }
    }

    fn advance(&mut self, tail: Tail, size: Totals) {
        self.totals.stored_bytes += size.stored_bytes;
        self.totals.body_bytes += size.body_bytes;
        self.end_ms = tail.point.time_ms;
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
        self.advance(Tail::of(&batch.header, batch.checksum, checkpoint_of(&batch, path)?), size);
        Ok(())
    }
}

fn checkpoint_of<H>(file: &Container<H>, path: String) -> Result<Checkpoint, BadFile> {
    format::checkpoint(file).map_err(|defect| BadFile { path, defect })
}

/// Reads the frames after `Start`. The inner error is the reason why the service needs a new base.
async fn read_batch(
    mut response: Response,
    mut frames: Vec<u8>,
) -> Result<Result<Batch, String>, ServiceError> {
    let mut has_changes = false;
    let mut has_operations = false;
    let checkpoint = loop {
        let Received { frame, encoded } = response.next().await?;
        frames.extend_from_slice(&encoded);
        // The margin leaves room for the last frame.
        if frames.len() > MAX_BODY_BYTES - 1024 {
            return Ok(Err("the service sent a batch of changes that is too large".to_owned()));
        }
        match frame {
            Frame::Data(_) => has_changes = true,
            Frame::Operation(_) => has_operations = true,
            Frame::Checkpoint(checkpoint) => break checkpoint,
            Frame::NeedsBase(reason) => return Ok(Err(reason)),
            _ => return Err(out_of_order()),
        }
    };
    frames.extend_from_slice(&response.end().await?);
    Ok(Ok(Batch { frames, checkpoint, has_changes: has_changes || has_operations, has_operations }))
}
