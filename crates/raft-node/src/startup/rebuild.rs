//! A group of which this node has a damaged copy begins here anew, from the others.
//!
//! What the node had confirmed, and whom it had voted for, may be lost with what is damaged. If it
//! went on as the voter that it was, it could help to elect somebody who lacks what it had confirmed,
//! or vote twice in a term. So it asks the others to make it a learner first
//! ([`Change::Renew`](consensus::Change::Renew)): that takes a majority without it, and so nothing
//! that was ever committed depends on it any more. Then it lets go what it has, gets everything from
//! the leader, and votes again when it has caught up.

use std::collections::BTreeSet;
use std::error::Error;

use consensus::{GroupId, Index, Term};
use tokio::time::Duration;

use crate::error::{RemoveError, StartError};
use crate::groups::Groups;
use crate::membership::{Envelope, MemberError, MemberRequest};

/// Between two rounds of questions.
const PAUSE: Duration = Duration::from_millis(500);
/// How long a member may take to answer.
const ANSWER: Duration = Duration::from_secs(15);

/// Waits until the nodes at these peer URLs let this one begin anew, and lets go what it has of the
/// group. `waits` is told what it waits for, each time that changes.
pub(crate) async fn renew(
    groups: &Groups,
    group: GroupId,
    (damage, peers): (&StartError, BTreeSet<String>),
    mut waits: impl FnMut(&str),
) -> Result<(), StartError> {
    let damage = why(damage);
    tracing::error!(%group, error = damage, "replica is corrupt; rebuilding it from other members");
    let wait = format!("other members to rebuild this replica from: {damage}");
    waits(&wait);
    let mut said = String::new();
    let renewed = loop {
        match ask(groups, group, &peers).await {
            Ok(by) => break by,
            Err(Refusal::Final(source)) => return Err(StartError::Refused { group, source }),
            Err(Refusal::Yet(reasons)) if said == reasons => {}
            Err(Refusal::Yet(reasons)) => {
                waits(&format!("{wait}: {reasons}"));
                said = reasons;
            }
        }
        tokio::time::sleep(PAUSE).await;
    };
    let begun = groups.begin_anew(group, renewed).await;
    begun.map_err(|error| match error {
        RemoveError::Overloaded => StartError::Overloaded,
        RemoveError::Stopped => StartError::Stopped,
        RemoveError::Snapshot(source) => StartError::Snapshot { group, source },
    })
}

/// With its causes: they name the file.
fn why(error: &dyn Error) -> String {
    let cause = error.source().map(|cause| format!(": {}", why(cause)));
    error.to_string() + &cause.unwrap_or_default()
}

/// Why this node is no learner.
enum Refusal {
    /// Waiting would not help.
    Final(MemberError),
    /// What each of the others says.
    Yet(String),
}

/// The position of the entry by which the others have made this node a learner.
async fn ask(
    groups: &Groups,
    group: GroupId,
    peers: &BTreeSet<String>,
) -> Result<(Term, Index), Refusal> {
    let request = Some(MemberRequest::Renew { node: groups.node() });
    let envelope = Envelope { group: group.0, request, pass_on: true };
    let mut reasons = Vec::new();
    for url in peers {
        match groups.transport().ask(url, None, &envelope, ANSWER).await {
            Ok(Ok(changed)) => return Ok((changed.term, changed.list.since)),
            Ok(Err(error @ (MemberError::Unknown { .. } | MemberError::LastVoter { .. }))) => {
                return Err(Refusal::Final(error));
            }
            Ok(Err(error)) => reasons.push(format!("{url}: {error}")),
            Err(error) => reasons.push(format!("{url}: {error}")),
        }
    }
    Err(Refusal::Yet(reasons.join("; ")))
}
