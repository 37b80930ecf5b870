//! Degraded Raft groups. Several nodes report the same groups, so their notices are merged.

use crate::{Check, Finding};

/// A readiness check with which a node reports degraded groups.
struct Notice {
    name: &'static str,
    remedy: &'static str,
}

const NOTICES: [Notice; 3] = [
    Notice {
        name: "groups_leaderless",
        remedy: "Start or reconnect a majority of the replicas. If they are lost, see \
                 docs/reference/runbooks/majority-loss.md.",
    },
    Notice {
        name: "groups_corrupt",
        remedy: "Check the node's disk. A healthy majority rebuilds the replica; otherwise see \
                 docs/reference/runbooks/corruption.md.",
    },
    Notice {
        name: "groups_under_replicated",
        remedy: "Start the missing node or let it catch up. Run `quartet safe-to-stop` before you \
                 stop another.",
    },
];

impl Check {
    /// Returns true if the check is about the cluster's Raft groups, not about the node itself.
    #[must_use]
    pub fn is_about_groups(&self) -> bool {
        NOTICES.iter().any(|notice| notice.name == self.name)
    }
}

/// `checks` holds the checks of all nodes, each with the node's service and URL.
pub(crate) fn check_groups(checks: &[(&str, &str, &Check)]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for Notice { name, remedy } in NOTICES {
        let mut seen_by = std::collections::BTreeMap::<_, Vec<&str>>::new();
        for (service, url, check) in
            checks.iter().filter(|(.., check)| check.name == name && !check.ok)
        {
            let reason = check.reason.as_deref().unwrap_or_default();
            seen_by.entry((service, reason)).or_default().push(url);
        }
        for ((service, reason), urls) in seen_by {
            // The view of a single node may result from its own isolation.
            let source = if let [url] = urls[..] { url } else { service };
            findings.push(Finding::error(format!("{source}, {reason}"), remedy));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_notices_of_several_nodes_are_one_error() {
        let notice = |name: &str, reason: &str| Check {
            name: name.to_owned(),
            ok: false,
            reason: Some(reason.to_owned()),
            notice: true,
        };
        let shared = notice("groups_leaderless", "no leader: q");
        let local = notice("groups_corrupt", "corrupt: q");
        let other = notice("clock", "wrong");
        let checks = [("a", &shared), ("b", &shared), ("b", &local), ("b", &other)];
        let expected = [
            Finding::error("broker, no leader: q", NOTICES[0].remedy),
            Finding::error("b, corrupt: q", NOTICES[1].remedy),
        ];
        assert_eq!(check_groups(&checks.map(|(url, check)| ("broker", url, check))), expected);
    }
}
