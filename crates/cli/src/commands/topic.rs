//! `quartet topic`: manages topics, and publishes and reads messages.

use anyhow::Context;
use api::broker::{Appended, Gap, Message, Messages, TopicList, TopicView};
use clap::Subcommand;
use client::broker::Read;
use client::http::Events;
use client::request::{Request, Response};

use super::broker::print_placement;
use super::settings::{Flags, Patch, Resource, only};
use super::{IncompleteArgs, Session, deliveries, input, long_poll_timeout, pair};
use crate::http::{self, HttpError};
use crate::output::{self, Listing, Output, count, say};
use crate::url::Segment;

#[derive(Debug, Subcommand)]
pub(crate) enum TopicCommand {
    /// List topics.
    Ls(IncompleteArgs),
    /// Create a topic or change its settings.
    ///
    /// Only the settings that you pass are changed; all others keep their values.
    Create(CreateArgs),
    /// Show a topic's partitions and placement; with --output json, also its settings.
    Show {
        /// Topic name.
        topic: Segment,
        #[command(flatten)]
        incomplete: IncompleteArgs,
    },
    /// Publish a message or a batch of messages.
    #[command(visible_alias = "pub")]
    Publish {
        /// Topic name.
        topic: Segment,
        /// Message body, or - to read it from stdin.
        data: String,
        /// Message key. Messages with the same key go to the same partition and stay in order.
        #[arg(long)]
        key: Option<String>,
        /// Message attribute (repeatable). The name is stored in lower case.
        #[arg(long = "attr", value_name = "NAME=VALUE", value_parser = pair)]
        attributes: Vec<(String, String)>,
        /// Treat DATA as a batch: one JSON object per line, with the fields data, key and
        /// attributes.
        #[arg(long)]
        ndjson: bool,
        /// Idempotency key: a retry with the same key returns the first result.
        #[arg(long, value_name = "KEY")]
        idempotency_key: Option<String>,
    },
    /// Read messages from one partition, without a subscription.
    Read {
        /// Topic name.
        topic: Segment,
        /// Partition number.
        #[arg(long, default_value = "0", value_name = "N")]
        partition: u32,
        /// Start position: earliest, latest, an offset, or a time such as 2026-01-31T12:00:00Z.
        #[arg(long, default_value = "earliest", value_name = "POSITION")]
        from: String,
        /// Maximum number of messages.
        #[arg(long, default_value = "100", value_name = "N")]
        limit: u32,
        /// Seconds to wait for the first message.
        #[arg(long, default_value = "0", value_name = "SECONDS")]
        wait: u32,
    },
    /// Stream messages from all topics that match a pattern, including topics created later.
    Follow {
        /// Topic name or pattern, such as 'orders.*.created' or 'orders.>'.
        pattern: String,
        /// Start position: earliest, latest, or a time such as 2026-01-31T12:00:00Z.
        #[arg(long, default_value = "latest", value_name = "POSITION")]
        from: String,
        /// Exit after this many messages.
        #[arg(long, value_name = "N")]
        max: Option<u64>,
    },
    /// Delete the messages before a position. Subscriptions continue after them.
    Purge {
        /// Topic name.
        topic: Segment,
        /// First position to keep: an offset, PARTITION:OFFSET,..., a time such as
        /// 2026-01-31T12:00:00Z, or latest to delete all messages.
        #[arg(long, value_name = "POSITION")]
        before: String,
        /// Purge only this partition. An offset requires it if the topic has several.
        #[arg(long, value_name = "N")]
        partition: Option<u32>,
    },
    /// Delete a topic with its messages and subscriptions.
    Rm {
        /// Topic name.
        topic: Segment,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct CreateArgs {
    /// Topic name.
    topic: Segment,
    /// Number of partitions, 1 to 1,024. It can be increased later, but not decreased.
    #[arg(long, value_name = "N")]
    partitions: Option<u32>,
    /// Number of brokers that store each partition.
    #[arg(long, value_name = "N")]
    replicas: Option<u32>,
    /// Delete messages that are older than this many seconds.
    #[arg(long, value_name = "SECONDS")]
    retention_seconds: Option<u64>,
    /// Delete the oldest messages of a partition when it exceeds this size in bytes.
    #[arg(long, value_name = "BYTES")]
    retention_bytes: Option<u64>,
    /// Keep messages forever, even if the broker has a default retention.
    #[arg(long, conflicts_with_all = ["retention_seconds", "retention_bytes"])]
    unlimited_retention: bool,
    /// Keep only the latest message of each key. To switch an existing topic, use --setting
    /// cleanup.policy=compact or --setting cleanup.policy=delete.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true,
          default_missing_value = "true")]
    compact_by_key: Option<bool>,
    /// Hash function that selects the partition of a key; the default, murmur2, is that of Kafka's Java client.
    /// Cannot be changed after the topic is created.
    #[arg(long, value_name = "HASH", value_parser = ["fnv", "murmur2"])]
    key_hash: Option<String>,
    /// Codec with which the broker stores the messages; producer keeps that of a Kafka producer.
    #[arg(long, value_name = "CODEC",
          value_parser = ["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"])]
    compression: Option<String>,
    /// A setting under its name in Kafka (repeatable), as in --setting min.compaction.lag.ms=60000.
    #[arg(long = "setting", value_name = "NAME=VALUE", value_parser = pair)]
    settings: Vec<(String, String)>,
    /// Reset settings to their defaults, by flag name (comma-separated), as in --unset retention-bytes.
    /// setting.NAME resets one entry of --setting.
    #[arg(long, value_name = "SETTING", value_delimiter = ',')]
    unset: Vec<String>,
}

