//! Another node becomes the primary while many write: because it is asked to, or because the primary
//! was killed.
//!
//! Asked to: nobody may be refused, and the pause is the longest that anybody waits for an answer.
//! Killed: a writer puts one key after the other, each until it is acknowledged, and in the end every
//! one has to be there.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ::api::replica::{KEYS, Page};
use anyhow::{Context, ensure};
use bytes::Bytes;
use http::Request;
use serde::Serialize;
use tokio::time::{Instant, sleep, timeout};

use super::super::load::{self, Client, Load, Target, Window};
use super::super::report::median;
use super::super::systems::{Cluster, System};
use super::args::ReplicaArgs;
use super::throughput::{KEYS as LOADED, Operation, VALUE_BYTES, WARM_UP, ours};
use super::{Source, api};
use cli::output::{Table, note, say};

/// Who makes a survivor the primary when the old one is dead. Members that choose one by themselves
/// do not have to be asked.
const ASKS_SURVIVORS: bool = true;
/// Writes go well for so long before something happens.
const CALM: Duration = Duration::from_millis(500);
/// How long a change may take that is planned.
const CHANGE: Duration = Duration::from_secs(1);
/// Of a writer, during a planned change.
const EVERY: Duration = Duration::from_millis(50);
/// How long a client waits before it asks another node. A node holds a write until there is a new
/// primary, so it is longer than that may take.
const PATIENCE: Duration = Duration::from_secs(3);
/// Nobody waits longer for a new primary.
const OUTAGE_MAX: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(1);

/// What writers noticed.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Failover {
    /// The longest that a write waited, in each planned change.
    pub(super) pauses_ms: Vec<f64>,
    pub(super) writes: u64,
    /// Writes that were refused or not answered in planned changes.
    pub(super) failed: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) first_error: Option<String>,
    /// From the kill to the next write that was sent after it and acknowledged.
    pub(super) outages_ms: Vec<f64>,
    pub(super) acknowledged: usize,
    /// Acknowledged, but not there in the end.
    pub(super) lost: usize,
}

pub(super) async fn measure(args: &ReplicaArgs, source: &mut Source) -> anyhow::Result<Failover> {
    let changes = args.changes();
    let mut cluster = source.start(System::Quartet).await?;
    let mut all = Failover {
        pauses_ms: Vec::new(),
        writes: 0,
        failed: 0,
        first_error: None,
        outages_ms: Vec::new(),
        acknowledged: 0,
        lost: 0,
    };
    note!("performing {changes} switchovers");
    for _ in 0..changes {
        hand_over(args, &cluster, &mut all).await?;
    }
    note!("killing the primary {changes} times");
    kill_primaries(&mut cluster, changes, &mut all).await?;
    cluster.stop().await?;
    Ok(all)
}

async fn hand_over(
    args: &ReplicaArgs,
    cluster: &Cluster,
    all: &mut Failover,
) -> anyhow::Result<()> {
    let primary = api::primary(cluster).await?;
    let next = &cluster.members[(primary + 1) % cluster.members.len()].target;
    let load = Load {
        targets: cluster.targets(primary),
        connections: args.connections.into(),
        requests: Arc::new(ours(Operation::Put, "quorum")),
        window: Window::after(WARM_UP, CALM + CHANGE),
        threads: args.threads.into(),
        every: EVERY,
        seed: 1,
    };
    let change = async {
        sleep(WARM_UP + CALM).await;
        api::promote(next).await
    };
    let (tally, changed) = tokio::join!(load::drive(load), change);
    changed?;
    let tally = tally?;
    all.pauses_ms.push(tally.max_ms());
    all.writes += tally.answered;
    all.failed += tally.errors;
    all.first_error = all.first_error.take().or(tally.first_error);
    Ok(())
}

/// What the writer has told.
#[derive(Default)]
struct Shared {
    acknowledged: RefCell<BTreeSet<usize>>,
    /// When the newest acknowledged write was sent and answered.
    newest: Cell<Option<(Instant, Instant)>>,
}

async fn kill_primaries(
    cluster: &mut Cluster,
    kills: u8,
    all: &mut Failover,
) -> anyhow::Result<()> {
    let targets = cluster.targets(0);
    let shared = Shared::default();
    all.outages_ms = tokio::select! {
        outages = kill_all(cluster, kills, &shared) => outages?,
        () = write(&shared, &targets) => unreachable!("the client never returns"),
    };
    let acknowledged = shared.acknowledged.into_inner();
    let present = timeout(OUTAGE_MAX, present(&targets))
        .await
        .context("timed out listing the keys after the last failover")??;
    all.acknowledged = acknowledged.len();
    all.lost = acknowledged.difference(&present).count();
    Ok(())
}

