//! The long poll with which a tail reads the new messages of a partition, each exactly once.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::directory::PartitionHandle;
use crate::error::MessageError;
use crate::route::{Op, OpContext, OpKind, RunsOn};
use crate::storage::log::{self, Locations, LogCursor, PartitionMessage};
use crate::storage::state_machine::PartitionMachine;

/// Bytes that are read at a time, about.
const READ_BYTES: usize = 1 << 20;
/// Messages of a compacted partition that are read at a time.
const READ_MESSAGES: usize = 1_000;
/// Before a look at what should be there but cannot be read.
const PAUSE: Duration = Duration::from_millis(50);

/// Waits for the messages from a place on, at any member and as far as it has applied.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Feed {
    pub(crate) from: LogCursor,
    pub(crate) wait_ms: u64,
}

/// See [`Feed`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FeedReply {
    pub(crate) messages: Vec<PartitionMessage>,
    pub(crate) next: LogCursor,
}

impl Op for Feed {
    const KIND: OpKind = OpKind::Feed;
    const RUNS_ON: RunsOn = RunsOn::AnyReplica;
    const IDEMPOTENT: bool = true;
    type On = PartitionHandle;
    type Reply = FeedReply;

    async fn run(self, at: OpContext<PartitionHandle>) -> Result<FeedReply, MessageError> {
        let Self { from, wait_ms } = self;
        let (wait, draining) = (Duration::from_millis(wait_ms), &at.node().draining);
        let fed = chassis::long_poll::wait(next(&at, from), wait, None, draining).await;
        if fed.is_none() && draining.is_cancelled() {
            // Nobody has to ask without a pause.
            tokio::time::sleep(PAUSE).await;
        }
        fed.unwrap_or(Ok(FeedReply { messages: Vec::new(), next: from }))
    }

    fn wait_ms(&self) -> u64 {
        self.wait_ms
    }
}

async fn next(at: &OpContext<PartitionHandle>, from: LogCursor) -> Result<FeedReply, MessageError> {
    let (group, route) = (&at.group, &at.handle.route);
    loop {
        let seen = route.version(group);
        let look = move |machine: &mut PartitionMachine| {
            Locations::page(machine, from.offset, READ_MESSAGES)
        };
        match group.local(look).await? {
            places if places.is_empty() => route.changed_since(group, seen).await,
            Locations::Spans(spans) => {
                let (messages, next) = log::read_on(group, &spans[0], from, READ_BYTES).await?;
                if from.offset < next.offset {
                    return Ok(FeedReply { messages, next });
                }
                tokio::time::sleep(PAUSE).await;
            }
            Locations::Single(single) => {
                let (last, _) = single[single.len() - 1];
                let next = LogCursor { offset: last + 1, ..from };
                return Ok(FeedReply {
                    messages: log::read_scattered(group, &single).await?,
                    next,
                });
            }
        }
    }
}
