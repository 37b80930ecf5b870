//! Snapshots: a version and the replicated state.

use serde::Serialize;
use serde::de::DeserializeOwned;

/// The version of snapshots that this code writes and reads.
pub(crate) const VERSION: u8 = 4;
/// The same, and behind the state is what only some have. Programs that know nothing of it refuse
/// the snapshot; without it they read it as ever.
pub(crate) const WITH_MORE: u8 = VERSION + 1;
/// A partition or stream group that has applied a [`SkipIds`](crate::skip::SkipIds). Earlier
/// releases would take its offsets for contiguous.
pub(crate) const WITH_GAPS: u8 = 6;
/// A queue or partition that has applied an [`ExtensionCommand`](crate::extension::ExtensionCommand).
pub(crate) const EXTENDED: u8 = 7;

pub(crate) fn encode(state: &impl Serialize) -> Vec<u8> {
    postcard::to_extend(state, vec![VERSION]).expect("encoding state into a Vec cannot fail")
}

pub(crate) fn encode_with(state: &impl Serialize, more: Option<&impl Serialize>) -> Vec<u8> {
    let mut snapshot = encode(state);
    if let Some(more) = more {
        snapshot[0] = WITH_MORE;
        snapshot =
            postcard::to_extend(more, snapshot).expect("encoding state into a Vec cannot fail");
    }
    snapshot
}

pub(crate) fn encode_with_gaps(state: &impl Serialize) -> Vec<u8> {
    postcard::to_extend(state, vec![WITH_GAPS]).expect("encoding state into a Vec cannot fail")
}

/// Returns `None` if the snapshot has another version than [`WITH_GAPS`].
pub(crate) fn decode_with_gaps<S: DeserializeOwned>(
    snapshot: &[u8],
) -> Result<Option<S>, SnapshotError> {
    let Some((&WITH_GAPS, state)) = snapshot.split_first() else { return Ok(None) };
    postcard::from_bytes(state).map(Some).map_err(|source| SnapshotError::Malformed { source })
}

pub(crate) fn encode_extended(state: &impl Serialize) -> Vec<u8> {
    postcard::to_extend(state, vec![EXTENDED]).expect("encoding state into a Vec cannot fail")
}

/// Returns `None` if the snapshot has another version than [`EXTENDED`].
pub(crate) fn decode_extended<S: DeserializeOwned>(
    snapshot: &[u8],
) -> Result<Option<S>, SnapshotError> {
    let Some((&EXTENDED, state)) = snapshot.split_first() else { return Ok(None) };
    postcard::from_bytes(state).map(Some).map_err(|source| SnapshotError::Malformed { source })
}

pub(crate) fn decode_with<S, M>(snapshot: &[u8]) -> Result<(S, Option<M>), SnapshotError>
where
    S: DeserializeOwned,
    M: DeserializeOwned,
{
    let Some((&WITH_MORE, rest)) = snapshot.split_first() else {
        return Ok((decode(snapshot)?, None));
    };
    let both = postcard::from_bytes(rest).map_err(|source| SnapshotError::Malformed { source });
    both.map(|(state, more)| (state, Some(more)))
}

pub(crate) fn decode<S: DeserializeOwned>(snapshot: &[u8]) -> Result<S, SnapshotError> {
    match snapshot.split_first() {
        Some((&VERSION, state)) => {
            postcard::from_bytes(state).map_err(|source| SnapshotError::Malformed { source })
        }
        Some((&version, _)) => Err(SnapshotError::Version { version }),
        None => Err(SnapshotError::Empty),
    }
}

/// A snapshot that cannot be taken over.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// Written by another version.
    #[error(
        "unsupported snapshot version {version}: this release reads versions {VERSION} to \
         {EXTENDED}; run the release that wrote the data directory"
    )]
    Version {
        /// As written.
        version: u8,
    },
    /// No bytes at all.
    #[error("the snapshot is empty")]
    Empty,
    /// Not what the version says.
    #[error("cannot decode the snapshot")]
    Malformed {
        /// Why not.
        #[source]
        source: postcard::Error,
    },
}
