//! Waits for the replica copies of a drain, of a new broker, or of the whole cluster.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use api::broker::{BrokerStatus, ClusterStatus, ReplicaCopies};
use api::copy_progress::CopyProgress;

use crate::commands::Session;
use crate::commands::copy_wait::{QUIET_PERIOD, Remaining, WaitLimit, until_finished};
use crate::http;
use crate::output::count;

const NOT_STARTED: &str = " (waiting for a move to start)";

/// Waits until `broker`, a name or an ID, hosts no replicas. The catalog has its drain at `revision`.
pub(super) async fn drained(
    session: &Session,
    limit: WaitLimit,
    broker: &str,
    revision: u64,
) -> anyhow::Result<()> {
    let poll = async || {
        let cluster = status(session).await?;
        let found = find(&cluster, broker);
        let found = found.with_context(|| format!("broker {broker} is no longer a member"))?;
        // The responding broker may not have applied the drain yet.
        if cluster.revision >= revision {
            ensure!(found.broker.draining, "the drain of broker {broker} was cancelled");
            check_unblocked(&cluster, found)?;
        }
        Ok(remaining_drain(&cluster, found))
    };
    let done = format!("broker {broker} hosts no replicas");
    until_finished(session, limit, Duration::ZERO, &done, poll).await
}

/// Waits until the broker with this ID has started and received its share of the replicas.
pub(super) async fn joined(session: &Session, limit: WaitLimit, id: &str) -> anyhow::Result<()> {
    let poll = async || {
        let cluster = status(session).await?;
        if find(&cluster, id).is_some_and(|new| new.broker.up) {
            check_drains(&cluster)?;
        }
        Ok(remaining_join(&cluster, id))
    };
    until_finished(session, limit, QUIET_PERIOD, &format!("broker {id} has joined"), poll).await
}

/// Waits until no replica is moving, due to move, catching up or left on a draining broker.
pub(super) async fn settled(session: &Session, limit: WaitLimit) -> anyhow::Result<()> {
    let poll = async || {
        let cluster = status(session).await?;
        check_drains(&cluster)?;
        Ok(remaining_copies(&cluster))
    };
    until_finished(session, limit, QUIET_PERIOD, "no replica is being copied", poll).await
}

async fn status(session: &Session) -> anyhow::Result<ClusterStatus> {
    http::fetch(session.broker()?.cluster_status()).await
}

/// Describes the broker's drain if it cannot finish.
pub(super) fn blocked_drain(status: &BrokerStatus) -> Option<String> {
    let reason = status.drain_blocked.as_ref()?;
    Some(format!("the drain of broker {} is blocked: {reason}", status.broker.name))
}

/// Fails if the broker's drain cannot finish. A broker that is about to join may still unblock it.
fn check_unblocked(cluster: &ClusterStatus, status: &BrokerStatus) -> anyhow::Result<()> {
    let is_growing = cluster.brokers.iter().any(|other| other.broker.awaited);
    match blocked_drain(status) {
        Some(blocked) if !is_growing => bail!(blocked),
        _ => Ok(()),
    }
}

fn check_drains(cluster: &ClusterStatus) -> anyhow::Result<()> {
    cluster.brokers.iter().try_for_each(|status| check_unblocked(cluster, status))
}

pub(super) fn find<'a>(cluster: &'a ClusterStatus, name_or_id: &str) -> Option<&'a BrokerStatus> {
    let is_match =
        |status: &&BrokerStatus| status.broker.name == name_or_id || status.broker.id == name_or_id;
    cluster.brokers.iter().find(is_match)
}

fn is_idle(cluster: &ClusterStatus) -> bool {
    cluster.moving == 0 && cluster.moves_per_second.is_none()
}

fn remaining_drain(cluster: &ClusterStatus, status: &BrokerStatus) -> Option<Remaining> {
    let broker = &status.broker;
    let replicas = status.outgoing.map_or(broker.replicas.into(), |outgoing| outgoing.replicas);
    if replicas == 0 {
        return None;
    }
    let mut activity = format!("moving {} off {}", count(replicas, "replica"), broker.name);
    if is_idle(cluster) {
        activity.push_str(NOT_STARTED);
    }
    Some(Remaining { activity, progress: status.outgoing.map(|outgoing| outgoing.progress) })
}

