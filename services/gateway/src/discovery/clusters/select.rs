//! Chooses the cluster that an upstream serves.
//!
//! Endpoints are considered in order of [`Priority`], and each is accepted unless it conflicts with
//! one that was accepted before. Health plays no part: an outage must not switch clusters.

use std::cmp::Reverse;

use api::gateway::EndpointSource;
use client::etcd::{ClusterIdentity, ClusterRecord};

use super::probe::Observation;
use crate::upstream::{EndpointKey, EndpointMetadata};

/// An endpoint and the cluster that it is believed to belong to.
#[derive(Clone, Debug)]
pub(super) struct Candidate {
    key: EndpointKey,
    is_static: bool,
    /// Position in the configuration.
    position: usize,
    identity: ClusterIdentity,
    /// The endpoint has a cluster id, or is known not to publish one.
    is_identified: bool,
}

impl Candidate {
    /// A probed identity overrides the registered one, which may have been written by hand.
    pub(super) fn new(
        key: &EndpointKey,
        metadata: &EndpointMetadata,
        observed: Option<&Observation>,
    ) -> Self {
        let probed = observed.and_then(|observation| observation.identity.as_ref());
        let identity = match probed {
            Some(probed) if probed.id().is_some() => probed,
            Some(probed) if probed.is_published() && metadata.identity.id().is_none() => probed,
            _ => &metadata.identity,
        };
        Self {
            key: key.clone(),
            is_static: metadata.source == EndpointSource::Static,
            position: metadata.position,
            is_identified: identity.id().is_some()
                || (probed.is_some() && !identity.is_published()),
            identity: identity.clone(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    ConfiguredAndRecorded,
    /// Served until now, and either configured or recorded.
    Established,
    Configured,
    /// The coordinator's record, which holds the upstream even if the cluster has no endpoint.
    Recorded,
    PreviouslyServed,
    Other,
}

/// The reason why an endpoint receives no traffic.
#[derive(Debug)]
pub(super) enum Exclusion {
    /// The endpoint's cluster conflicts with the one that is served.
    Conflict { own: Box<ClusterIdentity>, served: Box<ClusterIdentity> },
    /// The endpoint's cluster is unknown, so it might differ from the one that is served.
    Unidentified,
}

#[derive(Debug, Default)]
pub(super) struct Selection {
    pub(super) served: Vec<ClusterIdentity>,
    pub(super) excluded: Vec<(EndpointKey, Exclusion)>,
}

/// `previous` is [`Selection::served`] of the last call. Among endpoints of equal priority, the
/// larger cluster wins, and then the earlier configuration entry or the older registration.
pub(super) fn select(
    candidates: &[Candidate],
    record: &ClusterRecord,
    previous: &[ClusterIdentity],
) -> Selection {
    let priority = |candidate: &Candidate| {
        let was_served = previous.iter().any(|served| served.is_same_cluster(&candidate.identity));
        match (candidate.is_static, record.contains(&candidate.identity), was_served) {
            (true, true, _) => Priority::ConfiguredAndRecorded,
            (true, _, true) | (_, true, true) => Priority::Established,
            (true, false, false) => Priority::Configured,
            (false, true, false) => Priority::Recorded,
            (false, false, true) => Priority::PreviouslyServed,
            (false, false, false) => Priority::Other,
        }
    };
    let size = |candidate: &Candidate| {
        candidates
            .iter()
            .filter(|other| other.identity.is_same_cluster(&candidate.identity))
            .count()
    };
    let (mut identified, unidentified): (Vec<_>, Vec<_>) =
        candidates.iter().partition(|candidate| candidate.is_identified);
    identified.sort_by_cached_key(|candidate| {
        (
            priority(candidate),
            Reverse(size(candidate)),
            candidate.key.incarnation,
            candidate.position,
        )
    });
    // The candidates that outrank the coordinator's record choose first. The record then claims the
    // upstream, even for a cluster without endpoints, and the other candidates must agree with both.
    let preferred =
        identified.partition_point(|candidate| priority(candidate) < Priority::Recorded);
    let mut selection = Selection::default();
    for candidate in &identified[..preferred] {
        selection.consider(candidate);
    }
    for recorded in record.identities() {
        if selection.conflict(recorded).is_none() {
            selection.served.push(recorded.clone());
        }
    }
    for candidate in identified[preferred..].iter().chain(&unidentified) {
        selection.consider(candidate);
    }
    selection
}

impl Selection {
    fn consider(&mut self, candidate: &Candidate) {
        let identity = &candidate.identity;
        let is_comparable = |served: &ClusterIdentity| {
            served.id().is_some()
                && identity.group().is_none_or(|group| served.group() == Some(group))
        };
        let exclusion = match self.conflict(identity) {
            Some(served) => {
                Exclusion::Conflict { own: identity.clone().into(), served: served.clone().into() }
            }
            None if !candidate.is_identified && self.served.iter().any(is_comparable) => {
                Exclusion::Unidentified
            }
            None => {
                self.served.push(identity.clone());
                return;
            }
        };
        self.excluded.push((candidate.key.clone(), exclusion));
    }

    fn conflict(&self, identity: &ClusterIdentity) -> Option<&ClusterIdentity> {
        self.served.iter().find(|served| served.conflicts_with(identity))
    }
}
