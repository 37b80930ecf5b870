//! The coordinator's performance targets.

use super::failover::Failover;
use super::operations::Operation;
use super::watchers::WatchResult;
use crate::report::Row;
use crate::systems::System;
use crate::target::{Target, at_least, at_most, below, zero};

/// These three ratios are relative to etcd.
const PUT_RATIO: f64 = 6.0;
const GET_RATIO: f64 = 6.0;
const P99_RATIO: f64 = 0.5;
/// Reads per second of CPU time, relative to nginx.
const NGINX_RATIO: f64 = 0.5;
const OUTAGE_MEDIAN_MS: f64 = 1_000.0;
const OUTAGE_MAX_MS: f64 = 3_000.0;
const EVENT_P99_MS: f64 = 100.0;

pub(super) fn throughput(rows: &[Row]) -> Vec<Target> {
    rows.iter().flat_map(against_etcd).chain(rows.iter().filter_map(against_nginx)).collect()
}

fn against_etcd(row: &Row) -> Vec<Target> {
    let Some(ratio) = row.ratio.as_ref().filter(|ratio| ratio.to == System::Etcd) else {
        return Vec::new();
    };
    let is_put = row.operation == Operation::Put.name();
    let limit = match (is_put, row.connections) {
        (true, 1) => 1.0,
        (true, _) => PUT_RATIO,
        (false, 64) if row.operation == Operation::Get.name() => GET_RATIO,
        _ => return Vec::new(),
    };
    let rate = at_least(&id(row, "requests/s"), limit, ratio.requests_per_second, "x etcd");
    let mut targets = vec![rate.measured_as(format!("{:.2} x", ratio.requests_per_second))];
    if is_put {
        let p99 = at_most(&id(row, "p99"), P99_RATIO, ratio.p99, "x etcd");
        targets.push(p99.measured_as(format!("{:.2} x", ratio.p99)));
    }
    targets
}

/// Compares by CPU time, because nginx is limited to one core and a coordinator is not.
fn against_nginx(row: &Row) -> Option<Target> {
    let ratio = row.ratio.as_ref().filter(|ratio| ratio.to == System::Nginx)?;
    let per_core = 1.0 / ratio.server_cpu?;
    let measured = format!("{per_core:.2} x ({:.2} x in requests/s)", ratio.requests_per_second);
    Some(at_least(&id(row, "per core"), NGINX_RATIO, per_core, "x nginx").measured_as(measured))
}

fn id(row: &Row, metric: &str) -> String {
    let connections = if row.connections == 1 { "connection" } else { "connections" };
    format!("{}, {} {connections}, {}: {metric}", row.operation, row.connections, row.api)
}

pub(super) fn failover(Failover { outages, stale_reads, .. }: &Failover) -> [Target; 4] {
    [
        below("leader killed: median outage", OUTAGE_MEDIAN_MS, outages.median_ms, "ms", 0),
        below("leader killed: longest outage", OUTAGE_MAX_MS, outages.max_ms, "ms", 0),
        zero("leader killed: acknowledged writes lost", outages.lost as u64),
        zero("leader killed: reads that went back", *stale_reads as u64)
            .labelled("leader killed: stale reads"),
    ]
}

pub(super) fn watchers(result: &WatchResult) -> [Target; 3] {
    let id = |name| format!("{} {}: {name}", result.watchers, result.api);
    let label = |name| format!("{} watchers, {}: {name}", result.watchers, result.api);
    [
        zero(&id("events missing"), result.missing).labelled(label("events missing")),
        zero(&id("events twice or out of order"), result.disordered)
            .labelled(label("events duplicated or out of order")),
        below(&id("p99 from put to event"), EVENT_P99_MS, result.p99_ms, "ms", 0)
            .measured_as(format!("{:.0} ms at {:.0} puts/s", result.p99_ms, result.puts_per_second))
            .labelled(label("p99 from put to event")),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::{Sample, compare};

    fn row(operation: Operation, connections: u16, system: System, rate: f64) -> Row {
        let sample = Sample::stub(rate, 1e3 / rate, 1e6 / rate);
        Row::new(operation.name(), connections, system, "/x", vec![sample])
    }

    fn verdicts(mut rows: Vec<Row>) -> Vec<bool> {
        compare(&mut rows);
        throughput(&rows).into_iter().map(|target| target.met).collect()
    }

    #[test]
    fn put_target_is_6x_etcd_when_concurrent_and_1x_when_sequential() {
        let with_rate = |connections, rate| {
            let baseline = row(Operation::Put, connections, System::Etcd, 100.0);
            verdicts(vec![row(Operation::Put, connections, System::Quartet, rate), baseline])
        };
        // The verdicts are for rate and p99. In these rows, p99 is inversely proportional to the
        // rate.
        assert_eq!(with_rate(64, 600.0), [true, true]);
        assert_eq!(with_rate(64, 590.0), [false, true]);
        assert_eq!(with_rate(1, 110.0), [true, false]);
        assert_eq!(with_rate(1, 90.0), [false, false]);
    }

    #[test]
    fn linearizable_get_target_is_6x_etcd() {
        let with_rate = |rate| {
            let baseline = row(Operation::Get, 64, System::Etcd, 100.0);
            verdicts(vec![row(Operation::Get, 64, System::Quartet, rate), baseline])
        };
        assert_eq!((with_rate(600.0), with_rate(590.0)), (vec![true], vec![false]));
    }

    #[test]
    fn one_node_read_target_allows_twice_nginx_cpu_time() {
        let with_rate = |rate| {
            let baseline = row(Operation::OneNodeGet, 64, System::Nginx, 100.0);
            verdicts(vec![row(Operation::OneNodeGet, 64, System::Quartet, rate), baseline])
        };
        assert_eq!((with_rate(50.0), with_rate(49.0)), (vec![true], vec![false]));
    }

    #[test]
    fn row_without_baseline_has_no_target() {
        assert!(verdicts(vec![row(Operation::Put, 64, System::Quartet, 1.0)]).is_empty());
    }
}
