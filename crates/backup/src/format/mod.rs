//! The files of an archive. `docs/design/archive.md` describes the format.

pub(crate) mod container;
pub(crate) mod layout;

use std::collections::BTreeSet;

use archive::lag::Lag;
use archive::{Checkpoint, Frame};
use serde::{Deserialize, Serialize};

pub(crate) use container::{Container, Defect};
use container::{Encoded, FIRST_VERSION, SECOND_VERSION};

/// A place in the history of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Point {
    /// The time up to which all groups are archived.
    pub(crate) time_ms: u64,
    /// Empty if the service has many logs.
    pub(crate) position: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) lag: Option<Lag>,
}

impl Point {
    /// Returns the point of a checkpoint that follows this one. Its time does not go back, because the
    /// promise of an earlier checkpoint stays valid.
    pub(crate) fn advance(&self, checkpoint: &Checkpoint) -> Self {
        Self {
            time_ms: self.time_ms.max(checkpoint.time_ms),
            position: checkpoint.position.clone(),
            lag: checkpoint.lag.clone(),
        }
    }

    /// Returns the time up to which the groups that do not lag are archived.
    pub(crate) fn newest_ms(&self) -> u64 {
        self.lag.as_ref().map_or(0, |lag| lag.newest_ms).max(self.time_ms)
    }

    /// Returns true if the base lacks a group that exists at this point.
    pub(crate) fn has_omitted_group(&self) -> bool {
        self.lag.as_ref().is_some_and(Lag::has_omitted_group)
    }
}

/// The description of a base, whose creation commits a set. The body is the base's checkpoint.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) set: u64,
    pub(crate) service: String,
    pub(crate) history: String,
    pub(crate) ancestors: Vec<String>,
    pub(crate) point: Point,
    /// The start of the base by the archiver's clock, from which it schedules the next base.
    pub(crate) created_ms: u64,
    /// The reason why the base was taken, for operators.
    pub(crate) reason: String,
    /// The frames of the base, in order.
    pub(crate) segments: Vec<Segment>,
    /// Absent in the files of 0.3.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) writer: Option<Writer>,
}

impl Manifest {
    /// Encodes the file. The retention of 0.3.0 must not take a base that omits groups for a complete one.
    pub(crate) fn encode(&self, checkpoint: Checkpoint) -> Encoded {
        let version = if self.point.has_omitted_group() { SECOND_VERSION } else { FIRST_VERSION };
        container::encode_as(version, self, &archive::encode(&Frame::Checkpoint(checkpoint)))
    }

    /// Returns the uploads that have chunks of this base.
    pub(crate) fn uploads(&self) -> BTreeSet<&str> {
        self.segments.iter().map(|segment| segment.upload.as_str()).collect()
    }

    /// Returns the stored size of the base, with the parts that it shares.
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.segments.iter().flat_map(|segment| &segment.chunks).map(|chunk| chunk.bytes).sum()
    }
}

/// Consecutive frames of a base: one reusable part, or anything between such parts.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Segment {
    pub(crate) reusable_part: Option<String>,
    pub(crate) upload: String,
    pub(crate) chunks: Vec<ChunkRef>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ChunkRef {
    pub(crate) number: u64,
    /// The size of the file.
    pub(crate) bytes: u64,
    pub(crate) checksum: u64,
}

/// The header of a chunk, whose body is frames of a base.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ChunkHeader {
    pub(crate) history: String,
}

/// The header of a batch, whose body is one response with changes. The head of a set is a batch
/// without changes, which has the sequence number of the next one.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct BatchHeader {
    pub(crate) history: String,
    /// Counts from 0 in each set.
    pub(crate) sequence: u64,
    /// The checksum of the previous batch, or of the manifest for the first one.
    pub(crate) previous: u64,
    pub(crate) point: Point,
    /// The nearest earlier batch with destructive operations. A search follows these links.
    pub(crate) previous_operations: Option<u64>,
    pub(crate) has_operations: bool,
    /// The size of the batches before this one. Absent in the files of 0.3.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) totals: Option<Totals>,
    /// Only in a head. Absent in the files of 0.3.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) writer: Option<Writer>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) patch: Option<Patch>,
}

/// Describes a last `Data` frame that stands for the checkpoint and the end of a batch. Its content is
/// compressed with an earlier cursor as the zstd dictionary.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Patch {
    /// The batch that has that cursor, or `None` for the manifest.
    pub(crate) reference: Option<u64>,
    /// The start of the frame in the body.
    pub(crate) offset: usize,
    /// The size of the frames that it stands for.
    pub(crate) bytes: usize,
}

impl BatchHeader {
    /// Encodes the file of a batch or a head.
    pub(crate) fn encode(&self, frames: &[u8]) -> Encoded {
        let version = if self.patch.is_some() { SECOND_VERSION } else { FIRST_VERSION };
        container::encode_as(version, self, frames)
    }

    /// Returns the newest batch with destructive operations, up to and including this one.
    pub(crate) fn last_operations(&self) -> Option<u64> {
        if self.has_operations { Some(self.sequence) } else { self.previous_operations }
    }
}

/// The size of consecutive batches.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Totals {
    pub(crate) stored_bytes: u64,
    /// The size before compression.
    pub(crate) body_bytes: u64,
}

/// The archiver that has written a file. Other archivers use it to check whether its cluster still runs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Writer {
    pub(crate) origin: Origin,
    /// The value of `--changes-every`.
    pub(crate) interval_ms: u64,
    /// The time of the write by the archiver's clock.
    pub(crate) written_ms: u64,
}

/// The addresses at which an archiver reaches its cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Origin {
    /// Identifies the machine and the network namespace, in which an address has one meaning.
    pub(crate) machine: String,
    pub(crate) endpoints: Vec<String>,
    /// The ID that the nodes publish at `/livez`. That of a broker is not its history.
    pub(crate) cluster_id: Option<String>,
}

/// The header of a lease, which has no body.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LeaseHeader {
    pub(crate) expires_ms: u64,
    /// The folders from which retention must not delete.
    pub(crate) folders: BTreeSet<String>,
}

/// Decodes the frames of a body, one at a time.
pub(crate) fn frames(mut body: &[u8]) -> impl Iterator<Item = Result<Frame, Defect>> {
    std::iter::from_fn(move || {
        let frame = (!body.is_empty()).then(|| archive::read(&mut body))?;
        Some(frame.map_err(|_| Defect::Damaged("it has an unreadable frame")))
    })
}

/// Returns the checkpoint in the body of a manifest or a batch.
pub(crate) fn checkpoint(body: &[u8]) -> Result<Checkpoint, Defect> {
    for frame in frames(body) {
        if let Frame::Checkpoint(checkpoint) = frame? {
            return Ok(checkpoint);
        }
    }
    Err(Defect::Damaged("it has no checkpoint"))
}
