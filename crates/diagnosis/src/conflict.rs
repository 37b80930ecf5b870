//! Recognizes reports of conflicting clusters and duplicate node names.

use client::etcd::RejectionKind;

/// Classifies a reason that a node or the gateway has reported.
pub(crate) fn conflict_kind(reason: &str) -> Option<RejectionKind> {
    let kinds = [RejectionKind::ConflictingCluster, RejectionKind::DuplicateName];
    kinds.into_iter().find(|kind| reason.contains(kind.title()))
}
