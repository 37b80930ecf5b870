//! Reports when the gateway's copy of the coordinator's data is not current.
//!
//! The gateway stays ready: its last routes and endpoints are better than none, and all gateways
//! would fail their readiness checks together.

use std::sync::Arc;
use std::time::{Duration, Instant};

use chassis::Context;
use chassis::clock::Clock;
use client::etcd::Snapshot;
use futures_util::future::select_all;
use runtime::Spawn as _;
use tokio::sync::watch;

use crate::config::Settings;
use crate::discovery::changed;
use crate::timestamp::rfc3339;

/// A reconnection that takes less than this is not reported.
const REPORT_DELAY: Duration = Duration::from_secs(1);

/// The time at which a watch was lost.
#[derive(Clone, Copy, Debug)]
struct StaleSince {
    instant: Instant,
    unix_ms: u64,
}

/// Adds the readiness notice and the metric for the prefixes in `snapshots`, if there are any.
pub(crate) fn start(snapshots: Vec<watch::Receiver<Arc<Snapshot>>>, context: &Context<Settings>) {
    if snapshots.is_empty() {
        return;
    }
    let (publish, stale) = watch::channel(None::<StaleSince>);
    let current = stale.clone();
    let clock = context.clock.clone();
    let help = "Seconds since the gateway lost its watch on the coordinator, or 0 while it has one";
    let gauge = context.metrics.gauge("gateway_coordinator_stale_seconds", help);
    context.metrics.before_encoding(move || {
        let age = current.borrow().map(|since| clock.now() - since.instant);
        gauge.set(age.unwrap_or_default().as_secs_f64());
    });
    context.health.notice("coordinator_watch", move || match *stale.borrow() {
        None => Ok(()),
        Some(since) => Err(format!(
            "routes, methods and service instances are stale since {}: no coordinator endpoint \
             provides a current view; the gateway serves the last known state",
            rfc3339(since.unix_ms)
        )),
    });
    let monitor = monitor(snapshots, publish, context.clock.clone());
    context.tasks.spawn_until("watch_staleness", context.stop.clone(), monitor);
}

async fn monitor(
    mut snapshots: Vec<watch::Receiver<Arc<Snapshot>>>,
    publish: watch::Sender<Option<StaleSince>>,
    clock: Clock,
) {
    loop {
        wait_until(Freshness::Stale, &mut snapshots).await;
        let since = StaleSince { instant: clock.now(), unix_ms: clock.unix_ms() };
        let recovery = wait_until(Freshness::Current, &mut snapshots);
        if tokio::time::timeout(REPORT_DELAY, recovery).await.is_ok() {
            continue;
        }
        tracing::warn!("no coordinator endpoint is current; serving the last known routes");
        publish.send_replace(Some(since));
        wait_until(Freshness::Current, &mut snapshots).await;
        tracing::info!("coordinator data is current again");
        publish.send_replace(None);
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Freshness {
    /// All watches are connected.
    Current,
    Stale,
}

async fn wait_until(expected: Freshness, snapshots: &mut [watch::Receiver<Arc<Snapshot>>]) {
    loop {
        let is_current =
            snapshots.iter_mut().all(|snapshot| snapshot.borrow_and_update().connected);
        let freshness = if is_current { Freshness::Current } else { Freshness::Stale };
        if freshness == expected {
            return;
        }
        let mut changes = Vec::new();
        for snapshot in &mut *snapshots {
            changes.push(Box::pin(changed(Some(snapshot))));
        }
        select_all(changes).await;
    }
}
