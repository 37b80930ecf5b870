//! Proposes a command to the log of a group, through the local replica or through a peer.

use std::sync::Arc;

use bytes::Bytes;
use consensus::Term;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use messaging::frame;
use raft_node::{Group, ProposeError, StateMachine};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::served_by::Recorder;
use super::{GroupHandle, Op, OpContext, OpKind, Router, RunsOn};
use crate::directory::{PartitionHandle, QueueHandle, RouteTarget, StreamsHandle};
use crate::error::{LogError, MessageError};
use crate::features::Feature;
use crate::retry::{Backoff, Failure, Limit, Retry};
use crate::storage::state_machine::{PartitionMachine, QueueMachine, StreamsMachine};

/// The treatment of a command while the disk is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnFullDisk {
    Reject,
    /// For commands that reclaim space or let consumers drain the backlog.
    Allow,
}

/// The effect of proposing the same messages twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Deduplication {
    /// They are stored twice.
    None,
    /// They have an idempotency key or a producer sequence, and are stored once.
    Keyed,
}

/// Proposes a command that depends on leader-local state. Fails unless this broker leads in `term`.
pub(crate) async fn propose_leading<M: StateMachine>(
    group: &Group<M>,
    term: Term,
    payload: Bytes,
    on_full_disk: OnFullDisk,
) -> Result<M::Reply, ProposeError> {
    let version = frame::needed(&payload);
    let applied = group.propose_leading(term, payload, on_full_disk == OnFullDisk::Allow).await;
    Ok(applied.map_err(|error| retryable_if_upgraded(error, version))?.reply)
}

/// Converts the error of an entry that needs `version`. A broker proposes an entry of version 10 or
/// later only after every broker has announced it, so the Raft membership can only lag behind that briefly.
pub(crate) fn retryable_if_upgraded(error: ProposeError, version: u32) -> ProposeError {
    match error {
        ProposeError::Outdated { .. } if Feature::RequestIds.is_in(version) => {
            ProposeError::NotLeader { leader: None }
        }
        other => other,
    }
}

/// Like [`propose_leading`], but submits the command before it returns. Commands are therefore in the
/// log in the order of the calls, whenever their futures are polled.
pub(crate) fn propose_in_order<M: StateMachine>(
    group: Group<M>,
    term: Term,
    payload: Bytes,
    on_full_disk: OnFullDisk,
) -> BoxFuture<'static, Result<M::Reply, ProposeError>> {
    let mut proposal =
        async move { propose_leading(&group, term, payload, on_full_disk).await }.boxed();
    // The first poll hands the command to the group.
    match (&mut proposal).now_or_never() {
        Some(outcome) => std::future::ready(outcome).boxed(),
        None => proposal,
    }
}

/// A command from a broker that has no usable replica of the group.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct Propose<H> {
    payload: Bytes,
    reclaims_space: bool,
    #[serde(skip)]
    on: std::marker::PhantomData<fn() -> H>,
}

impl<H> Propose<H> {
    pub(crate) fn new(payload: Bytes, on_full_disk: OnFullDisk) -> Self {
        let reclaims_space = on_full_disk == OnFullDisk::Allow;
        Self { payload, reclaims_space, on: std::marker::PhantomData }
    }
}

impl<H> Clone for Propose<H> {
    fn clone(&self) -> Self {
        Self { payload: self.payload.clone(), ..*self }
    }
}

/// A group that accepts proposals from peers.
pub(crate) trait ProposalTarget:
    GroupHandle<Machine: StateMachine<Reply = Self::Reply>>
{
    const KIND: OpKind;
    type Reply: Serialize + DeserializeOwned + Send + 'static;
}

impl ProposalTarget for QueueHandle {
    const KIND: OpKind = OpKind::ProposeToQueue;
    type Reply = <QueueMachine as StateMachine>::Reply;
}

impl ProposalTarget for PartitionHandle {
    const KIND: OpKind = OpKind::ProposeToPartition;
    type Reply = <PartitionMachine as StateMachine>::Reply;
}

