//! Serves a read from another member while the local state is corrupt, being rebuilt, or too far
//! behind for the read.

use api::problem::Code;
use bytes::Bytes;
use chassis::problem::Problem;
use client::http::Reply;
use erased::SortErased as _;
use tokio::time::timeout_at;

use crate::config::Role;
use crate::forward::Forwarder;
use crate::handlers::Result;
use crate::handlers::forward::{is_replica, send, send_to_primary};
use crate::handlers::input::Call;
use crate::handlers::problem::CATCHING_UP;
use crate::replica::read::Freshness;

/// Retries a read that has failed here with `problem`. Returns `problem` if it is not a local fault,
/// or if no other member can serve the read.
pub(super) async fn read_elsewhere(
    call: Call<'_>,
    freshness: Freshness,
    problem: Problem,
    body: Bytes,
) -> Result<Reply> {
    let Call { replica, parts, deadline } = call;
    if freshness.is_strong() && is_replica(replica) && replica.shared.clock.now() < deadline {
        return send_to_primary(call, body).await;
    }
    let roster = replica.roster();
    let mut members: Vec<_> = roster.other_voters().map(|member| member.name.clone()).collect();
    let is_late = replica.shared.clock.now() >= deadline;
    let is_catching_up = problem.details().extensions.contains_key(CATCHING_UP);
    let is_local_fault = problem.code() == Code::Unavailable || is_catching_up;
    if !is_local_fault || members.is_empty() || is_late {
        return Err(problem);
    }
    // The replicas of a static primary serve its strong reads, because it has no successor.
    let awaits_successor = freshness.is_strong() && replica.shared.promotion.elects();
    if awaits_successor || Forwarder::is_forwarded(&parts.headers) {
        return Err(after_switchover(call).await.unwrap_or(problem));
    }
    chassis::rate_limit::charge_at_peer(&parts.extensions);
    let primary = replica.primary_name();
    members.sort_erased_by_key(|member| Some(member) != primary.as_ref());
    while !members.is_empty() {
        // A member that hangs must leave time for the others.
        let now = replica.shared.clock.now();
        let deadline = now + deadline.saturating_duration_since(now) / members.len() as u32;
        let member = members.remove(0);
        match send(Call { deadline, ..call }, &replica.shared.forward, &member, body.clone()).await
        {
            Err(error) if !is_result(&error) => (),
            result => return result,
        }
    }
    Err(problem)
}

/// Returns whether a problem describes the request or the key, so that no other member would do better.
fn is_result(problem: &Problem) -> bool {
    matches!(
        problem.code(),
        Code::KeyNotFound | Code::HistoryLost | Code::Conflict | Code::InvalidRequest
    )
}

/// Waits for the switchover with which an elected primary starts its repair. Returns a problem that
/// makes the first hop retry on the successor.
async fn after_switchover(Call { replica, deadline, .. }: Call<'_>) -> Option<Problem> {
    if !replica.shared.promotion.elects() || replica.view().role != Role::Primary {
        return None;
    }
    let mut views = replica.shared.view.clone();
    let demoted = views.wait_for(|view| view.role == Role::Replica);
    match timeout_at(deadline.into(), demoted).await {
        Ok(Ok(_)) => Some(crate::replica::read::ReadError::NoPrimary.into()),
        // The node has stopped, or is still the primary at the deadline.
        Ok(Err(_)) | Err(_) => None,
    }
}
