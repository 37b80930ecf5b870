//! SSE fan-out: many readers of one topic, with messages published at a fixed rate.

use std::time::Duration;

use cli::output::note;
use futures_util::future::try_join_all;
use serde::Serialize;
use tokio::time::{Instant, sleep_until};

use super::api;
use super::args::BrokerArgs;
use crate::cpu::CpuSnapshot;
use crate::events::StreamFormat;
use crate::load::{Connection, Endpoint, get_as};
use crate::subscribers::Subscribers;
use crate::systems::{Launcher, System};
use crate::{host, payload, table};

const MESSAGES_PER_SECOND: u64 = 100;
/// Enough that a message is not delayed by the previous one on its connection.
const PUBLISHERS: u64 = 16;
const SIZE: usize = 256;
const TOPIC: &str = "fanout";
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, Serialize)]
pub(super) struct Fanout {
    pub(super) subscribers: usize,
    pub(super) messages: u64,
    pub(super) messages_per_second: f64,
    pub(super) delivered: u64,
    /// Number of messages not received, summed over the readers.
    pub(super) missing: u64,
    /// Number of messages received twice or out of order.
    pub(super) disordered: u64,
    /// Latency from publish to delivery.
    pub(super) p50_ms: f64,
    pub(super) p99_ms: f64,
    pub(super) max_ms: f64,
    pub(super) server_cores: Option<f64>,
    pub(super) generator_cores: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) first_error: Option<String>,
}

pub(super) async fn measure(
    args: &BrokerArgs,
    launcher: &Launcher,
) -> anyhow::Result<Option<Fanout>> {
    let count = args.common.short_or(200, 1_000);
    let messages = MESSAGES_PER_SECOND * args.common.short_or(3, 10);
    host::raise_open_files();
    note!("measuring {count} SSE readers of one topic");
    let cluster = launcher.start_brokers(System::Quartet, 1).await?;
    api::create_topic(&cluster, TOPIC).await?;
    api::leader(&cluster, TOPIC).await?;
    let epoch = Instant::now();
    let uri = format!("{}?from=earliest", api::messages_path(TOPIC));
    let readers = Subscribers {
        count,
        endpoints: cluster.endpoints(0),
        request: get_as(&uri, "text/event-stream"),
        format: StreamFormat::Topic,
        epoch,
        drain_timeout: DRAIN_TIMEOUT,
    };
    let publishing = async {
        let start = Instant::now();
        let before = CpuSnapshot::now(&cluster, 0);
        publish(&cluster.endpoint(0), messages, epoch).await?;
        Ok((messages, (start.elapsed(), CpuSnapshot::now(&cluster, 0).since(&before))))
    };
    let (deliveries, (elapsed, spent)) = readers.run(publishing).await?;
    cluster.stop().await?;
    Ok(Some(Fanout {
        subscribers: count,
        messages,
        messages_per_second: messages as f64 / elapsed.as_secs_f64(),
        delivered: deliveries.delivered,
        missing: deliveries.missing,
        disordered: deliveries.disordered,
        p50_ms: deliveries.stats.quantile_ms(0.5),
        p99_ms: deliveries.stats.quantile_ms(0.99),
        max_ms: deliveries.stats.max_ms(),
        server_cores: spent.server_cores(elapsed),
        generator_cores: spent.generator_cores(elapsed),
        first_error: deliveries.stats.first_error,
    }))
}

/// Publishes on a fixed schedule. A publisher that is behind schedule sends immediately.
async fn publish(endpoint: &Endpoint, messages: u64, epoch: Instant) -> anyhow::Result<()> {
    let path = api::messages_path(TOPIC);
    let filler = payload::text(0, SIZE);
    let start = Instant::now();
    let publishers = (0..PUBLISHERS).map(async |publisher| {
        let mut connection = Connection::open(endpoint).await?;
        for number in (publisher..messages).step_by(PUBLISHERS as usize) {
            sleep_until(start + Duration::from_micros(number * 1_000_000 / MESSAGES_PER_SECOND))
                .await;
            let message = payload::stamped(epoch.elapsed().as_micros() as u64, &filler);
            connection.send(api::publish(&path, message)).await?.success("publish")?;
        }
        anyhow::Ok(())
    });
    try_join_all(publishers).await.map(drop)
}

pub(super) fn print(result: &Fanout) {
    let row = [
        ("READERS", result.subscribers.to_string()),
        ("MESSAGES/S", format!("{:.0}", result.messages_per_second)),
        ("DELIVERED", result.delivered.to_string()),
        ("MISSING", result.missing.to_string()),
        ("OUT OF ORDER", result.disordered.to_string()),
        ("P50 MS", format!("{:.1}", result.p50_ms)),
        ("P99 MS", format!("{:.1}", result.p99_ms)),
        ("MAX MS", format!("{:.1}", result.max_ms)),
        ("SERVER CORES", table::optional(result.server_cores, 2)),
        ("GENERATOR CORES", table::optional(result.generator_cores, 2)),
    ];
    table::print("SSE readers of one topic, 1 node: latency from publish to delivery", &[], [row]);
    table::print_error("", result.first_error.as_deref());
}
