//! Validates resource settings and converts them between the API and the state machines.

use std::ops::RangeInclusive;
use std::time::Duration;

use api::broker::{
    Capacity, Condition, DEFAULT_MAX_PRIORITY, MAX_PRIORITY, MAX_WAIT_SECONDS, Overflow, QueueSpec,
    Retention, Retry, SubscriptionSpec,
};
use api::problem::Code;
use chassis::problem::Problem;
use erased::InsertEach as _;
use messaging::catalog::{MAX_REPLICAS, SubscriptionEntry};
use messaging::config::{self, Backoff, Delays, Policy, QueueConfig, SubscriptionConfig};
use messaging::filter::{self, Filter};
use messaging::ids::Name;

use super::webhooks;

/// Maximum ack deadline: 7 days.
const MAX_ACK_SECONDS: f64 = 7.0 * 86_400.0;
/// Maximum retention and TTL: 10 years.
pub(super) const MAX_SECONDS: f64 = 3_650.0 * 86_400.0;
/// Maximum deduplication window: 7 days.
const MAX_DEDUP_SECONDS: f64 = 7.0 * 86_400.0;
/// Maximum delay or TTL of one message: 365 days.
pub(super) const MAX_AHEAD_MS: u64 = 365 * 86_400_000;
/// Maximum retry backoff: 24 hours.
const MAX_BACKOFF_MS: u64 = 86_400_000;
/// Upper limit of `max_deliveries`.
const MAX_DELIVERIES: u32 = 1_000_000;
/// Default of `max_deliveries` if a dead-letter queue is set.
const DEFAULT_DELIVERIES: u32 = 5;
/// Maximum number of conditions in a filter.
const MAX_CONDITIONS: usize = 32;

/// Validates a number of seconds and converts it to milliseconds.
pub(super) fn milliseconds(
    name: &str,
    seconds: Option<f64>,
    bounds: RangeInclusive<f64>,
) -> Result<Option<u64>, Problem> {
    let (min, max) = bounds.into_inner();
    match seconds {
        None => Ok(None),
        Some(seconds) if (min..=max).contains(&seconds) => {
            Ok(Some((seconds * 1_000.0).round() as u64))
        }
        Some(seconds) => {
            Err(invalid(format!("{name} must be {min} to {max} seconds, not {seconds}")))
        }
    }
}

/// Validates `ack_deadline_seconds`.
pub(super) fn ack_timeout(seconds: Option<f64>) -> Result<Option<u64>, Problem> {
    milliseconds("ack_deadline_seconds", seconds, 0.001..=MAX_ACK_SECONDS)
}

/// Validates `wait_seconds`.
pub(super) fn wait(seconds: Option<f64>) -> Result<Duration, Problem> {
    let wait = milliseconds("wait_seconds", seconds, 0.0..=MAX_WAIT_SECONDS)?;
    Ok(Duration::from_millis(wait.unwrap_or(0)))
}

/// Validates a count from 1 to `max`.
pub(super) fn count(
    name: &str,
    value: Option<u32>,
    default: u32,
    max: u32,
) -> Result<usize, Problem> {
    let count = value.unwrap_or(default);
    if (1..=max).contains(&count) {
        Ok(count as usize)
    } else {
        Err(invalid(format!("{name} must be 1 to {max}, not {count}")))
    }
}

/// Validates the name of a new subscription.
pub(super) fn check_name(name: &Name) -> Result<(), Problem> {
    if name.is_plain() {
        return Ok(());
    }
    Err(invalid(format!(
        "invalid name `{name}`: subscription names use 1 to 64 characters from a-z, 0-9, \
         `.`, `_` and `-`"
    )))
}

/// Validates a replication factor. The catalog checks that there are enough brokers.
pub(super) fn replicas(replicas: Option<u32>) -> Result<Option<u8>, Problem> {
    let Some(requested) = replicas else { return Ok(None) };
    match u8::try_from(requested) {
        Ok(requested) if (1..=MAX_REPLICAS).contains(&requested) => Ok(Some(requested)),
        _ => Err(invalid(format!("replicas must be 1 to {MAX_REPLICAS}, not {requested}"))),
    }
}

pub(super) fn retention(spec: Retention) -> Result<config::Retention, Problem> {
    let seconds = spec.seconds.map(|seconds| seconds as f64);
    let age_ms = milliseconds("retention.seconds", seconds, 1.0..=MAX_SECONDS)?;
    if spec.bytes == Some(0) {
        return Err(invalid("retention.bytes must be at least 1; use null for no limit"));
    }
    Ok(config::Retention { age_ms, bytes: spec.bytes })
}

pub(super) fn retention_spec(retention: config::Retention) -> Retention {
    // A Kafka client can set an age of less than a second.
    let seconds = retention.age_ms.map(|ms| (ms / 1_000).max(1));
    Retention { seconds, bytes: retention.bytes }
}

