//! The checks: pure functions from responses to findings.

mod conflicts;
mod gateway;
mod nodes;
mod services;

pub(crate) use conflicts::conflict_kind;

use api::problem::Code;
use api::replica::ReplicationStatus;
use client::Error;

use crate::survey::Queried;
use crate::{Finding, Survey, describe};

/// The coordinator's cluster status through the gateway. etcd does not serve it.
const COORDINATOR_CLUSTER: &str = "/coordinator/v1/cluster";

pub(crate) fn run(survey: &Survey) -> Vec<Finding> {
    let Survey { gateway: state, nodes: reports, .. } = survey;
    let mut findings = gateway::of_availability(&state.availability, &state.services_in_use());
    findings.extend(gateway::of_missing_services(state));
    findings.extend(gateway::of_upstreams(&state.upstreams, reports));
    findings.extend(nodes::of_nodes(survey));
    findings.extend(conflicts::of_memberships(reports));

    findings.extend(of_failure(survey, COORDINATOR_CLUSTER, &survey.coordinator));
    let coordinator = reports.coordinator().or_else(|| response(&survey.coordinator));
    findings.extend(coordinator.into_iter().flat_map(services::of_coordinators));
    findings.extend(of_failure(survey, "/broker/v1/cluster", &survey.broker));
    let broker = reports.broker().or_else(|| response(&survey.broker));
    findings.extend(broker.into_iter().flat_map(services::of_brokers));
    findings.extend(of_failure(survey, "/broker/v1/queues", &survey.queues));
    findings.extend(response(&survey.queues).into_iter().flat_map(services::of_queues));
    findings.extend(of_failure(survey, "/broker/v1/topics", &survey.topics));
    findings.extend(response(&survey.topics).into_iter().flat_map(services::of_topics));

    let endpoints = reports.reports.iter().filter(|report| report.target.endpoint.is_some());
    let replicas: Vec<(&str, &ReplicationStatus)> =
        endpoints.filter_map(|it| Some((it.target.url.as_str(), it.replica()?))).collect();
    findings.extend(replicas.iter().flat_map(|(_, status)| services::of_replica(status)));
    findings.extend(services::of_replica_groups(&replicas));
    findings.extend(conflicts::of_primaries(&replicas));
    findings.extend(of_failure(survey, "/replica/v1/replication/verify", &survey.digests));
    findings.extend(response(&survey.digests).into_iter().flat_map(services::of_digests));
    findings.sort_by_key(|finding| !finding.grave);
    findings
}

fn response<T>(queried: &Queried<T>) -> Option<&T> {
    queried.as_ref()?.as_ref().ok()
}

/// Reports a failed query. [`gateway::of_availability`] reports a service without nodes.
fn of_failure<T>(survey: &Survey, path: &str, queried: &Queried<T>) -> Option<Finding> {
    let error: &Error = queried.as_ref()?.as_ref().err()?;
    let status = error.status.map(|status| status.as_u16());
    let mut what = format!("{path}: {}", describe(error));
    // Direct queries are untraced.
    if let Some(trace) = error.trace_id.as_ref().filter(|_| !survey.is_direct) {
        what = format!("{what}\ntrace ID: {trace}");
    }
    let inconclusive = |what, then| Finding { inconclusive: true, ..Finding::error(what, then) };
    Some(match status {
        _ if error.known_code() == Some(Code::NoEndpoint) => return None,
        Some(404) if path == COORDINATOR_CLUSTER => return None,
        Some(200..=299) => Finding::warning(
            format!("{path}: {error}"),
            "Use the same version of the CLI, the gateway and the services.",
        ),
        Some(401 | 403) => inconclusive(what, "Use a token with the role `read` in that service."),
        None | Some(504) => inconclusive(what, "Check the log of that service."),
        Some(_) => Finding::error(what, "Check the log of that service."),
    })
}

/// Asserts the severity and text of the findings for a JSON response.
#[cfg(test)]
#[track_caller]
fn check<T: serde::de::DeserializeOwned>(
    evaluate: fn(&T) -> Vec<Finding>,
    response: serde_json::Value,
    expected: &[(bool, &str)],
) {
    let findings = evaluate(&serde_json::from_value(response).unwrap());
    let actual: Vec<_> = findings.iter().map(|it| (it.grave, it.what.as_str())).collect();
    assert_eq!(actual, expected);
}
