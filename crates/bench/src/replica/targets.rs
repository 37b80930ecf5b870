//! What has to be reached, and whether it was. Of what was not measured, nothing is said.

use super::super::report::{Row, median};
use super::super::systems::System;
use super::super::target::{Bar, none};
use super::Figures;
use super::capacity::Capacity;
use super::failover::{Failover, longest};
use super::lag::Lag;
use super::resync::FullCopy;
use super::throughput::Operation;

/// Of what nginx serves in the same CPU time.
const EVENTUAL_SHARE: f64 = 0.5;
const STRONG_SHARE: f64 = 0.25;
/// Of what Redis takes through HTTP.
const ASYNC_RATIO: f64 = 1.0;
const QUORUM_RATIO: f64 = 0.5;
const BATCHED_KEYS_PER_SECOND: f64 = 100_000.0;
const LAG_P99_MS: f64 = 50.0;
const COPY_MIB_PER_SECOND: f64 = 100.0;
const COPY_WRITES_SHARE: f64 = 0.5;
const PAUSE_MS: f64 = 500.0;
const OUTAGE_MEDIAN_MS: f64 = 3_000.0;
const OUTAGE_MAX_MS: f64 = 10_000.0;
const RESTART_SECONDS: f64 = 10.0;

pub(super) fn judge(found: &Figures) -> Vec<Bar> {
    let mut bars = Vec::new();
    for row in found.throughput.iter().filter(|row| row.system == System::Quartet) {
        bars.extend(throughput(row));
    }
    found.lag.iter().for_each(|one| lag(one, &mut bars));
    found.copy.iter().for_each(|one| copy(one, &mut bars));
    found.failover.iter().for_each(|one| failover(one, &mut bars));
    found.capacity.iter().for_each(|one| capacity(one, &mut bars));
    bars
}

fn at_least(what: String, wanted: f64, measured: f64, unit: &str) -> Bar {
    Bar {
        what,
        wanted: format!("at least {wanted} {unit}"),
        measured: format!("{measured:.2} {unit}"),
        met: wanted <= measured,
        label: None,
    }
}

fn below(what: String, wanted: f64, measured: f64, unit: &str) -> Bar {
    Bar {
        what,
        wanted: format!("below {wanted} {unit}"),
        measured: format!("{measured:.1} {unit}"),
        met: measured < wanted,
        label: None,
    }
}

fn throughput(row: &Row) -> Option<Bar> {
    let what = format!("{}, {}, {} connections", row.operation, row.api, row.connections);
    let rate = row.median.requests_per_second;
    if row.operation == Operation::PutAll.name() {
        return Some(at_least(what, BATCHED_KEYS_PER_SECOND, rate, "keys/s"));
    }
    let ratio = row.ratio.as_ref()?;
    let wanted = match row.api {
        "eventual" => EVENTUAL_SHARE,
        "strong" => STRONG_SHARE,
        "async" => ASYNC_RATIO,
        _ => QUORUM_RATIO,
    };
    match ratio.to {
        // By CPU time, because nginx has one core at most and ours have what is left of all.
        System::Nginx => {
            let share = 1.0 / ratio.server_cpu?;
            Some(at_least(format!("{what}: per core"), wanted, share, "x nginx"))
        }
        _ => Some(at_least(what, wanted, ratio.requests_per_second, "x Redis over HTTP")),
    }
}

fn lag(one: &Lag, bars: &mut Vec<Bar>) {
    let what = "a replica's lag at 80 % load, p99".to_owned();
    bars.push(
        below(what, LAG_P99_MS, one.p99_ms, "ms").labelled("replication lag at 80% load: p99"),
    );
}

fn copy(one: &FullCopy, bars: &mut Vec<Bar>) {
    let what = |what| format!("{:.0} MiB for a new replica: {what}", one.mib);
    let label = |what| format!("full resync of {:.0} MiB: {what}", one.mib);
    let speed = at_least(what("speed"), COPY_MIB_PER_SECOND, one.mib_per_second, "MiB/s");
    bars.push(speed.labelled(label("speed")));
    let share = one.writes_per_second_meanwhile / one.writes_per_second;
    let writes = at_least(what("writes meanwhile"), COPY_WRITES_SHARE, share, "x steady state");
    bars.push(writes.labelled(label("write rate during the resync")));
}

fn failover(one: &Failover, bars: &mut Vec<Bar>) {
    let asked = |what| format!("primary asked to hand over: {what}");
    bars.push(none(&asked("writes failed"), one.failed).labelled("switchover: failed writes"));
    let pause = below(asked("longest wait of a write"), PAUSE_MS, longest(&one.pauses_ms), "ms");
    bars.push(pause.labelled("switchover: longest write"));
    let killed = |what| format!("primary killed: {what}");
    let middle = median(one.outages_ms.iter().copied());
    bars.push(below(killed("median outage"), OUTAGE_MEDIAN_MS, middle, "ms"));
    bars.push(below(killed("longest outage"), OUTAGE_MAX_MS, longest(&one.outages_ms), "ms"));
    bars.push(none(&killed("acknowledged writes lost"), one.lost as u64));
}

fn capacity(one: &Capacity, bars: &mut Vec<Bar>) {
    for (how, footprint) in [("loaded", &one.loaded), ("overwritten", &one.overwritten)] {
        let what = format!("{} keys {how}: restart", one.keys);
        bars.push(below(what, RESTART_SECONDS, footprint.restart_seconds, "s"));
    }
}

#[cfg(test)]
mod tests {
    use super::super::super::report::{CpuPerRequest, Sample, compare};
    use super::*;

    fn row(operation: Operation, system: System, api: &'static str, rate: f64) -> Row {
        let sample = Sample {
            requests_per_second: rate,
            p50_ms: 1.0,
            p99_ms: 1.0,
            max_ms: 1.0,
            errors: 0,
            first_error: None,
            cpu_us_per_request: CpuPerRequest { servers: Some(vec![1e6 / rate]), generator: None },
            other_cores: None,
        };
        Row::new(operation.name(), 64, (system, api), vec![sample])
    }

    fn met(operation: Operation, api: &'static str, ours: f64) -> bool {
        let peer = match operation {
            Operation::Get => row(operation, System::Nginx, "static file", 100.0),
            _ => row(operation, System::Webdis, "SET", 100.0),
        };
        let mut rows = [row(operation, System::Quartet, api, ours), peer];
        compare(&mut rows);
        throughput(&rows[0]).unwrap().met
    }

    #[test]
    fn each_level_has_its_own_bar() {
        for (operation, api, wanted) in [
            (Operation::Get, "eventual", 50.0),
            (Operation::Get, "strong", 25.0),
            (Operation::Put, "async", 100.0),
            (Operation::Put, "quorum", 50.0),
            (Operation::PutAll, "quorum", 100_000.0),
        ] {
            assert!(met(operation, api, wanted) && !met(operation, api, 0.99 * wanted), "{api}");
        }
    }
}
