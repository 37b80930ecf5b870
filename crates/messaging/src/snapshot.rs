//! Snapshot encoding: a version byte followed by the replicated state.

use serde::Serialize;
use serde::de::DeserializeOwned;

/// The base snapshot version.
pub(crate) const VERSION: u8 = 4;
/// The base state followed by compaction data. It is written only if there is such data, so older
/// releases can read all other snapshots.
pub(crate) const WITH_COMPACTION: u8 = VERSION + 1;
/// A partition or stream group that has applied a [`SkipIds`](crate::skip::SkipIds). Earlier
/// releases would take its offsets for contiguous.
pub(crate) const WITH_GAPS: u8 = 6;
/// A queue or partition that has applied an [`ExtensionCommand`](crate::extension::ExtensionCommand).
pub(crate) const EXTENDED: u8 = 7;
/// A partition whose oldest span is partly purged: the purged prefix, then an [`EXTENDED`] snapshot.
pub(crate) const PURGED: u8 = 8;
/// A catalog with state for Kafka clients: that state, then a snapshot of an earlier version.
pub(crate) const WITH_KAFKA: u8 = 9;
/// A group with [request results](crate::request_results): those, then the storage limits and
/// the copy limit of a catalog that has them, then a snapshot of an earlier version.
pub(crate) const WITH_REQUESTS: u8 = 10;
/// Follows the request results of a partition that has relocated a span, and precedes a snapshot of an
/// earlier version. Earlier releases would expect every log entry from the oldest message on.
pub(crate) const RELOCATED: u8 = WITH_REQUESTS;
/// A partition that has applied an entry of version 11: its request results if it has any, then the state
/// of that version, then a snapshot of an earlier version.
pub(crate) const WITH_LOG_STATE: u8 = 11;
/// A partition with a retention bound. The bound directly precedes the [`WITH_LOG_STATE`] section.
pub(crate) const WITH_RETENTION_BOUND: u8 = 14;
/// A catalog or queue that has applied an entry of version 12: the state of that version, then a
/// snapshot of an earlier version.
pub(crate) const WITH_ROUTING: u8 = 12;
/// A catalog with captures: those, then a snapshot of an earlier version.
pub(crate) const WITH_CAPTURES: u8 = 13;
/// A queue with dead letters in its outbox. The section precedes the queue's options.
pub(crate) const WITH_OUTBOX: u8 = 14;
/// A queue or partition with a [source window](crate::source_window), which precedes its other state.
pub(crate) const WITH_SOURCES: u8 = 15;
/// A catalog with drains that reduce replicas, or with topics that have gained partitions.
pub(crate) const WITH_GROWTH: u8 = 15;

pub(crate) fn encode(version: u8, state: &impl Serialize) -> Vec<u8> {
    postcard::to_extend(state, vec![version]).expect("encoding state into a Vec cannot fail")
}

/// Appends `tag` and then `content` to a snapshot.
pub(crate) fn append_section(snapshot: &mut Vec<u8>, tag: u8, content: &impl Serialize) {
    snapshot.push(tag);
    *snapshot = postcard::to_extend(content, std::mem::take(snapshot))
        .expect("encoding state into a Vec cannot fail");
}

/// Decodes the section at the start of `snapshot` and advances past it. Returns `None` if the
/// snapshot does not start with `tag`.
pub(crate) fn take_section<S: DeserializeOwned>(
    snapshot: &mut &[u8],
    tag: u8,
) -> Result<Option<S>, SnapshotError> {
    let Some(bytes) = snapshot.strip_prefix(&[tag]) else { return Ok(None) };
    let (content, rest) =
        postcard::take_from_bytes(bytes).map_err(|source| SnapshotError::Malformed { source })?;
    *snapshot = rest;
    Ok(Some(content))
}

/// Decodes a snapshot of exactly `version`, or returns `None` if it has another.
pub(crate) fn decode_version<S: DeserializeOwned>(
    version: u8,
    snapshot: &[u8],
) -> Result<Option<S>, SnapshotError> {
    let Some(state) = snapshot.strip_prefix(&[version]) else { return Ok(None) };
    postcard::from_bytes(state).map(Some).map_err(|source| SnapshotError::Malformed { source })
}

/// Decodes a snapshot of the base version, and rejects any other.
pub(crate) fn decode<S: DeserializeOwned>(snapshot: &[u8]) -> Result<S, SnapshotError> {
    let &version = snapshot.first().ok_or(SnapshotError::Empty)?;
    decode_version(VERSION, snapshot)?.ok_or(SnapshotError::Version { version })
}

/// A snapshot cannot be restored.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The snapshot version is not supported.
    #[error(
        "unsupported snapshot version {version}: this release reads versions {VERSION} to \
         {WITH_SOURCES}; run the release that wrote the data directory"
    )]
    Version {
        /// The version of the snapshot.
        version: u8,
    },
    /// The snapshot is empty.
    #[error("the snapshot is empty")]
    Empty,
    /// The content does not match its version.
    #[error("cannot decode the snapshot")]
    Malformed {
        /// The cause.
        #[source]
        source: postcard::Error,
    },
}
