//! `quartet replica status`: the replication state of a node and of its replicas.

use api::replica::{PrimaryStatus, ReplicaStatus, ReplicationStatus, Role};
use serde::Deserialize;

use super::super::{Session, copy_wait, or_dash};
use crate::http;
use crate::output::{Table, say};

/// The part of the response that the released [`ReplicationStatus`] has no field for.
#[derive(Deserialize)]
struct NewerFields {
    #[serde(default)]
    outdated_nodes: Vec<String>,
    #[serde(default)]
    learners: Vec<ReplicaStatus>,
}

pub(super) async fn run(session: &Session) -> anyhow::Result<()> {
    let request = session.replica()?.replication();
    let response = http::send(request).await?;
    let Some(status) = session.render(&response)? else { return Ok(()) };
    let ReplicationStatus { node, epoch, last, commit_index, applied_index, .. } = &status;
    say!(
        "{node} is {} in epoch {epoch}; last position {last}, commit index {commit_index}, applied index {applied_index}",
        match status.role {
            Role::Primary => "the primary",
            Role::Replica => "a replica",
        }
    );
    if let Some(fault) = &status.fault {
        say!("fault: {fault}");
    }
    if let Some(primary) = &status.primary {
        say!("{}", describe_upstream(primary));
    }
    if let Some(lease) = &status.lease {
        let problem = lease.problem.as_ref().map(|problem| format!("; {problem}"));
        say!("lease holder: {}{}", or_dash(lease.holder.as_ref()), problem.unwrap_or_default());
    }
    if !status.replicas.is_empty() {
        replicas(&status.replicas);
    }
    for follower in &status.followers {
        say!("follower {}: durable index {}", follower.node, follower.durable_index);
    }
    let NewerFields { outdated_nodes, learners } = response.reply().json()?;
    for learner in learners {
        let state = if learner.connected { "connected" } else { "disconnected" };
        say!("learner {}: {state}, durable index {}", learner.node, or_dash(learner.durable_index));
    }
    if !outdated_nodes.is_empty() {
        say!("upgrade to use large Redis collections and streams: {}", outdated_nodes.join(", "));
    }
    copy_wait::print_copies(&copy_wait::copies_in(&response)?);
    Ok(())
}

fn describe_upstream(primary: &PrimaryStatus) -> String {
    let from = or_dash(primary.follow.as_ref().or(primary.node.as_ref()));
    let lag = match (primary.lag_ms, primary.lag_entries) {
        (None, _) => "lag unknown".to_owned(),
        (Some(ms), None) => format!("lag {ms} ms"),
        (Some(ms), Some(entries)) => format!("lag {ms} ms ({entries} entries)"),
    };
    let state = if primary.connected { "replicating from" } else { "disconnected from" };
    format!("{state} {from}, {lag}")
}

fn replicas(replicas: &[ReplicaStatus]) {
    let mut table = Table::new([
        "REPLICA",
        "STATE",
        "RECEIVED",
        "DURABLE",
        "APPLIED",
        "LAG",
        "LAG BYTES",
        "LAG MS",
    ]);
    (2..8).for_each(|column| table.right(column));
    for replica in replicas {
        table.row([
            replica.node.clone(),
            if replica.connected { "connected" } else { "disconnected" }.to_owned(),
            or_dash(replica.received_index),
            or_dash(replica.durable_index),
            or_dash(replica.applied_index),
            or_dash(replica.lag_entries),
            or_dash(replica.lag_bytes),
            or_dash(replica.lag_ms),
        ]);
    }
    table.print();
}
