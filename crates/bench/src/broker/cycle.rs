//! Queue throughput: producers send single messages, and consumers receive and acknowledge them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use anyhow::ensure;
use bytes::Bytes;
use http::Request;
use memchr::memmem;
use serde_json::json;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::api::{self, Received};
use super::args::BrokerArgs;
use super::cases::{CycleCase, WORKERS};
use super::table::{self, Row};
use super::tools::perf_test;
use crate::load::{self, DRAIN_TIMEOUT, EncodedRequest, Endpoint, RawConnection, Stats, Window};
use crate::payload;
use crate::report::Sample;
use crate::systems::{Cluster, Launcher, System};

pub(super) const TITLE: &str = "Queue throughput (producers + consumers): acknowledged messages, \
    and latency from send to receive";
const CASES: [CycleCase; 2] =
    [CycleCase { batch: 1, size: 256 }, CycleCase { batch: 10, size: 256 }];
const QUEUE_CAPACITY: usize = 2_000_000;
/// Backpressure on the producers. They would otherwise outrun the consumers, and the CPU time for
/// the surplus would be charged to the messages that were received.
const MAX_BACKLOG: usize = 1_000;

pub(super) async fn measure(args: &BrokerArgs, launcher: &Launcher) -> anyhow::Result<Vec<Row>> {
    let window = args.common.window();
    let mut samples = BTreeMap::<(CycleCase, System), Vec<Sample>>::new();
    for run in args.common.runs() {
        for system in launcher.systems(run) {
            // The other systems' tools cannot publish and consume in one run.
            if !matches!(system, System::Quartet | System::RabbitMq) {
                continue;
            }
            args.common.announce(run, &format!("send, receive and ack: {}", system.name()));
            let cluster = launcher.start_brokers(system, 1).await?;
            for case in CASES {
                let sample = match args.tool(&cluster) {
                    Some(tool) => perf_test::cycle(&tool, case).await?,
                    None => sample(&cluster, case, window).await?,
                };
                samples.entry((case, system)).or_default().push(sample);
            }
            launcher.discard(cluster).await?;
        }
    }
    let rows =
        samples.into_iter().map(|((case, system), runs)| Row::new(case.name(), 1, system, runs));
    Ok(table::with_ratios(rows.collect()))
}

async fn sample(cluster: &Cluster, case: CycleCase, length: Duration) -> anyhow::Result<Sample> {
    let queue = format!("cycle-{}", case.batch);
    api::create_queue(cluster, &queue, QUEUE_CAPACITY).await?;
    let leader = api::leader(cluster, &queue).await?;
    let window = Window::after(load::WARM_UP, length);
    let workload = CycleLoad {
        endpoint: cluster.endpoint(leader),
        queue,
        case,
        window,
        epoch: Instant::now(),
        backlog: Cell::new(0),
        backlog_shrank: Notify::new(),
        stats: RefCell::new(Stats::new()),
    };
    let work = load::on_thread("cycle", async move || Ok(Rc::new(workload).run().await));
    Sample::measure(work, window, cluster, leader).await
}

/// The state that the producers and consumers share.
struct CycleLoad {
    endpoint: Endpoint,
    queue: String,
    case: CycleCase,
    window: Window,
    /// The zero point of the send times in messages.
    epoch: Instant,
    /// Number of messages sent but not yet received.
    backlog: Cell<usize>,
    backlog_shrank: Notify,
    /// A message counts once it is acknowledged, with its latency from send to receive.
    stats: RefCell<Stats>,
}

impl CycleLoad {
    async fn run(self: Rc<Self>) -> Stats {
        let mut workers = JoinSet::new();
        for number in 0..usize::from(WORKERS) {
            let load = self.clone();
            workers.spawn_local(
                async move { load.record_exit("producer", load.produce(number).await) },
            );
            let load = self.clone();
            workers.spawn_local(async move { load.record_exit("consumer", load.consume().await) });
        }
        let all = async { while workers.join_next().await.is_some() {} };
        if timeout_at(self.window.end + DRAIN_TIMEOUT, all).await.is_err() {
            self.stats.borrow_mut().fail(1, || format!("no response within {DRAIN_TIMEOUT:?}"));
        }
        self.stats.replace(Stats::new())
    }

    fn record_exit(&self, role: &str, result: anyhow::Result<()>) {
        if let Err(error) = result {
            self.stats.borrow_mut().fail(1, || format!("{role}: {error:#}"));
        }
    }

    async fn produce(&self, number: usize) -> anyhow::Result<()> {
        let path = format!("/v1/queues/{}/messages", self.queue);
        let filler = payload::text(number, self.case.size);
        let mut connection = RawConnection::open(&self.endpoint).await?;
        while Instant::now() < self.window.end {
            if self.backlog.get() >= MAX_BACKLOG {
                let _ = timeout_at(self.window.end, self.backlog_shrank.notified()).await;
                continue;
            }
            self.backlog.update(|backlog| backlog + 1);
            let body = payload::stamped(self.epoch.elapsed().as_micros() as u64, &filler);
            send(&mut connection, &api::publish(&path, body)).await?;
        }
        Ok(())
    }

    async fn consume(&self) -> anyhow::Result<()> {
        let path = format!("/v1/queues/{}/receive", self.queue);
        let mut connection = RawConnection::open(&self.endpoint).await?;
        let mut unacked = Received::default();
        let mut received_at = Instant::now();
        while Instant::now() < self.window.end {
            // Each request also acknowledges the messages of the previous response.
            let ack_ids = &unacked.ack_ids;
            let request = json!({ "max": self.case.batch, "wait_seconds": 1, "ack_ids": ack_ids });
            let body = send(&mut connection, &load::post_json(&path, &request)).await?;
            let (messages, settled) =
                body.split_at(memmem::rfind(&body, b"\"settled\":").unwrap_or(body.len()));
            let expected = format!("\"settled\":{{\"ok\":{},", ack_ids.len());
            let is_settled = ack_ids.is_empty() || settled.starts_with(expected.as_bytes());
            ensure!(is_settled, "the broker did not accept all acknowledgements");
            for sent_us in unacked.numbers {
                let sent = self.epoch + Duration::from_micros(sent_us);
                self.stats.borrow_mut().record(self.window, sent, received_at);
            }
            unacked = Received::read(messages)?;
            received_at = Instant::now();
            self.backlog.update(|backlog| backlog.saturating_sub(unacked.numbers.len()));
            self.backlog_shrank.notify_waiters();
        }
        Ok(())
    }
}

async fn send(connection: &mut RawConnection, request: &Request<Bytes>) -> anyhow::Result<Bytes> {
    connection.send(&EncodedRequest::new(request)).await?.success(request.uri())
}
