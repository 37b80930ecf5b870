//! Decides whether a cluster may write to an archive.

use archive::Start;

use super::source::ServiceError;
use crate::format::Defect;
use crate::repository::Manifests;

/// The clusters that may continue an archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// The archive's current cluster, or a new one that was restored from the same lineage.
    Related,
    /// Any cluster of the same service.
    Any,
}

/// The relation of a cluster to the newest set of an archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Relation {
    /// The archive has no readable set.
    First,
    Same,
    Restored,
    /// The operator has admitted the cluster.
    Unrelated,
}

/// Returns the relation of the cluster that sent `start`, or fails if it must not write.
pub(crate) fn admit(
    start: &Start,
    manifests: &Manifests,
    admission: Admission,
) -> Result<Relation, ServiceError> {
    let rejected = |text: String| Err(ServiceError::Rejected(text));
    for bad_file in &manifests.unreadable {
        if matches!(bad_file.defect, Defect::Version(_)) {
            return rejected(format!("{bad_file}; upgrade quartet-backup"));
        }
    }
    let known = || manifests.readable.iter().map(|manifest| &manifest.header);
    let Some(newest) = known().next_back() else { return Ok(Relation::First) };
    if start.service != newest.service {
        return rejected(format!(
            "the archive belongs to a {}, but the endpoint is a {}; use one archive per service",
            newest.service.escape_debug(),
            start.service.escape_debug()
        ));
    }
    if start.history == newest.history {
        return Ok(Relation::Same);
    }
    let is_known = |history: &String| {
        known().any(|set| set.history == *history || set.ancestors.contains(history))
    };
    // A cluster that a restored one has replaced may still run. It must not take the archive back.
    let problem = if is_known(&start.history) {
        "which it has replaced"
    } else if start.ancestors.iter().any(is_known) {
        return Ok(Relation::Restored);
    } else {
        "which was not restored from it"
    };
    match admission {
        Admission::Any => Ok(Relation::Unrelated),
        Admission::Related => rejected(format!(
            "the archive belongs to the cluster {:?}, but the endpoint is the cluster {:?}, \
             {problem}; use another archive, or pass --allow-other-cluster",
            newest.history, start.history
        )),
    }
}