fn remaining_join(cluster: &ClusterStatus, id: &str) -> Option<Remaining> {
    let Some(new) = find(cluster, id).filter(|status| status.broker.up) else {
        return Some(Remaining::without_progress("waiting for the new broker to start"));
    };
    if let Some(remaining) = remaining_copies(cluster) {
        return Some(remaining);
    }
    let fullest = cluster.brokers.iter().map(|status| status.broker.replicas).max();
    let expects_replicas = new.broker.replicas == 0 && fullest.is_some_and(|replicas| replicas > 1);
    let activity = "waiting for the rebalance to start (cluster.settle_seconds)";
    expects_replicas.then(|| Remaining::without_progress(activity))
}

fn remaining_copies(cluster: &ClusterStatus) -> Option<Remaining> {
    let mut draining = cluster.brokers.iter().filter(|status| status.broker.draining);
    if let Some(drain) = draining.find_map(|status| remaining_drain(cluster, status)) {
        return Some(drain);
    }
    let incoming: Vec<ReplicaCopies> =
        cluster.brokers.iter().filter_map(|status| status.incoming).collect();
    let replicas: u64 = incoming.iter().map(|copies| copies.replicas).sum();
    let replicas = replicas.max(cluster.moving + cluster.waiting.unwrap_or(0));
    if replicas == 0 {
        // Without a leader, the responding broker may lack a committed change.
        let activity = "waiting for a leader of the catalog";
        return cluster.leader.is_none().then(|| Remaining::without_progress(activity));
    }
    let mut total = CopyProgress::total(incoming.iter().map(|copies| copies.progress));
    if cluster.moves_per_second.is_some() {
        // The estimates of the brokers also count the groups.
        total.seconds_left =
            incoming.iter().filter_map(|copies| copies.progress.seconds_left).max();
    }
    let mut activity = format!("copying {}", count(replicas, "replica"));
    if is_idle(cluster) && cluster.waiting == Some(replicas) {
        activity.push_str(NOT_STARTED);
    }
    Some(Remaining { activity, progress: (!incoming.is_empty()).then_some(total) })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn idle_cluster_is_settled_only_with_leader_and_without_waiting_moves() {
        let status = json!({ "leader": "b1", "revision": 1, "groups": 1, "moving": 0,
            "leaving": 0, "brokers": [] });
        let mut status: ClusterStatus = serde_json::from_value(status).unwrap();
        assert_eq!(remaining_copies(&status), None);
        status.leader = None;
        let remaining = remaining_copies(&status).unwrap();
        assert_eq!(remaining.activity, "waiting for a leader of the catalog");
        status.waiting = Some(2);
        let remaining = remaining_copies(&status).unwrap();
        assert_eq!(remaining.activity, "copying 2 replicas (waiting for a move to start)");
    }

    #[test]
    fn repair_of_empty_groups_has_count_and_time_between_two_batches() {
        let status = json!({ "revision": 1, "groups": 900, "moving": 0, "leaving": 0,
            "waiting": 900, "moves_per_second": 100, "brokers": [{
            "id": "1", "name": "b1", "client_url": "", "peer_url": "", "up": true,
            "draining": false, "votes": true, "replicas": 0, "preferred": 0,
            "incoming": { "replicas": 900, "waiting": 900, "bytes_copied": 0, "bytes_left": 0,
                "bytes_per_second": 0, "seconds_left": 9, "stalled": false },
        }] });
        let status: ClusterStatus = serde_json::from_value(status).unwrap();
        let remaining = remaining_copies(&status).unwrap();
        assert_eq!(remaining.activity, "copying 900 replicas");
        assert_eq!(remaining.progress.unwrap().seconds_left, Some(9));
    }

    #[test]
    fn blocked_drain_ends_wait_unless_broker_is_joining() {
        let broker = json!({ "id": "1", "name": "b1", "client_url": "", "peer_url": "", "up": true,
            "draining": true, "votes": true, "replicas": 1, "preferred": 0, "drain_blocked": "why" });
        let status = json!({ "revision": 1, "groups": 1, "moving": 0, "leaving": 0,
            "brokers": [broker, broker] });
        let mut status: ClusterStatus = serde_json::from_value(status).unwrap();
        let error = check_drains(&status).unwrap_err();
        assert_eq!(error.to_string(), "the drain of broker b1 is blocked: why");
        status.brokers[1].broker.awaited = true;
        check_drains(&status).unwrap();
    }
}
