//! The value of the key `m`: the applied position, the digest and the size of the live records.
//!
//! Each release has appended a part, and ignores the parts that follow those it knows.

use fjall::{Keyspace, Readable as _};
use replication::digest::{Digest, Sum};
use serde::{Deserialize, Serialize};

use super::encode;
use crate::store::engine::key_counts::{KeyCounts, stored_bytes};
use crate::store::engine::{Applied, Batch, Footprint, Result};

pub(super) const META: &[u8] = b"m";
const DIGEST_PART: u8 = b'd';

#[derive(Clone)]
pub(super) struct Metadata {
    pub(super) applied: Applied,
    pub(super) digest: Digest,
    pub(super) live: LiveSize,
    /// The change of the counts since the database was opened. It is not stored.
    pub(super) counts_since_open: KeyCounts,
}

/// The uncompressed size of the live records and their expiry index.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct LiveSize {
    pub(super) bytes: i64,
    /// False if `bytes` lacks the records that an earlier release has written.
    pub(super) is_complete: bool,
}

impl Metadata {
    pub(super) fn empty(group: &str) -> Self {
        let live = LiveSize { bytes: 0, is_complete: true };
        Self {
            applied: Applied::empty(group),
            digest: Digest::default(),
            live,
            counts_since_open: KeyCounts::default(),
        }
    }

    /// Returns `None` for a store that was never written.
    pub(super) fn read(snapshot: &fjall::Snapshot, keyspace: &Keyspace) -> Result<Option<Self>> {
        let Some(bytes) = snapshot.get(keyspace, META)? else { return Ok(None) };
        let (applied, rest) = postcard::take_from_bytes(&bytes)?;
        let (root, rest) = match rest {
            [] => (sum_of_parts(snapshot, keyspace)?, rest),
            rest => postcard::take_from_bytes(rest)?,
        };
        let live = match rest {
            [] => LiveSize::default(),
            rest => postcard::from_bytes(rest)?,
        };
        Ok(Some(Self {
            applied,
            digest: Digest::from_root(root),
            live,
            counts_since_open: KeyCounts::default(),
        }))
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        encode(&(&self.applied, self.digest.root(), self.live))
    }

    /// Accounts for a record whose key was absent.
    pub(super) fn add(&mut self, key: &[u8], footprint: Footprint) {
        self.digest.change(Sum::default(), footprint.sum);
        self.live.bytes += stored_bytes(key, footprint);
        self.counts_since_open.replace(key, None, Some(footprint));
    }

    /// Accounts for the sizes in a batch, whose creation has already updated the digest.
    pub(super) fn record(&mut self, batch: &Batch<'_>) {
        self.live.record(batch);
        self.counts_since_open.record(batch);
    }
}

impl LiveSize {
    fn record(&mut self, batch: &Batch<'_>) {
        for (key, change) in &batch.changes {
            self.bytes -= change.old.map_or(0, |old| stored_bytes(key, old));
            self.bytes += change.new.map_or(0, |(_, new)| stored_bytes(key, new));
        }
    }

    pub(super) fn known_bytes(self) -> Option<u64> {
        self.is_complete.then(|| self.bytes.max(0).cast_unsigned())
    }
}

/// Reads the digest in its legacy format.
fn sum_of_parts(snapshot: &fjall::Snapshot, keyspace: &Keyspace) -> Result<Sum> {
    let mut root = Sum::default();
    for guard in snapshot.prefix(keyspace, [DIGEST_PART]) {
        let (_, part) = guard.into_inner()?;
        let part = (*part).try_into().map_err(|_| postcard::Error::DeserializeBadEncoding)?;
        root = root.plus(Sum(u128::from_le_bytes(part)));
    }
    Ok(root)
}
