//! The progress of a synchronous redrive, which its retry continues.
//!
//! The source queue stores the reply to each command that removes moved messages, under the request's
//! ID and a step number. Two commands that remove nothing mark the start and the end.

use messaging::ids::RequestId;
use messaging::queue::{QueueCommand, QueueReply, SettleReason};

use crate::directory::QueueHandle;
use crate::error::LogError;
use crate::route::{OnFullDisk, OpContext};
use crate::storage::state_machine::QueueMachine;

const START: u32 = 0;
const END: u32 = u32::MAX;

/// The steps that a redrive has completed. Those of a redrive without a request ID are not stored.
#[derive(Debug, Default)]
pub(super) struct Steps {
    request: Option<RequestId>,
    last: u32,
    /// The number of messages that earlier attempts moved.
    pub(super) moved_earlier: u64,
    /// An earlier attempt has finished.
    pub(super) is_finished: bool,
}

impl Steps {
    /// Reads the steps of earlier attempts. The caller must hold the queue's redrive lock.
    pub(super) async fn resume(
        ctx: &OpContext<QueueHandle>,
        request: RequestId,
    ) -> Result<Self, LogError> {
        // When this entry is applied, so is every step whose outcome was unknown.
        remove(ctx, Vec::new(), Some(request.step(START))).await?;
        let read = move |machine: &mut QueueMachine| {
            let queue = &machine.state;
            let is_finished = queue.reply_to(request.step(END)).is_some();
            let mut steps = Self { request: Some(request), is_finished, ..Self::default() };
            while let Some(QueueReply::Settled(moved)) =
                queue.reply_to(request.step(steps.last + 1))
            {
                steps.last += 1;
                steps.moved_earlier += moved.len() as u64;
            }
            steps
        };
        Ok(ctx.group.local(read).await?)
    }

    /// Removes moved messages from the source queue. `items` has their IDs and delivery counts.
    pub(super) async fn remove_moved(
        &mut self,
        ctx: &OpContext<QueueHandle>,
        items: Vec<(u64, u32)>,
    ) -> Result<(), LogError> {
        self.last += 1;
        remove(ctx, items, self.request.map(|request| request.step(self.last))).await
    }

    /// Marks the end, after which a retry moves nothing.
    pub(super) async fn finish(&self, ctx: &OpContext<QueueHandle>) -> Result<(), LogError> {
        let Some(request) = self.request else { return Ok(()) };
        // Messages were moved, so the error must not mean that nothing was applied.
        remove(ctx, Vec::new(), Some(request.step(END))).await.map_err(|_| LogError::Indeterminate)
    }
}

async fn remove(
    ctx: &OpContext<QueueHandle>,
    items: Vec<(u64, u32)>,
    request: Option<RequestId>,
) -> Result<(), LogError> {
    let settle = QueueCommand::Settle { why: SettleReason::Redriven, items };
    ctx.propose_once(&settle, request, OnFullDisk::Allow).await?;
    Ok(())
}
