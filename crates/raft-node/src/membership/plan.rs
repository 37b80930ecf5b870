//! Validates a membership request and translates it into Raft configuration changes. This runs in
//! one step of the driver, so the membership cannot change in between.

use consensus::{Change, Index, Membership, NodeId, NodeSet, Raft, RoleName, Status, majority};
use http::Uri;

use super::{MemberError, MemberInfo, MemberRequest, info_of};

/// A change that the leader has started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PendingChange {
    /// The member that it concerns.
    pub(crate) node: NodeId,
    /// The index that must commit.
    pub(crate) index: Index,
}

/// Starts `request` on the leader. `first_commit` is the commit index at its first attempt.
/// `max_learners` limits the learners that are not promoted automatically.
pub(crate) fn start_change(
    raft: &mut Raft,
    request: &MemberRequest,
    first_commit: Index,
    max_learners: usize,
) -> Result<PendingChange, MemberError> {
    let status = raft.status();
    if status.role != RoleName::Leader {
        return Err(MemberError::NoLeader);
    }
    let plan = Plan { status: &status, membership: &status.membership };
    let (node, changes) = match request {
        MemberRequest::Add { node, name, peer_urls, votes } => {
            (*node, plan.add(*node, name, peer_urls, *votes, max_learners)?)
        }
        MemberRequest::Promote { node } => (*node, plan.promote(*node)?),
        MemberRequest::Remove { node, force } => (*node, plan.remove(*node, *force)?),
        MemberRequest::Move { node, peer_urls } => {
            (*node, plan.update_peer_urls(*node, peer_urls)?)
        }
        MemberRequest::Renew { node } => (*node, plan.rebuild(*node)?),
        MemberRequest::Transfer { to } => {
            raft.transfer(*to)?;
            (*to, Vec::new())
        }
        MemberRequest::Claim { life: incarnation, info } => plan.claim(*incarnation, info)?,
        MemberRequest::Announce { node, info } => (*node, plan.announce(*node, info)?),
    };
    let index = match changes.is_empty() {
        // The change is already in the log.
        true => status.membership_index,
        false => raft.change_since(&changes, first_commit)?,
    };
    Ok(PendingChange { node, index })
}

struct Plan<'a> {
    status: &'a Status,
    membership: &'a Membership,
}

