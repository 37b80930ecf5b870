//! The long poll with which a tail reads the new messages of a partition, each exactly once.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::directory::PartitionHandle;
use crate::error::MessageError;
use crate::retry::Backoff;
use crate::route::{Op, OpContext, OpKind, RunsOn};
use crate::storage::log::{self, Locations, LogCursor, Page, PartitionMessage};
use crate::storage::partition_waiters::Audience;
use crate::storage::state_machine::PartitionMachine;

/// Approximate size of one read.
const READ_BYTES: usize = 1 << 20;
/// Maximum number of messages in one read of a compacted partition.
const READ_MESSAGES: usize = 1_000;
/// Delay before retrying a read that found nothing.
const BACKOFF: Backoff = Backoff::constant_ms(50);

/// Long-polls any replica for the messages after a cursor, as far as that replica has applied them.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Feed {
    pub(crate) from: LogCursor,
    pub(crate) wait_ms: u64,
}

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

    async fn run(self, ctx: OpContext<PartitionHandle>) -> Result<FeedReply, MessageError> {
        let Self { from, wait_ms } = self;
        let wait = Duration::from_millis(wait_ms);
        let draining = &ctx.node().draining;
        let reply = chassis::long_poll::wait(next(&ctx, from), wait, None, draining).await;
        if reply.is_none() && draining.is_cancelled() {
            // Keeps the caller from busy polling.
            BACKOFF.sleep().await;
        }
        reply.unwrap_or(Ok(FeedReply { messages: Vec::new(), next: from }))
    }

    fn wait_ms(&self) -> u64 {
        self.wait_ms
    }
}

async fn next(
    ctx: &OpContext<PartitionHandle>,
    from: LogCursor,
) -> Result<FeedReply, MessageError> {
    let group = &ctx.group;
    let route = &ctx.handle.route;
    loop {
        let seen = route.version(group);
        let locate = move |machine: &mut PartitionMachine| {
            Locations::page(machine, from.offset, READ_MESSAGES)
        };
        let Page { from: offset, locations } = group.local(locate).await?;
        let from =
            if offset > from.offset { LogCursor { offset, ..LogCursor::default() } } else { from };
        match locations {
            locations if locations.is_empty() => {
                route.changed_for(Audience::Readers, group, seen).await
            }
            Locations::Spans(spans) => {
                let (messages, next) = log::read_next(group, &spans[0], from, READ_BYTES).await?;
                if next.offset > from.offset {
                    return Ok(FeedReply { messages, next });
                }
                BACKOFF.sleep().await;
            }
            Locations::Single(single) => {
                let (last, _) = single[single.len() - 1];
                let messages = log::read_scattered(group, &single).await?;
                return Ok(FeedReply { messages, next: LogCursor { offset: last + 1, ..from } });
            }
        }
    }
}
