//! `quartet queue`: work queues.

mod consumers;
mod create;
mod redrives;
mod request_reply;

use std::convert::Infallible;

use api::broker::latest::{QueueList, QueueView};
use api::broker::{Peeked, RedriveRequest, Redriven};
use clap::Subcommand;
use client::broker::{SendOptions, Source};
use client::request::{Request, Response};

use self::consumers::StreamArgs;
use self::create::CreateArgs;
use self::redrives::RedrivesCommand;
use self::request_reply::{ReplyArgs, RequestArgs};
use super::broker::print_placement;
use super::deliveries::{self, ExtendArgs, NackArgs, ReceiveArgs};
use super::{IncompleteArgs, Session, exchange, input, or_dash};
use crate::http;
use crate::output::{self, Listing, count, say};
use crate::url::Segment;

#[derive(Debug, Subcommand)]
pub(crate) enum QueueCommand {
    /// List queues.
    Ls,
    /// Create a queue or change its settings.
    ///
    /// Only the settings that you pass are changed; all others keep their values.
    Create(Box<CreateArgs>),
    /// Show a queue's message counts and placement; with --output json, also its settings.
    Show {
        /// Queue name.
        queue: Segment,
    },
    /// Send a message or a batch of messages.
    Send(SendArgs),
    /// Receive messages. They are redelivered unless they are acknowledged in time.
    Receive {
        /// Queue name.
        queue: Segment,
        #[command(flatten)]
        receive: ReceiveArgs,
    },
    /// Connect as a consumer, and print each message as it arrives.
    ///
    /// When the command exits, its unacknowledged messages return to the queue.
    Stream(StreamArgs),
    /// List the consumers that are connected over AMQP or with a stream.
    Consumers {
        /// Queue name.
        queue: Segment,
    },
    /// List the bindings that lead from exchanges to a queue.
    Bindings {
        /// Queue name.
        queue: Segment,
    },
    /// Acknowledge messages, removing them from the queue.
    Ack {
        /// Queue name.
        queue: Segment,
        /// Ack IDs of the deliveries.
        #[arg(required = true)]
        ack_ids: Vec<String>,
    },
    /// Release messages for redelivery.
    Nack {
        /// Queue name.
        queue: Segment,
        #[command(flatten)]
        nack: NackArgs,
    },
    /// Dead-letter messages immediately, or discard them if the queue has no destination for dead
    /// letters.
    Reject {
        /// Queue name.
        queue: Segment,
        /// Ack IDs of the deliveries.
        #[arg(required = true)]
        ack_ids: Vec<String>,
    },
    /// Extend the ack deadline of in-flight messages.
    Extend {
        /// Queue name.
        queue: Segment,
        #[command(flatten)]
        extend: ExtendArgs,
    },
    /// Send a request and wait for a consumer's reply.
    #[command(visible_alias = "ask")]
    Request(RequestArgs),
    /// Reply to a received request and acknowledge it.
    Reply(ReplyArgs),
    /// Show messages without receiving them.
    Peek {
        /// Queue name.
        queue: Segment,
        /// Maximum number of messages.
        #[arg(long, default_value = "10", value_name = "N")]
        limit: u32,
        /// Show only the message with this correlation ID.
        #[arg(long, value_name = "ID")]
        correlation_id: Option<String>,
    },
    /// Delete all messages in a queue.
    Purge {
        /// Queue name.
        queue: Segment,
    },
    /// Move one batch of dead letters back to their source queues and subscriptions.
    Redrive {
        /// Name of the dead-letter queue.
        queue: Segment,
        /// Destination queue, or `topic/TOPIC/subscription/NAME` to return only that subscription's
        /// dead letters. Default: the source of each message.
        #[arg(long, value_name = "QUEUE", value_parser = redrive_destination)]
        to: Option<String>,
        /// Maximum number of messages to move, 1 to 10000. Default: 1000.
        #[arg(long, value_name = "N")]
        max: Option<u32>,
        #[command(flatten)]
        incomplete: IncompleteArgs,
    },
    /// Manage redrive tasks, which move dead letters in the background.
    #[command(subcommand)]
    Redrives(RedrivesCommand),
    /// Delete a queue and its messages.
    Rm {
        /// Queue name.
        queue: Segment,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct SendArgs {
    /// Queue name.
    queue: Segment,
    /// Message body, or - to read it from stdin.
    data: String,
    /// Priority, from 0 to the queue's maximum. Higher priorities are delivered first.
    #[arg(long, value_name = "N")]
    priority: Option<u8>,
    /// Delay before the message can be delivered, in milliseconds.
    #[arg(long, value_name = "MS")]
    delay_ms: Option<u64>,
    /// Time after which the message expires if it is undelivered, in milliseconds.
    #[arg(long, value_name = "MS")]
    ttl_ms: Option<u64>,
    /// Deduplication ID: later messages with this ID are dropped within the queue's window.
    #[arg(long, value_name = "ID")]
    dedup_id: Option<String>,
    /// Message group. The messages of a group are delivered in order.
    #[arg(long)]
    group: Option<String>,
    /// Correlation ID by which the message can be looked up.
    #[arg(long, value_name = "ID")]
    correlation_id: Option<String>,
    /// Treat DATA as a batch: one JSON object per line, with the field data and optional fields
    /// such as priority.
    #[arg(long)]
    ndjson: bool,
}

/// Returns true if a request that creates this queue must have `options`, with which it opts in to
/// names of arbitrary text.
pub(super) fn has_extended_name(queue: &str) -> bool {
    const MAX_PLAIN_NAME_BYTES: usize = 80;
    !names::is_valid(queue, MAX_PLAIN_NAME_BYTES)
}

/// Parses `--to`. The broker takes the name of a queue that is not plain only after `queue/`.
fn redrive_destination(text: &str) -> Result<String, Infallible> {
    let has_kind = text.starts_with("queue/") || text.starts_with("topic/");
    let prefix = if has_extended_name(text) && !has_kind { "queue/" } else { "" };
    Ok(format!("{prefix}{text}"))
}

pub(crate) async fn run(session: &Session, command: QueueCommand) -> anyhow::Result<()> {
    let broker = session.broker()?;
    match command {
        QueueCommand::Ls => list(session, broker.queues()).await,
        QueueCommand::Create(args) => show(session, &args.apply(&broker).await?),
        QueueCommand::Show { queue } => {
            show(session, &http::send(broker.queue(&queue).get()).await?)
        }
        QueueCommand::Send(args) => send(session, args).await,
        QueueCommand::Receive { queue, receive } => {
            deliveries::receive(session, Source::Queue(&queue), &receive).await
        }
        QueueCommand::Stream(args) => consumers::stream(session, args).await,
        QueueCommand::Consumers { queue } => consumers::list(session, &queue).await,
        QueueCommand::Bindings { queue } => {
            exchange::list_bindings(session, broker.queue_bindings(&queue)).await
        }
        QueueCommand::Reject { queue, ack_ids } => {
            deliveries::reject(session, &queue, ack_ids).await
        }
        QueueCommand::Ack { queue, ack_ids } => {
            deliveries::ack(session, Source::Queue(&queue), ack_ids).await
        }
        QueueCommand::Nack { queue, nack } => {
            deliveries::nack(session, Source::Queue(&queue), nack).await
        }
        QueueCommand::Extend { queue, extend } => {
            deliveries::extend(session, Source::Queue(&queue), extend).await
        }
        QueueCommand::Request(args) => request_reply::request(session, args).await,
        QueueCommand::Reply(args) => request_reply::reply(session, args).await,
        QueueCommand::Peek { queue, limit, correlation_id } => {
            peek(session, broker.peek(&queue, Some(limit), correlation_id.as_deref())).await
        }
        QueueCommand::Purge { queue } => {
            let purged = session.call(broker.purge(&queue)).await?;
            if let Some(purged) = purged {
                say!("purged {}", count(purged.removed, "message"));
            }
            Ok(())
        }
        QueueCommand::Redrive { queue, to, max, incomplete } => {
            redrive(session, broker.redrive(&queue, &RedriveRequest { to, max }), incomplete).await
        }
        QueueCommand::Redrives(command) => redrives::run(session, command).await,
        QueueCommand::Rm { queue } => {
            session.execute(broker.queue(&queue).delete(), &format!("deleted queue {queue}")).await
        }
    }
}

async fn redrive(
    session: &Session,
    request: Request<Redriven>,
    incomplete: IncompleteArgs,
) -> anyhow::Result<()> {
    let print = |redriven: &Redriven| {
        say!("moved {}, skipped {}", count(redriven.moved, "message"), redriven.left);
    };
    let Redriven { left, reason, .. } = session.show(request, print).await?;
    if left == 0 {
        return Ok(());
    }
    let reason = reason.as_deref().unwrap_or("the destination is missing or full");
    incomplete.accept(format!("cannot move {}: {reason}", count(left, "message")))
}

async fn send(session: &Session, args: SendArgs) -> anyhow::Result<()> {
    let SendArgs { priority, delay_ms, ttl_ms, dedup_id, group, .. } = args;
    let options = SendOptions { priority, delay_ms, ttl_ms, dedup_id, group };
    let payload = if args.ndjson { input::batch(&args.data)? } else { input::message(&args.data)? };
    let request = session
        .broker()?
        .send(&args.queue, payload, &options)
        .correlation_id(args.correlation_id.as_deref());
    if let Some(sent) = session.call(request).await? {
        say!("{} sent, {} deduplicated: {}", sent.count, sent.deduplicated, sent.ids.join(" "));
    }
    Ok(())
}

async fn list(session: &Session, request: Request<QueueList>) -> anyhow::Result<()> {
    let Some(list) = session.call(request).await? else { return Ok(()) };
    table(&list.queues);
    Ok(())
}

fn show(session: &Session, response: &Response<QueueView>) -> anyhow::Result<()> {
    let Some(view) = session.render(response)? else { return Ok(()) };
    table(std::slice::from_ref(&view));
    print_placement(view.placement.as_slice());
    let details = http::json_value(response)?;
    if let Some(consumers) = details["consumers"].as_u64() {
        say!("consumers: {consumers}");
    }
    if let Some(broker) = details["owner"]["broker"].as_str() {
        say!("exclusive to a connection of {broker}");
    }
    if details["options"].as_object().is_some_and(|options| !options.is_empty()) {
        output::event(&format!("options: {}", details["options"]));
    }
    Ok(())
}

fn table(views: &[QueueView]) {
    Listing::of(views)
        .column("QUEUE", |view| &view.name)
        .column("MESSAGES", |view| view.stats.messages)
        .column("READY", |view| view.stats.ready)
        .column("IN FLIGHT", |view| view.stats.in_flight)
        .column("DELAYED", |view| view.stats.delayed)
        .column("OLDEST", |view| {
            or_dash(view.stats.oldest_age_seconds.map(|age| format!("{age:.1} s")))
        })
        .column("REDELIVERED", |view| view.stats.redelivered)
        .column("DEAD LETTERED", |view| view.stats.dead_lettered)
        .column("DROPPED", |view| view.stats.lost())
        .print();
}

async fn peek(session: &Session, request: Request<Peeked>) -> anyhow::Result<()> {
    let Some(peeked) = session.call(request).await? else { return Ok(()) };
    Listing::of(&peeked.messages)
        .column("ID", |message| &message.id)
        .column("PRIORITY", |message| message.priority)
        .column("DELIVERIES", |message| message.deliveries)
        .column("PUBLISHED", |message| &message.published_at)
        .column("DATA", |message| {
            deliveries::data(message.data.as_deref(), message.data_base64.as_deref())
        })
        .print();
    Ok(())
}
