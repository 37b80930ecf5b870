//! `quartet exchange publish`.

use anyhow::ensure;
use client::broker::{RoutingResponse, SendOptions};

use crate::commands::{Session, input, pair};
use crate::output::{count, note, say};
use crate::url::Segment;

#[derive(Debug, clap::Args)]
pub(crate) struct PublishArgs {
    /// Exchange name.
    exchange: Segment,
    /// Message body, or - to read it from stdin.
    data: String,
    /// Routing key. Default: empty.
    #[arg(long, visible_alias = "routing-key")]
    key: Option<String>,
    /// Message attribute, which AMQP consumers get as a header (repeatable). The name is stored in
    /// lower case.
    #[arg(long = "attr", value_name = "NAME=VALUE", value_parser = pair)]
    attributes: Vec<(String, String)>,
    /// Priority in the destination queues. Higher priorities are delivered first.
    #[arg(long, value_name = "N")]
    priority: Option<u8>,
    /// Delay before a queue can deliver the message, in milliseconds.
    #[arg(long, value_name = "MS")]
    delay_ms: Option<u64>,
    /// Time after which the message expires in a queue, in milliseconds.
    #[arg(long, value_name = "MS")]
    ttl_ms: Option<u64>,
    /// Treat DATA as a batch: one JSON object per line, with the field data and optional fields
    /// such as attributes.
    #[arg(long)]
    ndjson: bool,
    /// Idempotency key: a retry with the same key stores no duplicate.
    #[arg(long, value_name = "KEY")]
    idempotency_key: Option<String>,
    /// Fail, and store nothing, if a message matches no binding. This is the default.
    #[arg(long, conflicts_with = "allow_incomplete")]
    mandatory: bool,
    /// Drop the messages that match no binding, and store the others.
    #[arg(long)]
    allow_incomplete: bool,
    /// Show the destinations, but store nothing.
    #[arg(long)]
    dry_run: bool,
}

pub(super) async fn run(session: &Session, args: PublishArgs) -> anyhow::Result<()> {
    let mut payload =
        if args.ndjson { input::batch(&args.data)? } else { input::message(&args.data)? };
    payload.idempotency_key = args.idempotency_key;
    for (name, value) in args.attributes {
        let earlier = payload.attributes.insert(name.clone(), value);
        ensure!(earlier.is_none(), "the attribute `{name}` is given twice");
    }
    let options = SendOptions {
        priority: args.priority,
        delay_ms: args.delay_ms,
        ttl_ms: args.ttl_ms,
        ..SendOptions::default()
    };
    let key = args.key.unwrap_or_default();
    let request = session.broker()?.publish_to_exchange(&args.exchange, &key, payload, &options);
    let request = request.mandatory(args.mandatory || !args.allow_incomplete).dry_run(args.dry_run);
    if let Some(routing) = session.call(request).await? {
        print(&routing, if args.dry_run { "would publish" } else { "published" });
    }
    Ok(())
}

fn print(routing: &RoutingResponse, verb: &str) {
    let queues = routing.queues.iter().map(|queue| format!("queue {queue}"));
    let topics = routing.topics.iter().map(|topic| format!("topic {topic}"));
    let destinations: Vec<String> = queues.chain(topics).collect();
    if !destinations.is_empty() {
        let routed = count(routing.count.saturating_sub(routing.unroutable), "message");
        say!("{verb} {routed} to {}", destinations.join(", "));
    }
    if routing.unroutable > 0 {
        note!("warning: {} matched no binding", count(routing.unroutable, "message"));
    }
}
