//! The replica service's performance targets.

use super::capacity::Capacity;
use super::failover::Failover;
use super::lag::Lag;
use super::resync::Resync;
use super::throughput::Operation;
use crate::report::{Row, maximum, median};
use crate::systems::System;
use crate::table::mib;
use crate::target::{Target, at_least, below, zero};

/// Reads per second of CPU time, relative to nginx.
const EVENTUAL_RATIO: f64 = 0.5;
const STRONG_RATIO: f64 = 0.25;
/// Writes per second, relative to Redis behind Webdis.
const ASYNC_RATIO: f64 = 1.0;
const QUORUM_RATIO: f64 = 0.5;
/// Puts per second on one node, relative to Redis on its own protocol.
const ONE_NODE_RATIO: f64 = 0.7;
const BATCHED_KEYS_PER_SECOND: f64 = 100_000.0;
const LAG_P99_MS: f64 = 50.0;
const RESYNC_MIB_PER_SECOND: f64 = 100.0;
const RESYNC_WRITES_RATIO: f64 = 0.5;
const PAUSE_MS: f64 = 500.0;
const OUTAGE_MEDIAN_MS: f64 = 3_000.0;
const OUTAGE_MAX_MS: f64 = 10_000.0;
const RESTART_SECONDS: f64 = 10.0;
const OVERWRITES_PER_SECOND: f64 = 20_000.0;
const OVERWRITE_PEAK_MIB: f64 = 512.0;

pub(super) fn throughput(row: &Row) -> Option<Target> {
    let id = format!("{}, {}, {} connections", row.operation, row.api, row.connections);
    if row.operation == Operation::PutBatch.name() {
        let rate = row.median.requests_per_second;
        return Some(at_least(&id, BATCHED_KEYS_PER_SECOND, rate, "keys/s"));
    }
    let ratio = row.ratio.as_ref()?;
    let limit = match row.api {
        "eventual" => EVENTUAL_RATIO,
        "strong" => STRONG_RATIO,
        "async" => ASYNC_RATIO,
        _ => QUORUM_RATIO,
    };
    Some(match ratio.to {
        // Compare by CPU time, because nginx is limited to one core and a replica is not.
        System::Nginx => {
            at_least(&format!("{id}: per core"), limit, 1.0 / ratio.server_cpu?, "x nginx")
        }
        _ => at_least(&id, limit, ratio.requests_per_second, "x Redis over HTTP"),
    })
}

pub(super) fn one_node(row: &Row) -> Option<Target> {
    let id = format!("{}, {} connections", row.operation, row.connections);
    Some(at_least(&id, ONE_NODE_RATIO, row.ratio.as_ref()?.requests_per_second, "x Redis"))
}

pub(super) fn lag(result: &Lag) -> Target {
    below("a replica's lag at 80 % load, p99", LAG_P99_MS, result.p99_ms, "ms", 1)
        .labelled("replication lag at 80% load: p99")
}

pub(super) fn resync(result: &Resync) -> [Target; 2] {
    let id = |name| format!("{:.0} MiB for a new replica: {name}", result.mib);
    let label = |name| format!("full resync of {:.0} MiB: {name}", result.mib);
    let writes = result.writes_per_second_meanwhile / result.writes_per_second;
    [
        at_least(&id("speed"), RESYNC_MIB_PER_SECOND, result.mib_per_second, "MiB/s")
            .labelled(label("speed")),
        at_least(&id("writes meanwhile"), RESYNC_WRITES_RATIO, writes, "x steady state")
            .labelled(label("write rate during the resync")),
    ]
}

