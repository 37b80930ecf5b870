//! Route reloads under load. They must cause no errors and no added latency.

use std::time::Duration;

use cli::output::note;
use serde::Serialize;
use tokio::time::sleep;

use super::proxies::{DEFAULT_POLICY, Proxies, paced_load};
use crate::systems::System;
use crate::table;

/// The gateway polls its routes file once per second.
const CHANGE_INTERVAL: Duration = Duration::from_millis(1_100);
const CHANGES: u32 = 6;
const CONNECTIONS: u16 = 64;
/// Requests per second. It is below the gateway's capacity, or queueing would dominate the latency.
const RATE: u32 = 8_000;

#[derive(Clone, Debug, Serialize)]
pub(super) struct Changes {
    changes: u32,
    /// Latency without route changes. The other fields are measured with them.
    #[serde(rename = "calm_p99_ms")]
    pub(super) steady_p99_ms: f64,
    pub(super) p99_ms: f64,
    max_ms: f64,
    requests: u64,
    pub(super) errors: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    first_error: Option<String>,
}

pub(super) async fn measure(proxies: &Proxies<'_>) -> anyhow::Result<Option<Changes>> {
    note!("changing routes under load");
    let cluster = proxies.start(System::Quartet, DEFAULT_POLICY).await?;
    let load =
        || paced_load(cluster.endpoint(0), CONNECTIONS, RATE, CHANGE_INTERVAL * (CHANGES + 1));
    let steady = load().await?;
    let (stats, changed) = tokio::join!(load(), change_routes(proxies));
    let stats = stats?;
    changed?;
    cluster.stop().await?;
    Ok(Some(Changes {
        changes: CHANGES,
        steady_p99_ms: steady.quantile_ms(0.99),
        p99_ms: stats.quantile_ms(0.99),
        max_ms: stats.max_ms(),
        requests: stats.completed,
        errors: stats.errors,
        first_error: stats.first_error,
    }))
}

async fn change_routes(proxies: &Proxies<'_>) -> anyhow::Result<()> {
    for number in 0..CHANGES {
        sleep(CHANGE_INTERVAL).await;
        proxies.write_routes(&format!("rewrite.request_headers.set.x-change = \"{number}\"\n"))?;
    }
    Ok(())
}

pub(super) fn print(result: &Changes) {
    let row = [
        ("CHANGES", result.changes.to_string()),
        ("REQUESTS", result.requests.to_string()),
        ("ERRORS", result.errors.to_string()),
        ("STEADY P99 MS", format!("{:.2}", result.steady_p99_ms)),
        ("P99 MS", format!("{:.2}", result.p99_ms)),
        ("MAX MS", format!("{:.1}", result.max_ms)),
    ];
    table::print("Routes changing every second under load", &[], [row]);
    table::print_error("", result.first_error.as_deref());
}
