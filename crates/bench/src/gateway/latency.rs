//! The latency that a lightly loaded proxy adds to a request.

use std::collections::BTreeMap;

use cli::output::note;
use serde::Serialize;

use super::args::GatewayArgs;
use super::proxies::{DEFAULT_POLICY, Proxies, paced_load};
use crate::load::Stats;
use crate::report::{median, median_by};
use crate::systems::System;
use crate::table::{self, optional};

/// Requests per second.
const RATE: u32 = 1_000;
const CONNECTIONS: u16 = 16;

#[derive(Clone, Debug, Serialize)]
pub(super) struct Latency {
    /// Latency of the upstream without a proxy.
    direct_p50_ms: f64,
    pub(super) proxies: Vec<ProxyLatency>,
}

/// The latency through one proxy, as medians over all runs.
#[derive(Clone, Debug, Serialize)]
pub(super) struct ProxyLatency {
    pub(super) system: System,
    p50_ms: f64,
    p99_ms: f64,
    pub(super) added_p50_ms: f64,
}

pub(super) async fn measure(
    args: &GatewayArgs,
    proxies: &Proxies<'_>,
) -> anyhow::Result<Option<Latency>> {
    note!("measuring latency at {RATE} requests per second");
    let load = |endpoint| paced_load(endpoint, CONNECTIONS, RATE, args.common.window());
    let mut direct = Vec::new();
    let mut runs = BTreeMap::<System, Vec<Stats>>::new();
    for run in args.common.runs() {
        direct.push(load(proxies.backend.clone()).await?.quantile_ms(0.5));
        for system in proxies.launcher.systems(run) {
            let cluster = proxies.start(system, DEFAULT_POLICY).await?;
            runs.entry(system).or_default().push(load(cluster.endpoint(0)).await?);
            cluster.stop().await?;
        }
    }
    let direct_p50_ms = median(direct);
    let proxies = runs.into_iter().map(|(system, runs)| {
        let p50_ms = median_by(&runs, |stats| stats.quantile_ms(0.5));
        let p99_ms = median_by(&runs, |stats| stats.quantile_ms(0.99));
        ProxyLatency { system, p50_ms, p99_ms, added_p50_ms: p50_ms - direct_p50_ms }
    });
    Ok(Some(Latency { direct_p50_ms, proxies: proxies.collect() }))
}

pub(super) fn print(result: &Latency) {
    let row = |name: &str, p50_ms: f64, proxy: Option<&ProxyLatency>| {
        [
            ("SYSTEM", name.to_owned()),
            ("P50 MS", format!("{p50_ms:.3}")),
            ("P99 MS", optional(proxy.map(|proxy| proxy.p99_ms), 3)),
            ("ADDED P50 US", optional(proxy.map(|proxy| proxy.added_p50_ms * 1e3), 0)),
        ]
    };
    let proxies =
        result.proxies.iter().map(|proxy| row(proxy.system.name(), proxy.p50_ms, Some(proxy)));
    let rows = [row("no proxy", result.direct_p50_ms, None)].into_iter().chain(proxies);
    table::print(&format!("Added latency at {RATE} requests per second"), &[0], rows);
}
