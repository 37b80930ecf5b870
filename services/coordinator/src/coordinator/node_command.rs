//! Proposes [`NodeCommand`]s, which need every member to support command version 9 or 10.

use std::time::Duration;

use bytes::Bytes;
use raft_node::ProposeError;

use super::{Coordinator, SpaceUse, unexpected};
use crate::error::{CommandError, Failure};
use crate::store::{Lease, LeaseId, LeaseNotFound, NodeCommand, Reply, Request};
use crate::trace;

/// The poll interval and the number of polls while a node that has just started reads its members.
const VERSION_POLL_INTERVAL: Duration = Duration::from_millis(10);
const VERSION_POLLS: usize = 100;

impl Coordinator {
    /// Returns true if every member supports the command version `needed`.
    pub(crate) async fn members_support(&self, needed: u8) -> Result<bool, Failure> {
        for _ in 0..VERSION_POLLS {
            match self.inner.group.require_version(needed.into()) {
                Ok(()) => return Ok(true),
                Err(ProposeError::Outdated { .. }) => return Ok(false),
                Err(_) => tokio::time::sleep(VERSION_POLL_INTERVAL).await,
            }
        }
        Err(Failure::NoLeader)
    }

    /// Makes idempotency keys last for their window, unless a member cannot apply that yet.
    pub(super) async fn keep_keys(&self) -> Result<(), Failure> {
        let command = NodeCommand::KeepKeys;
        if !self.members_support(command.version()).await? {
            return Ok(());
        }
        match self.propose_as_node(command).await {
            Ok(_) | Err(Failure::Outdated { .. }) => Ok(()),
            Err(failure) => Err(failure),
        }
    }

    /// Renews a lease, and changes its TTL to `ttl_seconds` if that is given.
    ///
    /// While a member cannot apply that change, the lease is renewed with its current TTL, which
    /// the result reports. Rejecting the renewal would let the lease expire during an upgrade.
    pub(crate) async fn keep_alive_with_ttl(
        &self,
        id: LeaseId,
        ttl_seconds: Option<u64>,
    ) -> Result<Lease, CommandError<LeaseNotFound>> {
        let Some(ttl_seconds) = ttl_seconds else { return self.keep_alive(id).await };
        let store = self.snapshot().await?;
        self.may_renew(&store, id)?;
        let is_changed = store.leases.get(id).is_some_and(|lease| lease.ttl_seconds != ttl_seconds);
        // The store copies what it changes for as long as a snapshot is held.
        drop(store);
        if !is_changed {
            return self.keep_alive(id).await;
        }
        match self.propose_as_node(NodeCommand::RenewWithTtl { id, ttl_seconds }).await {
            Ok(Reply::KeepAlive(result)) => {
                self.inner.metrics.leases_renewed.inc();
                result.map_err(CommandError::Refused)
            }
            Ok(reply) => unexpected(&reply),
            Err(Failure::Outdated { .. }) => self.keep_alive(id).await,
            Err(failure) => Err(failure.into()),
        }
    }

    /// Returns the progress of a request that is executed outside the store. The read is
    /// linearizable.
    pub(crate) async fn progress(&self, request: &Request) -> Result<Option<Bytes>, Failure> {
        Ok(self.snapshot().await?.requests.progress(request, self.now_ms())?)
    }

    /// Replaces the progress of such a request if it is `expected`, and returns the progress after
    /// that. The caller must have authorized the request.
    pub(crate) async fn swap_progress(
        &self,
        request: &Request,
        expected: Option<Bytes>,
        new: Option<Bytes>,
    ) -> Result<Option<Bytes>, Failure> {
        let swap = NodeCommand::SwapProgress { request: request.clone(), expected, new };
        self.propose_as_node(swap).await?;
        let store = self.recent().await;
        Ok(store.requests.progress(request, store.now_ms())?)
    }

    async fn propose_as_node(&self, command: NodeCommand) -> Result<Reply, Failure> {
        let space = match command {
            NodeCommand::RenewWithTtl { .. } => SpaceUse::Little,
            // On a full disk, an operator must be able to replace a member and to delete keys.
            NodeCommand::SwapProgress { .. } | NodeCommand::KeepKeys => SpaceUse::Frees,
        };
        let encoded = command.encode(self.stamp(self.surcharge_bytes()));
        let span = trace::node_command(&command);
        let outcome = span.instrument(self.replicate(encoded, space)).await;
        let reply = outcome.map(|outcome| outcome.reply);
        trace::finish(span, reply.as_ref().map_err(|failure| *failure));
        reply
    }
}
