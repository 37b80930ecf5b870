//! Queries and long polls that span the partitions of a topic.

use std::sync::Arc;

use erased::join_all;
use futures_util::FutureExt as _;
use futures_util::future::select_all;
use telemetry::trace::WithContext as _;

use super::outage::{self, Grace};
use crate::delivery::long_poll::POLL_BACKOFF;
use crate::directory::{PartitionHandle, TopicHandle};
use crate::error::MessageError;
use crate::route::scatter::{PartitionCall, is_wide};
use crate::route::{Op, Router};

/// The number of empty partitions after which a read or pull of a wide topic probes the remaining ones
/// together. It then reads only those with messages, instead of paying a round trip for each.
pub(crate) const EMPTY_BEFORE_PROBE: usize = 8;

impl Router {
    /// Runs `op` on every partition of a topic, and returns the outcomes in order.
    pub(crate) async fn query_all<O: Op<On = PartitionHandle>>(
        self: &Arc<Self>,
        topic: &TopicHandle,
        op: O,
    ) -> Vec<Result<O::Reply, MessageError>> {
        let mut calls = Vec::with_capacity(topic.partitions.len());
        for partition in &topic.partitions {
            calls.push(PartitionCall { partition, op: op.clone() });
        }
        self.query_each(topic, &calls, Grace::Failover).await
    }

    /// Like [`Self::run_unless_down`] for each of the calls, concurrently. Returns the outcomes in order.
    pub(crate) async fn query_each<O: Op<On = PartitionHandle>>(
        self: &Arc<Self>,
        topic: &TopicHandle,
        calls: &[PartitionCall<'_, O>],
        grace: Grace,
    ) -> Vec<Result<O::Reply, MessageError>> {
        let mut combined = Vec::new();
        for (peer, positions) in self.group_by_peer(calls, is_wide(topic.partitions.len())) {
            let Some(peer) = peer else { continue };
            combined.push(async move {
                // One partition that has lost its majority must not hold back the others.
                let call = self.call_combined(peer, calls, &positions);
                tokio::time::timeout(self.election_timeout, call).await.unwrap_or_default()
            });
        }
        let mut replies = Vec::new();
        replies.resize_with(calls.len(), || None);
        for (position, reply) in join_all(combined).await.into_iter().flatten() {
            replies[position] = Some(reply);
        }
        let mut outcomes = Vec::with_capacity(calls.len());
        for (call, reply) in calls.iter().zip(replies) {
            outcomes.push(async move {
                match reply {
                    Some(reply) => Ok(reply),
                    None => self.run_unless_down(call.partition, call.op.clone(), grace).await,
                }
            });
        }
        join_all(outcomes).await
    }

    /// Resolves when the first of the long polls ends. If it fails, that is after a delay.
    pub(crate) async fn wait_for_any<O: Op<On = PartitionHandle, Reply = ()>>(
        self: &Arc<Self>,
        calls: &[PartitionCall<'_, O>],
    ) {
        let mut waits = Vec::new();
        for (peer, positions) in self.group_by_peer(calls, is_wide(calls.len())) {
            let Some(peer) = peer else {
                for position in positions {
                    waits.push(self.wait_for(&calls[position]).boxed());
                }
                continue;
            };
            let wait = async move {
                if self.call_combined(peer, calls, &positions).untraced().await.is_empty() {
                    POLL_BACKOFF.sleep().await;
                }
            };
            waits.push(wait.boxed());
        }
        select_all(waits).await;
    }

    async fn wait_for<O: Op<On = PartitionHandle>>(self: &Arc<Self>, call: &PartitionCall<'_, O>) {
        outage::recovered(call.partition).await;
        if self.run(call.partition, call.op.clone()).untraced().await.is_err() {
            POLL_BACKOFF.sleep().await;
        }
    }
}
