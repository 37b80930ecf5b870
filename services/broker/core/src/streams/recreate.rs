//! Keeps a re-created stream from reusing the offsets of its predecessor.

use std::sync::Arc;

use messaging::stream::StreamPath;
use serde::{Deserialize, Serialize};

use super::Streams;
use crate::catalog::configure::skip_ids;
use crate::directory::StreamsHandle;
use crate::error::{LogError, MessageError};
use crate::route::served_by::RequestScope;
use crate::route::{Op, OpContext, OpKind, RunsOn};

/// Makes a group skip offsets if an earlier stream may have had this path.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PrepareStream {
    path: StreamPath,
}

impl Op for PrepareStream {
    const KIND: OpKind = OpKind::PrepareStream;
    const RUNS_ON: RunsOn = RunsOn::AnyReplica;
    const IDEMPOTENT: bool = true;
    type On = StreamsHandle;
    type Reply = ();

    async fn run(self, ctx: OpContext<StreamsHandle>) -> Result<(), MessageError> {
        let id = ctx.group.id();
        let now = ctx.node().now_ms();
        if ctx.group.query(move |machine| machine.state.needs_gap(id, &self.path, now)).await? {
            skip_ids(&ctx).await?;
        }
        Ok(())
    }
}

impl Streams {
    /// Runs [`PrepareStream`], unless the group's replicas run an older release, which rejects it.
    pub(super) async fn prepare(
        &self,
        group: &Arc<StreamsHandle>,
        path: &StreamPath,
    ) -> Result<(), MessageError> {
        let op = PrepareStream { path: path.clone() };
        let outcome = match self.router.try_replicas(group, &op, RequestScope).await {
            // The group is new, and its replicas are still starting.
            Err(MessageError::Log(LogError::NoLocalReplica | LogError::Stopped, _)) => {
                self.router.run(group, op).await
            }
            outcome => outcome,
        };
        match outcome {
            Err(MessageError::Log(LogError::Unreachable { .. }, _)) => Ok(()),
            outcome => outcome,
        }
    }
}
