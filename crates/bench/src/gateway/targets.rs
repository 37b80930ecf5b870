//! The gateway's performance targets.

use super::changes::Changes;
use super::idle::Idle;
use super::latency::Latency;
use super::throughput::{ALL_POLICIES_API, DEFAULTS_API, LARGE, SMALL};
use crate::report::{Ratio, Row};
use crate::systems::System;
use crate::table::mib;
use crate::target::{Target, at_least, at_most, zero};

/// CPU time per small request, relative to each of the other proxies.
const CPU_RATIO: f64 = 1.3;
/// Rate of large responses, relative to nginx.
const LARGE_RATIO: f64 = 0.9;
/// CPU time with all policies, relative to the defaults.
const ALL_POLICIES_RATIO: f64 = 1.15;
const ADDED_LATENCY_US: f64 = 100.0;
const IDLE_MIB: f64 = 60.0;
/// On a shared machine, a smaller ratio is indistinguishable from noise.
const CHANGES_P99_RATIO: f64 = 1.25;

pub(super) fn throughput(rows: &[Row]) -> Vec<Target> {
    let small = || rows.iter().filter(|row| row.operation == SMALL);
    let with_api = |api| small().filter(move |row| row.api == api);
    let cpu_ratio = |row: &Row, other: &Row| {
        Some(row.median.cpu_us_per_request.total()? / other.median.cpu_us_per_request.total()?)
    };
    let id = |row: &Row, metric| format!("{} connections: {metric}", row.connections);
    let mut targets = Vec::new();
    for row in with_api(DEFAULTS_API) {
        // A row's ratio is to the proxy with the least CPU time.
        if let Some(Ratio { to, server_cpu: Some(cpu), .. }) = row.ratio {
            let id = id(row, "CPU against the better proxy");
            targets.push(at_most(&id, CPU_RATIO, cpu, &format!("x {}", to.name())));
        }
        let same_case = small().filter(|other| other.connections == row.connections);
        for baseline in same_case.filter(|other| other.system != System::Quartet) {
            let unit = format!("x {}", baseline.system.name());
            if let Some(cpu) = cpu_ratio(row, baseline) {
                targets.push(at_most(&id(row, "CPU"), CPU_RATIO, cpu, &unit));
            }
            let p99 = row.median.p99_ms / baseline.median.p99_ms;
            targets.push(at_most(&id(row, "p99"), 1.0, p99, &unit));
        }
    }
    for row in with_api(ALL_POLICIES_API) {
        let defaults = with_api(DEFAULTS_API).find(|other| other.connections == row.connections);
        if let Some(cpu) = defaults.and_then(|defaults| cpu_ratio(row, defaults)) {
            let id = id(row, "CPU with all policies");
            targets.push(at_most(&id, ALL_POLICIES_RATIO, cpu, "x the defaults"));
        }
    }
    targets.extend(large(rows));
    targets
}

fn large(rows: &[Row]) -> Option<Target> {
    let rate = |system| {
        let row = rows.iter().find(|row| row.operation == LARGE && row.system == system);
        row.map(|row| row.median.requests_per_second)
    };
    let ratio = rate(System::Quartet)? / rate(System::Nginx)?;
    Some(
        at_least("1 MiB answers", LARGE_RATIO, ratio, "x nginx")
            .labelled("rate of 1 MiB responses"),
    )
}

pub(super) fn latency(result: &Latency) -> Option<Target> {
    let gateway = result.proxies.iter().find(|proxy| proxy.system == System::Quartet)?;
    let target = at_most("added p50", ADDED_LATENCY_US, gateway.added_p50_ms * 1e3, "us");
    Some(target.labelled("median added latency"))
}

pub(super) fn idle(result: &Idle) -> Option<Target> {
    let gateway = result.proxies.iter().find(|proxy| proxy.system == System::Quartet)?;
    let id = format!("{} idle connections", result.connections);
    Some(at_most(&id, IDLE_MIB, mib(gateway.with_bytes), "MiB").labelled(format!("{id}: memory")))
}

pub(super) fn changes(result: &Changes) -> [Target; 2] {
    let p99_ratio = result.p99_ms / result.steady_p99_ms;
    [
        zero("failed requests while routes change", result.errors),
        at_most("p99 while routes change", CHANGES_P99_RATIO, p99_ratio, "x steady state"),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::{Sample, compare};

    #[test]
    fn cpu_target_is_relative_to_proxy_with_least_cpu_time() {
        let row =
            |system, api, cpu| Row::new(SMALL, 64, system, api, vec![Sample::stub(1.0, 1.0, cpu)]);
        let with_cpu = |cpu| {
            let mut rows = [
                row(System::Quartet, DEFAULTS_API, cpu),
                row(System::Nginx, "proxy", 30.0),
                row(System::HaProxy, "proxy", 20.0),
            ];
            compare(&mut rows);
            throughput(&rows)[0].met
        };
        assert_eq!((with_cpu(25.0), with_cpu(27.0)), (true, false));
    }
}
