//! Checks that a replica has every log entry that its state machine refers to.
//!
//! An incomplete replica may vote and accept new entries. It must not lead, and it must not replace
//! another replica.

use std::marker::PhantomData;
use std::time::Duration;

use raft_node::{Group, QueryError};
use serde::{Deserialize, Serialize};

use crate::directory::{PartitionHandle, QueueHandle, StreamsHandle};
use crate::error::MessageError;
use crate::route::{GroupHandle, Op, OpContext, OpKind, RunsOn};
use crate::storage::state_machine::HostedMachine;

/// Delay between checks. An entry that is compacted between reading the state machine and reading
/// the log only appears to be missing.
const RECHECK_DELAY: Duration = Duration::from_millis(20);
const MAX_CHECKS: usize = 3;

/// Returns true if no log entry is missing.
pub(crate) async fn is_complete<M: HostedMachine>(group: &Group<M>) -> Result<bool, QueryError> {
    for _ in 0..MAX_CHECKS {
        if group.missing().await?.is_empty() {
            return Ok(true);
        }
        tokio::time::sleep(RECHECK_DELAY).await;
    }
    Ok(false)
}

/// Checks whether the addressed broker's replica is complete.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct CompletenessQuery<H> {
    #[serde(skip)]
    on: PhantomData<fn() -> H>,
}

impl<H> Default for CompletenessQuery<H> {
    fn default() -> Self {
        Self { on: PhantomData }
    }
}

impl<H> Clone for CompletenessQuery<H> {
    fn clone(&self) -> Self {
        Self::default()
    }
}

/// A group that brokers host, with the operation numbers of its replica management.
pub(crate) trait HostedGroup: GroupHandle<Machine: HostedMachine> {
    const CHECK_COMPLETE: OpKind;
    const TRANSFER_LEADERSHIP: OpKind;
}

impl HostedGroup for QueueHandle {
    const CHECK_COMPLETE: OpKind = OpKind::WholeQueue;
    const TRANSFER_LEADERSHIP: OpKind = OpKind::HandOverQueue;
}

impl HostedGroup for PartitionHandle {
    const CHECK_COMPLETE: OpKind = OpKind::WholePartition;
    const TRANSFER_LEADERSHIP: OpKind = OpKind::HandOverPartition;
}

impl HostedGroup for StreamsHandle {
    const CHECK_COMPLETE: OpKind = OpKind::WholeStreams;
    const TRANSFER_LEADERSHIP: OpKind = OpKind::HandOverStreams;
}

impl<H: HostedGroup> Op for CompletenessQuery<H> {
    const KIND: OpKind = H::CHECK_COMPLETE;
    const RUNS_ON: RunsOn = RunsOn::AddressedReplica;
    const IDEMPOTENT: bool = true;
    type On = H;
    type Reply = bool;

    async fn run(self, ctx: OpContext<H>) -> Result<bool, MessageError> {
        Ok(is_complete(&ctx.group).await?)
    }
}
