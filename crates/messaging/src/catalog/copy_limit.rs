//! The cluster's bandwidth limit for replica copies, which overrides the setting of each broker.
//!
//! Snapshots contain the limit. Backups do not, because it suits the hardware of one cluster.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Catalog, CatalogReply, Changed};
use crate::frame::{self, Decoded, Records};
use crate::ids::Millis;

/// Takes the place of the variant index in an entry, so that no other command decodes from it. It
/// also precedes the limit in a snapshot.
pub(super) const TAG: u8 = 112;

/// The command that sets or removes the limit.
#[derive(Serialize, Deserialize)]
struct SetCopyLimit {
    tag: u8,
    mib_per_second: Option<u64>,
}

impl frame::Command for SetCopyLimit {
    fn since(&self) -> u8 {
        Catalog::COPY_LIMIT_VERSION
    }
}

impl Catalog {
    /// The entry version that introduced the copy limit.
    pub const COPY_LIMIT_VERSION: u8 = 10;

    /// Encodes the log entry that sets the copy limit, or removes it if `mib_per_second` is `None`.
    #[must_use]
    pub fn copy_limit_payload(stamp: Millis, mib_per_second: Option<u64>) -> Bytes {
        frame::encode(stamp, &SetCopyLimit { tag: TAG, mib_per_second }, &Records::default())
    }

    /// Returns the copy limit in MiB/s, or `None` if each broker uses its own setting.
    #[must_use]
    pub fn copy_limit(&self) -> Option<u64> {
        self.copy_limit
    }

    /// Returns `None` if the entry is another command.
    pub(super) fn apply_copy_limit(&mut self, payload: &[u8]) -> Option<CatalogReply> {
        let Ok(Decoded { stamp, command: SetCopyLimit { tag: TAG, mib_per_second }, .. }) =
            frame::decode(payload)
        else {
            return None;
        };
        self.state.now = self.state.now.max(stamp);
        let previous = std::mem::replace(&mut self.copy_limit, mib_per_second);
        Some(Ok(if previous == mib_per_second { Changed::Unchanged } else { Changed::Updated }))
    }
}

#[cfg(test)]
mod tests {
    use super::super::apply::testing::with_brokers;
    use super::*;

    #[test]
    fn limit_survives_snapshot_and_reset_restores_earlier_format() {
        let mut catalog = with_brokers(3);
        let stamp = catalog.now();
        let without_limit = catalog.snapshot()();
        let set = Catalog::copy_limit_payload(stamp, Some(200));
        assert_eq!(catalog.apply(&set), Ok(Changed::Updated));
        assert_eq!(catalog.apply(&set), Ok(Changed::Unchanged));
        let snapshot = catalog.snapshot()();
        assert_eq!(snapshot, [&[10, 0, 0, 0, TAG, 200, 1], &without_limit[..]].concat());
        let mut restored = Catalog::default();
        restored.restore(&snapshot).unwrap();
        assert_eq!(restored.copy_limit(), Some(200));
        assert_eq!(restored, catalog);
        restored.apply(&Catalog::copy_limit_payload(stamp, None)).unwrap();
        assert_eq!(restored.snapshot()(), without_limit);
    }

    #[test]
    fn entry_has_stable_encoding() {
        let payload = Catalog::copy_limit_payload(7, Some(64));
        assert_eq!(payload[..], [10, 7, 0, 0, 0, 0, 0, 0, 0, 112, 1, 64]);
    }
}
