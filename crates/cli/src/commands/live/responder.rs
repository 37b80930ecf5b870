//! `quartet live reply`.

use std::process::Stdio;

use anyhow::Context as _;
use client::broker::{LiveMessage, LivePayload};
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use super::subscriber::Subscriber;
use super::{SERVICE_ERROR, SERVICE_ERROR_CODE};
use crate::commands::{IncompleteArgs, Session, pair, payload};
use crate::http;
use crate::output::{count, note};
use crate::url::Segment;

#[derive(Debug, clap::Args)]
pub(crate) struct ReplyArgs {
    /// Subject or pattern. `*` matches one token, and a final `>` one or more.
    pattern: Segment,
    /// Body of every reply, or - to read it from stdin.
    #[arg(required_unless_present = "command", conflicts_with = "command")]
    data: Option<String>,
    /// Header of every reply (repeatable).
    #[arg(long = "header", short = 'H', value_name = "NAME=VALUE", value_parser = pair)]
    headers: Vec<(String, String)>,
    /// Queue group. Each request goes to one member of a group.
    #[arg(long, default_value = "q", value_name = "NAME")]
    group: String,
    /// Exit after this many requests.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    max: Option<u32>,
    #[command(flatten)]
    incomplete: IncompleteArgs,
    /// Command to run for each request. It gets the body on stdin and the subject in LIVE_SUBJECT,
    /// and its output is the reply. If it fails, the reply has the header Nats-Service-Error.
    #[arg(last = true)]
    command: Vec<String>,
}

pub(super) async fn run(session: &Session, args: ReplyArgs) -> anyhow::Result<()> {
    let fixed_reply = LivePayload::new(payload(args.data.as_deref().unwrap_or_default())?);
    let broker = session.broker()?;
    let mut subscriber =
        Subscriber::open(session, &args.pattern, Some(&args.group), args.max).await?;
    let mut unanswered = 0;
    while let Some(request) = subscriber.print_next().await? {
        if request.reply.is_none() {
            note!("warning: the message on {} has no reply subject", request.subject);
            continue;
        }
        let mut reply = match args.command.split_first() {
            Some((program, arguments)) => execute(program, arguments, &request).await?,
            None => fixed_reply.clone(),
        };
        reply.headers.extend(args.headers.iter().cloned());
        // One requester must not be able to stop the responder for all others.
        if let Err(error) = http::send(broker.live_reply(&request, reply)).await {
            note!("warning: cannot reply to the request on {}: {error}", request.subject);
            unanswered += 1;
        }
    }
    if unanswered > 0 {
        args.incomplete.accept(format!("cannot reply to {}", count(unanswered, "request")))?;
    }
    subscriber.finish(args.incomplete)
}

/// Runs the command for one request, and returns the reply.
async fn execute(
    program: &str,
    arguments: &[String],
    request: &LiveMessage,
) -> anyhow::Result<LivePayload> {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
    // An environment variable cannot contain NUL.
    command.env("LIVE_SUBJECT", request.subject.replace('\0', "\u{fffd}"));
    let mut child = command.spawn().with_context(|| format!("cannot run `{program}`"))?;
    let mut stdin = child.stdin.take().expect("stdin is piped");
    let write_body = async move {
        // The command need not read its input.
        let _ = stdin.write_all(&request.data).await;
    };
    let ((), output) = tokio::join!(write_body, child.wait_with_output());
    let output = output.with_context(|| format!("cannot read the output of `{program}`"))?;
    let reply = LivePayload::new(output.stdout);
    if output.status.success() {
        return Ok(reply);
    }
    let error = format!("the command failed with {}", output.status);
    Ok(reply.header(SERVICE_ERROR, error).header(SERVICE_ERROR_CODE, "500"))
}
