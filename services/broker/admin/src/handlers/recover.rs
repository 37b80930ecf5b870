//! `POST /v1/cluster/recover`.

use std::sync::Arc;

use api::broker::{RecoverRequest, RecoveryReport};
use api::problem::Code;
use axum::extract::State;
use broker_core::Broker;
use broker_core::cluster::{RecoverError, RecoveryMode};
use broker_core::handlers::params::RetryKeyHeader;
use broker_core::handlers::retry_key::RetryKey;
use chassis::extract::{Json, Query};
use chassis::problem::Problem;
use serde::Deserialize;
use serde_json::json;

/// Maximum number of groups in the `detail` of a problem. Its member `report` has all of them.
const MAX_DETAILED_GROUPS: usize = 3;
/// The ways to give the catalog a quorum again, without which no other group can be recovered.
const CATALOG_REMEDY: &str = "this request cannot recover the catalog itself: if that stays \
    without a leader, start the stopped brokers, create the file `accept-data-loss` in the data \
    directory of each corrupt broker and restart it, or restart one intact broker with \
    --force-new-cluster";

#[derive(Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(default, deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct RecoverQuery {
    /// If true, changes nothing and reports what the recovery would do. Default: false.
    dry_run: bool,
}

/// Recover from lost brokers and corrupt replicas
///
/// Removes brokers that will never return, and continues every group whose majority is lost or
/// corrupt from its most recent intact replica. Acknowledged messages can be lost. The response
/// names each group that stays unavailable, with the remedy. The catalog must have a quorum. A
/// failed request can be sent again.
#[utoipa::path(post, path = "/v1/cluster/recover", tag = "cluster",
    params(RecoverQuery, RetryKeyHeader),
    request_body = RecoverRequest,
    responses(
        (status = 200, body = RecoveryReport, description = "The outcome for each group."),
        (status = 404, description = "`member-not-found`"),
        (status = 409, description = "`conflict`: a broker in `lost` is running, or some groups \
            cannot be recovered yet. In the second case, the other groups were recovered, and the \
            member `report` has the outcome for each group.")))]
pub(super) async fn recover(
    State(broker): State<Arc<Broker>>,
    Query(query): Query<RecoverQuery>,
    key: RetryKey,
    Json(request): Json<RecoverRequest>,
) -> Result<Json<RecoveryReport>, Problem> {
    let report = if query.dry_run {
        // A stored response would take the place of the real request with the same key.
        recover_groups(&broker, &request, RecoveryMode::DryRun).await
    } else {
        let execute = |_| recover_groups(&broker, &request, RecoveryMode::Execute);
        broker.idempotency.once(key.with_body(&request), execute).await
    };
    report.map(Json).map_err(with_catalog_remedy)
}

async fn recover_groups(
    broker: &Broker,
    request: &RecoverRequest,
    mode: RecoveryMode,
) -> Result<RecoveryReport, Problem> {
    broker.node.complete_directory()?;
    broker.cluster.recover(request, mode).await.map_err(|error| match error {
        RecoverError::Admin(error) => error.into(),
        RecoverError::Blocked(report) => blocked(&report),
        RecoverError::BrokerUp(_) => Problem::new(Code::Conflict, error),
    })
}

/// Adds the remedy to a problem that a catalog without a quorum causes.
fn with_catalog_remedy(problem: Problem) -> Problem {
    match problem.code() {
        code @ (Code::NoLeader | Code::Unavailable) => {
            Problem::new(code, format!("{}; {CATALOG_REMEDY}", problem.details().detail))
        }
        _ => problem,
    }
}

fn blocked(report: &RecoveryReport) -> Problem {
    let detailed = report.unrecovered.iter().take(MAX_DETAILED_GROUPS);
    let mut sentences: Vec<String> = detailed
        .map(|entry| format!("cannot recover {}: {}; {}", entry.group, entry.reason, entry.remedy))
        .collect();
    let more = report.unrecovered.len() - sentences.len();
    if more > 0 {
        sentences.push(format!("`report.unrecovered` lists {more} more"));
    }
    Problem::new(Code::Conflict, sentences.join("; ")).with("report", json!(report))
}
