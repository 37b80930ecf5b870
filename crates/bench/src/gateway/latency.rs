//! What a proxy adds to a request when it has little to do.

use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

use super::super::load::{self, Load, Tally, Target, Window};
use super::super::report::median;
use super::super::systems::System;
use super::args::GatewayArgs;
use super::throughput::{WARM_UP, small};
use super::{DEFAULTS, Source};
use cli::output::{Table, note};

/// Requests a second.
pub(super) const RATE: u32 = 1_000;
const CONNECTIONS: u32 = 16;

#[derive(Clone, Debug, Serialize)]
pub(super) struct Latency {
    /// Of the server itself.
    pub(super) direct_p50_ms: f64,
    pub(super) proxies: Vec<Added>,
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct Added {
    pub(super) system: System,
    /// Medians of all runs.
    pub(super) p50_ms: f64,
    pub(super) p99_ms: f64,
    pub(super) added_p50_ms: f64,
}

pub(super) async fn measure(
    args: &GatewayArgs,
    source: &mut Source,
    backend: &Target,
) -> anyhow::Result<Latency> {
    note!("measuring latency at {RATE} requests per second");
    let mut direct = Vec::new();
    let mut seen: Vec<(System, Tally)> = Vec::new();
    for run in 1..=args.extent.runs() {
        direct.push(ask(args, backend).await?.quantile_ms(0.5));
        for system in source.systems(run) {
            let cluster = source.start(system, backend, DEFAULTS).await?;
            seen.push((system, ask(args, &cluster.members[0].target).await?));
            cluster.stop().await?;
        }
    }
    let direct_p50_ms = median(direct);
    let added = |system| {
        let of = |share| {
            let its = seen.iter().filter(|(other, _)| *other == system);
            median(its.map(|(_, tally)| tally.quantile_ms(share)))
        };
        let (p50_ms, p99_ms) = (of(0.5), of(0.99));
        Added { system, p50_ms, p99_ms, added_p50_ms: p50_ms - direct_p50_ms }
    };
    let proxies = source.systems(0).into_iter().map(added).collect();
    Ok(Latency { direct_p50_ms, proxies })
}

async fn ask(args: &GatewayArgs, target: &Target) -> anyhow::Result<Tally> {
    load::drive(Load {
        targets: vec![target.clone()],
        connections: CONNECTIONS as usize,
        requests: Arc::new(small()),
        window: Window::after(WARM_UP, args.extent.window()),
        threads: 1,
        every: Duration::from_secs(1) * CONNECTIONS / RATE,
        seed: 1,
    })
    .await
}

pub(super) fn print(one: &Latency) {
    let mut table = Table::new(["SYSTEM", "P50 MS", "P99 MS", "ADDED P50 US"]);
    let direct = format!("{:.3}", one.direct_p50_ms);
    table.row(["no proxy".to_owned(), direct, String::new(), String::new()]);
    for added in &one.proxies {
        table.row([
            added.system.name().to_owned(),
            format!("{:.3}", added.p50_ms),
            format!("{:.3}", added.p99_ms),
            format!("{:.0}", added.added_p50_ms * 1e3),
        ]);
    }
    (1..=3).for_each(|column| table.right(column));
    table.print();
}
