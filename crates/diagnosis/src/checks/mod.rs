//! The checks: pure functions from responses to findings.

pub(crate) mod conflicts;
pub(crate) mod gateway;
mod groups;
pub(crate) mod growth;
pub(crate) mod nodes;
pub(crate) mod open_routes;
pub(crate) mod services;
pub(crate) mod trace_export;

/// Asserts the severity and text of the findings for a JSON response.
#[cfg(test)]
#[track_caller]
fn check<T: serde::de::DeserializeOwned>(
    evaluate: fn(&T) -> Vec<crate::Finding>,
    response: serde_json::Value,
    expected: &[(bool, &str)],
) {
    let findings = evaluate(&serde_json::from_value(response).unwrap());
    let actual: Vec<_> =
        findings.iter().map(|finding| (finding.grave, finding.what.as_str())).collect();
    assert_eq!(actual, expected);
}
