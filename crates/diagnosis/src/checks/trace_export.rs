//! Reports the nodes whose spans do not reach the collector.

use crate::trace_export::CHECK;
use crate::{Finding, Nodes, Readiness};

/// Returns one warning per problem, because all nodes usually share one collector.
pub(crate) fn check_trace_export(gateway: &Readiness, nodes: &Nodes) -> Vec<Finding> {
    let mut reports = Vec::new();
    for report in &nodes.reports {
        reports
            .push((report.target.name.as_deref().unwrap_or(&report.target.url), &report.readiness));
    }
    // Without a coordinator, the gateway is not among its own upstreams.
    if !nodes.reports.iter().any(|report| report.target.service == "gateway") {
        reports.push(("gateway", gateway));
    }
    findings(&reports)
}

fn findings(reports: &[(&str, &Readiness)]) -> Vec<Finding> {
    let mut nodes_by_reason: Vec<(&str, Vec<&str>)> = Vec::new();
    for &(node, readiness) in reports {
        let check = readiness.checks.iter().find(|check| check.name == CHECK && !check.ok);
        let Some(reason) = check.and_then(|check| check.reason.as_deref()) else { continue };
        match nodes_by_reason.iter_mut().find(|(known, _)| *known == reason) {
            Some((_, nodes)) => nodes.push(node),
            None => nodes_by_reason.push((reason, vec![node])),
        }
    }
    let finding = |(reason, nodes): (&str, Vec<&str>)| {
        let (problem, remedy) =
            reason.rsplit_once("; ").unwrap_or((reason, "Check telemetry.otlp_endpoint."));
        Finding::warning(format!("{}: {problem}", nodes.join(", ")), remedy)
    };
    nodes_by_reason.into_iter().map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Check;

    #[test]
    fn nodes_with_same_problem_share_one_warning_with_their_remedy() {
        let readiness = |reason: Option<&str>| {
            let reason = reason.map(str::to_owned);
            let check =
                Check { name: CHECK.to_owned(), ok: reason.is_none(), reason, notice: true };
            Readiness { checks: vec![check] }
        };
        let wrong_port = readiness(Some("HTML; from a UI; Use port 4318."));
        let down = readiness(Some("refused; Start it."));
        let healthy = readiness(None);
        let reports = [("a", &wrong_port), ("b", &healthy), ("c", &down), ("d", &wrong_port)];
        let expected = [
            Finding::warning("a, d: HTML; from a UI", "Use port 4318."),
            Finding::warning("c: refused", "Start it."),
        ];
        assert_eq!(findings(&reports), expected);
    }
}
