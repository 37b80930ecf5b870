//! Queries the peers about this node's history and its cluster (`POST /peer/v1/history`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use erased::{boxed, join_all};
use http::StatusCode;

use super::{DataDirGuard, DirectoryError};
use crate::membership::address;
use crate::transport::history::{Query, RecordedMember, Report};
use crate::transport::{Conflict, Watermark};

/// Time that a peer has to respond. An unresponsive peer delays a start by this much.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for a response that lists the positions of all groups.
const POSITIONS_TIMEOUT: Duration = Duration::from_secs(5);

/// The result of querying the peers.
#[derive(Default)]
pub(super) struct Survey {
    /// Reports of other members of this node's cluster, by peer URL.
    pub(super) reports: BTreeMap<String, Report>,
    /// Peer URLs of nodes whose release lacks the endpoint.
    pub(super) outdated: BTreeSet<String>,
    /// A node of another cluster, or of none yet, has responded.
    pub(super) has_foreign_nodes: bool,
}

impl Survey {
    /// The peer URL of a member that has seen this node further ahead than `start`.
    pub(super) fn witness(&self, start: &Watermark) -> Option<&String> {
        let is_ahead = |report: &Report| {
            report.watermark.is_some_and(|watermark| watermark.is_ahead_of(start))
        };
        self.reports.iter().find(|(_, report)| is_ahead(report)).map(|(url, _)| url)
    }
}

impl DataDirGuard {
    /// Queries the recorded and configured peers, and the other side of each conflict.
    ///
    /// Fails if a response shows that this node must not run.
    #[boxed]
    pub(super) async fn survey(&self, conflicts: &[Conflict]) -> Result<Survey, DirectoryError> {
        let record = self.state().record.clone();
        let query = Query { node: self.node(), is_rolled_back: record.is_rolled_back };
        let timeout = if query.is_rolled_back { POSITIONS_TIMEOUT } else { TIMEOUT };
        let conflicts: Vec<&Conflict> = conflicts.iter().chain(&record.contested_by).collect();
        // This node's recorded URL is included, because the original of a copy listens there.
        let mut urls: BTreeSet<&String> = BTreeSet::new();
        if record.members.len() > 1 {
            urls.extend(record.members.iter().map(|member| &member.peer_url));
        }
        urls.extend(self.shared.dir.initial_peers.values());
        urls.extend(conflicts.iter().map(|conflict| &conflict.url));
        urls.retain(|url| !url.is_empty());
        let transport = self.shared.groups.transport();
        let responses = join_all(urls.iter().map(|url| transport.history(url, query, timeout)));
        let responses = responses.await;

        let is_joining = self.shared.groups.was_added()
            && record.members.iter().all(|member| member.node != self.node());
        let mut survey = Survey::default();
        for (url, response) in urls.into_iter().zip(responses) {
            match response {
                Ok(report) if report.node == self.node() => self.check_duplicate(url, &report)?,
                // What a former member has seen of this node belongs to an abandoned history.
                Ok(report) if transport.is_fenced(report.node) => {}
                Ok(report) if self.is_same_cluster(&record.members, &report) => {
                    survey.reports.insert(url.clone(), report);
                }
                // A new member cannot recognize its cluster before it has received the log, and a
                // peer that lags may still list the member that it replaces.
                Ok(_) if is_joining => {}
                Ok(report) => {
                    let mut at_url = conflicts.iter().filter(|conflict| conflict.url == *url);
                    let expected = at_url.find_map(|conflict| conflict.expected);
                    self.check_contested(Conflict { url: url.clone(), expected }, &report).await?;
                    survey.has_foreign_nodes = true;
                }
                Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => {
                    survey.outdated.insert(url.clone());
                }
                Err(error) => tracing::debug!(url, %error, "cannot query a peer's history"),
            }
        }
        Ok(survey)
    }

    /// Node IDs are random, so one shared ID proves a common history.
    fn is_same_cluster(&self, members: &[RecordedMember], report: &Report) -> bool {
        let is_ours = |node| node == self.node() || members.iter().any(|own| own.node == node);
        is_ours(report.node) || report.summary.members.iter().any(|other| is_ours(other.node))
    }

    fn check_duplicate(&self, url: &str, report: &Report) -> Result<(), DirectoryError> {
        if report.summary.epoch == self.state().start.epoch {
            return Ok(());
        }
        let url = url.to_owned();
        let name = self.shared.dir.name.clone();
        Err(DirectoryError::Duplicate { dir: self.path(), url, name })
    }

    /// Fails if another cluster is working and has a member with this node's name and address. A
    /// node that is misplaced itself has no leader or no such member, so it stops no node that has data.
    async fn check_contested(
        &self,
        conflict: Conflict,
        report: &Report,
    ) -> Result<(), DirectoryError> {
        let name = &self.shared.dir.name;
        let own = address(&self.shared.own.peer_url).ok();
        let is_here = |member: &RecordedMember| {
            conflict.expected == Some(member.node)
                || (own.is_some() && address(&member.peer_url).ok() == own)
        };
        let mut members = report.summary.members.iter();
        let is_contested =
            members.any(|member| member.name == *name && !member.is_awaited && is_here(member));
        // The other cluster may have lost its quorum together with this node's data.
        let is_empty = self.shared.groups.wal().groups().is_empty();
        if !is_contested || !(report.summary.has_leader || is_empty) {
            return Ok(());
        }
        let url = conflict.url.clone();
        // A node that learned of the conflict from an incoming stream must not serve again at its
        // next start until that peer reconnects.
        if conflict.expected.is_some() {
            self.update(|state| state.record.contested_by = Some(conflict));
            if let Err(error) = self.store_record().await {
                tracing::warn!(%error, "cannot record the conflict with another cluster");
            }
        }
        Err(DirectoryError::OtherCluster { dir: self.path(), url, name: name.clone() })
    }
}