const FLAGS: Flags = &[
    ("partitions", "/partitions"),
    ("replicas", "/replicas"),
    ("retention-seconds", "/retention/seconds"),
    ("retention-bytes", "/retention/bytes"),
    ("compact-by-key", "/compact_by_key"),
    ("key-hash", "/key_hash"),
    ("compression", "/settings/compression.type"),
    ("setting", "/settings"),
];

/// The fields of a topic that a `PUT` takes.
pub(super) const PUT_FIELDS: &[&str] =
    &["partitions", "replicas", "retention", "compact_by_key", "key_hash", "settings"];

async fn create(session: &Session, args: &CreateArgs) -> anyhow::Result<()> {
    let mut patch = Patch::new(FLAGS);
    patch.set("partitions", args.partitions);
    patch.set("replicas", args.replicas);
    patch.set("retention-seconds", args.retention_seconds);
    patch.set("retention-bytes", args.retention_bytes);
    patch.set("compact-by-key", args.compact_by_key);
    patch.set("key-hash", args.key_hash.as_deref());
    patch.insert("setting", args.settings.clone());
    patch.set("compression", args.compression.as_deref());
    if args.unlimited_retention {
        patch.set_empty("retention");
    }
    patch.unset(&args.unset)?;
    let resource = Resource {
        requests: session.broker()?.topic(&args.topic),
        label: format!("topic {}", args.topic),
        settings: |view| only(view, PUT_FIELDS),
        required: &[],
    };
    show(session, &resource.apply(&patch, None).await?)
}

pub(crate) async fn run(session: &Session, command: TopicCommand) -> anyhow::Result<()> {
    let broker = session.broker()?;
    match command {
        TopicCommand::Ls(incomplete) => {
            let list = session.show(broker.topics(), print_list).await?;
            check_partitions(&list.topics, incomplete)
        }
        TopicCommand::Create(args) => create(session, &args).await,
        TopicCommand::Show { topic, incomplete } => {
            let response = http::send(broker.topic(&topic).get()).await?;
            show(session, &response)?;
            check_partitions(&[http::parse(&response)?], incomplete)
        }
        TopicCommand::Publish { topic, data, key, attributes, ndjson, idempotency_key } => {
            let payload = if ndjson { input::batch(&data)? } else { input::message(&data)? };
            let mut request = broker
                .publish(&topic, key.as_deref(), payload)
                .idempotency_key(idempotency_key.as_deref());
            for (name, value) in attributes {
                request = request.attribute(&name, &value);
            }
            publish(session, request).await
        }
        TopicCommand::Read { topic, partition, from, limit, wait } => {
            let page = Read {
                partition: Some(partition),
                from: Some(from),
                limit: Some(limit),
                wait_seconds: Some(wait.into()),
            };
            read(session, broker.read(&topic, &page).timeout(long_poll_timeout(wait.into()))).await
        }
        TopicCommand::Follow { pattern, from, max } => {
            follow(session, broker.stream_matching(&pattern, &from), max.unwrap_or(u64::MAX)).await
        }
        TopicCommand::Purge { topic, before, partition } => {
            let purged = session.call(broker.purge_topic(&topic, partition, &before)).await?;
            if let Some(purged) = purged {
                say!("purged {}", count(purged.removed, "message"));
            }
            Ok(())
        }
        TopicCommand::Rm { topic } => {
            session.execute(broker.topic(&topic).delete(), &format!("deleted topic {topic}")).await
        }
    }
}

