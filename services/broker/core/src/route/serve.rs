//! The receiving side of a peer call.

use std::sync::Arc;

use chassis::progress::Cause;
use consensus::GroupId;
use raft_node::Leadership;
use tokio::sync::watch;

use super::attempt::{run_here, run_on_follower};
use super::boxed_op::{BoxedOp, Outcome};
use super::wire::{self, Header};
use super::{GroupHandle, OpContext, Router, RunsOn};
use crate::directory::RouteTarget;
use crate::error::LogError;

/// Number of election timeouts without a leader after which a replica counts as partitioned.
const LEADERLESS_ELECTIONS: u32 = 3;

impl Router {
    /// Checks that a peer call is compatible, addressed to this broker and sent by a member.
    pub(crate) fn check_header(&self, header: &Header) -> Result<(), &'static str> {
        if header.version != wire::VERSION {
            return Err("incompatible peer protocol version; upgrade the older broker");
        }
        if header.cluster != self.peers.cluster {
            return Err(
                "the calling broker belongs to another cluster; compare cluster.token on both brokers",
            );
        }
        if self.node.groups.is_fenced(header.from) {
            return Err("the calling broker was removed by --force-new-cluster");
        }
        if header.to != self.node.id() {
            return Err("the request is for another broker that previously used this address");
        }
        Ok(())
    }

    /// Executes a peer's operation on the local replica, or rejects it. It is never forwarded.
    pub(crate) async fn serve<H: GroupHandle>(
        self: &Arc<Self>,
        group: GroupId,
        op: BoxedOp<H>,
    ) -> Outcome {
        let runs_on = op.runs_on();
        let options = op.options();
        let handle = H::find(&self.node.directory(), group).ok_or(LogError::NoLocalReplica)?;
        let (group, led) = match handle.route().resolve()? {
            RouteTarget::Leader { group, led } => (group, Some(led)),
            _ if runs_on == RunsOn::AddressedReplica => {
                (handle.route().group().ok_or(LogError::NoLocalReplica)?, None)
            }
            // Waiting for a leader would use up the time in which the caller can try another broker.
            RouteTarget::Follower { leader: None, .. }
                if self.node.progress.is_stalled_by(Cause::Disk)
                    || !options.is_idempotent
                        && self.node.progress.is_stalled_by(Cause::Quorum) =>
            {
                return Err(LogError::NoLeader { hint: None }.into());
            }
            // A stopping broker sends its callers to the leader.
            RouteTarget::Follower { group, .. }
                if runs_on == RunsOn::AnyReplica && !self.node.draining.is_cancelled() =>
            {
                (group, None)
            }
            RouteTarget::Follower { leader, .. } => {
                let hint = leader.filter(|leader| *leader != self.node.id());
                return Err(LogError::NoLeader { hint }.into());
            }
            RouteTarget::Remote => return Err(LogError::NoLocalReplica.into()),
        };
        let ctx = OpContext::new(self, &handle, group.clone(), led, ());
        let running = async {
            if led.is_none() && runs_on == RunsOn::AnyReplica {
                run_on_follower(op, ctx).await
            } else {
                run_here(op, ctx).await
            }
        };
        tokio::select! {
            biased;
            outcome = running => outcome,
            // A partitioned replica receives no new messages, so the caller should poll another.
            () = self.leader_lost(group.leadership()), if options.is_long_poll() => {
                Err(LogError::NoLocalReplica.into())
            }
        }
    }

    /// Resolves when the local replica has known no leader for [`LEADERLESS_ELECTIONS`] timeouts.
    pub(crate) async fn leader_lost(&self, mut leadership: watch::Receiver<Leadership>) {
        let timeout = self.election_timeout * LEADERLESS_ELECTIONS;
        loop {
            // A stopped group is being removed, which callers detect separately.
            if leadership.wait_for(|now| now.leader.is_none()).await.is_err() {
                return std::future::pending().await;
            }
            let elected = leadership.wait_for(|now| now.leader.is_some());
            if tokio::time::timeout(timeout, elected).await.is_err() {
                return;
            }
        }
    }
}