async fn kill_all(cluster: &mut Cluster, kills: u8, shared: &Shared) -> anyhow::Result<Vec<f64>> {
    let mut outages = Vec::new();
    for _ in 0..kills {
        sleep(CALM).await;
        let primary = api::primary(cluster).await?;
        let survivors = cluster.targets(primary + 1);
        let survivors = &survivors[..survivors.len() - 1];
        let process = cluster.members[primary]
            .process
            .as_mut()
            .context("the benchmark did not start this server")?;
        let killed = Instant::now();
        process.start_kill()?;
        let acknowledged = async {
            loop {
                match shared.newest.get() {
                    Some((sent, answered)) if killed < sent => return answered,
                    _ => sleep(POLL).await,
                }
            }
        };
        let promoting = async {
            if ASKS_SURVIVORS {
                ask(survivors).await;
            }
            std::future::pending::<Instant>().await
        };
        let acknowledged = timeout(OUTAGE_MAX, async {
            tokio::select! {
                acknowledged = acknowledged => acknowledged,
                never = promoting => never,
            }
        });
        let acknowledged = acknowledged.await.with_context(|| {
            format!("no write was acknowledged within {OUTAGE_MAX:?} of killing the primary")
        })?;
        outages.push((acknowledged - killed).as_secs_f64() * 1e3);
        process.restart().await?;
        cluster.wait_ready().await?;
    }
    Ok(outages)
}

/// One after the other until one agrees: who lacks what another has may not be the primary.
async fn ask(survivors: &[Target]) {
    for target in survivors.iter().cycle() {
        if api::promote(target).await.is_ok() {
            return;
        }
        sleep(POLL).await;
    }
}

async fn write(shared: &Shared, targets: &[Target]) {
    let mut client = Client::new(targets, PATIENCE);
    for number in LOADED.. {
        let put = api::put(number, "quorum", api::value(number, VALUE_BYTES));
        let (sent, _) = client.until_answered(&put).await;
        shared.acknowledged.borrow_mut().insert(number);
        shared.newest.set(Some((sent, Instant::now())));
    }
}

/// All keys that the store has.
async fn present(targets: &[Target]) -> anyhow::Result<BTreeSet<usize>> {
    let mut client = Client::new(targets, PATIENCE);
    let mut present = BTreeSet::new();
    let mut start = String::new();
    loop {
        let request = Request::get(format!("{KEYS}?consistency=strong&limit=1000{start}"))
            .body(Bytes::new())
            .expect("generated keys need no escaping");
        let (_, answer) = client.until_answered(&request).await;
        let page: Page =
            serde_json::from_slice(&answer.body).context("cannot parse the key listing")?;
        for item in &page.items {
            let number = item.key.rsplit_once('-').and_then(|(_, number)| number.parse().ok());
            let unexpected = || format!("key `{}` was not written by the benchmark", item.key);
            present.insert(number.with_context(unexpected)?);
        }
        let Some(next) = page.next else { return Ok(present) };
        ensure!(
            start != format!("&start={next}"),
            "the key listing returned the cursor `{next}` twice"
        );
        start = format!("&start={next}");
    }
}

pub(super) fn print(one: &Failover) {
    let mut table =
        Table::new(["EVENT", "COUNT", "MEDIAN MS", "MAX MS", "WRITES", "FAILED", "LOST"]);
    let row = |table: &mut Table, change: &str, times: &[f64], counts: [String; 3]| {
        let [writes, failed, lost] = counts;
        table.row([
            change.to_owned(),
            times.len().to_string(),
            format!("{:.0}", median(times.iter().copied())),
            format!("{:.0}", longest(times)),
            writes,
            failed,
            lost,
        ]);
    };
    let asked = [one.writes.to_string(), one.failed.to_string(), String::new()];
    row(&mut table, "switchover", &one.pauses_ms, asked);
    let killed = [one.acknowledged.to_string(), String::new(), one.lost.to_string()];
    row(&mut table, "primary killed", &one.outages_ms, killed);
    (1..=6).for_each(|column| table.right(column));
    table.print();
    if let Some(error) = &one.first_error {
        say!("first error: {error}");
    }
}

pub(super) fn longest(times: &[f64]) -> f64 {
    times.iter().copied().fold(0.0, f64::max)
}
