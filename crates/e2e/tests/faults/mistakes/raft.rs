//! Wrong settings that the coordinator and the broker have in common.

use crate::cluster::Cluster;

/// The settings of `node` with only `members` in `cluster.initial_peers`.
pub(crate) fn settings_with_members(cluster: &Cluster, node: usize, members: &[usize]) -> String {
    let is_listed = |line: &&str| {
        let key = line.split(' ').next();
        let member = cluster.members.iter().position(|member| key == Some(member.name()));
        member.is_none_or(|member| members.contains(&member))
    };
    let lines: Vec<&str> = cluster.members[node].settings().lines().filter(is_listed).collect();
    lines.join("\n")
}

/// The settings of `node` with another `cluster.token`.
pub(crate) fn settings_with_other_token(cluster: &Cluster, node: usize) -> String {
    cluster.members[node].settings().replacen("[cluster]\n", "[cluster]\ntoken = \"other\"\n", 1)
}