impl ProposalTarget for StreamsHandle {
    const KIND: OpKind = OpKind::ProposeToStreams;
    type Reply = <StreamsMachine as StateMachine>::Reply;
}

impl<H: ProposalTarget> Op for Propose<H> {
    const KIND: OpKind = H::KIND;
    const RUNS_ON: RunsOn = RunsOn::AnyReplica;
    type On = H;
    type Reply = H::Reply;

    async fn run(self, ctx: OpContext<H>) -> Result<H::Reply, MessageError> {
        let payload = frame::restamp(self.payload, ctx.node().now_ms());
        propose_local(&ctx.group, payload, self.reclaims_space).await
    }
}

/// Proposes to the local replica. On a follower, `raft-node` forwards the entry to the leader.
async fn propose_local<M: StateMachine>(
    group: &Group<M>,
    payload: Bytes,
    reclaims_space: bool,
) -> Result<M::Reply, MessageError> {
    let version = frame::needed(&payload);
    let applied = group.propose_unless_lagging(payload, reclaims_space).await;
    Ok(applied.map_err(|error| retryable_if_upgraded(error, version))?.reply)
}

impl Router {
    /// Appends a command to the log of a group, wherever its replicas are.
    pub(crate) async fn propose<H: ProposalTarget>(
        self: &Arc<Self>,
        on: &Arc<H>,
        payload: Bytes,
        on_full_disk: OnFullDisk,
        mut recorder: impl Recorder,
    ) -> Result<H::Reply, MessageError> {
        let reclaims_space = on_full_disk == OnFullDisk::Allow;
        let in_group = |error: MessageError| error.in_group(|| on.route().title());
        let route = on.route().resolve().map_err(|error| in_group(error.into()))?;
        if let RouteTarget::Leader { group, .. } | RouteTarget::Follower { group, .. } = route {
            match propose_local(&group, payload.clone(), reclaims_space).await {
                // The local replica was just removed, and nothing was applied.
                Err(MessageError::Log(LogError::Stopped, _)) => (),
                // The local replica turned out to lag, and nothing was applied.
                Err(MessageError::Log(LogError::NoLeader { .. }, _)) if group.lag().is_some() => (),
                outcome => {
                    recorder.record(&self.node.name);
                    return outcome.map_err(in_group);
                }
            }
        }
        Box::pin(self.run_with(on, Propose::new(payload, on_full_disk), (), recorder)).await
    }

    /// Proposes new messages. If they are deduplicated, a proposal with an unknown outcome is retried
    /// once.
    pub(crate) async fn propose_messages<H: ProposalTarget>(
        self: &Arc<Self>,
        on: &Arc<H>,
        payload: Bytes,
        deduplication: Deduplication,
        mut recorder: impl Recorder,
    ) -> Result<H::Reply, MessageError> {
        let copy = (deduplication == Deduplication::Keyed).then(|| payload.clone());
        match (self.propose(on, payload, OnFullDisk::Reject, &mut recorder).await, copy) {
            (Err(unknown @ MessageError::Log(LogError::Indeterminate, _)), Some(payload)) => {
                Box::pin(self.propose_again(on, payload, unknown, recorder)).await
            }
            (outcome, _) => outcome,
        }
    }

    /// Repeats a deduplicated proposal that has failed with `unknown`.
    async fn propose_again<H: ProposalTarget>(
        self: &Arc<Self>,
        on: &Arc<H>,
        payload: Bytes,
        unknown: MessageError,
        recorder: impl Recorder,
    ) -> Result<H::Reply, MessageError> {
        let mut retry = Retry::new(Backoff::NONE, Limit::Attempts(2)).idempotent(true);
        retry.next(unknown, Failure::Unknown)?;
        let again = self.run_with(on, Propose::new(payload, OnFullDisk::Reject), (), recorder);
        again.await.map_err(|error| retry.give_up(error))
    }
}
