//! Executes a membership request: forwards it to the leader and waits until it is committed.

use std::sync::Arc;

use consensus::{GroupId, Index, NodeId, RoleName, Status};
use tokio::sync::oneshot;
use tokio::time::{Duration, Instant};

use super::Shared;
use crate::error::QueryError;
use crate::inbox::{Control, Input, PendingRead, call};
use crate::membership::{
    Changed, MemberError, MemberList, MemberRequest, MembershipReply, MembershipRpc, PendingChange,
    info_of,
};
use crate::transport::CallError;

/// Maximum wait for a leader, for another change to finish, or for a learner that has nearly caught
/// up.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum wait for a change to commit.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time that the leader has to respond to a forwarded request.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(12);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A handle to list and change the members of one group. Cheap to clone.
#[derive(Clone)]
pub struct Members {
    pub(super) group: GroupId,
    pub(super) shared: Arc<Shared>,
}

impl Members {
    /// Generates a unique node ID for [`MemberRequest::Add`].
    #[must_use]
    pub fn new_id() -> NodeId {
        crate::identity::random_node_id()
    }

    /// Returns this node's view of the committed membership.
    ///
    /// # Errors
    ///
    /// Fails if the group is not running on this node.
    pub async fn list(&self) -> Result<MemberList, MemberError> {
        let (since, membership) = self.status().await?.settled;
        Ok(MemberList::of(since, &membership))
    }

    /// Waits while this node is a learner that is due for promotion, as after a rebuild. Until then
    /// the group tolerates one failure less. Gives up after 5 s, because the leader may refuse.
    pub async fn await_own_promotion(&self) {
        let node = self.shared.node;
        let deadline = Instant::now() + RETRY_TIMEOUT;
        let is_pending = |Status { settled: (_, membership), .. }| {
            membership.is_joint()
                || !membership.is_voter(node) && info_of(&membership, node).is_to_vote
        };
        while self.status().await.is_ok_and(is_pending) && Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Executes `request` from any member and returns once the change is complete.
    ///
    /// # Errors
    ///
    /// Fails if the request is invalid or would endanger the quorum, or if there is no leader.
    pub async fn change(&self, request: &MemberRequest) -> Result<Changed, MemberError> {
        self.execute_or_forward(request, true).await
    }

    pub(crate) async fn execute_or_forward(
        &self,
        request: &MemberRequest,
        may_forward: bool,
    ) -> MembershipReply {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        let mut first_commit = None;
        loop {
            let status = self.status().await?;
            let outcome = match status.leader {
                _ if status.role == RoleName::Leader => {
                    let first_commit = *first_commit.get_or_insert(status.commit);
                    self.execute_as_leader(request, first_commit).await
                }
                Some(leader) if may_forward => self.forward(request, &status, leader).await,
                _ => Err(MemberError::NoLeader),
            };
            match outcome {
                Err(error) if error.is_transient() && Instant::now() < deadline => {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                // The old leader may be partitioned or removed by now, so check the local
                // membership. That cannot confirm a `Renew`, which leaves a learner's membership
                // unchanged.
                Err(MemberError::Indeterminate)
                    if may_forward && !matches!(request, MemberRequest::Renew { .. }) =>
                {
                    return self.resolve_indeterminate(request).await;
                }
                outcome => return outcome,
            }
        }
    }

    /// Waits until the local membership reflects a request whose outcome is unknown.
    async fn resolve_indeterminate(&self, request: &MemberRequest) -> MembershipReply {
        let deadline = Instant::now() + COMMIT_TIMEOUT;
        while Instant::now() < deadline {
            let is_current = tokio::time::timeout_at(deadline, self.barrier()).await;
            let status = self.status().await?;
            let (since, membership) = &status.settled;
            let is_settled = is_current.is_ok_and(|read| read.is_ok()) && !membership.is_joint();
            if is_settled && request.is_done(&status, membership) {
                let node = request.subject(membership);
                let term = status.term;
                return Ok(Changed { node, list: MemberList::of(*since, membership), term });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(MemberError::Indeterminate)
    }

    /// Waits until this node has applied every entry that is committed now.
    async fn barrier(&self) -> Result<(), QueryError> {
        let request = |done| Input::Read(PendingRead { group: self.group, done });
        call(&self.shared.driver, request).await.ok_or(QueryError::Stopped)?
    }

    pub(crate) async fn status(&self) -> Result<Status, MemberError> {
        self.control(Control::Status).await
    }

    async fn control<T>(
        &self,
        control: impl FnOnce(oneshot::Sender<T>) -> Control,
    ) -> Result<T, MemberError> {
        let request = |done| Input::Control(self.group, control(done));
        call(&self.shared.driver, request).await.ok_or(MemberError::Stopped)
    }

    async fn execute_as_leader(
        &self,
        request: &MemberRequest,
        first_commit: Index,
    ) -> MembershipReply {
        let change = (request.clone(), first_commit, self.shared.config.max_learners);
        let pending = self.control(|done| Control::Members(Box::new(change), done)).await??;
        match request {
            MemberRequest::Transfer { to } => self.await_transfer(*to).await,
            _ => self.await_commit(request, pending).await,
        }
    }

    /// Waits until the change is committed and has left joint consensus.
    async fn await_commit(
        &self,
        request: &MemberRequest,
        PendingChange { node, index }: PendingChange,
    ) -> MembershipReply {
        let deadline = Instant::now() + COMMIT_TIMEOUT;
        loop {
            let status = self.status().await?;
            let (since, membership) = &status.settled;
            if index <= status.commit && !membership.is_joint() {
                let list = MemberList::of(*since, membership);
                return match request.is_done(&status, membership) {
                    true => Ok(Changed { node, list, term: status.term }),
                    // Another leader has overwritten the entry.
                    false => Err(MemberError::NoLeader),
                };
            }
            if status.role != RoleName::Leader || Instant::now() >= deadline {
                return Err(MemberError::Indeterminate);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn await_transfer(&self, to: NodeId) -> MembershipReply {
        let election = Duration::from_millis(self.shared.config.election_ms);
        let deadline = Instant::now() + election * 3;
        loop {
            let status = self.status().await?;
            if status.leader == Some(to) {
                let (since, membership) = &status.settled;
                let list = MemberList::of(*since, membership);
                return Ok(Changed { node: to, list, term: status.term });
            }
            let is_still_leader = status.role == RoleName::Leader && Instant::now() >= deadline;
            if is_still_leader || deadline + election <= Instant::now() {
                return Err(MemberError::NotTaken { node: to });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn forward(
        &self,
        request: &MemberRequest,
        status: &Status,
        leader: NodeId,
    ) -> MembershipReply {
        let url = info_of(&status.membership, leader).peer_url;
        let rpc = MembershipRpc {
            group: self.group.0,
            request: Some(request.clone()),
            may_forward: false,
        };
        let response =
            self.shared.transport.members(&url, Some(leader), &rpc, FORWARD_TIMEOUT).await;
        match response {
            Ok(outcome) => outcome,
            Err(CallError::NotSent(_)) => Err(MemberError::NoLeader),
            Err(CallError::Broken(_)) => Err(MemberError::Indeterminate),
        }
    }
}
