//! `quartet demo`: a week of flights through all four services, with a crash in the middle.
//!
//! Every flight is published to a topic through the gateway. Workers that share one subscription
//! count flights and cancellations per carrier in the replicated store, and turn departures that
//! were an hour late or more into jobs on a priority queue; other workers take the jobs and count
//! delays. Half way through, the broker is killed with SIGKILL and started again. At the end the
//! totals are read back through a replica and compared with those of the file.
//!
//! Delivery is at least once, so the workers are idempotent: the value that holds a carrier's
//! totals also holds which flights are in them, and both change in one compare-and-set. A message
//! is acknowledged only after that.
//!
//! **Invariant:** a carrier's totals and the set of flights they are made of are one value.
//! **Invariant:** nothing is acknowledged before it is counted or handed on.

mod cleanup;
mod csv_input;
mod expected;
mod flights;
mod ledger;
mod outage;
mod publish;
mod report;
mod retry;
mod verify;
mod workers;

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use api::broker::{QueueSpec, SubscriptionSpec, TopicSpec};
use client::broker::{Broker, BrokerRequests};
use client::replica::Replica;
use futures_util::FutureExt;
use indicatif::{ProgressBar, ProgressStyle};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::args::DemoArgs;
use crate::cluster::banner::{JAEGER_OTLP, JAEGER_UI};
use crate::cluster::{Cluster, Node, Service, down, up};
use crate::http::{Http, Request};
use crate::output::{count, note};
use retry::persist;

const TOPIC: &str = "flights";
const SUBSCRIPTION: &str = "totals";
const QUEUE: &str = "late-departures";
const PARTITIONS: u32 = 4;
/// Short, so that what was in flight at the crash comes back soon.
const ACK_DEADLINE_SECONDS: f64 = 5.0;
/// After the last publish, the demo fails if the backlog does not shrink for this long.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

const GATEWAY: Node = Node { service: Service::Gateway, number: 1 };
const BROKER: Node = Node { service: Service::Broker, number: 1 };
/// Not the primary: what is read here has been replicated.
const REPLICA: Node = Node { service: Service::Replica, number: 2 };

/// What the tasks of the demo share.
pub(crate) struct Demo {
    http: Http,
    cluster: Cluster,
    /// The broker, through the gateway.
    broker: BrokerRequests,
    ledger: ledger::Ledger,
    published: AtomicU64,
    redelivered: AtomicU64,
    progress: ProgressBar,
    /// Ends the workers once everything is counted.
    done: CancellationToken,
}

/// Starts a cluster of its own, runs, verifies, and leaves nothing behind unless told to.
pub(crate) async fn run(args: DemoArgs, port_offset: u16) -> anyhow::Result<()> {
    let rows = flights::load(args.file.as_deref(), args.rows)?;
    if let Some(warning) = csv_input::similar_carriers(&rows) {
        note!("warning: {warning}");
    }
    let own = std::env::temp_dir().join(format!("quartet-demo-{}", std::process::id()));
    let data = args.data.clone().unwrap_or(own);
    let cluster = Cluster::new(&data, port_offset)?;
    // These directories are deleted at the end.
    if let Some(existing) = down::own_directories(&cluster).find(|path| path.exists()) {
        bail!("{} already exists; pass a new directory with --data", existing.display());
    }
    let mut plan = up::Plan::new(1, Some(2), &[])?;
    plan.otlp = traces(&args).await;

    let interruption = cleanup::interruption()?;
    let watchdog = cleanup::Watchdog::start(&cluster)?;
    note!("starting a demo cluster in {}", data.display());
    let outcome = tokio::select! {
        outcome = AssertUnwindSafe(play(&cluster, &plan, rows)).catch_unwind() => {
            outcome.unwrap_or_else(|_| Err(anyhow!("the demo panicked")))
        }
        () = interruption => Err(anyhow!("interrupted")),
    };
    // Before the report: printing to a closed stdout ends the process.
    let keep = args.keep && outcome.is_ok();
    if !keep {
        down::stop_all(&cluster).await?;
    }
    watchdog.dismiss();
    let verdict = outcome.as_ref().map(report::Story::verdict);
    if keep {
        note!(
            "the cluster keeps running; stop it with: quartet down --wipe --data {}",
            data.display()
        );
    } else if matches!(verdict, Ok(Ok(()))) {
        down::wipe_all(&cluster)?;
    } else {
        note!("logs and data are kept in {}", data.display());
    }
    let story = outcome?;
    report::print(&story, &cluster, &plan, &args);
    story.verdict()
}

/// Where traces go: as told, else to a Jaeger that runs here anyway.
async fn traces(args: &DemoArgs) -> Option<String> {
    if args.otlp.endpoint.is_some() {
        return args.otlp.endpoint.clone();
    }
    let services = args.jaeger.trim_end_matches('/').to_owned() + "/api/v3/services";
    let request = Request::get(services).timeout(Duration::from_secs(1));
    let found = args.jaeger == JAEGER_UI && Http::default().send(request).await.is_ok();
    found.then(|| JAEGER_OTLP.to_owned())
}

