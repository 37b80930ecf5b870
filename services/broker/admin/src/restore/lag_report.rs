//! Names the groups of which a restore has less than of the others.

use std::collections::BTreeSet;

use archive::format_time;
use archive::lag::LaggingGroup;
use broker_core::backup::continuous::{Cut, EarlierPoint, RecoveryPoints, group_title};
use consensus::GroupId;
use messaging::catalog::Catalog;

/// Returns one line for each group that the base lacks, that lags, or that is held back.
pub(super) fn describe_lag(
    catalog: &Catalog,
    cut: &Cut,
    omitted: &BTreeSet<GroupId>,
) -> Vec<String> {
    let mut lines = Vec::new();
    for group in omitted {
        lines.push(LaggingGroup::new(group_title(catalog, *group), None).to_string());
    }
    for (group, EarlierPoint { time_ms, cause }) in cut.earlier_points() {
        lines.push(if cause == group {
            LaggingGroup::new(group_title(catalog, *group), Some(*time_ms)).to_string()
        } else {
            format!(
                "{} is restored only until {}, because a later move or transaction may need writes \
                 of {} that the archive lacks; `restore-into` recovers later messages",
                escaped_title(catalog, *group),
                format_time(*time_ms),
                escaped_title(catalog, *cause)
            )
        });
    }
    lines
}

/// Describes the backlog with which the archive ends, if it does.
pub(super) fn describe_backlog(
    catalog: &Catalog,
    points: &RecoveryPoints,
    time_ms: u64,
) -> Option<String> {
    let (slowest, _) = points.behind.iter().find(|(_, own_ms)| **own_ms == time_ms)?;
    Some(format!(
        "the archive ends within a backlog of {}, so the later entries that it has of other groups are omitted",
        escaped_title(catalog, *slowest)
    ))
}

fn escaped_title(catalog: &Catalog, group: GroupId) -> String {
    group_title(catalog, group).escape_debug().to_string()
}
