//! Rebuilds a corrupt replica as a learner.
//!
//! The corruption may have destroyed the node's votes and acknowledged entries. As a voter, it
//! could then vote twice in a term or elect a candidate that lacks a committed entry. It therefore
//! first requests its own demotion ([`Change::Renew`](consensus::Change::Renew)). That takes a
//! majority without it, so no committed entry depends on it afterwards. It then deletes its data,
//! catches up from the leader, and is promoted again.

use std::collections::BTreeSet;
use std::error::Error;

use consensus::{GroupId, Index, Term};
use tokio::time::Duration;

use crate::data_dir::ACCEPT_DATA_LOSS;
use crate::error::StartError;
use crate::groups::Groups;
use crate::membership::{MemberError, MemberRequest, MembershipRpc};

/// Delay between two rounds of requests.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Time that a member has to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// Waits until one of `peers` has demoted this node, then deletes the local replica. `on_wait` is
/// called whenever the reason for the delay changes.
pub(crate) async fn rebuild(
    groups: &Groups,
    group: GroupId,
    corruption: &StartError,
    peers: &BTreeSet<String>,
    mut on_wait: impl FnMut(&str),
) -> Result<(), StartError> {
    let corruption = error_chain(corruption);
    tracing::error!(%group, error = corruption, "replica is corrupt; rebuilding it from other members");
    let wait = format!("other members to rebuild this replica from: {corruption}");
    on_wait(&wait);
    let mut reported = String::new();
    let (term, index) = loop {
        match request_demotion(groups, group, peers).await {
            Ok(position) => break position,
            Err(DemotionError::Permanent(source)) => {
                return Err(StartError::Refused { group, source });
            }
            Err(DemotionError::Transient(reasons)) if reported == reasons => {}
            Err(DemotionError::Transient(reasons)) => {
                on_wait(&format!(
                    "{wait}: {reasons}. If a majority is corrupt, create the file \
                     {ACCEPT_DATA_LOSS} in this node's data directory and restart it"
                ));
                reported = reasons;
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    };
    let reset = groups.reset_replica(group, term, index).await;
    reset.map_err(|error| error.at_start(group))
}

/// Formats an error with its sources, which name the file.
fn error_chain(error: &dyn Error) -> String {
    let cause = error.source().map(|cause| format!(": {}", error_chain(cause)));
    error.to_string() + &cause.unwrap_or_default()
}

enum DemotionError {
    /// Retrying cannot succeed.
    Permanent(MemberError),
    /// The error from each peer.
    Transient(String),
}

/// Returns the term and index of the entry that demoted this node to a learner.
async fn request_demotion(
    groups: &Groups,
    group: GroupId,
    peers: &BTreeSet<String>,
) -> Result<(Term, Index), DemotionError> {
    let request = Some(MemberRequest::Renew { node: groups.node() });
    let rpc = MembershipRpc { group: group.0, request, may_forward: true };
    let mut reasons = Vec::new();
    for url in peers {
        match groups.transport().members(url, None, &rpc, RESPONSE_TIMEOUT).await {
            Ok(Ok(changed)) => return Ok((changed.term, changed.list.since)),
            Ok(Err(error @ (MemberError::Unknown { .. } | MemberError::LastVoter { .. }))) => {
                return Err(DemotionError::Permanent(error));
            }
            Ok(Err(error)) => reasons.push(format!("{url}: {error}")),
            Err(error) => reasons.push(format!("{url}: {error}")),
        }
    }
    Err(DemotionError::Transient(reasons.join("; ")))
}
