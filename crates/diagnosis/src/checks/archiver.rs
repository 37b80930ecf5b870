//! Reports the archivers whose retention, checks or scheduled bases fail while their changes continue.

use crate::text::excerpt;
use crate::{Check, Finding};

/// The readiness notice in which a node repeats the archiver's last report.
pub(super) const CHECK: &str = "archiver";

/// Takes the service, the URL and a check of each node. Several nodes may have the same report.
pub(super) fn check_archivers(checks: &[(&str, &str, &Check)]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (service, _url, check) in checks {
        let Some(failure) = check.reason.as_deref().filter(|_| check.name == CHECK) else {
            continue;
        };
        let problem = format!("the archiver of the {service} {}", excerpt(failure));
        let remedy = format!(
            "Fix the error in the log of `quartet backup run {service}`. It retries within 5 minutes."
        );
        let finding = Finding::warning(problem, &remedy);
        if !findings.contains(&finding) {
            findings.push(finding);
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::warnings;

    #[test]
    fn nodes_of_one_service_share_one_warning() {
        let notice = |name: &str| {
            let reason = Some("cannot apply retention".to_owned());
            Check { name: name.to_owned(), ok: false, reason, notice: true }
        };
        let archiver = notice(CHECK);
        let other = notice("jobs");
        let checks = [
            ("coordinator", "a", &archiver),
            ("coordinator", "b", &archiver),
            ("broker", "c", &other),
            ("replica", "d", &archiver),
        ];
        let expected = [
            "the archiver of the coordinator cannot apply retention",
            "the archiver of the replica cannot apply retention",
        ];
        assert_eq!(warnings(check_archivers(&checks)), expected);
    }
}
