//! `quartet sub`: subscriptions of a topic.

mod create;

use api::broker::latest::{SubscriptionList, SubscriptionView};
use api::broker::{DeliveryPause, PushFailing, PushPaused, PushTested, RotateSecretRequest};
use clap::Subcommand;
use client::broker::Source;
use client::request::{Request, Response};

use self::create::CreateArgs;
use super::deliveries::{self, ExtendArgs, NackArgs, ReceiveArgs};
use super::input::seconds;
use super::{Session, or_dash};
use crate::http;
use crate::output::{Listing, say};
use crate::url::Segment;

#[derive(Debug, Subcommand)]
pub(crate) enum SubCommand {
    /// List the subscriptions of a topic.
    Ls {
        /// Topic name.
        topic: Segment,
    },
    /// Create a subscription or change its settings.
    ///
    /// Only the settings that you pass are changed, unless --spec replaces all of them.
    Create(Box<CreateArgs>),
    /// Resume a paused webhook.
    Resume(SubscriptionName),
    /// Send a test message to the webhook.
    Test(SubscriptionName),
    /// Replace the webhook signing secret and print the new one.
    ///
    /// During a grace period, requests are signed with both the old and the new secret.
    RotateSecret(RotateArgs),
    /// Show a subscription's lag and counters; with --output json, also its settings.
    Show(SubscriptionName),
    /// Pull messages. They are redelivered unless they are acknowledged in time.
    Pull {
        #[command(flatten)]
        sub: SubscriptionName,
        #[command(flatten)]
        receive: ReceiveArgs,
    },
    /// Acknowledge messages.
    Ack {
        #[command(flatten)]
        sub: SubscriptionName,
        /// Ack IDs of the deliveries.
        #[arg(required = true)]
        ack_ids: Vec<String>,
    },
    /// Release messages for redelivery.
    Nack {
        #[command(flatten)]
        sub: SubscriptionName,
        #[command(flatten)]
        nack: NackArgs,
    },
    /// Extend the ack deadline of in-flight messages.
    Extend {
        #[command(flatten)]
        sub: SubscriptionName,
        #[command(flatten)]
        extend: ExtendArgs,
    },
    /// Move a subscription to another position, to replay or skip messages.
    Seek {
        #[command(flatten)]
        sub: SubscriptionName,
        /// New position: earliest, latest, an offset or an RFC 3339 time.
        to: String,
    },
    /// Delete a subscription.
    Rm(SubscriptionName),
}

#[derive(Debug, clap::Args)]
#[group(skip)]
pub(crate) struct SubscriptionName {
    /// Topic name.
    topic: Segment,
    /// Subscription name.
    name: Segment,
}

