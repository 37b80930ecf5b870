//! Turns the members' reports into explanations for the operator.

use std::net::SocketAddr;

use super::Peer;
use crate::data_dir::list;
use crate::peer::report::{Mode, Reply, Report};

/// This node's peer address, as bound and as configured.
#[derive(Clone, Debug)]
pub(super) struct OwnAddress {
    pub(super) listen: SocketAddr,
    /// Its `peer_url` in the member list; `None` on a non-member follower.
    pub(super) url: Option<String>,
}

/// Returns a cause that needs an operator, for a node that has no working primary.
pub(super) fn fault(own: &Report, peers: &[Peer]) -> Option<String> {
    let reports = || peers.iter().filter_map(|peer| peer.reply.report());
    if let Some(rejection) = reports().find_map(|report| report.rejection.clone()) {
        return Some(rejection);
    }
    let blocked = reports().find_map(|report| Some((&report.node, report.objection.as_ref()?)));
    if let Some((member, objection)) = blocked {
        return Some(format!("the group has no working primary; `{member}` reports: {objection}"));
    }
    let replicas = reports().filter(|report| report.mode == Mode::StaticReplica).count();
    if own.mode == Mode::StaticReplica && replicas == peers.len() {
        return Some(
            "no primary is configured: every member has replication.role = \"replica\" and \
             replication.failover = \"static\"; restart the most up-to-date member with role = \
             \"primary\""
                .to_owned(),
        );
    }
    reports()
        .find_map(|report| unlisted_primary(own, report))
        .or_else(|| peers.iter().find_map(misdirected))
}

/// A node looks for its primary only among the members that it lists.
fn unlisted_primary(own: &Report, report: &Report) -> Option<String> {
    if !are_configured(own, report) {
        return None;
    }
    let primary = report.primary.as_ref().filter(|name| !own.profile.members.contains(*name))?;
    Some(format!(
        "member `{}` follows the primary `{primary}`, which is not in this node's \
         replication.members; use the same replication.members on every node",
        report.node
    ))
}

/// Returns whether both nodes use `replication.members`. Logged lists converge by themselves.
const fn are_configured(own: &Report, report: &Report) -> bool {
    own.profile.list_version == 0 && report.profile.list_version == 0
}

/// Returns a member that is configured with other members than this node.
pub(super) fn disagreeing_member(own: &Report, peers: &[Peer]) -> Option<String> {
    let mut reports = peers.iter().filter_map(|peer| peer.reply.report());
    let disagrees = |report: &&Report| {
        are_configured(own, report) && report.profile.members != own.profile.members
    };
    reports.find(disagrees).map(|report| report.node.clone())
}

/// Returns the differences between this node's configuration or data and that of the other members.
pub(super) fn warnings(own: &Report, address: &OwnAddress, peers: &[Peer]) -> Vec<String> {
    let warning =
        |peer: &Peer| misdirected(peer).or_else(|| mismatch(own, address, peer.reply.report()?));
    peers.iter().filter_map(warning).collect()
}

fn misdirected(peer: &Peer) -> Option<String> {
    let Reply::OtherNode { node, group } = &peer.reply else { return None };
    Some(format!(
        "address mismatch: peer_url {} of member `{}` reaches node `{node}` of group `{group}`; \
         correct replication.members, or that node's configuration",
        peer.url, peer.name
    ))
}

fn mismatch(own: &Report, address: &OwnAddress, report: &Report) -> Option<String> {
    let member = &report.node;
    let profile = &report.profile;
    let histories = own.profile.log.committed_history().zip(profile.log.committed_history());
    if let Some((ours, theirs)) = histories.filter(|(ours, theirs)| ours != theirs) {
        return Some(format!(
            "member `{member}` holds the data of cluster {theirs}, and this node that of cluster \
             {ours}; move the wrong data directory aside"
        ));
    }
    if own.mode == Mode::Follower {
        return None;
    }
    if own.mode == Mode::StaticPrimary && report.mode == Mode::StaticPrimary {
        return Some(format!(
            "member `{member}` also has replication.role = \"primary\"; a static group needs \
             exactly one primary"
        ));
    }
    if (own.mode == Mode::Elected) != (report.mode == Mode::Elected) {
        return Some(format!(
            "member `{member}` has a different replication.failover; use the same mode on every \
             member"
        ));
    }
    if !are_configured(own, report) {
        return None;
    }
    if own.profile.members != profile.members {
        return Some(format!(
            "member `{member}` lists the members {}, and this node lists {}; use the same \
             replication.members on every node",
            list(&profile.members),
            list(&own.profile.members)
        ));
    }
    let (ours, theirs) = address.url.as_ref().zip(report.requester_url.as_ref())?;
    (ours != theirs).then(|| {
        format!(
            "address mismatch: member `{member}` lists this node at {theirs}, but its peer_url \
             is {ours}; use the same replication.members on every node"
        )
    })
}

/// Names the unreachable members and their addresses, if they leave this node without a majority.
pub(super) fn isolation(address: &OwnAddress, peers: &[Peer]) -> Option<String> {
    let describe = |peer: &Peer| match &peer.reply {
        Reply::Unreachable(cause) => Some(format!("`{}` at {} ({cause})", peer.name, peer.url)),
        _ => None,
    };
    let unreachable: Vec<_> = peers.iter().filter_map(describe).collect();
    if unreachable.len() <= peers.len() / 2 {
        return None;
    }
    let own = address.url.as_ref().map(|url| {
        format!(" This node listens on {}, and its own peer_url is {url}.", address.listen)
    });
    Some(format!(
        "cannot reach {}.{} Start these members, or update replication.members on every node if \
         the addresses have changed. If the members are permanently lost, see --force-new-cluster",
        unreachable.join(", "),
        own.unwrap_or_default()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_list_without_primary_is_reported_as_fault() {
        let mut own = Report { node: "a".into(), mode: Mode::Elected, ..Report::default() };
        own.profile.members = ["a", "b"].map(str::to_owned).into();
        let report = Report { node: "b".into(), primary: Some("c".into()), ..own.clone() };
        let mut peer = Peer::new("b", "http://b:6301");
        peer.record(Reply::Report(Box::new(report)));
        let peers = [peer];
        assert!(fault(&own, &peers).unwrap().contains("`c`, which is not in this node's"));
        own.profile.members.insert("c".to_owned());
        assert_eq!(fault(&own, &peers), None);
    }
}