impl Plan<'_> {
    fn add(
        &self,
        node: NodeId,
        name: &str,
        urls: &[String],
        votes: bool,
        max_learners: usize,
    ) -> Result<Vec<Change>, MemberError> {
        if self.membership.is_member(node) {
            return Ok(Vec::new());
        }
        self.check_urls(node, urls)?;
        self.check_name(node, name)?;
        if votes {
            self.check_started()?;
        } else {
            let is_permanent = |node: &&NodeId| !self.info(**node).is_to_vote;
            if self.membership.learners.iter().filter(is_permanent).count() >= max_learners {
                return Err(MemberError::TooManyLearners { max: max_learners });
            }
        }
        let mut info = MemberInfo {
            name: name.to_owned(),
            is_awaited: true,
            is_to_vote: votes,
            ..MemberInfo::default()
        };
        info.set_peer_urls(urls);
        Ok(vec![Change::AddLearner { node, info: info.encode() }])
    }

    fn promote(&self, node: NodeId) -> Result<Vec<Change>, MemberError> {
        let mut info = self.require_member(node)?;
        if !self.membership.learners.contains(&node) {
            return Err(MemberError::NotLearner { node });
        }
        let mut voters = self.membership.voters.clone();
        voters.insert(node);
        if self.is_reachable(node) {
            self.check_healthy(&voters)?;
        }
        info.is_to_vote = false;
        let info = info.encode();
        Ok(vec![Change::Update { node, info }, Change::Promote { node }])
    }

    fn remove(&self, node: NodeId, force: bool) -> Result<Vec<Change>, MemberError> {
        self.require_member(node)?;
        let mut voters = self.membership.voters.clone();
        if voters.remove(&node) {
            if voters.is_empty() {
                return Err(MemberError::LastVoter { node });
            }
            if !force {
                self.check_healthy(&voters)?;
            }
        }
        Ok(vec![Change::Remove { node }])
    }

    fn rebuild(&self, node: NodeId) -> Result<Vec<Change>, MemberError> {
        let mut info = self.require_member(node)?;
        let mut voters = self.membership.voters.clone();
        if voters.remove(&node) {
            if voters.is_empty() {
                return Err(MemberError::LastVoter { node });
            }
            self.check_healthy(&voters)?;
            info.is_to_vote = true;
        }
        let info = info.encode();
        Ok(vec![Change::Update { node, info }, Change::Renew { node }])
    }

    fn update_peer_urls(&self, node: NodeId, urls: &[String]) -> Result<Vec<Change>, MemberError> {
        let mut info = self.require_member(node)?;
        self.check_urls(node, urls)?;
        info.set_peer_urls(urls);
        Ok(self.update(node, &info))
    }

    fn claim(
        &self,
        incarnation: NodeId,
        announcement: &MemberInfo,
    ) -> Result<(NodeId, Vec<Change>), MemberError> {
        let url = announcement.peer_url.clone();
        let slot_address = address(&url)?;
        let is_slot = |node: &NodeId| {
            let urls = self.info(*node).peer_urls();
            urls.iter().any(|url| address(url).is_ok_and(|address| address == slot_address))
        };
        let node = self.membership.members().into_iter().find(is_slot);
        let node = node.ok_or_else(|| MemberError::NotAdded { url: url.clone() })?;
        let current = self.info(node);
        if current.life == Some(incarnation) {
            return Ok((node, Vec::new()));
        }
        if !current.is_awaited {
            return Err(MemberError::Claimed { node, url });
        }
        if !current.name.is_empty() && current.name != announcement.name {
            let expected = current.name;
            let found = announcement.name.clone();
            return Err(MemberError::OtherName { url, expected, found });
        }
        self.check_name(node, &announcement.name)?;
        let mut info = current.announced(announcement, false);
        info.life = Some(incarnation);
        Ok((node, self.update(node, &info)))
    }

    fn announce(
        &self,
        node: NodeId,
        announcement: &MemberInfo,
    ) -> Result<Vec<Change>, MemberError> {
        let current = self.require_member(node)?;
        self.check_name(node, &announcement.name)?;
        let is_alone = self.membership.members().len() == 1;
        Ok(self.update(node, &current.announced(announcement, is_alone)))
    }

    fn update(&self, node: NodeId, info: &MemberInfo) -> Vec<Change> {
        if self.info(node) == *info {
            Vec::new()
        } else {
            vec![Change::Update { node, info: info.encode() }]
        }
    }

    fn info(&self, node: NodeId) -> MemberInfo {
        info_of(self.membership, node)
    }

    fn require_member(&self, node: NodeId) -> Result<MemberInfo, MemberError> {
        if self.membership.is_member(node) {
            Ok(self.info(node))
        } else {
            Err(MemberError::Unknown { node })
        }
    }

    fn is_reachable(&self, node: NodeId) -> bool {
        let peer = self.status.peers.iter().find(|peer| peer.node == node);
        // The leader is not in its own peer list.
        peer.map_or(self.status.leader == Some(node), |peer| peer.reachable)
    }

    /// Checks that the reachable `voters` form a quorum.
    fn check_healthy(&self, voters: &NodeSet) -> Result<(), MemberError> {
        let healthy = voters.iter().filter(|voter| self.is_reachable(**voter)).count();
        let needed = majority(voters.len());
        if healthy < needed {
            return Err(MemberError::Unhealthy { healthy, voters: voters.len(), needed });
        }
        Ok(())
    }

    /// Checks that a quorum of voters has started, like etcd's strict reconfiguration check. This
    /// stops an operator from adding more and more members that never join.
    fn check_started(&self) -> Result<(), MemberError> {
        let is_to_vote = |node: &NodeId| self.info(*node).is_to_vote;
        let to_vote = self.membership.learners.iter().copied().filter(is_to_vote);
        let all: Vec<NodeId> = self.membership.voters.iter().copied().chain(to_vote).collect();
        let started = all.iter().filter(|node| !self.info(**node).is_awaited).count();
        let voters = all.len() + 1;
        let needed = majority(voters);
        // A cluster of one could never grow without this exception.
        let is_second_voter = started == 1 && voters == 2;
        if started < needed && !is_second_voter {
            return Err(MemberError::NotStarted { started, voters, needed });
        }
        Ok(())
    }

    fn check_urls(&self, node: NodeId, urls: &[String]) -> Result<(), MemberError> {
        if urls.is_empty() {
            return Err(MemberError::BadUrl { url: String::new() });
        }
        for url in urls {
            let requested = address(url)?;
            for other in self.membership.members().into_iter().filter(|other| *other != node) {
                let info = self.info(other);
                let has = |url: &String| address(url).is_ok_and(|address| address == requested);
                if info.peer_urls().iter().any(has) {
                    let owner = if info.name.is_empty() { other.to_string() } else { info.name };
                    return Err(MemberError::UrlTaken { url: url.clone(), owner });
                }
            }
        }
        Ok(())
    }

    fn check_name(&self, node: NodeId, name: &str) -> Result<(), MemberError> {
        if name.is_empty() {
            return Ok(());
        }
        let is_taken = |other: &NodeId| *other != node && self.info(*other).name == name;
        match self.membership.members().into_iter().find(is_taken) {
            Some(owner) => Err(MemberError::NameTaken { name: name.to_owned(), owner }),
            None => Ok(()),
        }
    }
}

