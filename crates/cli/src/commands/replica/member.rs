//! `quartet replica member`: lists, adds and removes the members of a replication group.

use std::time::Duration;

use anyhow::bail;
use api::replica::{MemberAddRequest, MemberListResponse, MemberRole};
use clap::{Args, Subcommand};

use super::selected_groups;
use crate::commands::copy_wait::{self, Remaining, WaitArgs};
use crate::commands::{Session, or_dash};
use crate::http::{self, HttpError};
use crate::output::{self, Listing, note, say};
use crate::url::Segment;

const STATIC_GROUP: &str = "note: the group has replication.failover = \"static\", so a failed \
    primary is replaced only by a restart of another member; for failover without a restart, run \
    every member with \"manual\" or \"lease\"";

#[derive(Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// List the members with their role, connection and lag.
    #[command(visible_alias = "ls")]
    List {
        /// List only this replication group. Default: all groups.
        #[arg(long, value_name = "GROUP")]
        group: Option<String>,
    },
    /// Add a member and print the command that starts it.
    ///
    /// The member is a learner until it has caught up, so it delays no write. Running the command
    /// again changes nothing. The group keeps its setting `replication.failover`.
    Add(AddArgs),
    /// Remove a member, which may be down. A primary switches over first.
    #[command(visible_alias = "rm")]
    Remove {
        /// Node name of the member.
        name: Segment,
        /// Replication group of the member. Required if the store is sharded.
        #[arg(long, value_name = "GROUP")]
        group: Option<String>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct AddArgs {
    /// Peer URL of the new member, such as http://host:6301.
    peer_url: String,
    /// Node name of the new member.
    #[arg(long)]
    name: String,
    /// Client URL of the new member. The default has the same host. Its port is the primary's client
    /// port if both nodes have the same peer port, and otherwise the peer port minus 1.
    #[arg(long)]
    url: Option<String>,
    /// Replication group to join. Required if the store is sharded.
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,
    #[command(flatten)]
    wait: WaitArgs,
}

pub(super) async fn run(session: &Session, command: MemberCommand) -> anyhow::Result<()> {
    match command {
        MemberCommand::List { group } => {
            let groups = selected_groups(session, group).await?;
            if groups.is_empty() {
                return list(session, None).await;
            }
            for group in &groups {
                list(session, Some(group)).await?;
            }
            Ok(())
        }
        MemberCommand::Add(args) => Box::pin(add(session, args)).await,
        MemberCommand::Remove { name, group } => {
            let group = single_group(session, group).await?;
            // The client retries after a lost response, when the member may already be gone.
            let key = format!("{:032x}", rand::random::<u128>());
            let request = session.replica()?.remove_member(group.as_deref(), &name);
            let done = format!("removed member {name}; stop its process if it still runs");
            session.execute(request.idempotency_key(Some(&key)), &done).await
        }
    }
}

/// Returns the group to change. In a sharded store, a default would depend on the node that responds.
async fn single_group(session: &Session, named: Option<String>) -> anyhow::Result<Option<String>> {
    let mut groups = selected_groups(session, named).await?;
    if groups.len() > 1 {
        bail!("the store is sharded; pass --group with one of: {}", groups.join(", "));
    }
    Ok(groups.pop())
}

async fn list(session: &Session, group: Option<&str>) -> anyhow::Result<()> {
    let Some(list) = session.call(session.replica()?.members(group)).await? else { return Ok(()) };
    if let Some(group) = group {
        output::event(&format!("group {group}"));
    }
    Listing::of(&list.members)
        .column("MEMBER", |member| &member.name)
        .column("ROLE", |member| member.role.as_str())
        .column("CONNECTED", |member| {
            or_dash(member.connected.map(|is_connected| if is_connected { "yes" } else { "no" }))
        })
        .column("LAG", |member| or_dash(member.lag_entries))
        .column("CLIENT URL", |member| &member.url)
        .column("PEER URL", |member| &member.peer_url)
        .print();
    if list.primary.is_none() {
        say!("no primary has responded, so this list may be outdated");
    }
    Ok(())
}

async fn add(session: &Session, args: AddArgs) -> anyhow::Result<()> {
    let group = single_group(session, args.group).await?;
    let mut request = MemberAddRequest::new(args.name, args.peer_url);
    request.url = args.url;
    let response = http::send(session.replica()?.add_member(group.as_deref(), &request)).await?;
    let name = http::parse(&response)?.member.name;
    if let Some(added) = session.render(&response)? {
        if added.member.connected == Some(true) {
            say!("{name} is a member, and is running");
        } else {
            // The configuration has only the settings that differ from their defaults.
            if !added.start.config.contains("replication.failover") {
                note!("{STATIC_GROUP}");
            }
            say!("added member {name}; start it with:\n{}", added.start.command);
        }
    }
    let Some(limit) = args.wait.limit() else { return Ok(()) };
    let done = format!("member {name} has caught up");
    let poll = async || remaining(session, group.as_deref(), &name).await;
    Box::pin(copy_wait::until_finished(session, limit, Duration::ZERO, &done, poll)).await
}

/// Returns the step at which the new member `name` is, or `None` once it votes.
async fn remaining(
    session: &Session,
    group: Option<&str>,
    name: &str,
) -> anyhow::Result<Option<Remaining>> {
    let list = http::fetch(session.replica()?.members(group)).await?;
    let Some(activity) = pending_step(&list, name)? else { return Ok(None) };
    let response = http::send(session.replica()?.group_replication(group)).await?;
    let mut copies = copy_wait::copies_in(&response)?;
    copies.retain(|copy| copy.node == name);
    Ok(Some(Remaining::of(&copies).unwrap_or_else(|| Remaining::without_progress(activity))))
}

/// Returns the step at which the first learner of the responding node's group is.
pub(super) async fn remaining_learner(session: &Session) -> anyhow::Result<Option<Remaining>> {
    let list = match session.replica()?.members(None).send().await {
        Ok(response) => http::parse(&response)?,
        // Releases before 0.4.0 have no learners.
        Err(error) if error.status.is_some_and(|status| status == 404) => return Ok(None),
        Err(error) => return Err(HttpError::from(error).into()),
    };
    let learner = list.members.iter().find(|member| member.role == MemberRole::Learner);
    let Some(learner) = learner else { return Ok(None) };
    Ok(pending_step(&list, &learner.name)?.map(Remaining::without_progress))
}

fn pending_step(list: &MemberListResponse, name: &str) -> anyhow::Result<Option<String>> {
    if list.primary.is_none() {
        return Ok(Some("waiting for a primary".to_owned()));
    }
    let Some(member) = list.members.iter().find(|member| member.name == name) else {
        bail!("member {name} was removed before it had caught up");
    };
    if member.role != MemberRole::Learner {
        return Ok(None);
    }
    let step = if member.connected == Some(true) { "catch up" } else { "connect" };
    Ok(Some(format!("waiting for {name} to {step}")))
}
