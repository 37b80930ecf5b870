//! The checks: pure functions from responses to findings.

mod archiver;
mod backlog;
pub(crate) mod conflicts;
pub(crate) mod credentials;
pub(crate) mod disks;
pub(crate) mod gateway;
mod groups;
pub(crate) mod growth;
pub(crate) mod instances;
pub(crate) mod kafka;
pub(crate) mod nodes;
pub(crate) mod open_routes;
pub(crate) mod queues;
pub(crate) mod services;
pub(crate) mod subscriptions;
pub(crate) mod trace_export;

use crate::Finding;

/// Maximum number of objects that one check names.
const MAX_FINDINGS: usize = 20;

/// Keeps the first findings of one check, and replaces the others with "N more `rest`".
fn bounded(mut findings: Vec<Finding>, rest: &str) -> Vec<Finding> {
    // A summary of one finding would be no shorter than that finding.
    if findings.len() > MAX_FINDINGS + 1 {
        let omitted = findings.split_off(MAX_FINDINGS);
        let problem = format!("{} more {rest}", omitted.len());
        let summary = Finding::warning(problem, "Fix the listed ones to see the next ones.");
        findings.push(Finding { grave: omitted.iter().any(|finding| finding.grave), ..summary });
    }
    findings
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
    let actual: Vec<_> =
        findings.iter().map(|finding| (finding.grave, finding.what.as_str())).collect();
    assert_eq!(actual, expected);
}
