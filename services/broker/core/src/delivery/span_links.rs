//! Finds the parent and the links for the span of an ack, nack, extend or commit.
//!
//! An ack ID has no room for a trace context, so the broker reads the messages from its replica of the
//! log. It does so only for a recorded span, and the settlement never waits for the read. A broker
//! without a replica adds no links; the leader then adds them to its span of the peer call.

use std::sync::Arc;

use erased::join_all;
use messaging::ack::AckId;
use messaging::ids::MessageId;
use telemetry::trace::MAX_LINKS;

use crate::directory::{PartitionHandle, QueueHandle};
use crate::node::Node;
use crate::route::LinkLookup;
use crate::storage::log::{self, Locations, MAX_RESPONSE_BYTES, Selection, count_fitting};
use crate::storage::state_machine::QueueMachine;
use crate::trace::{Hop, HopLookup};

/// Reads messages of a queue. `None` if this broker has no replica of it.
pub(crate) fn in_queue(node: &Arc<Node>, queue: &QueueHandle, ids: &[AckId]) -> Option<LinkLookup> {
    let node = node.clone();
    let group = queue.route.group()?;
    let ids = message_ids(ids);
    Some(Box::pin(async move {
        let find = move |machine: &mut QueueMachine| {
            let ids = ids.into_iter().map(MessageId);
            ids.filter_map(|id| Some((id, machine.state.get(id)?))).collect::<Vec<_>>()
        };
        let stored = group.local(find).await?;
        let count = count_fitting(stored.iter().map(|(_, stored)| stored.size.total()));
        let stored: Vec<_> = stored.iter().take(count).map(|(id, stored)| (*id, stored)).collect();
        log::read_queued(&group, &stored, &node.entry_cache).await
    }))
}

/// Reads messages of a partition. `None` if this broker has no replica of it.
pub(crate) fn in_partition(partition: &PartitionHandle, ids: &[AckId]) -> Option<LinkLookup> {
    let group = partition.route.group()?;
    let offsets = message_ids(ids);
    Some(Box::pin(async move {
        let mut records = Vec::new();
        let mut bytes = 0;
        // Sizes are unknown before the read, so small chunks bound the memory.
        for chunk in offsets.chunks(16) {
            let chunk_offsets = chunk.to_vec();
            let locations =
                group.local(move |machine| Locations::holding(machine, chunk_offsets)).await?;
            let mut select = |offset| match offset {
                offset if chunk.contains(&offset) => Selection::Take,
                offset if chunk.last().is_some_and(|last| offset < *last) => Selection::Skip,
                _ => Selection::Stop,
            };
            let batch = log::read_batch(&group, &locations, &mut select);
            for message in batch.await?.messages {
                bytes += message.record.body.len() as u64;
                records.push(message.record);
            }
            if bytes > MAX_RESPONSE_BYTES {
                break;
            }
        }
        Ok(records)
    }))
}

/// The distinct message IDs or offsets that get a link, in ascending order.
fn message_ids(ids: &[AckId]) -> Vec<u64> {
    let mut ids: Vec<_> = ids.iter().take(MAX_LINKS).map(|id| id.message).collect();
    ids.sort_unstable();
    ids.dedup();
    ids
}

/// Combines reads of messages into the lookup of their previous hops. `None` if there is no read.
pub(crate) fn hops(reads: Vec<LinkLookup>) -> Option<HopLookup> {
    if reads.is_empty() {
        return None;
    }
    let lookups = join_all(reads.into_iter().map(read_hops).collect::<Vec<_>>());
    Some(Box::pin(async move { lookups.await.into_iter().flatten().collect() }))
}

async fn read_hops(read: LinkLookup) -> Vec<Hop> {
    // A read that has failed only costs the span its parent or some links.
    let records = read.await.unwrap_or_default();
    records.iter().filter_map(|record| Hop::of(&record.envelope.attributes)).collect()
}
