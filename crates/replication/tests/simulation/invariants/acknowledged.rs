//! Durability: a write acknowledged at `quorum` or `all` is committed and survives the loss of any
//! minority. A weaker write may be discarded, but some node must have saved it.

use crate::cluster::Cluster;
use crate::invariants::commit::Commit;

pub(crate) fn check(cluster: &Cluster, commit: &Commit) -> Result<(), String> {
    for head in cluster.acked.iter().rev().take(8) {
        if commit.hash(head.index()).is_some_and(|hash| hash != head.hash) {
            return Err(format!("{} was acknowledged, another entry committed", head.position));
        }
    }
    Ok(())
}

pub(crate) fn check_survived(cluster: &Cluster) -> Result<(), String> {
    let primary = &cluster.nodes[cluster.primary];
    for head in &cluster.acked {
        let stored = primary.head_at(head.index());
        let compacted =
            head.index() <= primary.base && head.index() <= primary.engine.applied.index();
        let survived = stored.map_or(compacted, |stored| stored == *head);
        if !survived {
            return Err(format!("{} was acknowledged and is gone", head.position));
        }
    }
    Ok(())
}

/// Every weakly acknowledged write is in the history, among a node's discarded writes, or in the log
/// of a removed node.
pub(crate) fn check_reported(cluster: &Cluster) -> Result<(), String> {
    let history = cluster.nodes[cluster.primary].recovered();
    for head in &cluster.weakly_acked {
        let carried_over = head.index() <= history.head.index()
            && history.epochs.at(head.index()) == Some(head.position.epoch);
        let saved = cluster.nodes.iter().any(|node| node.discarded.contains(&head.position));
        let is_on_removed = |node: usize| {
            !cluster.lists_member(cluster.primary, node)
                && cluster.nodes[node].head_at(head.index()) == Some(*head)
        };
        if !carried_over && !saved && !(0..cluster.nodes.len()).any(is_on_removed) {
            return Err(format!(
                "{} was acknowledged, then dropped without a record",
                head.position
            ));
        }
    }
    Ok(())
}
