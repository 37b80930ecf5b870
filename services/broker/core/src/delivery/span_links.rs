//! Finds the parent and the links for the span of an ack, nack, extend or commit.
//!
//! An ack ID has no room for a trace context, so the broker reads the messages from its replica of the
//! log. It does so only for a recorded span, and for a batch concurrently with the settlement. A broker
//! without a replica adds no links; the leader then adds them to its span of the peer call.

use std::sync::Arc;
use std::time::Duration;

use chassis::operation_span::OperationSpan;
use erased::boxed;
use futures_util::future::{BoxFuture, join, join_all};
use messaging::ack::AckId;
use messaging::ids::MessageId;
use telemetry::trace::{MAX_LINKS, TraceContext};

use crate::directory::{PartitionHandle, QueueHandle};
use crate::encoding::message::creation_context;
use crate::node::Node;
use crate::route::LinkLookup;
use crate::storage::log::{self, Locations, MAX_RESPONSE_BYTES, Selection, count_fitting};
use crate::storage::state_machine::QueueMachine;
use crate::trace::{DeliveryKey, Hop, MessageTracer};

/// Maximum time to read the messages. After that the span has no links.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(1);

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

/// Returns the parent for the span that settles only the delivery `id`: the span of that delivery, or
/// else the hop in the message that `lookup` reads.
pub(crate) fn previous_hop(
    tracer: &MessageTracer,
    id: &AckId,
    lookup: Option<LinkLookup>,
) -> BoxFuture<'static, Option<Hop>> {
    let delivery = tracer.recall(DeliveryKey::of(id));
    Box::pin(async move {
        if delivery.is_some() {
            return delivery;
        }
        // A lookup that has failed or timed out only costs the span its parent.
        let Ok(Ok(records)) = tokio::time::timeout(TIMEOUT, lookup?).await else { return None };
        Hop::of(&records.first()?.envelope.attributes)
    })
}

/// The distinct message IDs or offsets that get a link, in ascending order.
fn message_ids(ids: &[AckId]) -> Vec<u64> {
    let mut ids: Vec<_> = ids.iter().take(MAX_LINKS).map(|id| id.message).collect();
    ids.sort_unstable();
    ids.dedup();
    ids
}

/// Runs `lookups` while `settle` runs, and returns its output with the contexts to link.
pub(crate) fn alongside<F: Future>(
    lookups: Vec<LinkLookup>,
    settle: F,
) -> impl Future<Output = (Vec<TraceContext>, F::Output)> {
    let found = async { if lookups.is_empty() { Vec::new() } else { contexts(lookups).await } };
    // The lookups are polled first, because a queue forgets a message once it is acknowledged.
    join(found, settle)
}

#[boxed]
async fn contexts(lookups: Vec<LinkLookup>) -> Vec<TraceContext> {
    // A lookup that has failed or timed out only costs its links.
    let lookups = tokio::time::timeout(TIMEOUT, join_all(lookups)).await.unwrap_or_default();
    let records = lookups.into_iter().filter_map(Result::ok).flatten();
    let mut contexts: Vec<_> =
        records.filter_map(|record| creation_context(&record.envelope.attributes)).collect();
    // The messages of a batch share one context.
    contexts.dedup();
    contexts
}

pub(crate) fn link(span: &mut OperationSpan, contexts: Vec<TraceContext>) {
    if let Some(span) = span.recorded() {
        for context in contexts.into_iter().take(MAX_LINKS) {
            span.link(context);
        }
    }
}
