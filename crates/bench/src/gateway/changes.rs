//! Routes that change while requests pass: nobody may notice.

use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use tokio::time::sleep;

use super::super::load::{self, Load, Tally, Target, Window};
use super::super::systems::System;
use super::args::GatewayArgs;
use super::throughput::{WARM_UP, small};
use super::{DEFAULTS, Source};
use cli::output::{Table, note, say};

/// The gateway looks at its file once a second.
const EVERY: Duration = Duration::from_millis(1_100);
const CHANGES: u32 = 6;
const CONNECTIONS: u32 = 64;
/// Requests a second: less than the gateway can take, or its queue would be what is measured.
const RATE: u32 = 8_000;

#[derive(Clone, Debug, Serialize)]
pub(super) struct Changes {
    pub(super) changes: u32,
    /// Milliseconds, without changes and with them.
    pub(super) calm_p99_ms: f64,
    pub(super) p99_ms: f64,
    pub(super) max_ms: f64,
    pub(super) requests: u64,
    pub(super) errors: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) first_error: Option<String>,
}

pub(super) async fn measure(
    _args: &GatewayArgs,
    source: &mut Source,
    backend: &Target,
) -> anyhow::Result<Changes> {
    note!("changing routes under load");
    let cluster = source.start(System::Quartet, backend, DEFAULTS).await?;
    let target = cluster.members[0].target.clone();
    let calm = ask(&target).await?;
    let (asked, changed) = tokio::join!(ask(&target), change(source, backend));
    let asked = asked?;
    changed?;
    cluster.stop().await?;
    Ok(Changes {
        changes: CHANGES,
        calm_p99_ms: calm.quantile_ms(0.99),
        p99_ms: asked.quantile_ms(0.99),
        max_ms: asked.max_ms(),
        requests: asked.answered,
        errors: asked.errors,
        first_error: asked.first_error,
    })
}

async fn change(source: &Source, backend: &Target) -> anyhow::Result<()> {
    for number in 0..CHANGES {
        sleep(EVERY).await;
        let policy = format!("rewrite.request_headers.set.x-change = \"{number}\"\n");
        source.write_routes(backend, &policy)?;
    }
    Ok(())
}

async fn ask(target: &Target) -> anyhow::Result<Tally> {
    load::drive(Load {
        targets: vec![target.clone()],
        connections: CONNECTIONS as usize,
        requests: Arc::new(small()),
        window: Window::after(WARM_UP, EVERY * (CHANGES + 1)),
        threads: 1,
        every: Duration::from_secs(1) * CONNECTIONS / RATE,
        seed: 1,
    })
    .await
}

pub(super) fn print(one: &Changes) {
    let mut table =
        Table::new(["CHANGES", "REQUESTS", "ERRORS", "STEADY P99 MS", "P99 MS", "MAX MS"]);
    table.row([
        one.changes.to_string(),
        one.requests.to_string(),
        one.errors.to_string(),
        format!("{:.2}", one.calm_p99_ms),
        format!("{:.2}", one.p99_ms),
        format!("{:.1}", one.max_ms),
    ]);
    (0..=5).for_each(|column| table.right(column));
    table.print();
    if let Some(error) = &one.first_error {
        say!("first error: {error}");
    }
}
