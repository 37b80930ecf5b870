//! `quartet queue request` and `reply`: request-reply over a queue.

use anyhow::{Context, bail};
use api::broker::{AckOutcome, ReplyRequest, Requested};
use serde_json::value::{RawValue, to_raw_value};

use crate::commands::input::{message, seconds};
use crate::commands::{IncompleteArgs, Session, deliveries, long_poll_timeout, payload};
use crate::output::{note, say};
use crate::url::Segment;

#[derive(Debug, clap::Args)]
pub(crate) struct RequestArgs {
    /// Queue name.
    queue: Segment,
    /// Request body, or - to read it from stdin.
    data: String,
    /// Seconds to wait for the reply. With 0, the command only sends the request.
    #[arg(long, default_value = "30", value_name = "SECONDS", value_parser = seconds)]
    wait: f64,
    /// Idempotency key: a retry with the same key is not sent again and returns the same reply.
    #[arg(long, value_name = "KEY")]
    idempotency_key: Option<String>,
    #[command(flatten)]
    incomplete: IncompleteArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ReplyArgs {
    /// Name of the queue that the request was received from.
    queue: Segment,
    /// Ack ID of the request's delivery.
    ack_id: String,
    /// Reply body (JSON or text), or - to read it from stdin.
    data: String,
}

pub(super) async fn request(session: &Session, args: RequestArgs) -> anyhow::Result<()> {
    let request = session
        .broker()?
        .request(&args.queue, message(&args.data)?, args.wait)
        .idempotency_key(args.idempotency_key.as_deref())
        .timeout(long_poll_timeout(args.wait));
    let requested = session.show(request, print_reply).await?;
    if requested.reply.is_some() {
        return Ok(());
    }
    let pending = format!("no reply yet; the correlation ID is {}", requested.correlation_id);
    if args.wait > 0.0 {
        return args.incomplete.accept(pending);
    }
    note!("{pending}");
    Ok(())
}

fn print_reply(requested: &Requested) {
    if let Some(reply) = &requested.reply {
        say!("{}", deliveries::data(reply.data.as_deref(), reply.data_base64.as_deref()));
    }
}

pub(super) async fn reply(session: &Session, args: ReplyArgs) -> anyhow::Result<()> {
    let body = payload(&args.data)?;
    let text = String::from_utf8(body).context("the reply must be JSON or UTF-8 text")?;
    let json = RawValue::from_string(text.trim_start_matches('\u{feff}').to_owned());
    let data = json.or_else(|_| to_raw_value(&text))?;
    let reply = ReplyRequest { ack_id: args.ack_id, data: Some(data), ..ReplyRequest::default() };
    let request = session.broker()?.reply(&args.queue, &reply);
    let replied = session.show(request, |_| ()).await?;
    if replied.result != AckOutcome::Ok {
        bail!("the reply was not accepted: the delivery has expired or the ack ID is unknown");
    }
    Ok(())
}
