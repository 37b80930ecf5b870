//! The age of each service's continuous backup.

use std::time::Duration;

use api::archive_status::{ARCHIVE_STATUS, ArchiveStatus, ArchiveStatusResponse};
use erased::join_all;

use crate::{Fetcher, Finding, Target};

/// The services that can be archived.
const SERVICES: [&str; 3] = ["coordinator", "broker", "replica"];
/// The age of the newest recoverable point above which the archiver counts as stopped. The alert
/// `QuartetArchiveStale` has the same limit.
const MAX_AGE: Duration = Duration::from_secs(300);

/// The continuous backup of one service, merged from the reports of its nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ArchiveReport {
    /// The name of the service.
    pub service: &'static str,
    /// The state of its archive.
    pub state: ArchiveState,
    /// False if a node has not reported. That node may know a newer point.
    pub is_complete: bool,
}

/// The state of a service's archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ArchiveState {
    /// No archiver has reported a recoverable point.
    NotArchived,
    /// An operator has retired the archiver.
    Retired,
    /// The newest recoverable point has this age, which is within the limit.
    Current(Duration),
    /// The newest recoverable point has this age, which exceeds the limit.
    Stale(Duration),
}

impl ArchiveReport {
    /// Queries all nodes, and returns a report for each service of which a node has responded.
    pub(crate) async fn fetch(fetcher: &Fetcher, targets: &[Target]) -> Vec<Self> {
        let mut reports = Vec::new();
        for service in SERVICES {
            reports.push(Self::of_service(fetcher, targets, service));
        }
        join_all(reports).await.into_iter().flatten().collect()
    }

    async fn of_service(
        fetcher: &Fetcher,
        targets: &[Target],
        service: &'static str,
    ) -> Option<Self> {
        let mut requests = Vec::new();
        for node in targets {
            if node.service == service && !node.is_conflicting() {
                requests.push(fetcher.json::<ArchiveStatusResponse>(&node.url, ARCHIVE_STATUS));
            }
        }
        let node_count = requests.len();
        let responses: Vec<_> = join_all(requests).await.into_iter().flatten().collect();
        Self::merge(service, &responses, node_count)
    }

    fn merge(
        service: &'static str,
        responses: &[ArchiveStatusResponse],
        node_count: usize,
    ) -> Option<Self> {
        let statuses = responses.iter().map(|response| response.status);
        let status = statuses.fold(ArchiveStatus::default(), ArchiveStatus::merge);
        // The age is measured by the clock of the node that has recorded the newest point.
        let newest = responses.iter().max_by_key(|response| response.status.newest_point_ms)?;
        let state = match status.active_point_ms() {
            Some(point_ms) => match Duration::from_millis(newest.now_ms.saturating_sub(point_ms)) {
                age if age > MAX_AGE => ArchiveState::Stale(age),
                age => ArchiveState::Current(age),
            },
            None if status.retired_ms.is_some() => ArchiveState::Retired,
            None => ArchiveState::NotArchived,
        };
        Some(Self { service, state, is_complete: responses.len() == node_count })
    }

    pub(crate) fn finding(&self) -> Option<Finding> {
        let ArchiveState::Stale(age) = self.state else { return None };
        let service = self.service;
        let minutes = age.as_secs() / 60;
        let problem =
            format!("the newest recoverable point of the {service} is {minutes} minutes old");
        let remedy = format!(
            "Start `quartet backup run {service}`, or check its log. If it was stopped on purpose, \
             run `quartet backup retire {service}`."
        );
        Some(if self.is_complete {
            Finding::error(problem, &remedy)
        } else {
            Finding::warning(format!("{problem}, according to the nodes that responded"), &remedy)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_000_000;

    fn node(newest_point_ms: Option<u64>, retired_ms: Option<u64>) -> ArchiveStatusResponse {
        let mut status = ArchiveStatus::default();
        status.newest_point_ms = newest_point_ms;
        status.retired_ms = retired_ms;
        ArchiveStatusResponse::new(status, NOW_MS)
    }

    #[test]
    fn latest_record_of_any_node_determines_state() {
        let stale = node(Some(400_000), None);
        let current = node(Some(998_000), None);
        let retired = node(None, Some(500_000));
        let unused = node(None, None);
        for (responses, state) in [
            ([unused, unused], ArchiveState::NotArchived),
            ([unused, stale], ArchiveState::Stale(Duration::from_secs(600))),
            ([current, stale], ArchiveState::Current(Duration::from_secs(2))),
            ([stale, retired], ArchiveState::Retired),
            ([retired, current], ArchiveState::Current(Duration::from_secs(2))),
        ] {
            let report = ArchiveReport::merge("broker", &responses, 2).unwrap();
            assert_eq!(report.state, state);
            assert_eq!(report.finding().is_some(), matches!(state, ArchiveState::Stale(_)));
        }
        assert_eq!(ArchiveReport::merge("broker", &[], 2), None);
    }

    #[test]
    fn stale_archive_is_error_only_if_all_nodes_have_responded() {
        for (node_count, is_error) in [(1, true), (2, false)] {
            let report = ArchiveReport::merge("broker", &[node(Some(400_000), None)], node_count);
            let finding = report.unwrap().finding().unwrap();
            assert!(finding.what.contains("of the broker is 10 minutes old"), "{finding:?}");
            assert_eq!(finding.grave, is_error);
        }
    }
}