/// Validates a peer URL and returns its host and port.
pub(crate) fn address(url: &str) -> Result<(String, u16), MemberError> {
    let bad = || MemberError::BadUrl { url: url.to_owned() };
    let uri: Uri = url.parse().map_err(|_| bad())?;
    let is_bare = matches!(uri.path(), "" | "/") && uri.query().is_none();
    let host = uri.host().unwrap_or_default();
    let port = uri.port_u16().unwrap_or(0);
    if !is_bare || port == 0 || api::address::check_url(url).is_err() {
        return Err(bad());
    }
    Ok((host.to_ascii_lowercase(), port))
}

#[cfg(test)]
mod tests {
    use consensus::{PeerStatus, Term};
    use std::sync::Arc;

    use super::*;

    const MAX_LEARNERS: usize = 1;

    /// Returns a status with voters 1 to `voters` and leader 1.
    fn status(voters: u64, unreachable: &[u64]) -> Status {
        let info = |node: u64| {
            let name = format!("n{node}");
            let peer_url = format!("http://10.0.0.{node}:2380");
            MemberInfo { name, peer_url, ..MemberInfo::default() }.encode()
        };
        let members = Membership::of((1..=voters).map(|node| (NodeId(node), info(node))));
        let peers = (2..=voters).map(|node| PeerStatus {
            node: NodeId(node),
            matched: Index(5),
            reachable: !unreachable.contains(&node),
            snapshot: None,
        });
        let membership = Arc::new(members);
        Status {
            role: RoleName::Leader,
            term: Term(1),
            leader: Some(NodeId(1)),
            commit: Index(5),
            last: Index(5),
            durable: Index(5),
            base: Index::ZERO,
            settled: (Index(1), membership.clone()),
            membership,
            membership_index: Index(1),
            peers: peers.collect(),
            poisoned: false,
        }
    }

    /// Returns `status` with `changes` applied.
    fn after(status: &Status, changes: &[Change]) -> Status {
        let membership = Arc::new(status.membership.change(changes).unwrap().leave_joint());
        Status { membership, ..status.clone() }
    }

