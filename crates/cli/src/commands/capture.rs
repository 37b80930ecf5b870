//! `quartet capture`: manages the live subjects whose messages a topic or queue stores.

use clap::Subcommand;
use client::broker::{Capture, CaptureSpec, CaptureTarget};
use client::request::Request;

use super::Session;
use crate::output::Listing;
use crate::url::Segment;

#[derive(Debug, Subcommand)]
pub(crate) enum CaptureCommand {
    /// List the captures of all topics and queues.
    #[command(visible_alias = "list")]
    Ls {
        /// List only the captures of the topics and queues whose names start with this prefix.
        #[arg(long)]
        prefix: Option<String>,
    },
    /// Show the capture of a topic or queue.
    Show(TargetFlags),
    /// Create or replace the capture of a topic or queue.
    ///
    /// Example: quartet capture set --topic orders 'orders.>'
    Set {
        #[command(flatten)]
        target: TargetFlags,
        /// Patterns of live subjects, in which * is one token and a final > is one or more.
        #[arg(required = true, value_name = "PATTERN")]
        subjects: Vec<String>,
        /// Store requests without responding to them, so that a service can.
        #[arg(long)]
        no_acknowledge: bool,
    },
    /// Delete a capture. The topic or queue keeps its messages.
    #[command(visible_alias = "delete")]
    Rm(TargetFlags),
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub(crate) struct TargetFlags {
    /// Topic that stores the messages.
    #[arg(long)]
    topic: Option<Segment>,
    /// Queue that stores the messages.
    #[arg(long)]
    queue: Option<Segment>,
}

impl TargetFlags {
    fn target(&self) -> anyhow::Result<CaptureTarget<'_>> {
        match (&self.topic, &self.queue) {
            (Some(topic), _) => Ok(CaptureTarget::Topic(topic)),
            (_, Some(queue)) => Ok(CaptureTarget::Queue(queue)),
            (None, None) => anyhow::bail!("name the destination with --topic or --queue"),
        }
    }
}

pub(crate) async fn run(session: &Session, command: CaptureCommand) -> anyhow::Result<()> {
    let broker = session.broker()?;
    match command {
        CaptureCommand::Ls { prefix } => {
            if let Some(list) = session.call(broker.captures(prefix.as_deref())).await? {
                print(&list.captures);
            }
            Ok(())
        }
        CaptureCommand::Show(flags) => show(session, broker.capture(flags.target()?)).await,
        CaptureCommand::Set { target, subjects, no_acknowledge } => {
            let mut spec = CaptureSpec::new(subjects);
            spec.acknowledge = !no_acknowledge;
            show(session, broker.put_capture(target.target()?, &spec)).await
        }
        CaptureCommand::Rm(flags) => {
            session.execute(broker.delete_capture(flags.target()?), "deleted the capture").await
        }
    }
}

async fn show(session: &Session, request: Request<Capture>) -> anyhow::Result<()> {
    if let Some(capture) = session.call(request).await? {
        print(&[capture]);
    }
    Ok(())
}

fn print(captures: &[Capture]) {
    Listing::of(captures)
        .column("TYPE", |capture| capture.destination_type)
        .column("NAME", |capture| &capture.destination)
        .column("ACKNOWLEDGE", |capture| if capture.spec.acknowledge { "yes" } else { "no" })
        .column("SUBJECTS", |capture| capture.spec.subjects.join(" "))
        .print();
}
