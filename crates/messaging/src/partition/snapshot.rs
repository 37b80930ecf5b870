//! The snapshot of a partition, in the oldest version that can represent its state.

use std::collections::BTreeMap;

use serde::{Serialize, Serializer};

use super::{Extension, Partition, State};
use crate::dedup::Digests;
use crate::ids::SubscriptionId;
use crate::offset_index::keyed::Messages;
use crate::snapshot::{self, EXTENDED, PURGED, SnapshotError, VERSION, WITH_GAPS, WITH_MORE};
use crate::subscription::SubscriptionExtension;

/// The replicated state of a partition. It serializes with a leading version byte.
pub(super) struct PartitionSnapshot {
    pub(super) state: State,
    pub(super) keyed: Option<Messages>,
    pub(super) has_skipped: bool,
    pub(super) extension: Option<Extension>,
}

type SubscriptionExtensions = BTreeMap<SubscriptionId, SubscriptionExtension>;

impl Partition {
    /// A snapshot of this partition in which `state` replaces its own.
    pub(super) fn snapshot_with(&self, state: State) -> PartitionSnapshot {
        PartitionSnapshot {
            state,
            keyed: self.keyed.as_ref().map(|keyed| keyed.messages()),
            has_skipped: self.has_skipped,
            extension: self.extension.clone(),
        }
    }
}

impl Serialize for PartitionSnapshot {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { state, keyed, has_skipped, extension } = self;
        let digests = state.results.digests();
        match (extension, keyed) {
            (Some(extension), _) => {
                let subscriptions = state.subscriptions.iter();
                let subscriptions: BTreeMap<_, _> =
                    subscriptions.map(|(id, subscription)| (id, &subscription.extension)).collect();
                let extended = (EXTENDED, state, keyed, has_skipped, extension, subscriptions);
                match state.spans.purged {
                    Some(prefix) => (PURGED, prefix, extended, digests).serialize(serializer),
                    None => (extended, digests).serialize(serializer),
                }
            }
            (None, _) if *has_skipped => (WITH_GAPS, state, keyed, digests).serialize(serializer),
            (None, Some(keyed)) => (WITH_MORE, state, keyed, digests).serialize(serializer),
            (None, None) => (VERSION, state, digests).serialize(serializer),
        }
    }
}

impl PartitionSnapshot {
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, SnapshotError> {
        let Some(bytes) = bytes.strip_prefix(&[PURGED]) else { return Self::decode_state(bytes) };
        let (prefix, bytes) = postcard::take_from_bytes(bytes)
            .map_err(|source| SnapshotError::Malformed { source })?;
        let mut snapshot = Self::decode_state(bytes)?;
        snapshot.state.spans.purge(prefix);
        Ok(snapshot)
    }

    fn decode_state(bytes: &[u8]) -> Result<Self, SnapshotError> {
        let (mut snapshot, digests) = Self::decode_with_digests(bytes)?;
        snapshot.state.results.restore_digests(digests);
        Ok(snapshot)
    }

    fn decode_with_digests(bytes: &[u8]) -> Result<(Self, Digests), SnapshotError> {
        let extended: Option<(State, _, _, _, SubscriptionExtensions, _)> =
            snapshot::decode_version(EXTENDED, bytes)?;
        if let Some((mut state, keyed, has_skipped, extension, mut subscriptions, digests)) =
            extended
        {
            for (id, subscription) in &mut state.subscriptions {
                subscription.extension = subscriptions.remove(id).unwrap_or_default();
            }
            return Ok((Self { state, keyed, has_skipped, extension: Some(extension) }, digests));
        }
        if let Some((state, keyed, digests)) = snapshot::decode_version(WITH_GAPS, bytes)? {
            return Ok((Self { state, keyed, has_skipped: true, extension: None }, digests));
        }
        let (state, keyed, digests) = match snapshot::decode_version(WITH_MORE, bytes)? {
            Some((state, keyed, digests)) => (state, Some(keyed), digests),
            None => snapshot::decode(bytes).map(|(state, digests)| (state, None, digests))?,
        };
        Ok((Self { state, keyed, has_skipped: false, extension: None }, digests))
    }
}
