//! Connects the coordinator of consumer groups to the task of its partition, and runs its timers.

use std::sync::Arc;
use std::time::Duration;

use kafka::group::{self, Outcome, StoredRecord, Ticket, Topics, Write};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, interval_at};

use super::{GroupCall, is_topic_deleted};
use crate::config::ConsumerGroupSettings;
use crate::coordinator::{Coordinator, Writes};
use crate::directory::PartitionHandle;
use crate::error::LogError;
use crate::node::Node;
use crate::route::OpContext;

/// The precision of session and rebalance timeouts.
const TICK: Duration = Duration::from_millis(100);
/// A longer time between two ticks shows that this broker was paused.
const MAX_TICK_GAP_MS: u64 = 1_000;
/// The longest interval between two searches for expired groups.
const MAX_EXPIRY_INTERVAL: Duration = Duration::from_secs(600);
/// The time for which an ended transaction is remembered, to reject its requests that arrive late.
const ENDED_TRANSACTION_RETENTION_MS: u64 = 15 * 60 * 1_000;

/// The coordinator of the groups of one partition.
pub(crate) struct GroupShard {
    node: Arc<Node>,
    coordinator: group::Coordinator,
    retention: Duration,
    tick: Interval,
    expiry: Interval,
    /// The time of the last request or tick.
    last_step_ms: Option<u64>,
}

pub(crate) enum Timer {
    Tick,
    Expiry,
}

impl Coordinator for GroupShard {
    const SUBJECT: &'static str = "consumer groups";

    type Context = ConsumerGroupSettings;
    type Request = GroupCall;
    type Reply = Outcome;
    type Write = Write;
    type Event = Timer;

    fn new(settings: &ConsumerGroupSettings, leader: &OpContext<PartitionHandle>) -> Self {
        let retention = Duration::from_secs(settings.offsets_retention_seconds.into());
        let period = retention.min(MAX_EXPIRY_INTERVAL);
        let mut tick = interval(TICK);
        let mut expiry = interval_at(Instant::now() + period, period);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        expiry.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let delay_ms = settings.initial_rebalance_delay_ms.into();
        let coordinator = group::Coordinator::new(rand::random(), delay_ms)
            .with_consumer_session_ms(settings.consumer_session_timeout_ms.into());
        Self {
            node: leader.router.node.clone(),
            coordinator,
            retention,
            tick,
            expiry,
            last_step_ms: None,
        }
    }

    fn load(&mut self, key: &str, value: &[u8]) -> Result<(), LogError> {
        let loaded = self.coordinator.load(key, value, self.node.now_ms());
        loaded.map_err(|error| LogError::Corrupt { reason: error.to_string() })
    }

    async fn handle(&mut self, ticket: Ticket, call: GroupCall) {
        // A directory that still lacks topics would take their partitions from the members.
        let directory = self.node.complete_directory().ok();
        let topics = directory.as_deref().map(|directory| directory as &dyn Topics);
        let now_ms = self.start_step();
        self.coordinator.handle_with_topics(ticket, &call.group, call.request, topics, now_ms);
    }

    async fn next_event(&mut self, writes: Writes) -> Timer {
        tokio::select! {
            _ = self.tick.tick(), if self.coordinator.has_timers() => Timer::Tick,
            _ = self.expiry.tick(), if writes == Writes::AllDurable => Timer::Expiry,
            else => std::future::pending().await,
        }
    }

    async fn handle_event(&mut self, timer: Timer) {
        match timer {
            Timer::Tick => {
                let now_ms = self.start_step();
                self.coordinator.tick(now_ms);
            }
            Timer::Expiry => self.expire().await,
        }
    }

    fn take_writes(&mut self) -> Vec<Write> {
        self.coordinator.take_writes()
    }

    fn records(write: &Write) -> &[StoredRecord] {
        write.records()
    }

    fn complete(&mut self, write: Write) {
        self.coordinator.complete(write, self.node.now_ms());
    }

    fn take_replies(&mut self) -> Vec<(Ticket, Outcome)> {
        self.coordinator.take_replies()
    }
}

impl GroupShard {
    /// Returns the current time. A pause of this broker does not count against the members, whose
    /// heartbeats it could not read.
    fn start_step(&mut self) -> u64 {
        let now_ms = self.node.now_ms();
        let gap_ms = now_ms.saturating_sub(self.last_step_ms.replace(now_ms).unwrap_or(now_ms));
        if gap_ms > MAX_TICK_GAP_MS && self.coordinator.has_timers() {
            self.coordinator.extend_timeouts(gap_ms);
        }
        now_ms
    }

    async fn expire(&mut self) {
        let Ok(catalog) = self.node.local_catalog().await else { return };
        let before_ms = if catalog.suspension().retention {
            0
        } else {
            self.node.now_ms().saturating_sub(self.retention.as_secs() * 1_000)
        };
        self.coordinator
            .expire(before_ms, |topic, committed| is_topic_deleted(&catalog, topic, committed));
        let ended_before_ms = self.node.now_ms().saturating_sub(ENDED_TRANSACTION_RETENTION_MS);
        self.coordinator.forget_transactions(ended_before_ms);
    }
}