pub(super) fn subscription(spec: SubscriptionSpec) -> Result<SubscriptionConfig, Problem> {
    let dead_letter = dead_letter(spec.dead_letter)?;
    let policy =
        policy(spec.ack_deadline_seconds, spec.max_deliveries, spec.retry, dead_letter.is_some())?;
    if spec.filter.len() > MAX_CONDITIONS {
        return Err(invalid(format!("filter must have at most {MAX_CONDITIONS} conditions")));
    }
    if spec.filter.contains_key("") {
        return Err(invalid("filter has an empty attribute name, which no message can match"));
    }
    let condition = |condition| match condition {
        Condition::Equals(text) => filter::Condition::Equals(text),
        Condition::Prefix { prefix } => filter::Condition::Prefix(prefix),
    };
    let filter = spec.filter.into_iter().map(|(name, rule)| (name, condition(rule)));
    Ok(SubscriptionConfig {
        policy,
        filter: Filter(filter.insert_each()),
        ordered_by_key: spec.ordered_by_key,
        dead_letter,
    })
}

pub(super) fn subscription_spec(entry: &SubscriptionEntry) -> SubscriptionSpec {
    let config = &entry.config;
    let condition = |condition: &filter::Condition| match condition {
        filter::Condition::Equals(text) => Condition::Equals(text.clone()),
        filter::Condition::Prefix(prefix) => Condition::Prefix { prefix: prefix.clone() },
    };
    let filter = config.filter.0.iter().map(|(name, rule)| (name.clone(), condition(rule)));
    SubscriptionSpec {
        start: None,
        ack_deadline_seconds: Some(seconds(config.policy.ack_timeout_ms)),
        max_deliveries: config.policy.max_deliveries,
        retry: Some(retry_spec(config.policy.backoff)),
        dead_letter: config.dead_letter.as_ref().map(|name| format!("queue/{name}")),
        filter: filter.insert_each(),
        ordered_by_key: config.ordered_by_key,
        push: entry.push.as_ref().map(webhooks::spec),
    }
}

pub(super) fn queue(spec: QueueSpec) -> Result<QueueConfig, Problem> {
    let defaults = QueueConfig::default();
    let max_priority = spec.max_priority.unwrap_or(DEFAULT_MAX_PRIORITY);
    if max_priority > MAX_PRIORITY {
        return Err(invalid(format!("max_priority must be 0 to {MAX_PRIORITY}")));
    }
    let Capacity { messages, bytes } = spec.capacity;
    if messages == Some(0) || bytes == Some(0) {
        return Err(invalid("capacity.messages and capacity.bytes must be at least 1"));
    }
    let dead_letter = dead_letter(spec.dead_letter)?;
    let policy =
        policy(spec.ack_deadline_seconds, spec.max_deliveries, spec.retry, dead_letter.is_some())?;
    let ttl = milliseconds("message_ttl_seconds", spec.message_ttl_seconds, 0.001..=MAX_SECONDS);
    let window = 0.0..=MAX_DEDUP_SECONDS;
    let window = milliseconds("dedup_window_seconds", spec.dedup_window_seconds, window)?;
    if spec.max_in_flight == Some(0) {
        return Err(invalid("max_in_flight must be at least 1; use null for no limit"));
    }
    if spec.delay_ms.is_some_and(|delay| delay > MAX_AHEAD_MS) {
        return Err(invalid(format!("delay_ms must be at most {MAX_AHEAD_MS} (365 days)")));
    }
    let config = QueueConfig {
        max_messages: messages.unwrap_or(defaults.max_messages),
        max_bytes: bytes.unwrap_or(defaults.max_bytes),
        max_priority,
        policy,
        dead_letter,
        ttl_ms: ttl?,
        dedup_window_ms: window.unwrap_or(defaults.dedup_window_ms),
        fifo: spec.fifo,
        max_in_flight: spec.max_in_flight,
        delay_ms: spec.delay_ms.unwrap_or(defaults.delay_ms),
        overflow: match spec.overflow.unwrap_or_default() {
            Overflow::Reject => config::Overflow::Reject,
            Overflow::DropOldest => config::Overflow::DropOldest,
        },
        drop_expired: defaults.drop_expired,
    };
    config.check_deliverable(None, None).map_err(|cause| {
        invalid(format!(
            "delay_ms must be shorter than message_ttl_seconds, or the queue could never deliver \
             a message: {cause}"
        ))
    })?;
    Ok(config)
}

/// Like [`queue`], for a queue that may exist. It can keep an ack deadline of 0, which only the SQS
/// API sets, so that a `PUT` accepts the response to a `GET`.
pub(super) fn replace_queue(
    mut spec: QueueSpec,
    stored: Option<&QueueConfig>,
) -> Result<QueueConfig, Problem> {
    let has_zero_deadline = stored.is_some_and(|stored| stored.policy.ack_timeout_ms == 0);
    let keeps_zero_deadline = has_zero_deadline && spec.ack_deadline_seconds == Some(0.0);
    if keeps_zero_deadline {
        // The validation would reject it.
        spec.ack_deadline_seconds = None;
    }
    let mut config = queue(spec)?;
    if keeps_zero_deadline {
        config.policy.ack_timeout_ms = 0;
    }
    Ok(config)
}

