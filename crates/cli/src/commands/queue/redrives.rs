//! `quartet queue redrives`: background tasks that move dead letters back to their source.

use api::broker::{BeginRedrive, RedriveState, RedriveView};
use clap::Subcommand;
use client::request::Request;

use crate::commands::{Session, or_dash};
use crate::output::{Listing, note};
use crate::url::Segment;

#[derive(Debug, Subcommand)]
pub(crate) enum RedrivesCommand {
    /// List the recent redrive tasks of a queue.
    Ls {
        /// Name of the dead-letter queue.
        queue: Segment,
    },
    /// Start a redrive task.
    #[command(visible_alias = "start")]
    Begin {
        /// Name of the dead-letter queue.
        queue: Segment,
        /// Destination queue, or `topic/TOPIC/subscription/NAME` to return only that subscription's
        /// dead letters. Default: the source of each message.
        #[arg(long, value_name = "QUEUE", value_parser = super::redrive_destination)]
        to: Option<String>,
        /// Maximum number of messages to move per second.
        #[arg(long, value_name = "N")]
        rate: Option<u32>,
        /// Maximum number of messages to move in total.
        #[arg(long, value_name = "N")]
        max: Option<u64>,
    },
    /// Show the progress of a redrive task.
    Show {
        /// Name of the dead-letter queue.
        queue: Segment,
        /// Task ID.
        id: u64,
    },
    /// Cancel a redrive task. Messages that were already moved stay moved.
    Cancel {
        /// Name of the dead-letter queue.
        queue: Segment,
        /// Task ID.
        id: u64,
    },
}

pub(super) async fn run(session: &Session, command: RedrivesCommand) -> anyhow::Result<()> {
    let broker = session.broker()?;
    match command {
        RedrivesCommand::Ls { queue } => {
            let list = session.call(broker.redrive_tasks(&queue)).await?;
            if let Some(list) = list {
                table(&list.redrives);
            }
            Ok(())
        }
        RedrivesCommand::Begin { queue, to, rate, max } => {
            let body = BeginRedrive { to, rate_per_second: rate, max };
            show(session, broker.start_redrive_task(&queue, &body)).await
        }
        RedrivesCommand::Show { queue, id } => show(session, broker.redrive_task(&queue, id)).await,
        RedrivesCommand::Cancel { queue, id } => {
            show(session, broker.cancel_redrive_task(&queue, id)).await
        }
    }
}

async fn show(session: &Session, request: Request<RedriveView>) -> anyhow::Result<()> {
    let Some(view) = session.call(request).await? else { return Ok(()) };
    table(std::slice::from_ref(&view));
    if let Some(reason) = view.reason {
        note!("{reason}");
    }
    Ok(())
}

fn table(views: &[RedriveView]) {
    Listing::of(views)
        .column("ID", |view| view.id)
        .column("FROM", |view| &view.from)
        .column("TO", |view| or_dash(view.to.as_ref()))
        .column("STATE", |view| match view.state {
            RedriveState::Running => "running",
            RedriveState::Done => "done",
            RedriveState::Cancelled => "cancelled",
            RedriveState::Failed => "failed",
        })
        .column("MOVED", |view| view.moved)
        .column("SKIPPED", |view| view.left)
        .column("REMAINING", |view| view.remaining)
        .print();
}