impl SubscriptionName {
    fn source(&self) -> Source<'_> {
        Source::Subscription { topic: &self.topic, name: &self.name }
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct RotateArgs {
    #[command(flatten)]
    sub: SubscriptionName,
    /// New secret: whsec_ followed by base64. Default: a random one.
    #[arg(long)]
    secret: Option<String>,
    /// Grace period of the old secret, in seconds. Default: 1 day.
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    keep_seconds: Option<f64>,
}

pub(crate) async fn run(session: &Session, command: SubCommand) -> anyhow::Result<()> {
    let broker = session.broker()?;
    match command {
        SubCommand::Ls { topic } => list(session, broker.subscriptions(&topic)).await,
        SubCommand::Create(args) => print(session, &args.apply(&broker).await?),
        SubCommand::Resume(sub) => {
            show(session, broker.resume_webhook(&sub.topic, &sub.name)).await
        }
        SubCommand::Test(sub) => test(session, broker.test_webhook(&sub.topic, &sub.name)).await,
        SubCommand::RotateSecret(args) => rotate(session, args).await,
        SubCommand::Show(sub) => {
            show(session, broker.subscription(&sub.topic, &sub.name).get()).await
        }
        SubCommand::Pull { sub, receive } => {
            deliveries::receive(session, sub.source(), &receive).await
        }
        SubCommand::Ack { sub, ack_ids } => deliveries::ack(session, sub.source(), ack_ids).await,
        SubCommand::Nack { sub, nack } => deliveries::nack(session, sub.source(), nack).await,
        SubCommand::Extend { sub, extend } => {
            deliveries::extend(session, sub.source(), extend).await
        }
        SubCommand::Seek { sub, to } => {
            if let Some(response) = session.call(broker.seek(&sub.topic, &sub.name, &to)).await? {
                say!("next offset of each partition: {:?}", response.positions);
            }
            Ok(())
        }
        SubCommand::Rm(SubscriptionName { topic, name }) => {
            let done = format!("deleted subscription {name} of topic {topic}");
            session.execute(broker.subscription(&topic, &name).delete(), &done).await
        }
    }
}

async fn rotate(session: &Session, args: RotateArgs) -> anyhow::Result<()> {
    let RotateArgs { sub: SubscriptionName { topic, name }, secret, keep_seconds } = args;
    let request = RotateSecretRequest { secret, keep_seconds };
    let rotated = session.call(session.broker()?.rotate_secret(&topic, &name, &request)).await?;
    if let Some(rotated) = rotated {
        say!("{}", rotated.secret);
    }
    Ok(())
}

async fn test(session: &Session, request: Request<PushTested>) -> anyhow::Result<()> {
    let print = |PushTested { delivered, status, detail }: &PushTested| {
        let status = status.map_or_else(|| "no response".to_owned(), |status| status.to_string());
        say!("delivered: {delivered} ({status}) {detail}");
    };
    let tested = session.show(request, print).await?;
    anyhow::ensure!(tested.delivered, "the webhook did not accept the test request");
    Ok(())
}

async fn list(session: &Session, request: Request<SubscriptionList>) -> anyhow::Result<()> {
    let Some(list) = session.call(request).await? else { return Ok(()) };
    table(&list.subscriptions);
    list.subscriptions.iter().for_each(print_pauses);
    Ok(())
}

async fn show(session: &Session, request: Request<SubscriptionView>) -> anyhow::Result<()> {
    print(session, &http::send(request).await?)
}

fn print(session: &Session, response: &Response<SubscriptionView>) -> anyhow::Result<()> {
    let Some(view) = session.render(response)? else { return Ok(()) };
    table(std::slice::from_ref(&view));
    if let Some(secret) = view.config.push.as_ref().and_then(|push| push.secret.as_ref()) {
        say!("webhook signing secret (shown only once): {secret}");
    }
    if let Some(exchange) = http::json_value(response)?["forward"]["exchange"].as_str() {
        say!("forwards to exchange {exchange}");
    }
    print_pauses(&view);
    if let Some(PushPaused { reason, since }) = view.push_paused {
        say!("the webhook has been paused since {since}: {reason}");
    }
    if let Some(PushFailing { reason, since, next_try }) = view.push_failing {
        let next_try =
            next_try.map_or_else(String::new, |next| format!("; next attempt at {next}"));
        say!("the webhook has been failing since {since}: {reason}{next_try}");
    }
    Ok(())
}

/// Prints each reason for which the subscription is not delivering.
fn print_pauses(view: &SubscriptionView) {
    for DeliveryPause { cause, reason, until, resumes_when, .. } in &view.paused {
        let until = until.as_ref().unwrap_or(resumes_when);
        say!("{} is paused until {until} ({cause}): {reason}", view.name);
    }
}

fn table(views: &[SubscriptionView]) {
    Listing::of(views)
        .column("TOPIC", |view| &view.topic)
        .column("SUBSCRIPTION", |view| &view.name)
        .column("LAG", |view| view.stats.lag)
        .column("IN FLIGHT", |view| view.stats.in_flight)
        .column("OLDEST UNACKED", |view| {
            or_dash(view.stats.oldest_unacked_seconds.map(|age| format!("{age:.1} s")))
        })
        .column("REDELIVERED", |view| view.stats.redelivered)
        .column("ACKED", |view| view.stats.acked)
        .column("DEAD LETTERED", |view| view.stats.dead_lettered)
        .column("DROPPED", |view| view.stats.lost())
        .print();
}