async fn play(
    cluster: &Cluster,
    plan: &up::Plan,
    rows: Vec<csv_input::Row>,
) -> anyhow::Result<report::Story> {
    let expected = expected::totals(&rows);
    let flights = flights::messages(rows);
    let total = flights.len() as u64;
    let children = up::start(cluster, plan).await?;
    // Reaps what is killed: a zombie would look alive.
    let mut reaper = JoinSet::new();
    for (_, mut child) in children {
        reaper.spawn(async move { child.wait().await });
    }
    let http = Http::default();
    let gateway = cluster.url(GATEWAY);
    let broker = Broker::new(http.client(&format!("{gateway}/broker"))?);
    let replica = Replica::new(http.client(&format!("{gateway}/replica"))?);
    let demo = Arc::new(Demo {
        ledger: ledger::Ledger::new(replica.requests()),
        http,
        cluster: cluster.clone(),
        broker: broker.requests(),
        published: AtomicU64::new(0),
        redelivered: AtomicU64::new(0),
        progress: bar(total),
        done: CancellationToken::new(),
    });
    prepare(&demo).await.context("cannot create the topic, the subscription and the queue")?;
    note!("replaying {}", count(total, "flight"));

    let start = Instant::now();
    let mut workers = workers::spawn(&demo);
    let (published, outage) =
        tokio::try_join!(publish::all(&demo, flights), outage::half_way(&demo, total))?;
    let publishing = start.elapsed();
    tokio::select! {
        drained = drain(&demo) => drained?,
        // A worker ends before it is told to only when it cannot go on.
        Some(ended) = workers.join_next() => ended.context("a worker panicked")??,
    }
    demo.done.cancel();
    while let Some(ended) = workers.join_next().await {
        ended.context("a worker panicked")??;
    }
    demo.progress.finish_and_clear();

    let stored = verify::read_back(&demo, &expected).await?;
    Ok(report::Story {
        expected,
        stored,
        published,
        outage,
        publishing,
        redelivered: demo.redelivered.load(Ordering::Relaxed),
        messages: verify::messages_in_topic(&demo).await?,
    })
}

/// Topic, subscription and queue. Repeating it changes nothing.
async fn prepare(demo: &Demo) -> anyhow::Result<()> {
    let (ack_deadline_seconds, max_deliveries) = (Some(ACK_DEADLINE_SECONDS), Some(100));
    let topic = TopicSpec { partitions: Some(PARTITIONS), ..TopicSpec::default() };
    let subscription = SubscriptionSpec {
        start: Some("earliest".to_owned()),
        ack_deadline_seconds,
        max_deliveries,
        ..SubscriptionSpec::default()
    };
    let queue = QueueSpec {
        max_priority: Some(9),
        ack_deadline_seconds,
        max_deliveries,
        ..QueueSpec::default()
    };
    persist(&demo.broker.topic(TOPIC).put(&topic)).await?;
    persist(&demo.broker.subscription(TOPIC, SUBSCRIPTION).put(&subscription)).await?;
    persist(&demo.broker.queue(QUEUE).put(&queue)).await?;
    Ok(())
}

/// Waits until the subscription and the queue have nothing left.
async fn drain(demo: &Demo) -> anyhow::Result<()> {
    let subscription = demo.broker.subscription(TOPIC, SUBSCRIPTION).get();
    let queue = demo.broker.queue(QUEUE).get();
    let (mut smallest, mut deadline) = (u64::MAX, Instant::now());
    loop {
        let of = persist(&subscription).await?.parse()?;
        let jobs = persist(&queue).await?.parse()?;
        let left = of.stats.lag + of.stats.in_flight + of.stats.retrying + jobs.stats.messages;
        if left == 0 {
            return Ok(());
        }
        demo.progress.set_message(format!("{left} left to process"));
        if left < smallest {
            (smallest, deadline) = (left, Instant::now() + DRAIN_TIMEOUT);
        } else if Instant::now() >= deadline {
            bail!(
                "the workers made no progress for {} s; {left} messages are unacknowledged",
                DRAIN_TIMEOUT.as_secs()
            );
        }
        sleep(Duration::from_millis(100)).await;
    }
}

fn bar(rows: u64) -> ProgressBar {
    // Hidden by itself where stderr is no terminal.
    let bar = ProgressBar::new(rows);
    bar.set_style(
        ProgressStyle::with_template("  {bar:40} {pos}/{len} flights published  {msg}")
            .expect("the template is valid"),
    );
    bar
}

/// Where the totals of a carrier are kept.
fn key(kind: &str, carrier: &str) -> String {
    format!("demo/{kind}/{carrier}")
}
