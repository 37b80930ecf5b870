//! `quartet live`: publish-subscribe and request-reply on live subjects.

mod responder;
mod subscriber;

use anyhow::bail;
use client::broker::LivePayload;
use serde_json::Value;

use super::input::seconds;
use super::{Session, long_poll_timeout, or_dash, pair, payload};
use crate::http;
use crate::output::{self, Listing, Output, note, say};
use crate::url::Segment;

/// The headers in which a NATS service reports that a request has failed.
const SERVICE_ERROR: &str = "Nats-Service-Error";
const SERVICE_ERROR_CODE: &str = "Nats-Service-Error-Code";

#[derive(Debug, clap::Subcommand)]
pub(crate) enum LiveCommand {
    /// Publish a message to the current subscribers of a subject.
    #[command(visible_alias = "pub")]
    Publish {
        #[command(flatten)]
        message: MessageArgs,
        /// Subject to which subscribers send their replies.
        #[arg(long, value_name = "SUBJECT")]
        reply: Option<String>,
    },
    /// Print the messages of a pattern as they arrive.
    #[command(visible_alias = "sub")]
    Subscribe(subscriber::SubscribeArgs),
    /// Publish a request, and print the first reply.
    ///
    /// Fails if the subject has no subscriber, if no reply arrives in time, or if the reply has
    /// the header Nats-Service-Error.
    Request {
        #[command(flatten)]
        message: MessageArgs,
        /// Seconds to wait for the reply.
        #[arg(long, default_value = "5", value_name = "SECONDS", value_parser = seconds)]
        wait: f64,
    },
    /// Reply to the requests of a pattern, with a fixed body or with the output of a command.
    Reply(responder::ReplyArgs),
    /// List the subscriptions on all brokers.
    #[command(visible_alias = "list")]
    Ls {
        /// List only the patterns that start with this text.
        #[arg(long)]
        prefix: Option<String>,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct MessageArgs {
    /// Subject, such as orders.eu.paid.
    subject: Segment,
    /// Message body, or - to read it from stdin. Default: empty.
    data: Option<String>,
    /// Message header (repeatable).
    #[arg(long = "header", short = 'H', value_name = "NAME=VALUE", value_parser = pair)]
    headers: Vec<(String, String)>,
}

impl MessageArgs {
    fn payload(&self) -> anyhow::Result<LivePayload> {
        let mut message = LivePayload::new(payload(self.data.as_deref().unwrap_or_default())?);
        message.headers.clone_from(&self.headers);
        Ok(message)
    }
}

pub(crate) async fn run(session: &Session, command: LiveCommand) -> anyhow::Result<()> {
    match command {
        LiveCommand::Publish { message, reply } => publish(session, &message, reply).await,
        LiveCommand::Subscribe(args) => subscriber::run(session, &args).await,
        LiveCommand::Request { message, wait } => request(session, &message, wait).await,
        LiveCommand::Reply(args) => responder::run(session, args).await,
        LiveCommand::Ls { prefix } => list(session, prefix.as_deref()).await,
    }
}

async fn publish(
    session: &Session,
    message: &MessageArgs,
    reply: Option<String>,
) -> anyhow::Result<()> {
    let subject = &message.subject;
    let request = session.broker()?.live_publish(subject, message.payload()?);
    let Some(response) = session.call(request.reply_to(reply.as_deref())).await? else {
        return Ok(());
    };
    if response.matched {
        say!("published to {subject}");
    } else {
        note!("warning: {subject} has no subscribers, so the message was dropped");
    }
    Ok(())
}

async fn request(session: &Session, message: &MessageArgs, wait: f64) -> anyhow::Result<()> {
    let request = session.broker()?.live_request(&message.subject, message.payload()?, wait);
    let response = http::send(request.timeout(long_poll_timeout(wait))).await?;
    let reply = http::parse(&response)?;
    if session.render(&response)?.is_some() && !reply.data.is_empty() {
        output::bytes(&reply.data);
        // A binary reply stays exact, so that it can be redirected to a file.
        if as_text(&reply.data).is_some_and(|text| !text.ends_with('\n')) {
            output::bytes(b"\n");
        }
    }
    if let Some(error) = reply.header(SERVICE_ERROR) {
        let code = or_dash(reply.header(SERVICE_ERROR_CODE));
        bail!("the responder of {} reports error {code}: {error}", message.subject);
    }
    Ok(())
}

/// Returns a body as text, unless it is binary.
fn as_text(data: &[u8]) -> Option<&str> {
    let is_binary = |c: char| c.is_ascii_control() && !c.is_ascii_whitespace();
    str::from_utf8(data).ok().filter(|text| !text.contains(is_binary))
}

async fn list(session: &Session, prefix: Option<&str>) -> anyhow::Result<()> {
    let broker = session.broker()?;
    let mut subscriptions = Vec::new();
    let mut documents = Vec::new();
    let mut cursor = None;
    loop {
        let response = http::send(broker.live_subscriptions(prefix, cursor.as_deref())).await?;
        let page = http::parse(&response)?;
        subscriptions.extend(page.subscriptions);
        if let Value::Array(items) = http::json_value(&response)?["subscriptions"].take() {
            documents.extend(items);
        }
        cursor = page.cursor;
        if cursor.is_none() {
            break;
        }
    }
    if session.output == Output::Json {
        return session.output.json(&serde_json::json!({ "subscriptions": documents }));
    }
    Listing::of(&subscriptions)
        .column("PATTERN", |subscription| &subscription.pattern)
        .column("GROUP", |subscription| or_dash(subscription.group.as_ref()))
        .column("BROKER", |subscription| &subscription.broker)
        .column("SUBSCRIBERS", |subscription| or_dash(subscription.subscribers))
        .print();
    Ok(())
}
