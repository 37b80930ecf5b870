//! The broker's performance targets.

use super::backlog::Backlog;
use super::failover::Failover;
use super::fanout::Fanout;
use super::table::Row;
use super::topics::Topics;
use crate::systems::System;
use crate::target::{Target, at_least, zero};

const ONE_NODE_RATE: f64 = 30_000.0;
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

pub(super) fn publish(row: &Row) -> Option<Target> {
    let id = format!("{}, {} node(s)", row.operation, row.nodes);
    if row.system == System::Quartet {
        let rate = row.median.requests_per_second;
        let limit = format!("at least {ONE_NODE_RATE:.0}/s");
        let applies = row.nodes == 1 && row.operation == "publish 256 B, 64 connections";
        return applies
            .then(|| Target::new(&id, limit, format!("{rate:.0}/s"), rate >= ONE_NODE_RATE));
    }
    // Redis replicates asynchronously, so its durability on several nodes is not comparable.
    let ratio = row.quartet_rate.filter(|_| row.system != System::Redis || row.nodes == 1)?;
    Some(at_least(&format!("{id}: messages/s"), 1.0, ratio, &format!("x {}", row.system.name())))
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
    use crate::broker::table::with_ratios;
    use crate::report::Sample;

    fn row(system: System, rate: f64, cpu: f64) -> Row {
        let sample = Sample::stub(rate, 1.0, cpu);
        Row::new("publish 256 B, 64 connections".to_owned(), 1, system, vec![sample])
    }

    fn verdicts(rows: Vec<Row>, evaluate: fn(&Row) -> Option<Target>) -> Vec<bool> {
        with_ratios(rows).iter().filter_map(evaluate).map(|target| target.met).collect()
    }

    #[test]
    fn publish_target_requires_beating_every_baseline() {
        let rows = vec![
            row(System::Quartet, 30_000.0, 1.0),
            row(System::Redis, 29_000.0, 1.0),
            row(System::Nats, 31_000.0, 1.0),
        ];
        assert_eq!(verdicts(rows, publish), [true, true, false]);
    }

    #[test]
    fn cycle_target_requires_third_of_baseline_cpu_time() {
        let with_baseline_cpu = |cpu| {
            verdicts(vec![row(System::Quartet, 1.0, 1.0), row(System::RabbitMq, 9.0, cpu)], cycle)
        };
        assert_eq!((with_baseline_cpu(3.0), with_baseline_cpu(2.9)), (vec![true], vec![false]));
    }
}