pub(super) fn failover(result: &Failover) -> [Target; 5] {
    let switchover = |name| format!("primary asked to hand over: {name}");
    let pause = maximum(result.pauses_ms.iter().copied());
    let outages = || result.outages_ms.iter().copied();
    [
        zero(&switchover("writes failed"), result.failed).labelled("switchover: failed writes"),
        below(&switchover("longest wait of a write"), PAUSE_MS, pause, "ms", 1)
            .labelled("switchover: longest write"),
        below("primary killed: median outage", OUTAGE_MEDIAN_MS, median(outages()), "ms", 1),
        below("primary killed: longest outage", OUTAGE_MAX_MS, maximum(outages()), "ms", 1),
        zero("primary killed: acknowledged writes lost", result.lost as u64),
    ]
}

pub(super) fn capacity(result: &Capacity) -> [Target; 2] {
    [("loaded", &result.loaded), ("overwritten", &result.overwritten)].map(|(phase, footprint)| {
        let id = format!("{} keys {phase}: restart", result.keys);
        below(&id, RESTART_SECONDS, footprint.restart_seconds, "s", 1)
    })
}

pub(super) fn overwrites(result: &Capacity) -> [Target; 2] {
    let id = |name| format!("{} keys overwritten: {name}", result.keys);
    let peak = mib(result.overwritten.memory.peak_resident_bytes);
    [
        at_least(&id("rate"), OVERWRITES_PER_SECOND, result.overwrites_per_second, "keys/s"),
        below(&id("peak memory"), OVERWRITE_PEAK_MIB, peak, "MiB", 0),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::Memory;
    use crate::replica::capacity::Footprint;
    use crate::report::{Sample, compare};

    fn row(operation: Operation, system: System, api: &'static str, rate: f64) -> Row {
        let sample = Sample::stub(rate, 1.0, 1e6 / rate);
        Row::new(operation.name(), 64, system, api, vec![sample])
    }

    fn met(operation: Operation, api: &'static str, rate: f64) -> bool {
        let baseline = match operation {
            Operation::Get => row(operation, System::Nginx, "static file", 100.0),
            _ => row(operation, System::Webdis, "SET", 100.0),
        };
        let mut rows = [row(operation, System::Quartet, api, rate), baseline];
        compare(&mut rows);
        throughput(&rows[0]).unwrap().met
    }

    #[test]
    fn one_node_target_compares_only_with_redis_that_syncs() {
        let with_rate = |rate| {
            let mut rows = [
                row(Operation::Put, System::Quartet, "quorum", rate),
                row(Operation::Put, System::Redis, "SET", 100.0),
                row(Operation::Put, System::RedisDefault, "SET", 300.0),
            ];
            compare(&mut rows);
            rows.iter().filter_map(one_node).map(|target| target.met).collect::<Vec<_>>()
        };
        assert_eq!((with_rate(70.0), with_rate(69.0)), (vec![true], vec![false]));
    }

    #[test]
    fn overwrite_targets_check_rate_and_peak_memory() {
        let verdicts = |overwrites_per_second, peak_mib: u64| {
            let memory = Memory {
                resident_bytes: 1,
                anonymous_bytes: 1,
                peak_resident_bytes: peak_mib << 20,
            };
            let overwritten = Footprint {
                memory,
                disk_bytes: 1,
                restart_seconds: 1.0,
                memory_after_restart: memory,
            };
            let loaded = overwritten.clone();
            let result =
                Capacity { keys: 1, fill_seconds: 1.0, loaded, overwrites_per_second, overwritten };
            overwrites(&result).map(|target| target.met)
        };
        assert_eq!(verdicts(20_000.0, 512), [true, false]);
        assert_eq!(verdicts(19_999.0, 511), [false, true]);
    }

    #[test]
    fn each_consistency_level_has_its_own_target() {
        for (operation, api, minimum) in [
            (Operation::Get, "eventual", 50.0),
            (Operation::Get, "strong", 25.0),
            (Operation::Put, "async", 100.0),
            (Operation::Put, "quorum", 50.0),
            (Operation::PutBatch, "quorum", 100_000.0),
        ] {
            assert!(met(operation, api, minimum) && !met(operation, api, 0.99 * minimum), "{api}");
        }
    }
}
