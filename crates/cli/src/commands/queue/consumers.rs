//! `quartet queue stream` and `quartet queue consumers`.

use anyhow::{Context as _, bail, ensure};
use client::broker::{DeliveryStream, Source, StreamOptions};

use crate::commands::input::seconds;
use crate::commands::{Session, deliveries, flag_list, or_dash};
use crate::http::{self, HttpError};
use crate::output::{self, Listing, Output, count, say};
use crate::url::Segment;

#[derive(Debug, clap::Args)]
pub(crate) struct StreamArgs {
    /// Queue name.
    queue: Segment,
    /// Acknowledge each message after printing it. Otherwise the stream pauses at the prefetch
    /// limit until another command settles messages.
    #[arg(long)]
    ack: bool,
    /// Exit after this many messages.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    max: Option<u64>,
    /// Maximum number of unacknowledged messages. Default: 10.
    #[arg(long, value_name = "N")]
    prefetch: Option<u32>,
    /// Name in the list of the queue's consumers.
    #[arg(long)]
    name: Option<String>,
    /// Be the only consumer of the queue.
    #[arg(long)]
    exclusive: bool,
    /// Consumer priority. Lower priorities receive messages only while higher ones are at their
    /// prefetch limits. Default: 0.
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    priority: Option<i32>,
    /// Seconds to acknowledge each message. Default: the queue's setting.
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    ack_deadline_seconds: Option<f64>,
}

/// Prints one line per message as it arrives.
pub(super) async fn stream(session: &Session, args: StreamArgs) -> anyhow::Result<()> {
    let mut options = StreamOptions::default();
    options.name = args.name;
    options.prefetch = args.prefetch;
    options.exclusive = args.exclusive;
    options.priority = args.priority;
    options.ack_deadline_seconds = args.ack_deadline_seconds;
    let broker = session.broker()?;
    let events = broker.stream_queue(&args.queue, &options).open().await;
    let mut stream = DeliveryStream::new(events.map_err(HttpError::from)?);
    let mut unacknowledged = 0;
    for _ in 0..args.max.unwrap_or(u64::MAX) {
        let Some(message) = stream.next().await.context("the message stream failed")? else {
            let reason = stream.end_reason().unwrap_or_default();
            bail!("the broker has cancelled this consumer of queue {}: {reason}", args.queue);
        };
        if session.output == Output::Json {
            say!("{}", deliveries::json_line(&message)?);
        } else {
            let data = deliveries::data(message.data.as_deref(), message.data_base64.as_deref());
            output::event(&format!("{}  {}  {data}", message.id, message.ack_id));
        }
        if args.ack {
            let request = broker.ack(Source::Queue(&args.queue), vec![message.ack_id]);
            let settled = http::fetch(request).await?;
            deliveries::report_failures(&settled);
            unacknowledged += u64::from(settled.ok == 0);
        }
    }
    ensure!(unacknowledged == 0, "cannot acknowledge {}", count(unacknowledged, "message"));
    Ok(())
}

pub(super) async fn list(session: &Session, queue: &str) -> anyhow::Result<()> {
    let request = session.broker()?.queue_consumers(queue);
    let Some(list) = session.call(request).await? else { return Ok(()) };
    Listing::of(&list.consumers)
        .column("CONSUMER", |consumer| {
            or_dash(Some(&consumer.name).filter(|name| !name.is_empty()))
        })
        .column("PROTOCOL", |consumer| &consumer.protocol)
        .column("CLIENT", |consumer| &consumer.client)
        .column("BROKER", |consumer| &consumer.broker)
        .column("PREFETCH", |consumer| or_dash(consumer.prefetch))
        .column("IN FLIGHT", |consumer| consumer.in_flight)
        .column("PRIORITY", |consumer| consumer.priority)
        .column("FLAGS", |consumer| {
            flag_list(&[
                ("exclusive", consumer.exclusive),
                ("waiting", !consumer.active),
                ("auto-ack", consumer.auto_ack),
            ])
        })
        .print();
    Ok(())
}
