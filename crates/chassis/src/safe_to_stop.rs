//! The parts of `GET /v1/node/safe-to-stop` that the stateful services share.

use std::time::Duration;

use api::node::SafeToStopResponse;
use api::problem::Code;
use futures_util::future::BoxFuture;
use serde::Deserialize;
use tokio_util::sync::CancellationToken;
use utoipa::OpenApi as _;

use crate::deadline::Deadline;
use crate::extract::Json;
use crate::health::Health;
use crate::long_poll;
use crate::problem::Problem;

/// The smallest group that keeps a majority without one of its members.
pub const MIN_REDUNDANT_MEMBERS: usize = 3;
/// Interval between the checks of a request that waits.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of groups that a response names.
const MAX_REASONS: usize = 20;
/// The health checks that fail on a node that is about to stop, cannot write or is under repair.
/// Other checks can fail because of a single group, which says nothing about the rest.
const IMPAIRING_CHECKS: [&str; 4] = ["accepting", "damage", "disk", "replaced"];

/// The query parameters.
#[derive(Clone, Copy, Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(default, deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct Params {
    /// Waits up to this long for the node to become safe to stop: 0 to 60. Default: 0.
    wait_seconds: u64,
    /// Ignores groups that are configured with fewer than three members, which are always
    /// unavailable while a member is down. Default: false.
    pub ignore_non_redundant: bool,
}

/// Returns the reason why its peers should not count on this node, if there is one.
#[must_use]
pub fn impairment(health: &Health) -> Option<String> {
    let findings = health.findings().into_iter();
    findings
        .filter(|finding| IMPAIRING_CHECKS.contains(&finding.name.as_str()))
        .find_map(|finding| finding.failure)
}

/// Evaluates the node once. It yields the reasons why the node is not safe to stop.
pub type Check<'a> = dyn Fn() -> BoxFuture<'a, Result<Vec<String>, Problem>> + Sync + 'a;

/// Repeats `check` until it finds no reason or the wait ends, and builds the response.
pub async fn respond(
    node: &str,
    params: Params,
    deadline: Option<Deadline>,
    draining: &CancellationToken,
    check: &Check<'_>,
) -> Result<Json<SafeToStopResponse>, Problem> {
    let wait = Duration::from_secs(params.wait_seconds);
    if wait > long_poll::MAX_WAIT {
        let detail = format!("wait_seconds must be at most {}", long_poll::MAX_WAIT.as_secs());
        return Err(Problem::new(Code::InvalidRequest, detail));
    }
    let started = tokio::time::Instant::now();
    let mut reasons = check().await?;
    let until_safe = async {
        while !reasons.is_empty() {
            tokio::time::sleep(RETRY_INTERVAL).await;
            reasons = check().await?;
        }
        Ok::<(), Problem>(())
    };
    let left = wait.saturating_sub(started.elapsed());
    long_poll::wait(until_safe, left, deadline, draining).await.transpose()?;
    let Some(first) = reasons.first() else {
        return Ok(Json(SafeToStopResponse::new(node.to_owned(), reasons)));
    };
    let problem = Problem::new(Code::Conflict, format!("{node} is not safe to stop: {first}"));
    if reasons.len() > MAX_REASONS {
        let more = reasons.split_off(MAX_REASONS).len();
        reasons.push(format!("and {more} more"));
    }
    Err(problem.with("node", node).with("safe", false).with("reasons", reasons))
}

/// Returns the description of the route, to merge into the service's document.
#[must_use]
pub fn openapi() -> utoipa::openapi::OpenApi {
    #[derive(utoipa::OpenApi)]
    #[openapi(paths(operation::safe_to_stop))]
    struct Document;
    Document::openapi()
}

mod operation {
    use super::{Params, SafeToStopResponse};

    /// Check whether this node is safe to stop
    ///
    /// Contacts the node's peers, and succeeds if each of its groups has a healthy, caught-up
    /// majority without it. The check reserves nothing, so stop one node at a time.
    #[utoipa::path(get, path = "/v1/node/safe-to-stop", tag = "operations", params(Params),
        responses(
            (status = 200, body = SafeToStopResponse, description = "The node is safe to stop."),
            (status = 409,
                description = "`conflict`: the node is not safe to stop; `reasons` says why.")))]
    #[expect(dead_code, reason = "each service has its own handler")]
    pub(super) fn safe_to_stop() {}
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn request_waits_until_node_is_safe_or_wait_ends() {
        let safe_at = Instant::now() + Duration::from_secs(10);
        let check = || {
            let count = if Instant::now() < safe_at { MAX_REASONS + 5 } else { 0 };
            async move { Ok(vec!["n2 is catching up".to_owned(); count]) }.boxed()
        };
        let draining = CancellationToken::new();
        let request = |wait_seconds| {
            respond("n1", Params { wait_seconds, ..Params::default() }, None, &draining, &check)
        };
        assert_eq!(request(61).await.unwrap_err().code(), Code::InvalidRequest);
        let problem = serde_json::to_value(request(5).await.unwrap_err().details()).unwrap();
        let response: SafeToStopResponse = serde_json::from_value(problem).unwrap();
        assert!(!response.safe);
        assert_eq!(response.reasons[MAX_REASONS..], ["and 5 more"]);
        assert!(request(6).await.unwrap().0.safe);
    }
}
