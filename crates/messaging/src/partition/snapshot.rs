//! The snapshot of a partition, in the oldest version that can represent its state.
//!
//! | Version | Fields after the version byte | Written for a partition if |
//! | --- | --- | --- |
//! | [`EXTENDED`] | state, compaction index, `has_skipped`, extensions | it is upgraded |
//! | [`WITH_GAPS`] | state, optional compaction index | it has skipped offsets |
//! | [`WITH_COMPACTION`] | state, compaction index | it is compacted |
//! | [`VERSION`] | state | none of these holds |
//!
//! The [`Digests`] follow in every version. A [`WITH_RETENTION_BOUND`] section, a [`WITH_LOG_STATE`] section,
//! a [`RELOCATED`] marker and a [`PURGED`] section may come first, in this order.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize, Serializer};

use super::{Extension, LogState, Partition, State};
use crate::dedup::Digests;
use crate::ids::SubscriptionId;
use crate::offset_index::keyed::Messages;
use crate::snapshot::{
    self, EXTENDED, PURGED, RELOCATED, SnapshotError, VERSION, WITH_COMPACTION, WITH_GAPS,
    WITH_LOG_STATE, WITH_RETENTION_BOUND,
};
use crate::sparse::{DeadBytes, trailer};
use crate::subscription::SubscriptionExtension;

/// The replicated state of a partition. It serializes with a leading version byte.
pub(super) struct PartitionSnapshot {
    pub(super) state: State,
    pub(super) keyed: Option<Messages>,
    pub(super) has_skipped: bool,
    pub(super) extension: Option<Extension>,
    pub(super) log: Option<Box<LogState>>,
}

type SubscriptionExtensions = BTreeMap<SubscriptionId, SubscriptionExtension>;

/// The dead bytes of a partition, as the end of its snapshot stores them.
#[derive(Serialize, Deserialize)]
pub(super) struct Trailer {
    published: DeadBytes,
    /// Lists the subscriptions that have redriven messages.
    redriven: BTreeMap<SubscriptionId, DeadBytes>,
}

/// Serializes a snapshot without the section of version 11.
struct WithoutLogState<'a>(&'a PartitionSnapshot);

/// Serializes a snapshot without the marker of a relocation.
struct Unmarked<'a>(&'a PartitionSnapshot);

impl Partition {
    /// Sets the dead bytes after a restore, or estimates them if the snapshot has no trailer.
    pub(super) fn restore_dead_bytes(&mut self, trailer: Option<Trailer>) {
        let (published, mut redriven) = match trailer {
            Some(trailer) => (Some(trailer.published), trailer.redriven),
            None => (None, BTreeMap::new()),
        };
        let spans = &mut self.state.spans;
        match &mut self.keyed {
            Some(keyed) => keyed.restore_dead_bytes(published),
            None => spans.dead_bytes = published.unwrap_or_else(|| spans.estimate_dead_bytes()),
        }
        for (id, subscription) in &mut self.state.subscriptions {
            subscription.extension.restore_sizes(redriven.remove(id));
        }
    }

    /// A snapshot of this partition in which `state` replaces its own.
    pub(super) fn snapshot_with(&self, state: State) -> PartitionSnapshot {
        PartitionSnapshot {
            state,
            keyed: self.keyed.as_ref().map(|keyed| keyed.messages()),
            has_skipped: self.has_skipped,
            extension: self.extension.clone(),
            log: self.log.clone(),
        }
    }
}

impl Serialize for PartitionSnapshot {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.log {
            Some(log) => {
                let section = (log, &self.state.spans.cleaning);
                let rest = (WITH_LOG_STATE, section, WithoutLogState(self));
                match log.retention_bound {
                    Some(bound) => (WITH_RETENTION_BOUND, bound, rest).serialize(serializer),
                    None => rest.serialize(serializer),
                }
            }
            None => WithoutLogState(self).serialize(serializer),
        }
    }
}

impl Serialize for WithoutLogState<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self(snapshot) = self;
        if snapshot.state.spans.has_relocated {
            return (RELOCATED, Unmarked(snapshot)).serialize(serializer);
        }
        Unmarked(snapshot).serialize(serializer)
    }
}

impl Serialize for Unmarked<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let PartitionSnapshot { state, keyed, has_skipped, extension, log: _ } = self.0;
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
            (None, Some(keyed)) => (WITH_COMPACTION, state, keyed, digests).serialize(serializer),
            (None, None) => (VERSION, state, digests).serialize(serializer),
        }
    }
}

impl PartitionSnapshot {
    /// Encodes the end of the snapshot, which a partition without messages does not need.
    pub(super) fn trailer(&self) -> Vec<u8> {
        let mut redriven = BTreeMap::new();
        for (id, subscription) in &self.state.subscriptions {
            if !subscription.redriven().is_empty() {
                redriven.insert(*id, subscription.extension.dead_bytes.clone());
            }
        }
        let (published, is_empty) = match &self.keyed {
            Some(keyed) => (keyed.dead_bytes.clone(), keyed.is_empty()),
            None => (self.state.spans.dead_bytes.clone(), self.state.spans.is_empty()),
        };
        if is_empty && redriven.is_empty() {
            return Vec::new();
        }
        trailer::encode(&Trailer { published, redriven })
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Result<Self, SnapshotError> {
        let retention_bound = snapshot::take_section(&mut bytes, WITH_RETENTION_BOUND)?;
        let section = snapshot::take_section(&mut bytes, WITH_LOG_STATE)?;
        let unmarked = bytes.strip_prefix(&[RELOCATED]);
        let mut snapshot = Self::decode_unmarked(unmarked.unwrap_or(bytes))?;
        snapshot.state.spans.has_relocated = unmarked.is_some();
        if let Some((log, cleaning)) = section {
            let mut log: Box<LogState> = log;
            log.retention_bound = retention_bound;
            snapshot.log = Some(log);
            snapshot.state.spans.cleaning = cleaning;
        }
        Ok(snapshot)
    }

    fn decode_unmarked(mut bytes: &[u8]) -> Result<Self, SnapshotError> {
        let purged_prefix = snapshot::take_section(&mut bytes, PURGED)?;
        let (mut snapshot, digests) = Self::decode_with_digests(bytes)?;
        snapshot.state.results.restore_digests(digests);
        if let Some(prefix) = purged_prefix {
            snapshot.state.spans.purge(prefix);
        }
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
            let extension = Some(extension);
            return Ok((Self { state, keyed, has_skipped, extension, log: None }, digests));
        }
        if let Some((state, keyed, digests)) = snapshot::decode_version(WITH_GAPS, bytes)? {
            return Ok((
                Self { state, keyed, has_skipped: true, extension: None, log: None },
                digests,
            ));
        }
        let (state, keyed, digests) = match snapshot::decode_version(WITH_COMPACTION, bytes)? {
            Some((state, keyed, digests)) => (state, Some(keyed), digests),
            None => snapshot::decode(bytes).map(|(state, digests)| (state, None, digests))?,
        };
        Ok((Self { state, keyed, has_skipped: false, extension: None, log: None }, digests))
    }
}