fn print_list(list: &TopicList) {
    Listing::of(&list.topics)
        .column("TOPIC", |topic| &topic.name)
        .column("PARTITIONS", |topic| topic.partitions)
        .column("MESSAGES", |topic| topic.messages)
        .column("BYTES", |topic| topic.bytes)
        .column("SUBSCRIPTIONS", |topic| topic.subscriptions.join(", "))
        .print();
    list.topics.iter().for_each(note_partitions_down);
}

fn show(session: &Session, response: &Response<TopicView>) -> anyhow::Result<()> {
    let Some(topic) = session.render(response)? else { return Ok(()) };
    let compaction = if topic.compact_by_key { ", compacted by key" } else { "" };
    let oldest = topic.oldest_age_seconds.map(|age| format!(", oldest {age:.0} s"));
    let oldest = oldest.unwrap_or_default();
    let messages = count(topic.messages, "message");
    let bytes = count(topic.bytes, "byte");
    say!("topic {}: {messages}, {bytes}{oldest}{compaction}", topic.name);
    if let Some(settings) = http::json_value(response)?["settings"].as_object() {
        for (name, value) in settings {
            say!("{name}={}", value.as_str().unwrap_or_default());
        }
    }
    Listing::of(&topic.partition_stats)
        .column("PARTITION", |stats| stats.partition)
        .column("EARLIEST", |stats| stats.earliest)
        .column("NEXT", |stats| stats.next)
        .column("MESSAGES", |stats| stats.messages)
        .column("BYTES", |stats| stats.bytes)
        .print();
    print_placement(&topic.placement);
    note_partitions_down(&topic);
    Ok(())
}

/// Fails if the counts of a topic leave out a partition.
fn check_partitions(topics: &[TopicView], incomplete: IncompleteArgs) -> anyhow::Result<()> {
    let down =
        |topic: &TopicView| (topic.partitions as usize).saturating_sub(topic.partition_stats.len());
    match topics.iter().map(down).sum::<usize>() as u64 {
        0 => Ok(()),
        down => {
            incomplete.accept(format!("the counts omit {}", count(down, "unavailable partition")))
        }
    }
}

fn note_partitions_down(topic: &TopicView) {
    let name = &topic.name;
    let counted = topic.partition_stats.len();
    let total = topic.partitions as usize;
    if counted < total {
        crate::output::note!(
            "topic {name}: counted {counted} of {total} partitions; the others are down"
        );
    }
}

async fn publish(session: &Session, request: Request<Vec<Appended>>) -> anyhow::Result<()> {
    let Some(appended) = session.call(request).await? else { return Ok(()) };
    for Appended { partition, count, first, last, .. } in appended {
        match count {
            1 => say!("published 1 message to partition {partition} at offset {first}"),
            _ => say!(
                "published {count} messages to partition {partition} at offsets {first}-{last}"
            ),
        }
    }
    Ok(())
}

async fn read(session: &Session, request: Request<Messages>) -> anyhow::Result<()> {
    let Some(read) = session.call(request).await? else { return Ok(()) };
    Listing::of(&read.messages)
        .column("OFFSET", |message| message.offset)
        .column("PUBLISHED", |message| &message.published_at)
        .column("KEY", |message| super::or_dash(message.key.as_ref()))
        .column("DATA", |message| {
            deliveries::data(message.data.as_deref(), message.data_base64.as_deref())
        })
        .print();
    read.gaps.iter().for_each(note_gap);
    crate::output::note!("continue with --from {}", read.next);
    Ok(())
}

fn note_gap(gap: &Gap) {
    let Gap { partition, first, last } = gap;
    crate::output::note!(
        "warning: the offsets {first}-{last} of partition {partition} were deleted before this read"
    );
}

/// Prints one line per message as it arrives.
async fn follow(session: &Session, request: Request<Events>, max: u64) -> anyhow::Result<()> {
    #[derive(serde::Deserialize)]
    struct TopicField {
        topic: String,
    }
    let mut events = request.open().await.map_err(HttpError::from)?;
    for _ in 0..max {
        let event = events.next().await.context("the message stream failed")?;
        if session.output == Output::Json {
            say!("{}", event.data);
            continue;
        }
        let TopicField { topic } = serde_json::from_str(&event.data)?;
        let message: Message = serde_json::from_str(&event.data)?;
        if let Some(gap) = &message.gap {
            note_gap(gap);
        }
        let data = deliveries::data(message.data.as_deref(), message.data_base64.as_deref());
        output::event(&format!("{topic}  {}  {}  {data}", message.partition, message.offset));
    }
    Ok(())
}
