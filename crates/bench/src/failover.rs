//! The failover scenario: repeatedly kills the leader while one client writes, and measures each
//! outage.
//!
//! The client writes consecutively numbered items. Afterwards, the suite reads the data back to
//! check that every acknowledged number is present.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use http::Request;
use serde::Serialize;
use tokio::time::{Instant, sleep, timeout};

use crate::load::{Endpoint, FailoverClient};
use crate::report::{maximum, median};
use crate::systems::Cluster;

/// Limit on one outage, and on reading the data back.
pub(crate) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The service-specific parts of the scenario.
pub(crate) trait Workload {
    /// The service's terms for a write and for its leader, for error messages.
    const WRITE: &str = "write";
    const LEADER: &str = "leader";
    /// Duration of undisturbed writing before each kill.
    const KILL_DELAY: Duration;
    /// Time after which the client tries the next node.
    const ATTEMPT_TIMEOUT: Duration;
    /// If false, the client skips to the next number after a write fails.
    const RETRIES_WRITES: bool = true;
    const FIRST_NUMBER: u64 = 0;

    fn write_request(&self, number: u64) -> Request<Bytes>;

    /// Returns the index of the current leader.
    async fn leader(&self, cluster: &Cluster) -> anyhow::Result<usize>;

    /// Runs after each kill, for a service whose failover the benchmark triggers.
    async fn promote(&self, _survivors: &[Endpoint]) {}
}

/// The writes that have been acknowledged so far.
#[derive(Default)]
pub(crate) struct AckLog {
    pub(crate) numbers: RefCell<BTreeSet<u64>>,
    latest: Cell<Option<WriteTimes>>,
}

#[derive(Clone, Copy)]
struct WriteTimes {
    sent: Instant,
    acknowledged: Instant,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Outages {
    /// Time from each kill to the acknowledgement of a write that was sent after it.
    pub(crate) outages_ms: Vec<f64>,
    pub(crate) median_ms: f64,
    pub(crate) max_ms: f64,
    pub(crate) acknowledged: usize,
    /// Number of acknowledged writes that are missing at the end.
    pub(crate) lost: usize,
}

impl Outages {
    pub(crate) fn new(outages_ms: Vec<f64>, acks: &AckLog, present: &BTreeSet<u64>) -> Self {
        let acknowledged = acks.numbers.borrow();
        Self {
            median_ms: median(outages_ms.iter().copied()),
            max_ms: maximum(outages_ms.iter().copied()),
            outages_ms,
            acknowledged: acknowledged.len(),
            lost: acknowledged.difference(present).count(),
        }
    }
}

/// Kills and restarts the leader `kills` times. Returns the outages in milliseconds.
pub(crate) async fn run(
    workload: &impl Workload,
    cluster: &mut Cluster,
    kills: u8,
    acks: &AckLog,
) -> anyhow::Result<Vec<f64>> {
    let endpoints = cluster.endpoints(0);
    let kill_all = async {
        let mut outages = Vec::new();
        for _ in 0..kills {
            outages.push(kill_leader(workload, cluster, acks).await?.as_secs_f64() * 1e3);
        }
        Ok(outages)
    };
    with_background(kill_all, write(workload, &endpoints, acks)).await
}

/// Polls `background` alongside `main` until `main` completes.
pub(crate) fn with_background<T>(
    main: impl Future<Output = T>,
    background: impl Future<Output = ()>,
) -> impl Future<Output = T> {
    // Boxed, because the scenarios are large and would be copied into every enclosing future.
    let mut main = Box::pin(main);
    async move {
        tokio::select! {
            output = &mut main => output,
            () = background => main.await,
        }
    }
}

/// Parses the number that follows the last `separator` in a listed key.
pub(crate) fn key_number(key: &str, separator: char) -> anyhow::Result<u64> {
    let number = key.rsplit_once(separator).and_then(|(_, number)| number.parse().ok());
    number.with_context(|| format!("key `{key}` was not written by the benchmark"))
}

async fn kill_leader<W: Workload>(
    workload: &W,
    cluster: &mut Cluster,
    acks: &AckLog,
) -> anyhow::Result<Duration> {
    sleep(W::KILL_DELAY).await;
    let leader = workload.leader(cluster).await?;
    let survivors = cluster.endpoints(leader).split_off(1);
    let process = cluster.members[leader].process_mut()?;
    let killed = Instant::now();
    process.start_kill()?;
    let next_ack = async {
        loop {
            match acks.latest.get() {
                Some(write) if write.sent > killed => return write.acknowledged,
                _ => sleep(POLL_INTERVAL).await,
            }
        }
    };
    let recovery = with_background(next_ack, workload.promote(&survivors));
    let acknowledged = timeout(RECOVERY_TIMEOUT, recovery).await.ok().with_context(|| {
        let write = W::WRITE;
        let leader = W::LEADER;
        format!("no {write} was acknowledged within {RECOVERY_TIMEOUT:?} of killing the {leader}")
    })?;
    process.restart().await?;
    cluster.wait_ready().await?;
    Ok(acknowledged - killed)
}

async fn write<W: Workload>(workload: &W, endpoints: &[Endpoint], acks: &AckLog) {
    let mut client = FailoverClient::new(endpoints, W::ATTEMPT_TIMEOUT);
    for number in W::FIRST_NUMBER..u64::MAX {
        let request = workload.write_request(number);
        let mut sent = Instant::now();
        if W::RETRIES_WRITES {
            (sent, _) = client.send_until_success(&request).await;
        } else if client.try_send(&request).await.is_none() {
            continue;
        }
        acks.numbers.borrow_mut().insert(number);
        acks.latest.set(Some(WriteTimes { sent, acknowledged: Instant::now() }));
    }
}
