//! Stream expiry, which is the leader task of a stream group.

use std::sync::Arc;

use messaging::catalog::StreamsEntry;
use messaging::stream::{StreamCommand, StreamPath};
use serde::{Deserialize, Serialize};

use crate::directory::{Directory, StreamsHandle};
use crate::error::MessageError;
use crate::replicas::{LeaderTask, NextRun};
use crate::route::{OnFullDisk, Op, OpContext, OpKind, RunsOn};

/// Maximum number of streams that one log entry expires.
const MAX_OVERDUE: usize = 256;

/// The leader task of a stream group.
pub(crate) struct StreamExpiry;

impl LeaderTask for StreamExpiry {
    const NAME: &str = "stream_expiry";
    type On = StreamsHandle;
    type Entry = StreamsEntry;

    fn entry(streams: &StreamsHandle, _: &Directory) -> Option<Arc<StreamsEntry>> {
        Some(streams.entry.clone())
    }

    /// Stream groups have no settings in the catalog.
    async fn configure(&mut self, _: &OpContext<StreamsHandle>) -> Result<(), MessageError> {
        Ok(())
    }

    async fn maintain(&mut self, ctx: &OpContext<StreamsHandle>) -> Result<NextRun, MessageError> {
        let now = ctx.node().now_ms();
        let overdue = ctx.group.local(move |machine| machine.state.overdue(now, MAX_OVERDUE));
        let (streams, next) = overdue.await?;
        if streams.is_empty() {
            return Ok(NextRun::Due(next));
        }
        ctx.propose(&StreamCommand::Expire { streams }, OnFullDisk::Allow).await??;
        Ok(NextRun::Now)
    }
}

/// Resets the idle TTL of a stream on its leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct TouchStream {
    pub(super) path: StreamPath,
    /// The stream was just created, and may expire before the leader's next scheduled run.
    pub(super) is_new: bool,
}

impl Op for TouchStream {
    const KIND: OpKind = OpKind::StreamUsed;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const IDEMPOTENT: bool = true;
    type On = StreamsHandle;
    type Reply = ();

    async fn run(self, ctx: OpContext<StreamsHandle>) -> Result<(), MessageError> {
        let Self { path, is_new } = self;
        let now = ctx.node().now_ms();
        ctx.group.local(move |machine| machine.state.touch(&path, now)).await?;
        if is_new {
            ctx.handle.route.maintenance.notify_one();
        }
        Ok(())
    }
}
