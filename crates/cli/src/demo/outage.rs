//! Fault injection: kills the broker halfway through the replay and restarts it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Context;
use tokio::time::{Instant, sleep};

use super::{BROKER, Demo};
use crate::cluster::record::NodeRecord;
use crate::cluster::{process, ready};

/// Time for which the broker stays down, so that publishers and workers notice the outage.
const RESTART_DELAY: Duration = Duration::from_millis(500);

/// Kills the broker once half of the flights are published, and restarts it. Returns the downtime.
pub(crate) async fn crash_broker_halfway(demo: &Demo, flights: u64) -> anyhow::Result<Duration> {
    while demo.published.load(Ordering::Relaxed) < flights / 2 {
        sleep(Duration::from_millis(5)).await;
    }
    let broker = NodeRecord::standard(&demo.cluster, BROKER);
    let start = Instant::now();
    process::kill(&broker.files).await?;
    print_progress(demo, "killed broker-1 with SIGKILL; publishers and workers are retrying");
    sleep(RESTART_DELAY).await;
    let mut child = process::start(&broker.files)?.child;
    ready::wait(&demo.http, &broker, Some(&mut child))
        .await
        .context("the broker did not restart")?;
    let downtime = start.elapsed();
    print_progress(demo, &format!("broker-1 is ready again after {} ms", downtime.as_millis()));
    Ok(downtime)
}

fn print_progress(demo: &Demo, text: &str) {
    if demo.progress.is_hidden() {
        crate::output::note!("  {text}");
    } else {
        demo.progress.println(format!("  {text}"));
    }
}
