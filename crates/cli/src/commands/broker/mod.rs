//! `quartet broker`: cluster membership, replica placement, leadership and backups.

mod snapshot;
mod suspension;
mod wait;

use std::path::PathBuf;

use api::broker::{
    BrokerAddRequest, ClusterStatus, CopyLimitResponse, GroupView, MAX_COPY_MIB_PER_SECOND,
    TransferRequest, Transferred,
};
use clap::Subcommand;
use client::request::Request;

use super::copy_wait::{WaitArgs, WaitLimit, print_copies};
use super::{Session, or_dash};
use crate::http;
use crate::output::{self, Listing, count, say};
use crate::url::Segment;

#[derive(Debug, Subcommand)]
pub(crate) enum BrokerCommand {
    /// List the brokers with their state, number of replicas and running copies.
    Ls,
    /// List the Raft groups of partitions, queues and streams with their leader and replicas.
    Groups {
        /// Show only groups with a replica on this broker.
        #[arg(long, value_name = "BROKER")]
        node: Option<String>,
    },
    /// Add a broker and print the command that starts it.
    Add {
        /// Peer URL of the new broker, such as http://host:7071.
        peer_url: String,
        /// Node name of the new broker.
        #[arg(long)]
        name: Option<String>,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Permanently remove a broker that has been drained or has failed.
    Rm {
        /// Broker name or ID.
        broker: Segment,
    },
    /// Transfer the leadership of one group, or of all groups that a broker leads.
    #[command(group(clap::ArgGroup::new("what").required(true).args(["topic", "queue", "streams", "from"])))]
    Transfer {
        /// Transfer a partition of this topic.
        #[arg(long)]
        topic: Option<String>,
        /// Partition number. Optional if the topic has only one partition.
        #[arg(long, value_name = "N", requires = "topic")]
        partition: Option<u32>,
        /// Transfer this queue.
        #[arg(long)]
        queue: Option<String>,
        /// Transfer the Durable Streams group with this number.
        #[arg(long, value_name = "N")]
        streams: Option<u32>,
        /// Transfer all groups that this broker leads.
        #[arg(long, value_name = "BROKER")]
        from: Option<String>,
        /// New leader. Optional with --from.
        #[arg(long, value_name = "BROKER", required_unless_present = "from")]
        to: Option<String>,
        #[command(flatten)]
        incomplete: super::IncompleteArgs,
    },
    /// Start moving all replicas off a broker.
    ///
    /// A replica stays until another broker can take it. With --wait, the command fails if none can.
    Drain {
        /// Broker name or ID.
        broker: Segment,
        /// Remove the replicas that no other broker can take, except the last one of a group. Their
        /// data then has fewer copies.
        #[arg(long)]
        reduce_replicas: bool,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Wait for the running drains, rebalances, repairs and catch-ups, and show their progress.
    Wait(WaitLimit),
    /// Show or change the bandwidth limit for replica copies.
    ///
    /// A change applies to all brokers and to running copies, and it survives restarts.
    CopyLimit {
        /// New limit of each broker, in MiB/s.
        #[arg(value_parser = clap::value_parser!(u64).range(1..=MAX_COPY_MIB_PER_SECOND))]
        mib_per_second: Option<u64>,
        /// Return each broker to its own setting cluster.move_mib_per_second.
        #[arg(long, conflicts_with = "mib_per_second")]
        reset: bool,
    },
    /// Suspend retention, webhooks or both on all brokers.
    ///
    /// Retention includes all expiry that deletes data. The suspension survives restarts.
    Suspend(suspension::ActivityArgs),
    /// Resume retention, webhooks or both. Data that has expired meanwhile is deleted.
    Resume(suspension::ActivityArgs),
    /// Show whether retention and webhooks are suspended.
    Suspension,
    /// Allow a drained broker to host replicas again.
    Undrain {
        /// Broker name or ID.
        broker: Segment,
    },
    /// Save a backup of all topics, subscriptions, queues and streams of the cluster.
    ///
    /// Restore it with `quartet-broker restore`.
    Snapshot {
        /// Output file, or - for stdout. An existing file is replaced only by a complete, verified
        /// snapshot.
        file: PathBuf,
        /// Save what is reachable even without a quorum. The snapshot may lack acknowledged writes,
        /// and the command lists the partitions and queues of which it has no messages.
        #[arg(long)]
        stale: bool,
    },
}

pub(crate) async fn run(session: &Session, command: BrokerCommand) -> anyhow::Result<()> {
    let requests = session.broker()?;
    match command {
        BrokerCommand::Ls => list(session, requests.cluster_status()).await,
        BrokerCommand::Groups { node } => groups(session, node.as_deref()).await,
        BrokerCommand::Add { peer_url, name, wait } => {
            let request = requests.add_member(&BrokerAddRequest { name, peer_url });
            let response = http::send(request).await?;
            if let Some(added) = session.render(&response)? {
                say!("added broker {}; start it with:\n{}", added.id, added.command);
            }
            let Some(limit) = wait.limit() else { return Ok(()) };
            Box::pin(wait::joined(session, limit, &http::parse(&response)?.id)).await
        }
        BrokerCommand::Rm { broker } => {
            session
                .execute(requests.remove_member(&broker), &format!("removed broker {broker}"))
                .await
        }
        BrokerCommand::Transfer { topic, partition, queue, streams, from, to, incomplete } => {
            let body = TransferRequest { topic, partition, queue, streams, from, to };
            if session.show(requests.transfer(&body), print_transfer).await?.stayed.is_empty() {
                return Ok(());
            }
            incomplete.accept("the broker still leads some groups")
        }
        BrokerCommand::Snapshot { file, stale } => snapshot::save(session, &file, stale).await,
        BrokerCommand::Drain { broker, reduce_replicas, wait } => {
            drain(session, requests.drain(&broker, reduce_replicas), &broker, wait).await
        }
        BrokerCommand::Wait(limit) => Box::pin(wait::settled(session, limit)).await,
        BrokerCommand::CopyLimit { mib_per_second, reset } => {
            let request = match mib_per_second {
                Some(limit) => requests.set_copy_limit(limit),
                None if reset => requests.reset_copy_limit(),
                None => requests.copy_limit(),
            };
            copy_limit(session, request).await
        }
        BrokerCommand::Suspend(args) => {
            suspension::show(session, requests.suspend(&args.activity)).await
        }
        BrokerCommand::Resume(args) => {
            suspension::show(session, requests.resume(&args.activity)).await
        }
        BrokerCommand::Suspension => suspension::show(session, requests.suspension()).await,
        BrokerCommand::Undrain { broker } => {
            let done = format!("broker {broker} accepts replicas again");
            session.execute(requests.undrain(&broker), &done).await
        }
    }
}

async fn drain(
    session: &Session,
    request: Request<ClusterStatus>,
    broker: &str,
    wait: WaitArgs,
) -> anyhow::Result<()> {
    let response = http::send(request).await?;
    session.confirm(&response, &format!("draining broker {broker}"))?;
    let cluster = http::parse(&response)?;
    if let Some(limit) = wait.limit() {
        return Box::pin(wait::drained(session, limit, broker, cluster.revision)).await;
    }
    if let Some(blocked) = wait::find(&cluster, broker).and_then(wait::blocked_drain) {
        output::note!("{blocked}");
    }
    Ok(())
}

async fn list(session: &Session, request: Request<ClusterStatus>) -> anyhow::Result<()> {
    let Some(cluster) = session.call(request).await? else { return Ok(()) };
    let brokers: Vec<_> = cluster.brokers.iter().map(|status| &status.broker).collect();
    Listing::of(&brokers)
        .column("BROKER", |broker| &broker.name)
        .column("ID", |broker| &broker.id)
        .column("STATE", |broker| match (broker.awaited, broker.up, broker.draining) {
            (true, ..) => "unstarted",
            (_, false, _) => "down",
            (_, _, true) => "draining",
            _ => "up",
        })
        .column("ZONE", |broker| &broker.zone)
        .column("REPLICAS", |broker| broker.replicas)
        .column("PREFERRED LEADER", |broker| broker.preferred)
        .column("CLIENT URL", |broker| &broker.client_url)
        .column("PEER URL", |broker| &broker.peer_url)
        .print();
    let ClusterStatus { groups, moving, .. } = cluster;
    let leader = or_dash(cluster.leader.as_ref());
    let throttle = cluster.move_mib_per_second.map(|throttle| format!(" (limit {throttle} MiB/s)"));
    let throttle = throttle.unwrap_or_default();
    say!("catalog leader: {leader}, groups: {groups}, moving: {moving}{throttle}");
    if let Some(waiting) = cluster.waiting {
        let rate = cluster.moves_per_second.map(|rate| format!(", finishing: {rate}/s"));
        let rate = rate.unwrap_or_default();
        say!("moves waiting: {waiting}{rate}");
    }
    for status in &cluster.brokers {
        if let Some(blocked) = wait::blocked_drain(status) {
            output::event(&blocked);
        }
        for (verb, copies) in [("receives", status.incoming), ("gives up", status.outgoing)] {
            let Some(copies) = copies else { continue };
            let replicas = count(copies.replicas, "replica");
            output::event(&format!(
                "{} {verb} {replicas}: {}",
                status.broker.name, copies.progress
            ));
        }
    }
    Ok(())
}

async fn groups(session: &Session, broker: Option<&str>) -> anyhow::Result<()> {
    let request = session.broker()?.group_statuses(broker);
    let Some(list) = session.call(request).await? else { return Ok(()) };
    let placements: Vec<_> = list.groups.iter().map(|group| group.placement.clone()).collect();
    print_placement(&placements);
    for group in &list.groups {
        print_copies(&group.copies);
    }
    Ok(())
}

async fn copy_limit(session: &Session, request: Request<CopyLimitResponse>) -> anyhow::Result<()> {
    let Some(limit) = session.call(request).await? else { return Ok(()) };
    let configured = limit.configured_mib_per_second;
    if limit.overridden {
        let current = limit.mib_per_second;
        say!("copy limit: {current} MiB/s on all brokers (configured: {configured} MiB/s)");
    } else {
        say!("copy limit: {configured} MiB/s (cluster.move_mib_per_second)");
    }
    Ok(())
}

fn print_transfer(done: &Transferred) {
    match &done.leader {
        Some(leader) => say!("{leader} is the leader in term {}", or_dash(done.term)),
        None => say!("groups transferred: {}", done.moved),
    }
    for skipped in &done.stayed {
        say!("group {} was not transferred: {}", skipped.group, skipped.reason);
    }
}

/// Prints the leader and the replicas of each group.
pub(super) fn print_placement(groups: &[GroupView]) {
    Listing::of(groups)
        .column("GROUP", |group| group.group)
        .column("RESOURCE", resource_name)
        .column("LEADER", |group| or_dash(group.leader.as_ref()))
        .column("TERM", |group| or_dash(group.term))
        .column("REPLICAS", |group| group.replicas.join(", "))
        .column("MOVING", describe_move)
        .print();
}

fn resource_name(group: &GroupView) -> String {
    match (&group.topic, &group.queue) {
        (Some(topic), _) => format!("{topic}/{}", group.partition.unwrap_or_default()),
        (_, Some(queue)) => queue.clone(),
        _ => format!("streams/{}", group.streams.unwrap_or_default()),
    }
}

fn describe_move(group: &GroupView) -> String {
    let Some(moving) = &group.moving else { return "-".to_owned() };
    let rollback = if moving.cancelled { " (rolling back)" } else { "" };
    match (&moving.from, &moving.to) {
        (Some(from), Some(to)) => format!("{from} to {to}{rollback}"),
        (Some(from), None) => format!("removing {from}{rollback}"),
        (None, Some(to)) => format!("adding {to}{rollback}"),
        (None, None) => "-".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use api::broker::GroupMove;

    use super::*;

    #[test]
    fn move_description_names_source_and_destination() {
        let text = |from: Option<&str>, to: Option<&str>, cancelled| {
            let from = from.map(str::to_owned);
            let to = to.map(str::to_owned);
            describe_move(&GroupView {
                group: 7,
                topic: Some("t".to_owned()),
                partition: Some(2),
                queue: None,
                streams: None,
                leader: None,
                term: None,
                preferred: "b1".to_owned(),
                wanted: 3,
                replicas: Vec::new(),
                moving: Some(GroupMove { to, from, cancelled }),
            })
        };
        assert_eq!(text(Some("b1"), Some("b4"), false), "b1 to b4");
        assert_eq!(text(Some("b1"), None, false), "removing b1");
        assert_eq!(text(None, Some("b4"), true), "adding b4 (rolling back)");
    }
}
