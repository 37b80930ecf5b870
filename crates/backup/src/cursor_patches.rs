//! Stores a large cursor as a [`Patch`] to an earlier one of its set.
//!
//! A broker's cursor has a position for each group, so idle groups would otherwise take space in every batch.

use anyhow::Result;
use archive::{Checkpoint, Frame};
use bytes::Bytes;
use zstd::bulk::{Compressor, Decompressor};

use crate::format::container::MAX_BODY_BYTES;
use crate::format::{self, BatchHeader, Container, Defect, Manifest, Patch, layout};
use crate::repository::{BadFile, Repository};

/// A smaller cursor is always stored whole.
const MIN_CURSOR_BYTES: usize = 4 << 10;
const ZSTD_LEVEL: i32 = 3;

/// Writes or reads the batches of one set, in ascending order.
pub(crate) struct CursorPatches {
    repository: Repository,
    set: u64,
    /// As [`Patch::reference`].
    reference: Option<u64>,
    cursor: Bytes,
    /// The size of the patches that were made from `cursor`.
    patch_bytes: usize,
}

impl CursorPatches {
    /// Also returns the checkpoint of the base.
    pub(crate) fn open(
        repository: &Repository,
        manifest: &Container<Manifest>,
    ) -> Result<(Self, Checkpoint)> {
        let set = manifest.header.set;
        let checkpoint = whole_checkpoint(manifest, layout::manifest(set))?;
        let repository = repository.clone();
        let cursor = checkpoint.cursor.clone();
        Ok((Self { repository, set, reference: None, cursor, patch_bytes: 0 }, checkpoint))
    }

    /// Returns true if a whole cursor in the next batch would save more than it takes.
    pub(crate) fn is_worn(&self) -> bool {
        self.patch_bytes > self.cursor.len()
    }

    /// Replaces the frames from `offset` on with a patch, if that is much smaller.
    pub(crate) fn shorten(&mut self, frames: &mut Vec<u8>, offset: usize) -> Option<Patch> {
        if self.cursor.len() < MIN_CURSOR_BYTES {
            return None;
        }
        let bytes = frames.len() - offset;
        let mut compressor = Compressor::with_dictionary(ZSTD_LEVEL, &self.cursor).ok()?;
        let patch = compressor.compress(&frames[offset..]).ok()?;
        if patch.len() > bytes / 8 {
            return None;
        }
        self.patch_bytes += patch.len();
        frames.truncate(offset);
        frames.extend_from_slice(&archive::encode(&Frame::Data(patch.into())));
        Some(Patch { reference: self.reference, offset, bytes })
    }

    /// Makes a stored batch the reference of later patches, if it has its whole cursor.
    pub(crate) fn observe(&mut self, header: &BatchHeader, checkpoint: &Checkpoint) {
        if header.patch.is_none() {
            self.reference = Some(header.sequence);
            self.cursor = checkpoint.cursor.clone();
            self.patch_bytes = 0;
        }
    }

    /// Returns the frames of a batch or a head, as the service has sent them.
    pub(crate) async fn frames(
        &mut self,
        file: &Container<BatchHeader>,
        path: &str,
    ) -> Result<Vec<u8>> {
        let bad_file = |defect: Defect| BadFile { path: path.to_owned(), defect };
        let body = file.body().map_err(bad_file)?;
        let Some(patch) = file.header.patch else { return Ok(body) };
        if let Some(sequence) = patch.reference
            && patch.reference != self.reference
        {
            let reference_path = layout::batch(self.set, sequence);
            let batch = self.repository.read::<BatchHeader>(&reference_path).await?;
            self.observe(&batch.header, &whole_checkpoint(&batch, reference_path)?);
        }
        let invalid = Defect::Damaged("its cursor does not match the batch that it refers to");
        self.expand(body, patch).ok_or_else(|| bad_file(invalid).into())
    }

    /// Returns the checkpoint of a stored batch, and [observes](Self::observe) it.
    pub(crate) async fn checkpoint(
        &mut self,
        batch: &Container<BatchHeader>,
    ) -> Result<Checkpoint> {
        let path = layout::batch(self.set, batch.header.sequence);
        let frames = self.frames(batch, &path).await?;
        let checkpoint = format::checkpoint(&frames).map_err(|defect| BadFile { path, defect })?;
        self.observe(&batch.header, &checkpoint);
        Ok(checkpoint)
    }

    fn expand(&self, mut body: Vec<u8>, patch: Patch) -> Option<Vec<u8>> {
        let frame = format::frames(body.get(patch.offset..)?).next();
        let Some(Ok(Frame::Data(compressed))) = frame else { return None };
        let mut decompressor = Decompressor::with_dictionary(&self.cursor).ok()?;
        let frames = decompressor.decompress(&compressed, patch.bytes.min(MAX_BODY_BYTES)).ok()?;
        // The checksum of the frame reveals a wrong dictionary.
        format::checkpoint(&frames).ok()?;
        body.truncate(patch.offset);
        body.extend_from_slice(&frames);
        Some(body)
    }
}

fn whole_checkpoint<H>(file: &Container<H>, path: String) -> Result<Checkpoint, BadFile> {
    let checkpoint = file.body().and_then(|body| format::checkpoint(&body));
    checkpoint.map_err(|defect| BadFile { path, defect })
}
