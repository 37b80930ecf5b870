//! Passes the releases that the other nodes announce to the feature gate, and rejects outdated nodes.

use super::Survey;
use crate::features::FeatureLevel;
use crate::peer::report::Reply;
use crate::peer::rpc::MemberRequest;

impl Survey {
    pub(super) fn record_release(&self, name: &str, reply: &Reply) {
        let features = &self.shared.features;
        let followers = reply.report().map_or(&[][..], |report| &report.outdated_followers);
        features.learn_followers(name, followers);
        match reply {
            Reply::Report(report) => {
                features.observe(name, report.profile.process.level);
                features.learn(&report.member_levels);
                if report.profile.has_follower_before_0_4 {
                    features.learn_follower_before_0_4();
                }
            }
            Reply::OlderRelease { .. } => features.observe(name, FeatureLevel::RELEASE_0_2),
            Reply::OtherNode { .. } | Reply::Unreachable(_) => (),
        }
    }

    /// Records the release of a request's sender. Returns the reason to reject it, which the sender
    /// logs and shows as its fault.
    pub(super) fn release_rejection(&self, request: &MemberRequest) -> Option<String> {
        let sender = request.sender.as_ref()?;
        let level = sender.process.level;
        let features = &self.shared.features;
        features.observe(&request.from, level);
        if sender.has_follower_before_0_4 {
            features.observe_follower_behind(&request.from);
        }
        let node = &self.shared.members.node;
        let from = &request.from;
        features.excludes(level).then(|| {
            format!(
                "`{node}` rejects `{from}`: the group stores large Redis collections or streams, \
                 which need release 0.3.0 or later. Upgrade `{from}`"
            )
        })
    }

    /// Returns a warning for each node that cannot replicate because its release is too old.
    pub(super) fn release_warnings(&self) -> Vec<String> {
        let features = &self.shared.features;
        if !features.is_in_use() {
            return Vec::new();
        }
        let warning = |node: String| {
            format!(
                "node `{node}` last ran a release before 0.3.0, which cannot replicate the large \
                 Redis collections and streams of this group; upgrade it"
            )
        };
        features.outdated_nodes().into_iter().map(warning).collect()
    }
}