pub(super) fn queue_spec(config: &QueueConfig) -> QueueSpec {
    QueueSpec {
        capacity: Capacity { messages: Some(config.max_messages), bytes: Some(config.max_bytes) },
        max_priority: Some(config.max_priority),
        ack_deadline_seconds: Some(seconds(config.policy.ack_timeout_ms)),
        max_deliveries: config.policy.max_deliveries,
        retry: Some(retry_spec(config.policy.backoff)),
        dead_letter: config.dead_letter.as_ref().map(|name| {
            // The name itself could start with the prefix.
            if name.is_extended() { format!("queue/{name}") } else { name.to_string() }
        }),
        message_ttl_seconds: config.ttl_ms.map(seconds),
        dedup_window_seconds: Some(seconds(config.dedup_window_ms)),
        fifo: config.fifo,
        max_in_flight: config.max_in_flight,
        delay_ms: Some(config.delay_ms),
        overflow: Some(match config.overflow {
            config::Overflow::Reject => Overflow::Reject,
            config::Overflow::DropOldest => Overflow::DropOldest,
        }),
        replicas: Some(1),
    }
}

fn policy(
    ack_deadline_seconds: Option<f64>,
    max_deliveries: Option<u32>,
    retry: Option<Retry>,
    has_dead_letter: bool,
) -> Result<Policy, Problem> {
    let defaults = Policy::default();
    let ack_timeout_ms = ack_timeout(ack_deadline_seconds)?;
    if max_deliveries.is_some_and(|max| !(1..=MAX_DELIVERIES).contains(&max)) {
        return Err(invalid(format!("max_deliveries must be 1 to {MAX_DELIVERIES}")));
    }
    let backoff = match retry {
        Some(retry) => backoff(retry)?,
        None => defaults.backoff,
    };
    Ok(Policy {
        ack_timeout_ms: ack_timeout_ms.unwrap_or(defaults.ack_timeout_ms),
        max_deliveries: max_deliveries.or(has_dead_letter.then_some(DEFAULT_DELIVERIES)),
        backoff,
    })
}

fn backoff(retry: Retry) -> Result<Backoff, Problem> {
    let Retry { initial_ms, max_ms, delays_ms } = retry;
    if !delays_ms.is_empty() {
        if initial_ms > 0 || max_ms > 0 {
            let detail = "retry.delays_ms cannot be combined with retry.initial_ms or retry.max_ms";
            return Err(invalid(detail));
        }
        return listed_backoff(&delays_ms);
    }
    let max_ms = if max_ms == 0 { Backoff::DEFAULT_MAX_MS.max(initial_ms) } else { max_ms };
    if max_ms > MAX_BACKOFF_MS {
        return Err(invalid(format!(
            "retry.initial_ms and retry.max_ms must be at most {MAX_BACKOFF_MS} (24 hours)"
        )));
    }
    if initial_ms > max_ms {
        return Err(invalid("retry.initial_ms must not exceed retry.max_ms"));
    }
    Ok(Backoff::Doubling { initial_ms, max_ms })
}

fn listed_backoff(delays_ms: &[u64]) -> Result<Backoff, Problem> {
    if delays_ms.iter().any(|delay| *delay > MAX_BACKOFF_MS) {
        return Err(invalid(format!(
            "each entry of retry.delays_ms must be at most {MAX_BACKOFF_MS} (24 hours)"
        )));
    }
    let delays = Delays::new(delays_ms);
    let too_many = || invalid(format!("retry.delays_ms must have at most {} entries", Delays::MAX));
    delays.map(Backoff::Listed).ok_or_else(too_many)
}

fn retry_spec(backoff: Backoff) -> Retry {
    match backoff {
        Backoff::Doubling { initial_ms, max_ms } => {
            Retry { initial_ms, max_ms, delays_ms: Vec::new() }
        }
        Backoff::Listed(delays) => Retry { delays_ms: delays.iter().collect(), ..Retry::default() },
    }
}

/// Parses `queue/NAME` or a bare queue name.
fn dead_letter(text: Option<String>) -> Result<Option<Name>, Problem> {
    let Some(text) = text else { return Ok(None) };
    let name = text.strip_prefix("queue/").unwrap_or(&text);
    Name::extended(name).map(Some).map_err(|error| invalid(format!("dead_letter: {error}")))
}

pub(super) fn seconds(ms: u64) -> f64 {
    ms as f64 / 1_000.0
}

pub(super) fn invalid(detail: impl std::fmt::Display) -> Problem {
    Problem::new(Code::InvalidRequest, detail)
}
