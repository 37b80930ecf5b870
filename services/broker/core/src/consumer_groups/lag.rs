//! The number of messages that a consumer group has not consumed, and its gauges.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use kafka::group::{Committed, Partition};
use messaging::ids::Offset;
use serde::{Deserialize, Serialize};
use telemetry::metrics::{Overflow, Registry};

use super::ConsumerGroups;
use crate::directory::PartitionHandle;
use crate::error::MessageError;
use crate::route::{Op, OpContext, OpKind, RunsOn};
use crate::storage::state_machine::PartitionMachine;
use crate::topics::outage::Grace;

/// Maximum number of partitions that are queried together.
const CONCURRENCY: usize = 32;
/// The interval at which the gauges are updated.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

/// Counts the messages from an offset on. The difference of two offsets would include the gaps.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct CountFrom(u64);

/// The last stable offset of a partition, and the number of messages between a committed offset and that.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Lag {
    pub end: u64,
    pub messages: u64,
}

impl Op for CountFrom {
    const KIND: OpKind = OpKind::CountFrom;
    const RUNS_ON: RunsOn = RunsOn::AnyReplica;
    const IDEMPOTENT: bool = true;
    type On = PartitionHandle;
    type Reply = Lag;

    async fn run(self, ctx: OpContext<PartitionHandle>) -> Result<Lag, MessageError> {
        let count = move |PartitionMachine { state, .. }: &mut PartitionMachine| Lag {
            end: state.stable_end().0,
            messages: state.messages_from(Offset(self.0)),
        };
        ctx.barrier().await?;
        Ok(ctx.group.local(count).await?)
    }
}

/// The values of the gauges.
#[derive(Default)]
struct Sample {
    members: Vec<(String, usize)>,
    /// By group and topic.
    lag: BTreeMap<(String, String), u64>,
}

impl ConsumerGroups {
    /// Returns the lag at each offset, or `None` for a partition that is down.
    pub fn lag<'a>(
        &'a self,
        offsets: &'a [(Partition, Committed)],
    ) -> BoxFuture<'a, Vec<Option<Lag>>> {
        Box::pin(async move {
            let directory = self.router.node.directory();
            let mut reads = Vec::with_capacity(offsets.len());
            for ((topic, number), committed) in offsets {
                let topic = directory.topics.get(topic.as_str());
                let partition =
                    topic.and_then(|topic| topic.partition(number.cast_unsigned()).ok()).cloned();
                let count = CountFrom(committed.offset.try_into().unwrap_or(0));
                reads.push(partition.map(|partition| (partition, count)));
            }
            let existing: Vec<_> = reads.iter().flatten().cloned().collect();
            let mut lags =
                self.router.read_in_bulk::<(), CountFrom>(existing, &()).await.into_iter();
            let mut queries = Vec::with_capacity(offsets.len());
            for read in reads {
                let lag = if read.is_some() { lags.next().flatten() } else { None };
                queries.push(async move {
                    if lag.is_some() {
                        return lag;
                    }
                    let (partition, count) = read?;
                    self.router.run_unless_down(&partition, count, Grace::Failover).await.ok()
                });
            }
            stream::iter(queries).buffered(CONCURRENCY).collect().await
        })
    }

    /// Keeps the gauges of the groups that this broker coordinates current. It never returns.
    ///
    /// This also loads those groups after a failover, so that their dead members expire.
    pub(crate) async fn report(self, registry: Registry) {
        let members = registry.gauges(
            "messaging_quartet_consumer_group_members",
            "Members of a Kafka consumer group",
            &["messaging_consumer_group_name"],
        );
        let lag = registry.gauges(
            "messaging_quartet_consumer_group_lag_messages",
            "Messages of a topic after the offsets that a Kafka consumer group has committed",
            &["messaging_consumer_group_name", "messaging_destination_name"],
        );
        loop {
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            let sample = self.sample_led_partitions().await;
            let counts = sample.members.iter().map(|(group, count)| ([&**group], *count as f64));
            members.set_all(counts, Overflow::Sum);
            let counts = sample
                .lag
                .iter()
                .map(|((group, topic), messages)| ([&**group, topic], *messages as f64));
            lag.set_all(counts, Overflow::Sum);
        }
    }

    async fn sample_led_partitions(&self) -> Sample {
        let mut sample = Sample::default();
        for partition in self.topic.led_partitions() {
            if let Err(error) = self.sample(&partition, &mut sample).await {
                tracing::debug!(%error, "cannot sample the consumer groups");
            }
        }
        sample
    }

    async fn sample(
        &self,
        partition: &Arc<PartitionHandle>,
        sample: &mut Sample,
    ) -> Result<(), MessageError> {
        for (group, _) in self.list(partition).await? {
            let offsets = self.offsets(partition, &group).await?.unwrap_or_default();
            let lags = self.lag(&offsets).await;
            let topics = offsets.iter().map(|((topic, _number), _committed)| topic);
            for (topic, lag) in topics.zip(lags) {
                let sum = sample.lag.entry((group.clone(), topic.clone())).or_default();
                *sum += lag.map_or(0, |lag| lag.messages);
            }
            if let Ok((_, description)) = self.describe(partition, &group).await? {
                sample.members.push((group, description.members.len()));
            }
        }
        Ok(())
    }
}
