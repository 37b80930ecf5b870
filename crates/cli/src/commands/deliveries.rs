//! Receives and settles (ack, nack, extend) messages, for both queues and subscriptions.

use anyhow::{Context as _, ensure};
use api::broker::{AckOutcome, Delivery, ExtendRequest, NackRequest, Settled};
use client::broker::Source;
use client::request::Request;
use serde_json::value::RawValue;

use super::input::seconds;
use super::{Session, long_poll_timeout};
use crate::http;
use crate::output::{Listing, count};
use crate::stdout;

/// Flags of `sub pull` and `queue receive`.
#[derive(Debug, clap::Args)]
pub(crate) struct ReceiveArgs {
    /// Maximum number of messages.
    #[arg(long, default_value = "10", value_name = "N")]
    max: u32,
    /// Seconds to wait for the first message.
    #[arg(long, default_value = "0", value_name = "SECONDS", value_parser = seconds)]
    wait: f64,
    /// Acknowledge the messages after printing them.
    #[arg(long)]
    ack: bool,
}

/// Arguments of `sub nack` and `queue nack`.
#[derive(Debug, clap::Args)]
pub(crate) struct NackArgs {
    /// Ack IDs of the deliveries.
    #[arg(required = true)]
    ack_ids: Vec<String>,
    /// Delay before redelivery, in milliseconds. Default: the configured retry backoff.
    #[arg(long, value_name = "MS")]
    delay_ms: Option<u64>,
    /// Failure reason. The last one is recorded in the dead letter.
    #[arg(long, conflicts_with = "untried")]
    reason: Option<String>,
    /// Do not count this delivery toward the delivery limit.
    #[arg(long)]
    untried: bool,
}

/// Arguments of `sub extend` and `queue extend`.
#[derive(Debug, clap::Args)]
pub(crate) struct ExtendArgs {
    /// Ack IDs of the deliveries.
    #[arg(required = true)]
    ack_ids: Vec<String>,
    /// New deadline in seconds from now. Default: the configured ack deadline.
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    ack_deadline_seconds: Option<f64>,
}

/// Receives and prints messages, and with `--ack` acknowledges them.
pub(crate) async fn receive(
    session: &Session,
    source: Source<'_>,
    args: &ReceiveArgs,
) -> anyhow::Result<()> {
    let body = api::broker::PullRequest {
        max: Some(args.max),
        wait_seconds: Some(args.wait),
        ..api::broker::PullRequest::default()
    };
    let broker = session.broker()?;
    let response =
        http::send(broker.pull(source, &body).timeout(long_poll_timeout(args.wait))).await?;
    let received = http::parse(&response)?;
    if session.output == crate::output::Output::Json {
        session.output.json(&http::json_value(&response)?)?;
    } else {
        show(&received.messages);
    }
    if args.ack && !received.messages.is_empty() {
        stdout::ensure_written().context("the messages were not acknowledged")?;
        let ack_ids = received.messages.into_iter().map(|message| message.ack_id).collect();
        let settled = http::fetch(broker.ack(source, ack_ids)).await?;
        report(&settled, "acknowledged");
        ensure_accepted(&settled)?;
    }
    Ok(())
}

fn show(messages: &[Delivery]) {
    if messages.is_empty() {
        crate::output::note!("no messages available");
        return;
    }
    Listing::of(messages)
        .column("ID", |message| &message.id)
        .column("DELIVERY", |message| message.delivery)
        .column("DATA", |message| data(message.data.as_deref(), message.data_base64.as_deref()))
        .column("ACK ID", |message| &message.ack_id)
        .print();
}

/// Formats a message body for display.
pub(crate) fn data(json: Option<&RawValue>, base64: Option<&str>) -> String {
    json.map(RawValue::get).or(base64).unwrap_or_default().to_owned()
}

/// Formats a delivery as one line of JSON. A payload is embedded as it was sent, so it can have
/// line breaks, but only between its tokens.
pub(crate) fn json_line(delivery: &Delivery) -> anyhow::Result<String> {
    Ok(serde_json::to_string(delivery)?.replace(['\r', '\n'], " "))
}

pub(crate) async fn ack(
    session: &Session,
    source: Source<'_>,
    ack_ids: Vec<String>,
) -> anyhow::Result<()> {
    settle(session, session.broker()?.ack(source, ack_ids), "acknowledged").await
}

pub(crate) async fn nack(
    session: &Session,
    source: Source<'_>,
    nack: NackArgs,
) -> anyhow::Result<()> {
    let NackArgs { ack_ids, delay_ms, reason, untried } = nack;
    let failed = untried.then_some(false);
    let request =
        session.broker()?.nack(source, &NackRequest { ack_ids, delay_ms, failed, reason });
    settle(session, request, "released").await
}

pub(crate) async fn reject(
    session: &Session,
    queue: &str,
    ack_ids: Vec<String>,
) -> anyhow::Result<()> {
    settle(session, session.broker()?.reject(queue, ack_ids), "rejected").await
}

pub(crate) async fn extend(
    session: &Session,
    source: Source<'_>,
    args: ExtendArgs,
) -> anyhow::Result<()> {
    let ExtendArgs { ack_ids, ack_deadline_seconds } = args;
    let body = ExtendRequest { ack_ids, ack_deadline_seconds };
    settle(session, session.broker()?.extend(source, &body), "extended").await
}

async fn settle(session: &Session, request: Request<Settled>, verb: &str) -> anyhow::Result<()> {
    ensure_accepted(&session.show(request, |settled| report(settled, verb)).await?)
}

fn ensure_accepted(settled: &Settled) -> anyhow::Result<()> {
    ensure!(
        settled.results.iter().all(|result| result.result == AckOutcome::Ok),
        "some ack IDs were not accepted; messages with an expired delivery are redelivered"
    );
    Ok(())
}

fn report(settled: &Settled, verb: &str) {
    report_failures(settled);
    crate::output::note!("{verb} {}", count(settled.ok, "message"));
}

/// Prints each ack ID that the broker did not accept.
pub(crate) fn report_failures(settled: &Settled) {
    for result in settled.results.iter().filter(|result| result.result != AckOutcome::Ok) {
        let reason = if result.result == AckOutcome::Late {
            "the delivery has expired"
        } else {
            "unknown or already settled"
        };
        crate::output::note!("{}: {reason}", result.ack_id);
    }
}
