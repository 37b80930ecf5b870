//! Stream expiry, which is the leader task of a stream group.

use std::sync::Arc;

use messaging::catalog::StreamsEntry;
use messaging::stream::{StreamCommand, StreamPath};
use serde::{Deserialize, Serialize};

use crate::directory::{Directory, StreamsHandle};
use crate::error::MessageError;
use crate::replicas::{LeaderTask, NextRun};
use crate::route::{OnFullDisk, Op, OpContext, OpKind, RunsOn, propose_leading};

/// Most streams that expire with one log entry.
const MAX_OVERDUE: usize = 256;

/// The leader task of a stream group.
pub(crate) struct StreamExpiry;

impl LeaderTask for StreamExpiry {
    type On = StreamsHandle;
    type Entry = StreamsEntry;

    fn entry(streams: &StreamsHandle, _: &Directory) -> Option<Arc<StreamsEntry>> {
        Some(streams.entry.clone())
    }

    /// Streams bring their settings with them.
    async fn configure(&mut self, _: &OpContext<StreamsHandle>) -> Result<(), MessageError> {
        Ok(())
    }

    async fn maintain(at: &OpContext<StreamsHandle>) -> Result<NextRun, MessageError> {
        let now = at.node().now_ms();
        let look = at.group.local(move |machine| machine.streams.overdue(now, MAX_OVERDUE));
        let (streams, next) = look.await?;
        if streams.is_empty() {
            return Ok(NextRun::Due(next));
        }
        let expire = at.node().payload(&StreamCommand::Expire { streams });
        propose_leading(&at.group, at.term()?, expire, OnFullDisk::Allow).await??;
        Ok(NextRun::Now)
    }
}

/// Tells the leader that a stream is used: if it expires when it is idle, that begins anew.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct TouchStream {
    pub(super) path: StreamPath,
    /// It may be due earlier than anything the leader waits for.
    pub(super) is_new: bool,
}

impl Op for TouchStream {
    const KIND: OpKind = OpKind::StreamUsed;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const IDEMPOTENT: bool = true;
    type On = StreamsHandle;
    type Reply = ();

    async fn run(self, at: OpContext<StreamsHandle>) -> Result<(), MessageError> {
        let Self { path, is_new } = self;
        let now = at.node().now_ms();
        at.group.local(move |machine| machine.streams.touch(&path, now)).await?;
        if is_new {
            at.handle.route.maintenance.notify_one();
        }
        Ok(())
    }
}
