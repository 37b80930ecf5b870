//! `quartet demo`: replays a week of flights through all four services and crashes the broker
//! halfway.
//!
//! Every flight is published to a topic through the gateway. Workers that share one subscription
//! count flights and cancellations per carrier in the replica service, and send departures that
//! were at least an hour late as jobs to a priority queue. Other workers consume the jobs and sum
//! the delays. Halfway through, the broker is killed with SIGKILL and restarted. Finally, the
//! totals are read from a replica and compared with those of the input.
//!
//! Delivery is at least once, so the workers are idempotent.
//!
//! **Invariant:** a carrier's totals and the set of flights that they include are one value,
//! updated by one compare-and-set.
//! **Invariant:** a message is acknowledged only after it is counted and its job, if any, is sent.

mod csv_input;
mod expected;
mod flights;
mod ledger;
mod outage;
mod publish;
mod report;
mod verify;
mod workers;

use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use api::broker::{QueueSpec, SubscriptionSpec, TopicSpec};
use client::app::Clients;
use client::broker::{Broker, Producer};
use client::replica::Replica;
use futures_util::FutureExt;
use indicatif::{ProgressBar, ProgressStyle};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::cluster::banner::{JAEGER_OTLP, JAEGER_UI};
use crate::cluster::plan::OtlpArgs;
use crate::cluster::{Cluster, Node, Service, cleanup, down, up};
use crate::http::Http;
use crate::output::{count, note};

const TOPIC: &str = "flights";
const SUBSCRIPTION: &str = "totals";
const QUEUE: &str = "late-departures";
const PARTITIONS: u32 = 4;
/// Short, so that messages in flight during the crash are redelivered soon.
const ACK_DEADLINE_SECONDS: f64 = 5.0;
/// Longer than a broker restart. A longer outage fails the demo.
const RETRY_LIMIT: Duration = Duration::from_secs(45);
/// After the last publish, the demo fails if the backlog does not shrink for this long.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

const GATEWAY: Node = Node { service: Service::Gateway, number: 1 };
const BROKER: Node = Node { service: Service::Broker, number: 1 };
/// Not the primary, so reading from it proves that the data was replicated.
const REPLICA: Node = Node { service: Service::Replica, number: 2 };

#[derive(Debug, clap::Args)]
pub(crate) struct DemoArgs {
    /// Replay only the first N flights.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    rows: Option<u64>,
    /// CSV file to replay instead of the built-in data. It needs the columns carrier and dep_delay
    /// (whole minutes; empty or NA for a cancelled flight), separated by commas, semicolons or
    /// tabs.
    #[arg(long, value_name = "CSV")]
    file: Option<PathBuf>,
    /// Directory for the demo's cluster, whose files are deleted after a successful run. Default: a
    /// temporary directory.
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Leave the cluster running and keep its data once the replay has finished.
    #[arg(long)]
    keep: bool,
    #[command(flatten)]
    otlp: OtlpArgs,
    /// URL of the Jaeger UI. If Jaeger is running at the default URL, the demo exports traces to it.
    #[arg(long, env = "JAEGER_URL", default_value = JAEGER_UI, value_name = "URL")]
    jaeger: String,
}

/// State shared by the demo's tasks.
pub(crate) struct Demo {
    http: Http,
    cluster: Cluster,
    broker: Broker,
    producer: Producer,
    replica: Replica,
    published: AtomicU64,
    redelivered: AtomicU64,
    progress: ProgressBar,
    /// Stops the workers once everything is counted.
    done: CancellationToken,
}

/// Runs the demo on a new cluster, which is deleted after a successful run unless `--keep` is
/// given.
pub(crate) async fn run(args: DemoArgs, port_offset: u16) -> anyhow::Result<()> {
    let rows = flights::load(args.file.as_deref(), args.rows)?;
    if let Some(warning) = csv_input::similar_carriers(&rows) {
        note!("warning: {warning}");
    }
    let temporary = std::env::temp_dir().join(format!("quartet-demo-{}", std::process::id()));
    let data = args.data.clone().unwrap_or(temporary);
    let cluster = Cluster::new(&data, port_offset)?;
    // These directories are deleted at the end.
    if let Some(existing) = down::own_directories(&cluster).into_iter().find(|path| path.exists()) {
        bail!("{} already exists; pass a new directory with --data", existing.display());
    }
    let mut plan = up::Plan::new(1, Some(2), &[])?;
    plan.otlp = otlp_endpoint(&args).await;
    plan.trace_detail.clone_from(&args.otlp.detail);

    let interruption = cleanup::interruption()?;
    let watchdog = cleanup::Watchdog::start(&cluster)?;
    note!("starting a demo cluster in {}", data.display());
    let outcome = tokio::select! {
        outcome = AssertUnwindSafe(replay(&cluster, &plan, rows)).catch_unwind() => {
            outcome.unwrap_or_else(|_| Err(anyhow!("the demo panicked")))
        }
        () = interruption => Err(anyhow!("interrupted")),
    };
    let keep = args.keep && outcome.is_ok();
    if !keep {
        down::stop_all(&cluster).await?;
    }
    watchdog.dismiss();
    let verdict = outcome.as_ref().map(report::Report::verdict);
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
    let report = outcome?;
    report::print(&report, &cluster, &plan, &args);
    report.verdict()
}

