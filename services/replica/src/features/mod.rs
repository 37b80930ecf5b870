//! Feature negotiation between the releases of a group during a rolling upgrade.
//!
//! Releases before 0.3.0 accept the element records of large collections and streams, but leave them
//! out of snapshots and backups. The [`FeatureGate`] therefore lets a primary log such records only
//! while no other node is known to run such a release. The first record sets the [`ElementMarker`] on
//! every node that receives it, and ends the possibility of a rollback.
//!
//! The gate decides only when a group starts to use the records. Safety depends on the marker alone:
//!
//! **Invariant:** a node whose marker is set sends nothing to a node that lacks the feature.

mod gate;
mod marker;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub(crate) use gate::FeatureGate;
pub(crate) use marker::ElementMarker;

/// The set of peer messages and stored formats that a release supports. Each level includes the lower
/// ones. Nodes exchange it, and the manifest stores it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct FeatureLevel(u32);

impl FeatureLevel {
    /// Releases up to 0.2.0, which announce no level.
    pub(crate) const RELEASE_0_2: Self = Self(1);
    /// Adds the element records of large collections and streams.
    pub(crate) const RELEASE_0_3: Self = Self(2);
    /// Adds writes that [span log entries](crate::log::parts), [edits](crate::log::edits) of pages, and
    /// the member list in the log.
    const PARTS: Self = Self(3);
    pub(crate) const CURRENT: Self = Self::PARTS;

    pub(crate) fn supports_parts(self) -> bool {
        self >= Self::PARTS
    }

    pub(crate) fn supports_member_list(self) -> bool {
        self >= Self::PARTS
    }

    pub(crate) fn supports_elements(self) -> bool {
        self >= Self::RELEASE_0_3
    }
}

impl Default for FeatureLevel {
    fn default() -> Self {
        Self::RELEASE_0_2
    }
}

/// The last known level of other members, by name.
pub(crate) type MemberLevels = BTreeMap<String, FeatureLevel>;
