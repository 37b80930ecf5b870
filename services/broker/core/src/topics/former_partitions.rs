//! Finds the first attempt of a publish after its topic has [gained partitions](messaging::catalog::TopicGrowth).

use std::collections::BTreeSet;

use erased::join_all;
use serde::{Deserialize, Serialize};

use super::Topics;
use super::publish::{partition_among, partition_for_key};
use crate::directory::{PartitionHandle, TopicHandle};
use crate::encoding::message::NewMessage;
use crate::error::MessageError;
use crate::route::{Op, OpContext, OpKind, RunsOn};
use crate::storage::state_machine::PartitionMachine;

impl Topics {
    /// Returns the partition count over which a publish with the idempotency key `key` is split. It is a
    /// former one if an earlier attempt has stored a part under that, so that the retry adds only the rest.
    pub(super) async fn partitions_for(
        &self,
        topic: &TopicHandle,
        key: &str,
        messages: &[NewMessage],
    ) -> Result<u32, MessageError> {
        let former_counts: Vec<u32> = topic.growth.former_counts(self.node.now_ms()).collect();
        for partitions in former_counts {
            // Boxed, to keep the future of an ordinary publish small.
            if Box::pin(self.was_stored_under(topic, partitions, key, messages)).await? {
                return Ok(partitions);
            }
        }
        Ok(topic.partition_count())
    }

    /// Fails if no partition has the key, and one that could have it is unavailable.
    async fn was_stored_under(
        &self,
        topic: &TopicHandle,
        partitions: u32,
        key: &str,
        messages: &[NewMessage],
    ) -> Result<bool, MessageError> {
        let mut numbers = BTreeSet::new();
        for message in messages {
            numbers.insert(match &message.key {
                Some(own) => partition_among(topic, partitions, own, &message.attributes),
                None => partition_for_key(key, partitions),
            });
        }
        let lookup = KeyLookup(topic.growth.stored_key(key.to_owned(), partitions));
        let mut lookups = Vec::with_capacity(numbers.len());
        for number in numbers {
            lookups.push(self.router.run(topic.partition(number)?, lookup.clone()));
        }
        let replies = join_all(lookups).await;
        if replies.iter().any(|reply| matches!(reply, Ok(true))) {
            return Ok(true);
        }
        replies.into_iter().find_map(Result::err).map_or(Ok(false), Err)
    }
}

/// A linearizable query whether a partition has an idempotency key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct KeyLookup(String);

impl Op for KeyLookup {
    const KIND: OpKind = OpKind::KeyLookup;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const IDEMPOTENT: bool = true;
    type On = PartitionHandle;
    type Reply = bool;

    async fn run(self, ctx: OpContext<PartitionHandle>) -> Result<bool, MessageError> {
        let now = ctx.node().now_ms();
        let has_key = move |machine: &PartitionMachine| machine.state.has_key(&self.0, now);
        Ok(ctx.group.query(has_key).await?)
    }
}
