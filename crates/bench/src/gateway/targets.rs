//! What has to be reached, and whether it was. Of what was not measured, nothing is said.

use super::super::report::Row;
use super::super::systems::System;
use super::super::target::{Bar, none};
use super::Figures;
use super::throughput::{ALL, LARGE, PLAIN, SMALL};

/// Next to nginx.
const LARGE_RATE: f64 = 0.9;
/// Next to the defaults.
const ALL_POLICIES_COST: f64 = 1.15;
const ADDED_US: f64 = 100.0;
const IDLE_MIB: f64 = 200.0;
/// Figures that differ by less are the same on a machine that others use, too.
const NOISE: f64 = 1.25;

pub(super) fn judge(found: &Figures) -> Vec<Bar> {
    let mut bars = Vec::new();
    let ours = |api| {
        move |row: &&Row| row.system == System::Quartet && row.api == api && row.operation == SMALL
    };
    for row in found.throughput.iter().filter(ours(PLAIN)) {
        plain(row, &found.throughput, &mut bars);
    }
    for row in found.throughput.iter().filter(ours(ALL)) {
        let is_same = |other: &&Row| other.connections == row.connections;
        let plain = found.throughput.iter().filter(ours(PLAIN)).find(is_same);
        let costs = row.median.cpu_us_per_request.total();
        if let Some((ours, plain)) =
            costs.zip(plain.and_then(|row| row.median.cpu_us_per_request.total()))
        {
            let what = format!("{} connections: CPU with all policies", row.connections);
            bars.push(at_most(what, ALL_POLICIES_COST, ours / plain, "x the defaults"));
        }
    }
    large(&found.throughput, &mut bars);
    if let Some(one) = &found.latency {
        let ours = one.proxies.iter().filter(|added| added.system == System::Quartet);
        let bar = |added: &super::latency::Added| {
            at_most("added p50".to_owned(), ADDED_US, added.added_p50_ms * 1e3, "us")
                .labelled("median added latency")
        };
        bars.extend(ours.map(bar));
    }
    if let Some(one) = &found.idle {
        let ours = one.proxies.iter().filter(|held| held.system == System::Quartet);
        let what = format!("{} idle connections", one.connections);
        let bar = |held: &super::idle::Held| {
            let mib = held.with_bytes as f64 / f64::from(1 << 20);
            at_most(what.clone(), IDLE_MIB, mib, "MiB").labelled(format!("{what}: memory"))
        };
        bars.extend(ours.map(bar));
    }
    if let Some(one) = &found.changes {
        bars.push(none("failed requests while routes change", one.errors));
        let what = "p99 while routes change".to_owned();
        bars.push(at_most(what, NOISE, one.p99_ms / one.calm_p99_ms, "x steady state"));
    }
    bars
}

/// Next to each of the others.
fn plain(row: &Row, rows: &[Row], bars: &mut Vec<Bar>) {
    let is_peer = |other: &&Row| {
        other.system != System::Quartet
            && (other.operation, other.connections) == (row.operation, row.connections)
    };
    for peer in rows.iter().filter(is_peer) {
        let (what, name) = (format!("{} connections", row.connections), peer.system.name());
        let costs = row.median.cpu_us_per_request.total();
        if let Some((ours, theirs)) = costs.zip(peer.median.cpu_us_per_request.total()) {
            bars.push(at_most(format!("{what}: CPU"), 1.0, ours / theirs, &format!("x {name}")));
        }
        let p99 = row.median.p99_ms / peer.median.p99_ms;
        bars.push(at_most(format!("{what}: p99"), 1.0, p99, &format!("x {name}")));
    }
}

fn large(rows: &[Row], bars: &mut Vec<Bar>) {
    let rate = |system| {
        let row = rows.iter().find(|row| row.operation == LARGE && row.system == system);
        row.map(|row| row.median.requests_per_second)
    };
    if let Some((ours, theirs)) = rate(System::Quartet).zip(rate(System::Nginx)) {
        bars.push(Bar {
            what: "1 MiB answers".to_owned(),
            wanted: format!("at least {LARGE_RATE} x nginx"),
            measured: format!("{:.2} x nginx", ours / theirs),
            met: ours / theirs >= LARGE_RATE,
            label: Some("rate of 1 MiB responses".to_owned()),
        });
    }
}

fn at_most(what: String, wanted: f64, measured: f64, unit: &str) -> Bar {
    Bar {
        what,
        wanted: format!("at most {wanted} {unit}"),
        measured: format!("{measured:.2} {unit}"),
        met: measured <= wanted,
        label: None,
    }
}
