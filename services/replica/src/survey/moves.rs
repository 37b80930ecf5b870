//! Finds a member that has been replaced or restarted at another address.
//!
//! This needs no primary, because the next election may depend on it. A node tries another address only
//! while the member does not respond at the known one.

use super::Survey;
use super::admission::PROBE_TIMEOUT;
use crate::config::Member;
use crate::membership::RosterEntry;
use crate::peer::report::{Report, query};

impl Survey {
    /// Adopts `peer_url` if `member` responds there, and returns the instance of its process.
    pub(super) async fn try_address(&self, member: &RosterEntry, peer_url: &str) -> Option<u64> {
        let members = self.shared.members.anonymous();
        let candidate = RosterEntry { peer_url: peer_url.to_owned(), ..member.clone() };
        let reply = query(&members, &candidate, PROBE_TIMEOUT).await;
        let process = &reply.report().filter(|report| self.may_replace(report))?.profile.process;
        tracing::info!(member = member.name, peer_url, "found a member at another address");
        members.membership.record_announced(&member.name, &process.peer_url);
        let url = process.url.clone().unwrap_or(candidate.url);
        members.membership.record_move(Member {
            name: candidate.name,
            url,
            peer_url: candidate.peer_url,
        });
        Some(process.instance)
    }

    /// Rejects the data of another history, and a predecessor under the member's name. The predecessor
    /// would vote as if it had the writes that the member has acknowledged.
    fn may_replace(&self, report: &Report) -> bool {
        let log = &report.profile.log;
        let histories = log.committed_history().zip(self.profile().log.committed_history());
        let roster = self.shared.members.roster();
        let Some(listed) = roster.listed(&report.node) else { return false };
        histories.is_none_or(|(theirs, ours)| theirs == ours)
            && (report.is_filling || log.last.index >= listed.since)
    }

    /// Looks for an unreachable member where the other members have found it, and at its configured
    /// address, which the operator may have changed after the list was logged.
    pub(super) async fn search(&self, member: &RosterEntry, reports: &[&Report]) {
        let mut candidates = Vec::new();
        for report in reports {
            if let Some(moved) = report.moves.get(&member.name) {
                candidates.push(&moved.peer_url);
            }
        }
        let configured = &self.shared.config.replication.members;
        if self.shared.members.roster().is_logged()
            && let Some(configured) = configured.iter().find(|other| other.name == member.name)
        {
            candidates.push(&configured.peer_url);
        }
        candidates.dedup();
        for peer_url in candidates {
            if *peer_url != member.peer_url && self.try_address(member, peer_url).await.is_some() {
                return;
            }
        }
    }

    /// Adopts the client URL that a learner has in its own configuration. The listed one may be a wrong
    /// default, which would go unnoticed until the member becomes the primary.
    pub(super) fn correct_client_url(&self, learner: &Report) {
        let membership = &self.shared.members.membership;
        let process = &learner.profile.process;
        let is_same =
            |own: &str, listed: &str| own.trim_end_matches('/').eq_ignore_ascii_case(listed);
        if let Some(entry) = membership.roster().find(&learner.node)
            && let Some(url) = &process.url
            && is_same(&process.peer_url, &entry.peer_url)
            && !is_same(url, &entry.url)
        {
            let url = url.trim_end_matches('/').to_owned();
            membership.record_move(Member { url, ..Member::from(entry) });
        }
    }

    /// Adopts this node's own addresses once another member has found it there. A primary then logs them.
    pub(super) fn record_own_move(&self, report: &Report) {
        let members = &self.shared.members;
        if let Some(moved) = report.moves.get(&members.node)
            && moved.peer_url == self.profile().process.peer_url
            && members
                .roster()
                .find(&members.node)
                .is_some_and(|own| own.peer_url != moved.peer_url)
        {
            members.membership.record_move(Member {
                name: members.node.clone(),
                url: moved.url.clone(),
                peer_url: moved.peer_url.clone(),
            });
        }
    }
}
