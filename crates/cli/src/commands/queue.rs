//! `quartet queue`: work queues.

mod ask;
mod create;
mod redrives;

use api::broker::{Peeked, Purged, QueueList, QueueView, RedriveRequest, Redriven, Sent};
use clap::Subcommand;

use self::ask::{AskArgs, ReplyArgs};
use self::create::CreateArgs;
use self::redrives::RedrivesCommand;
use super::broker::places;
use super::deliveries::{self, ExtendArgs, NackArgs, TakeArgs};
use super::{Session, input, or_dash};
use crate::cluster::Service;
use crate::http::{Request, Response};
use crate::output::{Table, count, say};
use crate::url::{Segment, query};

#[derive(Debug, Subcommand)]
pub(crate) enum QueueCommand {
    /// List queues.
    Ls,
    /// Create a queue or change its settings.
    ///
    /// Only the settings that you pass are changed; all others keep their values.
    Create(CreateArgs),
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
        take: TakeArgs,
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
    /// Extend the ack deadline of in-flight messages.
    Extend {
        /// Queue name.
        queue: Segment,
        #[command(flatten)]
        extend: ExtendArgs,
    },
    /// Send a request and wait for a consumer's reply.
    #[command(visible_alias = "ask")]
    Request(AskArgs),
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
    /// Move one batch of dead letters back to their source queues.
    Redrive {
        /// Name of the dead-letter queue.
        queue: Segment,
        /// Destination queue. Default: the source queue of each message.
        #[arg(long, value_name = "QUEUE")]
        to: Option<String>,
        /// Maximum number of messages to move, 1 to 10000. Default: 1000.
        #[arg(long, value_name = "N")]
        max: Option<u32>,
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

pub(crate) async fn run(session: &Session, command: QueueCommand) -> anyhow::Result<()> {
    let of =
        |queue: &Segment| session.url(Service::Broker, &format!("/v1/queues/{}", queue.encoded()));
    match command {
        QueueCommand::Ls => {
            list(session, Request::get(session.url(Service::Broker, "/v1/queues"))).await
        }
        QueueCommand::Create(args) => show(session, &args.apply(session, of(&args.queue)).await?),
        QueueCommand::Show { queue } => {
            show(session, &session.http.send(Request::get(of(&queue))).await?)
        }
        QueueCommand::Send(args) => send(session, &of(&args.queue), args).await,
        QueueCommand::Receive { queue, take } => {
            deliveries::take(session, &of(&queue), "receive", &take).await
        }
        QueueCommand::Ack { queue, ack_ids } => {
            deliveries::ack(session, &of(&queue), ack_ids).await
        }
        QueueCommand::Nack { queue, nack } => deliveries::nack(session, &of(&queue), nack).await,
        QueueCommand::Extend { queue, extend } => {
            deliveries::extend(session, &of(&queue), extend).await
        }
        QueueCommand::Request(args) => ask::ask(session, &of(&args.queue), args).await,
        QueueCommand::Reply(args) => ask::reply(session, &of(&args.queue), args).await,
        QueueCommand::Peek { queue, limit, correlation_id } => {
            let limit = Some(limit.to_string());
            let query = query(&[("limit", limit), ("correlation_id", correlation_id)]);
            peek(session, Request::get(of(&queue) + "/peek" + &query)).await
        }
        QueueCommand::Purge { queue } => {
            let purged = session.ask::<Purged>(Request::post(of(&queue) + "/purge")).await?;
            purged.inspect(|purged| say!("purged {}", count(purged.removed, "message")));
            Ok(())
        }
        QueueCommand::Redrive { queue, to, max } => {
            let request = Request::post(of(&queue) + "/redrive").json(&RedriveRequest { to, max });
            let redriven = session.ask::<Redriven>(request).await?;
            redriven.inspect(|done| {
                say!("moved {}, skipped {}", count(done.moved, "message"), done.left)
            });
            Ok(())
        }
        QueueCommand::Redrives(command) => redrives::run(session, of, command).await,
        QueueCommand::Rm { queue } => {
            session.tell(Request::delete(of(&queue)), &format!("deleted queue {queue}")).await
        }
    }
}

async fn send(session: &Session, url: &str, args: SendArgs) -> anyhow::Result<()> {
    let (kind, body) = input::messages(&args.data, args.ndjson)?;
    let request = Request::post(format!("{url}/messages"))
        .header_if("x-priority", args.priority.map(|value| value.to_string()))
        .header_if("x-delay-ms", args.delay_ms.map(|value| value.to_string()))
        .header_if("x-ttl-ms", args.ttl_ms.map(|value| value.to_string()))
        .header_if("x-dedup-id", args.dedup_id)
        .header_if("x-group", args.group)
        .header_if("x-correlation-id", args.correlation_id)
        .body(kind, body);
    if let Some(sent) = session.ask::<Sent>(request).await? {
        say!("{} sent, {} deduplicated: {}", sent.count, sent.deduplicated, sent.ids.join(" "));
    }
    Ok(())
}

async fn list(session: &Session, request: Request) -> anyhow::Result<()> {
    let Some(list) = session.ask::<QueueList>(request).await? else { return Ok(()) };
    table(list.queues);
    Ok(())
}

fn show(session: &Session, response: &Response) -> anyhow::Result<()> {
    let Some(view) = session.render::<QueueView>(response)? else { return Ok(()) };
    let placement = view.placement.clone();
    table(vec![view]);
    places(placement.as_slice());
    Ok(())
}

fn table(views: Vec<QueueView>) {
    let mut table = Table::new([
        "QUEUE",
        "MESSAGES",
        "READY",
        "IN FLIGHT",
        "DELAYED",
        "OLDEST",
        "REDELIVERED",
        "DEAD LETTERED",
    ]);
    for QueueView { name, stats, .. } in views {
        table.row([
            name,
            stats.messages.to_string(),
            stats.ready.to_string(),
            stats.in_flight.to_string(),
            stats.delayed.to_string(),
            or_dash(stats.oldest_age_seconds.map(|age| format!("{age:.1} s"))),
            stats.redelivered.to_string(),
            stats.dead_lettered.to_string(),
        ]);
    }
    table.print();
}

async fn peek(session: &Session, request: Request) -> anyhow::Result<()> {
    let Some(peeked) = session.ask::<Peeked>(request).await? else { return Ok(()) };
    let mut table = Table::new(["ID", "PRIORITY", "DELIVERIES", "PUBLISHED", "DATA"]);
    for message in peeked.messages {
        table.row([
            message.id,
            message.priority.to_string(),
            message.deliveries.to_string(),
            message.published_at,
            deliveries::data(message.data.as_deref(), message.data_base64.as_deref()),
        ]);
    }
    table.print();
    Ok(())
}
