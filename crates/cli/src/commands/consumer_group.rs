//! `quartet consumer-group`: shows Kafka's consumer groups and resets their offsets.

use api::broker::{ConsumerGroup, ConsumerGroupList};
use clap::Subcommand;

use super::{IncompleteArgs, Session};
use crate::output::{Listing, count, say};
use crate::url::Segment;

#[derive(Debug, Subcommand)]
pub(crate) enum ConsumerGroupCommand {
    /// List consumer groups with their lag.
    Ls(IncompleteArgs),
    /// Show a group's offsets, lag and members.
    Show {
        /// Group ID.
        group: Segment,
        #[command(flatten)]
        incomplete: IncompleteArgs,
    },
    /// Set a group's offsets in one topic. The group must have no members.
    Reset {
        /// Group ID.
        group: Segment,
        /// Topic name.
        topic: Segment,
        /// New position: earliest, latest, an offset, PARTITION:OFFSET,..., or a time such as
        /// 2026-01-31T12:00:00Z.
        #[arg(long, value_name = "POSITION")]
        to: String,
    },
    /// Delete a group and its offsets. The group must have no members.
    Rm {
        /// Group ID.
        group: Segment,
    },
}

pub(crate) async fn run(session: &Session, command: ConsumerGroupCommand) -> anyhow::Result<()> {
    let broker = session.broker()?;
    match command {
        ConsumerGroupCommand::Ls(incomplete) => {
            let list = session.show(broker.consumer_groups(), print_list).await?;
            list.groups.iter().try_for_each(|group| check_lag(group, incomplete))
        }
        ConsumerGroupCommand::Show { group, incomplete } => {
            check_lag(&session.show(broker.consumer_group(&group), print_group).await?, incomplete)
        }
        ConsumerGroupCommand::Reset { group, topic, to } => {
            let request = broker.reset_consumer_group(&group, &topic, &to);
            session.show(request, print_group).await.map(drop)
        }
        ConsumerGroupCommand::Rm { group } => {
            let done = format!("deleted consumer group {group}");
            session.execute(broker.delete_consumer_group(&group), &done).await
        }
    }
}

/// Fails if the lag of the group leaves out a partition.
fn check_lag(group: &ConsumerGroup, incomplete: IncompleteArgs) -> anyhow::Result<()> {
    let unknown = group.offsets.iter().filter(|offset| offset.lag.is_none()).count() as u64;
    if unknown == 0 {
        return Ok(());
    }
    let partitions = count(unknown, "unavailable partition");
    incomplete.accept(format!("the lag of consumer group {} omits {partitions}", group.name))
}

fn print_list(list: &ConsumerGroupList) {
    Listing::of(&list.groups)
        .column("GROUP", |group| &group.name)
        .column("STATE", |group| &group.state)
        .column("MEMBERS", |group| group.members.len())
        .column("LAG", |group| group.lag)
        .column("PROTOCOL", |group| group.protocol.as_deref().unwrap_or("classic"))
        .print();
}

fn print_group(group: &ConsumerGroup) {
    let known = |number: Option<u64>| match number {
        Some(number) => number.to_string(),
        None => "down".to_owned(),
    };
    say!("consumer group {}: {}, lag of {}", group.name, group.state, count(group.lag, "message"));
    Listing::of(&group.offsets)
        .column("TOPIC", |offset| &offset.topic)
        .column("PARTITION", |offset| offset.partition)
        .column("COMMITTED", |offset| offset.committed)
        .column("NEXT", |offset| known(offset.next))
        .column("LAG", |offset| known(offset.lag))
        .print();
    if !group.members.is_empty() {
        Listing::of(&group.members)
            .column("MEMBER", |member| member.instance_id.as_ref().unwrap_or(&member.id))
            .column("CLIENT", |member| &member.client_id)
            .column("HOST", |member| &member.host)
            .column("PARTITIONS", |member| member.partitions.join(", "))
            .print();
    }
}
