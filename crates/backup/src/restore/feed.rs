//! Writes the frames of a set as the input of a service's `restore`, and checks each file first.

use std::collections::VecDeque;

use anyhow::Result;
use archive::partial::ReplayPlan;
use archive::{Frame, Target};
use serde::de::DeserializeOwned;
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio_util::task::AbortOnDropHandle;

use super::selection::compare;
use crate::catalog::Set;
use crate::cursor_patches::CursorPatches;
use crate::format::{BatchHeader, ChunkHeader, Container, Defect, Point, Segment, layout};
use crate::progress::Progress;
use crate::repository::{BadFile, Repository, check_history};

/// The limits of the files that are read ahead. Many small batches hide the latency of S3.
const MAX_PREFETCH_BYTES: u64 = 16 << 20;
const MAX_PREFETCH_FILES: usize = 32;

/// The reader of the output has gone away.
#[derive(Debug, thiserror::Error)]
#[error("the service's program has stopped reading")]
pub(super) struct OutputClosed(#[source] std::io::Error);

pub(crate) struct Feed<'a, W> {
    pub(crate) repository: &'a Repository,
    pub(crate) set: &'a Set,
    pub(crate) output: W,
    pub(crate) progress: &'a mut Progress,
}

impl<W: AsyncWrite + Unpin> Feed<'_, W> {
    /// Writes the whole input. After a failure it lacks its last frame, so the service rejects it.
    /// With a plan, it does not read the reusable parts that the service does not need.
    pub(crate) async fn write_all(
        mut self,
        target: &Target,
        plan: Option<&ReplayPlan>,
    ) -> Result<()> {
        let mut segments = self.set.manifest.header.segments.clone();
        if let Some(plan) = plan {
            let is_needed = |name: &str| {
                plan.part_prefixes.iter().any(|prefix| name.starts_with(prefix.as_str()))
            };
            segments.retain(|segment| segment.reusable_part.as_deref().is_none_or(is_needed));
        }
        self.write_segments(&segments).await?;
        self.write_changes(target).await?;
        self.write(&archive::encode(&Frame::End)).await
    }

    pub(crate) async fn write_segments(&mut self, segments: &[Segment]) -> Result<()> {
        let chunks = || {
            segments.iter().flat_map(|segment| {
                let chunks = segment.chunks.iter();
                chunks.map(move |chunk| (layout::chunk(&segment.upload, chunk.number), chunk))
            })
        };
        let files = chunks().map(|(path, chunk)| StoredFile { path, bytes: chunk.bytes });
        let mut prefetch = Prefetch::<ChunkHeader, _>::new(self.repository, files);
        for (path, chunk) in chunks() {
            let file = prefetch.next().await?;
            check_history(&path, self.set.history(), &file.header.history)?;
            if file.checksum != chunk.checksum {
                let defect = Defect::Damaged("it is not the file that its manifest names");
                return Err(BadFile { path, defect }.into());
            }
            self.write_body(&file, path).await?;
        }
        Ok(())
    }

    /// Writes batches until one has reached the target.
    pub(crate) async fn write_changes(&mut self, target: &Target) -> Result<()> {
        let set = self.set;
        let path_of = |sequence| layout::batch(set.number(), sequence);
        let files = (0..).zip(&set.batch_sizes);
        let files = files.map(|(sequence, &bytes)| StoredFile { path: path_of(sequence), bytes });
        let mut prefetch = Prefetch::<BatchHeader, _>::new(self.repository, files);
        let (mut patches, _) = CursorPatches::open(self.repository, &set.manifest)?;
        let mut previous = set.manifest.checksum;
        for sequence in 0..set.batch_count() {
            let path = path_of(sequence);
            let batch = prefetch.next().await?;
            check_history(&path, set.history(), &batch.header.history)?;
            if batch.header.sequence != sequence || batch.header.previous != previous {
                return Err(BadFile { path, defect: Defect::Misplaced }.into());
            }
            previous = batch.checksum;
            let frames = patches.frames(&batch, &path).await?;
            self.write(&frames).await?;
            self.progress.advance(batch.stored_bytes);
            if completes(&batch.header.point, target) {
                return Ok(());
            }
        }
        let Some(head) = &set.head else { return Ok(()) };
        let frames = patches.frames(head, &layout::head(set.number())).await?;
        self.write(&frames).await
    }

    async fn write_body<H>(&mut self, file: &Container<H>, path: String) -> Result<()> {
        self.write(&file.body().map_err(|defect| BadFile { path, defect })?).await?;
        self.progress.advance(file.stored_bytes);
        Ok(())
    }

    async fn write(&mut self, frames: &[u8]) -> Result<()> {
        Ok(self.output.write_all(frames).await.map_err(OutputClosed)?)
    }
}

/// Returns true if no later batch has a write that the target includes.
fn completes(point: &Point, target: &Target) -> bool {
    match compare(point, target) {
        // Several writes can share a position, such as the leases of one revision.
        Some(order) if target.position().is_some() => order.is_gt(),
        Some(order) => order.is_ge(),
        None => false,
    }
}

struct StoredFile {
    path: String,
    bytes: u64,
}

/// Reads files concurrently, and returns them in order.
struct Prefetch<'a, H, I> {
    repository: &'a Repository,
    remaining: I,
    pending: VecDeque<PendingRead<H>>,
}

struct PendingRead<H> {
    bytes: u64,
    read: AbortOnDropHandle<Result<Container<H>>>,
}

impl<'a, H, I> Prefetch<'a, H, I>
where
    H: DeserializeOwned + Send + 'static,
    I: Iterator<Item = StoredFile>,
{
    const fn new(repository: &'a Repository, files: I) -> Self {
        Self { repository, remaining: files, pending: VecDeque::new() }
    }

    /// Returns the next file. The caller calls it once for each file.
    #[expect(clippy::disallowed_methods, reason = "the tasks end with the prefetch")]
    async fn next(&mut self) -> Result<Container<H>> {
        while !self.is_full()
            && let Some(StoredFile { path, bytes }) = self.remaining.next()
        {
            let repository = self.repository.clone();
            let read = tokio::spawn(async move { repository.read(&path).await });
            self.pending.push_back(PendingRead { bytes, read: AbortOnDropHandle::new(read) });
        }
        self.pending.pop_front().expect("a file remains").read.await?
    }

    fn is_full(&self) -> bool {
        let bytes: u64 = self.pending.iter().map(|file| file.bytes).sum();
        bytes >= MAX_PREFETCH_BYTES || self.pending.len() >= MAX_PREFETCH_FILES
    }
}
