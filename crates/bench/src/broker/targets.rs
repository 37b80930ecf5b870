//! The broker's performance targets.

use super::backlog::Backlog;
use super::failover::Failover;
use super::fanout::Fanout;
use super::publish;
use super::table::Row;
use super::topics::Topics;
use crate::report::Sample;
use crate::systems::System;
use crate::target::{Target, at_least, zero};

const ONE_NODE_RATE: f64 = 30_000.0;
/// Rate of single publishes on one node, relative to Redis.
const REDIS_RATIO: f64 = 0.9;
/// Latency of accepted batches of 100 messages of 1 KiB.
const LARGE_BATCH_P99_MS: f64 = 200.0;
const CYCLE_RATIO: f64 = 3.0;
/// Publish rate with many topics, relative to one topic.
const TOPICS_RATIO: f64 = 0.7;
/// The fsync and receive ratios should be 1. The margins allow for measurement noise.
const FSYNC_RATIO: f64 = 1.1;
const RECEIVE_P99_RATIO: f64 = 1.25;
const BYTES_PER_MESSAGE: f64 = 100.0;
const RESTART_SECONDS: f64 = 5.0;
const FANOUT_P99_MS: f64 = 250.0;
const OUTAGE_MS: f64 = 1_000.0;

/// Like [`crate::target::below`], but shows the limit with two decimal places as well.
fn below(id: &str, limit: f64, value: f64, unit: &str) -> Target {
    Target::new(id, format!("below {limit:.2} {unit}"), format!("{value:.2} {unit}"), value < limit)
}

pub(super) fn publish(case: &publish::Row) -> Option<Target> {
    let row = &case.result;
    let id = format!("{}, {} node(s)", row.operation, row.nodes);
    if row.system != System::Quartet {
        let ratio = row.quartet_rate.filter(|_| row.equal_durability)?;
        let limit = if row.system == System::Redis && case.batch == 1 { REDIS_RATIO } else { 1.0 };
        let unit = format!("x {}", row.system.name());
        return Some(at_least(&format!("{id}: messages/s"), limit, ratio, &unit));
    }
    match (case.batch, case.message_bytes) {
        (1, 256) if row.nodes == 1 && case.connections == 64 => {
            let rate = row.median.requests_per_second;
            let limit = format!("at least {ONE_NODE_RATE:.0}/s");
            Some(Target::new(&id, limit, format!("{rate:.0}/s"), rate >= ONE_NODE_RATE))
        }
        (100, 1_024) => Some(large_batch(&format!("{id}: p99"), &row.median)),
        _ => None,
    }
}

fn large_batch(id: &str, median: &Sample) -> Target {
    let Some(admission) = median.admission else {
        let target = below(id, LARGE_BATCH_P99_MS, f64::INFINITY, "ms");
        return target.measured_as("no request succeeded".to_owned());
    };
    below(id, LARGE_BATCH_P99_MS, median.p99_ms, "ms").measured_as(format!(
        "{:.0} ms ({:.0}% rejected, {:.0} ms with retries)",
        median.p99_ms,
        admission.rejected_share * 100.0,
        admission.p99_with_retries_ms
    ))
}

pub(super) fn cycle(row: &Row) -> Option<Target> {
    let id = format!("{}: per core", row.operation);
    Some(at_least(&id, CYCLE_RATIO, row.quartet_per_core?, &format!("x {}", row.system.name())))
}

pub(super) fn topics(results: &[Topics]) -> Vec<Target> {
    let [one, many] = results else { return Vec::new() };
    let id = |name| format!("{} topics against one: {name}", many.topics);
    let label = |name| format!("{} topics relative to one: {name}", many.topics);
    let rate = many.messages_per_second / one.messages_per_second;
    let fsyncs = many.fsyncs_per_second / one.fsyncs_per_second;
    vec![
        at_least(&id("messages/s"), TOPICS_RATIO, rate, "x one topic")
            .labelled(label("messages/s")),
        below(&id("fsyncs/s"), FSYNC_RATIO, fsyncs, "x one topic").labelled(label("fsyncs/s")),
    ]
}

pub(super) fn backlog(result: &Backlog) -> [Target; 3] {
    let id = |name| format!("{} queued messages: {name}", result.messages);
    let p99_ratio = result.full_p99_ms / result.empty_p99_ms;
    [
        below(&id("memory of each"), BYTES_PER_MESSAGE, result.bytes_per_message, "bytes")
            .labelled(id("memory per message")),
        below(&id("p99 of receive"), RECEIVE_P99_RATIO, p99_ratio, "x an empty queue"),
        below(&id("restart"), RESTART_SECONDS, result.restart_seconds, "s"),
    ]
}

