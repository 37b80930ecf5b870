//! What the leader of a group of streams does: it lets them expire.

use std::sync::Arc;

use messaging::catalog::StreamsEntry;
use messaging::stream::{StreamCommand, StreamPath};
use serde::{Deserialize, Serialize};

use crate::directory::{Directory, StreamsHandle};
use crate::error::MessageError;
use crate::replicas::{LeaderTask, Next};
use crate::route::{At, By, Kind, OnFullDisk, Op, propose_leading};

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
    async fn configure(&mut self, _: &At<StreamsHandle>) -> Result<(), MessageError> {
        Ok(())
    }

    async fn maintain(at: &At<StreamsHandle>) -> Result<Next, MessageError> {
        let now = at.node().now_ms();
        let look = at.group.local(move |machine| machine.streams.overdue(now, MAX_OVERDUE));
        let (streams, next) = look.await?;
        if streams.is_empty() {
            return Ok(Next::Due(next));
        }
        let expire = at.node().payload(&StreamCommand::Expire { streams });
        propose_leading(&at.group, at.term()?, expire, OnFullDisk::Allow).await??;
        Ok(Next::Now)
    }
}

/// Tells the leader that a stream is used: if it expires when it is idle, that begins anew.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Used {
    pub(super) path: StreamPath,
    /// It may be due earlier than anything the leader waits for.
    pub(super) is_new: bool,
}

impl Op for Used {
    const KIND: Kind = Kind::StreamUsed;
    const BY: By = By::Leader;
    const MAY_REPEAT: bool = true;
    type On = StreamsHandle;
    type Answer = ();

    async fn run(self, at: At<StreamsHandle>) -> Result<(), MessageError> {
        let Self { path, is_new } = self;
        let now = at.node().now_ms();
        at.group.local(move |machine| machine.streams.touch(&path, now)).await?;
        if is_new {
            at.handle.port.keeper.notify_one();
        }
        Ok(())
    }
}