    fn plan(status: &Status) -> Plan<'_> {
        Plan { status, membership: &status.membership }
    }

    fn add(status: &Status, node: u64, votes: bool) -> Result<Vec<Change>, MemberError> {
        let url = format!("http://10.0.0.{node}:2380");
        plan(status).add(NodeId(node), "", &[url], votes, MAX_LEARNERS)
    }

    fn announcement(node: u64, name: &str) -> MemberInfo {
        let peer_url = format!("http://10.0.0.{node}:2380/");
        MemberInfo { name: name.to_owned(), peer_url, ..MemberInfo::default() }
    }

    #[test]
    fn removal_requires_reachable_quorum() {
        let rejection = |voters, unreachable: &[u64], node| {
            plan(&status(voters, unreachable)).remove(NodeId(node), false).err()
        };
        let unhealthy =
            |healthy, voters, needed| Some(MemberError::Unhealthy { healthy, voters, needed });
        assert_eq!(rejection(3, &[], 3), None);
        assert_eq!(rejection(3, &[3], 3), None, "an unreachable voter can be removed");
        assert_eq!(rejection(3, &[3], 2), unhealthy(1, 2, 2));
        assert_eq!(rejection(3, &[3], 1), unhealthy(1, 2, 2), "the leader itself");
        assert_eq!(rejection(5, &[4, 5], 3), unhealthy(2, 4, 3));
        assert_eq!(rejection(5, &[4, 5], 4), None);
        assert!(plan(&status(3, &[3])).remove(NodeId(2), true).is_ok(), "force skips the check");
        let last = Some(MemberError::LastVoter { node: NodeId(1) });
        assert_eq!(plan(&status(1, &[])).remove(NodeId(1), true).err(), last);
    }

    #[test]
    fn member_slot_is_bound_to_one_incarnation() {
        let one = status(1, &[]);
        let unknown = plan(&one).claim(NodeId(70), &announcement(7, "seven")).unwrap_err();
        assert!(matches!(unknown, MemberError::NotAdded { .. }), "{unknown}");
        let added = after(&one, &add(&one, 7, false).unwrap());
        let (node, changes) = plan(&added).claim(NodeId(70), &announcement(7, "seven")).unwrap();
        assert_eq!(node, NodeId(7));
        let claimed = after(&added, &changes);
        let info = info_of(&claimed.membership, node);
        assert_eq!((info.life, info.is_awaited), (Some(NodeId(70)), false));
        let again = plan(&claimed).claim(NodeId(70), &announcement(7, "seven")).unwrap();
        assert_eq!(again, (node, Vec::new()));
        let wiped = plan(&claimed).claim(NodeId(71), &announcement(7, "seven")).unwrap_err();
        assert!(matches!(wiped, MemberError::Claimed { .. }), "{wiped}");
        // An initial member's slot can never be claimed.
        let initial = plan(&claimed).claim(NodeId(72), &announcement(1, "n1")).unwrap_err();
        assert!(matches!(initial, MemberError::Claimed { .. }), "{initial}");
        let named = plan(&added).claim(NodeId(70), &announcement(7, "n1")).unwrap_err();
        assert!(matches!(named, MemberError::NameTaken { .. }), "{named}");
    }

    #[test]
    fn unjoined_voters_and_learners_are_limited() {
        let one = status(1, &[]);
        let voter = after(&one, &add(&one, 7, true).unwrap());
        let error = add(&voter, 8, true).unwrap_err();
        assert_eq!(error, MemberError::NotStarted { started: 1, voters: 3, needed: 2 });
        // Learners that await automatic promotion do not count against the limit.
        let learner = after(&voter, &add(&voter, 8, false).unwrap());
        let error = add(&learner, 9, false).unwrap_err();
        assert_eq!(error, MemberError::TooManyLearners { max: 1 });
        assert!(add(&status(3, &[3]), 7, true).is_ok(), "an unreachable voter has started");
    }

    #[test]
    fn peer_url_must_be_valid_and_unique() {
        let three = status(3, &[]);
        for taken in ["http://10.0.0.2:2380", "http://10.0.0.2:2380/"] {
            let urls = [taken.to_owned()];
            let error = plan(&three).add(NodeId(7), "", &urls, false, MAX_LEARNERS).unwrap_err();
            assert!(matches!(error, MemberError::UrlTaken { .. }), "{error}");
            assert!(plan(&three).update_peer_urls(NodeId(1), &urls).is_err());
            assert_eq!(
                plan(&three).update_peer_urls(NodeId(2), &urls).map(|made| made.len() < 2),
                Ok(true)
            );
        }
        for bad in ["", "10.0.0.7:2380", "http://10.0.0.7", "http://a:1/x", "ftp://a:1"] {
            assert!(matches!(address(bad), Err(MemberError::BadUrl { .. })), "{bad}");
        }
        assert_eq!(address("https://A:1"), Ok(("a".to_owned(), 1)));
        assert_eq!(address("http://[::1]:5"), Ok(("[::1]".to_owned(), 5)));
    }

    #[test]
    fn announcement_changes_peer_url_only_for_sole_member() {
        let moved =
            MemberInfo { peer_url: "http://10.0.0.9:1".to_owned(), ..announcement(1, "n1") };
        assert_eq!(plan(&status(3, &[])).announce(NodeId(1), &moved), Ok(Vec::new()));
        let alone = status(1, &[]);
        let changed = after(&alone, &plan(&alone).announce(NodeId(1), &moved).unwrap());
        assert_eq!(info_of(&changed.membership, NodeId(1)).peer_url, "http://10.0.0.9:1");
    }
}
