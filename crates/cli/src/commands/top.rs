//! `quartet top`: live request, queue and topic rates.

use std::collections::BTreeMap;
use std::io::IsTerminal as _;
use std::time::Duration;

use api::broker::TopicList;
use api::broker::latest::QueueList;
use api::gateway::{EndpointHealth, UpstreamList};
use client::broker::Broker;
use erased::SortErased as _;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{IncompleteArgs, Session, or_dash};
use crate::cluster::Service;
use crate::http::fetch;
use crate::output::{self, Listing, Output, Table, say};

/// Maximum number of queues and of topics shown, so that all three tables fit on a screen.
const MAX_ROWS: usize = 12;

#[derive(Debug, clap::Args)]
pub(crate) struct TopArgs {
    /// Refresh interval in seconds, 1 to 3600.
    #[arg(long, default_value = "2", value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=3600))]
    every: u64,
    /// Print the rates over one interval and exit. This is the default if stdout is not a terminal.
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    incomplete: IncompleteArgs,
}

/// Monotonic counters or their rates, by a key such as `topic/NAME`.
type Counts = BTreeMap<String, f64>;

/// The statistics at one point in time.
struct Sample {
    at: Instant,
    upstreams: UpstreamList,
    queues: Option<QueueList>,
    topics: Option<TopicList>,
}

pub(crate) async fn run(session: &Session, args: TopArgs) -> anyhow::Result<()> {
    let once = args.once || session.output == Output::Json || !std::io::stdout().is_terminal();
    let mut before = Sample::take(session).await?;
    loop {
        sleep(Duration::from_secs(args.every)).await;
        let now = Sample::take(session).await?;
        let rates = rates(&before, &now);
        if session.output == Output::Json {
            session.output.json(&now.json(&rates))?;
        } else {
            if !once {
                output::clear_screen();
            }
            now.show(&rates);
        }
        if once {
            return now.check_complete(args.incomplete);
        }
        before = now;
    }
}

impl Sample {
    /// Fails if the gateway is unavailable. Without the broker, there are no queues and topics.
    async fn take(session: &Session) -> anyhow::Result<Self> {
        let gateway = session.gateway()?;
        let broker = session.http.client(&session.url(Service::Gateway, "/broker"))?;
        let broker = Broker::new(broker).requests();
        let (upstreams, queues, topics) = tokio::join!(
            fetch(gateway.upstreams()),
            fetch(broker.queues()),
            fetch(broker.topics())
        );
        Ok(Self {
            at: Instant::now(),
            upstreams: upstreams?,
            queues: queues.ok(),
            topics: topics.ok(),
        })
    }

    /// Fails if the cluster has brokers, but their lists could not be read.
    fn check_complete(&self, incomplete: IncompleteArgs) -> anyhow::Result<()> {
        let has_broker = self.upstreams.upstreams.iter().any(|upstream| {
            upstream.service == Service::Broker.name() && !upstream.endpoints.is_empty()
        });
        if has_broker && (self.queues.is_none() || self.topics.is_none()) {
            incomplete.accept("cannot read the queues and topics of the broker")?;
        }
        Ok(())
    }

    fn counts(&self) -> Counts {
        let mut counts = Counts::new();
        for endpoint in self.upstreams.upstreams.iter().flat_map(|upstream| &upstream.endpoints) {
            counts.insert(format!("endpoint/{}", endpoint.endpoint), endpoint.requests as f64);
        }
        for queue in self.queues.iter().flat_map(|list| &list.queues) {
            counts.insert(format!("in/{}", queue.name), queue.stats.sent as f64);
            counts.insert(format!("out/{}", queue.name), queue.stats.acked as f64);
        }
        for topic in self.topics.iter().flat_map(|list| &list.topics) {
            // With a partition down, the sum would appear to decrease.
            if topic.partition_stats.len() < topic.partitions as usize {
                continue;
            }
            let published: u64 = topic.partition_stats.iter().map(|partition| partition.next).sum();
            // Offsets can be near 2^51, and the sum must stay exact as an `f64`.
            counts.insert(format!("topic/{}", topic.name), (published % (1 << 52)) as f64);
        }
        counts
    }

    fn show(&self, rates: &Counts) {
        let rate = |key: String| {
            rates.get(&key).map_or_else(|| "-".to_owned(), |rate| format!("{rate:.0}/s"))
        };
        let mut table =
            Table::new(["SERVICE", "ENDPOINT", "STATE", "REQUESTS", "LATENCY", "IN FLIGHT"]);
        for upstream in &self.upstreams.upstreams {
            for endpoint in &upstream.endpoints {
                table.row([
                    upstream.service.clone(),
                    endpoint.endpoint.clone(),
                    if endpoint.health == EndpointHealth::Healthy { "healthy" } else { "ejected" }
                        .to_owned(),
                    rate(format!("endpoint/{}", endpoint.endpoint)),
                    or_dash(endpoint.latency_ewma_ms.map(|ms| format!("{ms:.1} ms"))),
                    endpoint.in_flight.to_string(),
                ]);
            }
        }
        table.print();
        let mut queues: Vec<_> = self.queues.iter().flat_map(|list| &list.queues).collect();
        queues.sort_erased_by_key(|queue| std::cmp::Reverse(queue.stats.messages));
        queues.truncate(MAX_ROWS);
        if !queues.is_empty() {
            say!("");
            Listing::of(&queues)
                .column("QUEUE", |queue| &queue.name)
                .column("MESSAGES", |queue| queue.stats.messages)
                .column("IN FLIGHT", |queue| queue.stats.in_flight)
                .column("SENT", |queue| rate(format!("in/{}", queue.name)))
                .column("ACKED", |queue| rate(format!("out/{}", queue.name)))
                .column("OLDEST", |queue| {
                    or_dash(queue.stats.oldest_age_seconds.map(|age| format!("{age:.0} s")))
                })
                .print();
        }
        let mut topics: Vec<_> = self.topics.iter().flat_map(|list| &list.topics).collect();
        let published =
            |name: &str| rates.get(&format!("topic/{name}")).copied().unwrap_or_default();
        topics.sort_erased_by(|one, other| published(&other.name).total_cmp(&published(&one.name)));
        topics.truncate(MAX_ROWS);
        if !topics.is_empty() {
            say!("");
            Listing::of(&topics)
                .column("TOPIC", |topic| &topic.name)
                .column("MESSAGES", |topic| topic.messages)
                .column("PUBLISHED", |topic| rate(format!("topic/{}", topic.name)))
                .print();
        }
    }

    fn json(&self, rates: &Counts) -> Value {
        json!({ "upstreams": self.upstreams, "queues": self.queues, "topics": self.topics, "per_second": rates })
    }
}

/// Returns the per-second rate of each counter. Omits a counter that decreased, because it was
/// reset, or that jumped, because its topic skipped offsets.
fn rates(before: &Sample, now: &Sample) -> Counts {
    const MAX_INCREASE: f64 = 4e9;
    let previous = before.counts();
    let seconds = (now.at - before.at).as_secs_f64();
    let mut rates = Counts::new();
    for (key, count) in now.counts() {
        let Some(previous_count) = previous.get(&key) else { continue };
        let increase = count - previous_count;
        if (0.0..MAX_INCREASE).contains(&increase) {
            rates.insert(key, increase / seconds);
        }
    }
    rates
}
