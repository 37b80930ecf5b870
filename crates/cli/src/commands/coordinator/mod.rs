//! `quartet coordinator`: cluster membership, compaction and backups.

mod snapshot;

use std::path::PathBuf;
use std::time::Duration;

use api::coordinator::{Cluster, MemberAddRequest, MemberRole};
use clap::Subcommand;
use client::request::Request;

use super::copy_wait::{self, Remaining, WaitArgs, WaitLimit};
use super::{Session, or_dash};
use crate::http;
use crate::output::{Listing, say};
use crate::url::Segment;

#[derive(Debug, Subcommand)]
pub(crate) enum CoordinatorCommand {
    /// List the members with their role, reachability and lag.
    Ls,
    /// Add a member and print the command that starts it.
    Add {
        /// Peer URL of the new member, such as http://host:2380.
        peer_url: String,
        /// Node name of the new member.
        #[arg(long)]
        name: Option<String>,
        /// Add it as a learner, which replicates the log but does not vote until it is promoted.
        #[arg(long)]
        learner: bool,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Wait for the members that are catching up or being repaired, and show their progress.
    Wait(WaitLimit),
    /// Permanently remove a member.
    Rm {
        /// Member ID, as shown by `quartet coordinator ls`.
        id: Segment,
        /// Remove it even if the remaining reachable members do not form a quorum.
        #[arg(long)]
        force: bool,
    },
    /// Change a member's peer URL. Run this before moving the member.
    Move {
        /// Member ID, as shown by `quartet coordinator ls`.
        id: Segment,
        /// New peer URL, such as http://host:2380.
        peer_url: String,
    },
    /// Promote a learner to a voting member.
    Promote {
        /// Member ID, as shown by `quartet coordinator ls`.
        id: Segment,
    },
    /// Transfer leadership to another member.
    Transfer {
        /// ID or name of the new leader.
        to: String,
    },
    /// Discard the key history before a revision.
    Compact {
        /// Oldest revision to keep.
        revision: u64,
    },
    /// Save a consistent snapshot of all keys to a file, without blocking writes.
    ///
    /// Restore it with `quartet-coordinator restore`.
    Snapshot {
        /// Output file, or - for stdout. An existing file is replaced only by a complete, verified
        /// snapshot.
        file: PathBuf,
        /// Save the node's own state even if it is not caught up, for example without a quorum.
        /// The snapshot may lack acknowledged writes.
        #[arg(long)]
        stale: bool,
    },
}

pub(crate) async fn run(session: &Session, command: CoordinatorCommand) -> anyhow::Result<()> {
    let coordinator = session.coordinator()?.requests();
    match command {
        CoordinatorCommand::Ls => list(session, coordinator.cluster()).await,
        CoordinatorCommand::Add { peer_url, name, learner, wait } => {
            let request = coordinator.add_member(&MemberAddRequest { name, peer_url, learner });
            let response = http::send(request).await?;
            if let Some(added) = session.render(&response)? {
                say!("added member {}; start it with:\n{}", added.member.id, added.start.command);
            }
            let Some(limit) = wait.limit() else { return Ok(()) };
            let id = http::parse(&response)?.member.id;
            let done = format!("member {id} has caught up");
            let poll = async || remaining(session, Some(&id)).await;
            Box::pin(copy_wait::until_finished(session, limit, Duration::ZERO, &done, poll)).await
        }
        CoordinatorCommand::Wait(limit) => {
            let poll = async || remaining(session, None).await;
            let done = "no member is catching up";
            Box::pin(copy_wait::until_finished(session, limit, copy_wait::QUIET_PERIOD, done, poll))
                .await
        }
        CoordinatorCommand::Rm { id, force } => {
            let request = coordinator.remove_member(&id, force);
            session.execute(request, &format!("removed member {id}")).await
        }
        CoordinatorCommand::Move { id, peer_url } => {
            let done = format!("changed the peer URL of member {id} to {peer_url}");
            session.execute(coordinator.move_member(&id, &peer_url), &done).await
        }
        CoordinatorCommand::Promote { id } => {
            let request = coordinator.promote_member(&id);
            session.execute(request, &format!("promoted member {id} to a voter")).await
        }
        CoordinatorCommand::Transfer { to } => {
            let Some(response) = session.call(coordinator.transfer(&to)).await? else {
                return Ok(());
            };
            say!("{} is the leader in term {}", response.leader, response.term);
            Ok(())
        }
        CoordinatorCommand::Compact { revision } => {
            let Some(response) = session.call(coordinator.compact(revision)).await? else {
                return Ok(());
            };
            say!("compacted the history up to revision {}", response.compact_revision);
            Ok(())
        }
        CoordinatorCommand::Snapshot { file, stale } => snapshot::save(session, &file, stale).await,
    }
}

/// Returns the running copies, or else the step at which the new member with this ID is.
async fn remaining(session: &Session, new_id: Option<&str>) -> anyhow::Result<Option<Remaining>> {
    let response = http::send(session.coordinator()?.requests().cluster()).await?;
    if let Some(copying) = Remaining::of(&copy_wait::copies_in(&response)?) {
        return Ok(Some(copying));
    }
    let Some(id) = new_id else { return Ok(None) };
    let cluster = http::parse(&response)?;
    let member = cluster.members.iter().find(|member| member.id == id);
    let activity = match member.filter(|member| member.started) {
        None => "waiting for the new member to start",
        Some(member) if member.to_vote && member.role == MemberRole::Learner => {
            "waiting for the new member to become a voter"
        }
        Some(_) => return Ok(None),
    };
    Ok(Some(Remaining::without_progress(activity)))
}

async fn list(session: &Session, request: Request<Cluster>) -> anyhow::Result<()> {
    let response = http::send(request).await?;
    let Some(cluster) = session.render(&response)? else { return Ok(()) };
    Listing::of(&cluster.members)
        .column("MEMBER", |member| &member.name)
        .column("ID", |member| &member.id)
        .column("ROLE", |member| match (member.started, member.role) {
            (false, _) => "unstarted",
            (true, MemberRole::Leader) => "leader",
            (true, MemberRole::Follower) => "follower",
            (true, MemberRole::Learner) => "learner",
        })
        .column("REACHABLE", |member| {
            or_dash(member.reachable.map(|up| if up { "yes" } else { "no" }))
        })
        .column("LAG", |member| or_dash(member.lag_entries))
        .column("CLIENT URL", |member| &member.client_url)
        .column("PEER URL", |member| &member.peer_url)
        .print();
    let leader = or_dash(cluster.leader);
    let term = cluster.term;
    let revision = cluster.revision;
    say!("leader: {leader}, term: {term}, revision: {revision}, keys: {}", cluster.keys);
    copy_wait::print_copies(&copy_wait::copies_in(&response)?);
    Ok(())
}