pub(super) fn fanout(result: &Fanout) -> [Target; 3] {
    let id = |name| format!("{} readers: {name}", result.subscribers);
    [
        zero(&id("messages missing"), result.missing),
        zero(&id("messages twice or out of order"), result.disordered)
            .labelled(id("messages duplicated or out of order")),
        below(&id("p99 from publish to event"), FANOUT_P99_MS, result.p99_ms, "ms"),
    ]
}

pub(super) fn failover(result: &Failover) -> [Target; 3] {
    let id = |name| format!("leader killed: {name}");
    [
        below(&id("longest time until a publish succeeds"), OUTAGE_MS, result.outages.max_ms, "ms"),
        zero(&id("acknowledged messages lost"), result.outages.lost as u64),
        zero(&id("messages not consumed"), result.not_consumed as u64),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::cases::PublishCase;
    use crate::broker::table::with_ratios;
    use crate::report::Admission;

    const SINGLE: PublishCase = PublishCase { nodes: 1, batch: 1, size: 256, connections: 64 };

    /// Returns the verdicts in the order of [`System`].
    fn verdicts(case: PublishCase, samples: Vec<(System, Sample)>) -> Vec<bool> {
        let samples = samples.into_iter().map(|(system, sample)| ((case, system), vec![sample]));
        let rows = publish::rows(samples.collect());
        rows.iter().filter_map(publish).map(|target| target.met).collect()
    }

    fn with_rates(case: PublishCase, rates: &[(System, f64)]) -> Vec<bool> {
        let sample = |&(system, rate)| (system, Sample::stub(rate, 1.0, 1.0));
        verdicts(case, rates.iter().map(sample).collect())
    }

    #[test]
    fn publish_target_requires_beating_every_baseline() {
        let rates =
            [(System::Quartet, 30_000.0), (System::Kafka, 29_000.0), (System::Nats, 31_000.0)];
        assert_eq!(with_rates(SINGLE, &rates), [true, true, false]);
    }

    #[test]
    fn redis_target_is_lower_only_for_single_messages() {
        let rates = |quartet| [(System::Quartet, quartet), (System::Redis, 100.0)];
        let single = PublishCase { size: 1_024, ..SINGLE };
        assert_eq!(with_rates(single, &rates(90.0)), [true]);
        assert_eq!(with_rates(single, &rates(89.0)), [false]);
        assert_eq!(with_rates(PublishCase { batch: 100, ..SINGLE }, &rates(99.0)), [false]);
    }

    #[test]
    fn baseline_with_weaker_durability_has_no_target() {
        let weaker =
            [System::Redis, System::KafkaDefault, System::NatsDefault, System::RedisDefault];
        for system in weaker {
            let rates = [(System::Quartet, 1.0), (system, 2.0)];
            assert!(
                with_rates(PublishCase { nodes: 3, ..SINGLE }, &rates).is_empty(),
                "{system:?}"
            );
        }
    }

    #[test]
    fn large_batch_target_limits_p99_of_accepted_requests() {
        let admission = Some(Admission { rejected_share: 0.5, p99_with_retries_ms: 900.0 });
        for nodes in [1, 3] {
            let with_p99 = |p99_ms| {
                let sample = Sample { admission, ..Sample::stub(1.0, p99_ms, 1.0) };
                let case = PublishCase { nodes, batch: 100, size: 1_024, ..SINGLE };
                verdicts(case, vec![(System::Quartet, sample)])
            };
            assert_eq!((with_p99(199.0), with_p99(200.0)), (vec![true], vec![false]));
        }
    }

    #[test]
    fn large_batch_target_is_missed_without_successful_request() {
        assert!(!large_batch("p99", &Sample::stub(0.0, 0.0, 1.0)).met);
    }

    #[test]
    fn cycle_target_requires_third_of_baseline_cpu_time() {
        let row =
            |system, cpu| Row::new(String::new(), 1, system, vec![Sample::stub(1.0, 1.0, cpu)]);
        let with_baseline_cpu = |cpu| {
            let rows = with_ratios(vec![row(System::Quartet, 1.0), row(System::RabbitMq, cpu)]);
            rows.iter().filter_map(cycle).map(|target| target.met).collect::<Vec<_>>()
        };
        assert_eq!((with_baseline_cpu(3.0), with_baseline_cpu(2.9)), (vec![true], vec![false]));
    }
}