/// Returns the configured OTLP endpoint, or else that of a local Jaeger if one is running.
async fn otlp_endpoint(args: &DemoArgs) -> Option<String> {
    if args.otlp.endpoint.is_some() {
        return args.otlp.endpoint.clone();
    }
    let services = args.jaeger.trim_end_matches('/').to_owned() + "/api/v3/services";
    let timeout = Duration::from_secs(1);
    let found = args.jaeger == JAEGER_UI && Http::default().get(&services, timeout).await.is_ok();
    found.then(|| JAEGER_OTLP.to_owned())
}

#[expect(clippy::disallowed_methods, reason = "the tasks end with their `JoinSet`")]
async fn replay(
    cluster: &Cluster,
    plan: &up::Plan,
    rows: Vec<csv_input::Row>,
) -> anyhow::Result<report::Report> {
    let expected = expected::totals(&rows);
    let flights = flights::messages(rows);
    let total = flights.len() as u64;
    let nodes = up::start(cluster, plan).await?;
    // Reaps killed children, because a zombie would appear to be running.
    let mut reaper = JoinSet::new();
    for mut child in nodes.into_iter().filter_map(|node| node.child) {
        reaper.spawn(async move { child.wait().await });
    }
    let Clients { broker, replica, .. } =
        Clients::from_variables(|name| (name == "QUARTET_ENDPOINT").then(|| cluster.url(GATEWAY)))?;
    let demo = Arc::new(Demo {
        http: Http::default(),
        cluster: cluster.clone(),
        producer: broker.producer(),
        broker,
        replica,
        published: AtomicU64::new(0),
        redelivered: AtomicU64::new(0),
        progress: progress_bar(total),
        done: CancellationToken::new(),
    });
    prepare(&demo).await.context("cannot create the topic, the subscription and the queue")?;
    note!("replaying {}", count(total, "flight"));

    let start = Instant::now();
    let mut workers = workers::spawn(&demo);
    let (published, outage) =
        tokio::try_join!(publish::all(&demo, flights), outage::crash_broker_halfway(&demo, total))?;
    let publishing = start.elapsed();
    tokio::select! {
        drained = drain(&demo) => drained?,
        // A worker exits before it is cancelled only if it has failed.
        Some(exit) = workers.join_next() => exit.context("a worker panicked")??,
    }
    demo.done.cancel();
    while let Some(exit) = workers.join_next().await {
        exit.context("a worker panicked")??;
    }
    demo.progress.finish_and_clear();

    let stored = verify::read_back(&demo, &expected).await?;
    Ok(report::Report {
        expected,
        stored,
        published,
        outage,
        publishing,
        redelivered: demo.redelivered.load(Ordering::Relaxed),
        messages: verify::messages_in_topic(&demo).await?,
    })
}

/// Creates the topic, the subscription and the queue. It is idempotent.
async fn prepare(demo: &Demo) -> anyhow::Result<()> {
    let ack_deadline_seconds = Some(ACK_DEADLINE_SECONDS);
    let max_deliveries = Some(100);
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
    let broker = demo.broker.requests();
    broker.topic(TOPIC).put(&topic).send_with_retry(RETRY_LIMIT).await?;
    broker
        .subscription(TOPIC, SUBSCRIPTION)
        .put(&subscription)
        .send_with_retry(RETRY_LIMIT)
        .await?;
    broker.queue(QUEUE).put(&queue).send_with_retry(RETRY_LIMIT).await?;
    Ok(())
}

/// Waits until the subscription and the queue are empty.
async fn drain(demo: &Demo) -> anyhow::Result<()> {
    let subscription = demo.broker.requests().subscription(TOPIC, SUBSCRIPTION).get();
    let queue = demo.broker.requests().queue(QUEUE).get();
    // Each new minimum of the backlog counts as progress, and extends the deadline.
    let mut smallest_backlog = u64::MAX;
    let mut deadline = Instant::now();
    loop {
        let view = subscription.send_with_retry(RETRY_LIMIT).await?.parse()?;
        let jobs = queue.send_with_retry(RETRY_LIMIT).await?.parse()?;
        let backlog =
            view.stats.lag + view.stats.in_flight + view.stats.retrying + jobs.stats.messages;
        if backlog == 0 {
            return Ok(());
        }
        demo.progress.set_message(format!("{backlog} left to process"));
        if backlog < smallest_backlog {
            smallest_backlog = backlog;
            deadline = Instant::now() + DRAIN_TIMEOUT;
        } else if Instant::now() >= deadline {
            bail!(
                "the workers made no progress for {} s; {backlog} messages are unacknowledged",
                DRAIN_TIMEOUT.as_secs()
            );
        }
        sleep(Duration::from_millis(100)).await;
    }
}

fn progress_bar(rows: u64) -> ProgressBar {
    // indicatif hides the bar if stderr is not a terminal.
    let progress_bar = ProgressBar::new(rows);
    progress_bar.set_style(
        ProgressStyle::with_template("  {bar:40} {pos}/{len} flights published  {msg}")
            .expect("the template is valid"),
    );
    progress_bar
}

/// Returns the key that stores one kind of totals of a carrier.
fn key(kind: &str, carrier: &str) -> String {
    format!("demo/{kind}/{carrier}")
}
