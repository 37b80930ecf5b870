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
use crate::output::{Table, say};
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
    Resume {
        /// Topic name.
        topic: Segment,
        /// Subscription name.
        name: Segment,
    },
    /// Send a test message to the webhook.
    Test {
        /// Topic name.
        topic: Segment,
        /// Subscription name.
        name: Segment,
    },
    /// Replace the webhook signing secret and print the new one.
    ///
    /// During a grace period, requests are signed with both the old and the new secret.
    RotateSecret(RotateArgs),
    /// Show a subscription's lag and counters; with --output json, also its settings.
    Show {
        /// Topic name.
        topic: Segment,
        /// Subscription name.
        name: Segment,
    },
    /// Pull messages. They are redelivered unless they are acknowledged in time.
    Pull {
        /// Topic name.
        topic: Segment,
        /// Subscription name.
        name: Segment,
        #[command(flatten)]
        receive: ReceiveArgs,
    },
    /// Acknowledge messages.
    Ack {
        /// Topic name.
        topic: Segment,
        /// Subscription name.
        name: Segment,
        /// Ack IDs of the deliveries.
        #[arg(required = true)]
        ack_ids: Vec<String>,
    },
    /// Release messages for redelivery.
    Nack {
        /// Topic name.
        topic: Segment,
        /// Subscription name.
        name: Segment,
        #[command(flatten)]
        nack: NackArgs,
    },
    /// Extend the ack deadline of in-flight messages.
    Extend {
        /// Topic name.
        topic: Segment,
        /// Subscription name.
        name: Segment,
        #[command(flatten)]
        extend: ExtendArgs,
    },
    /// Move a subscription to another position, to replay or skip messages.
    Seek {
        /// Topic name.
        topic: Segment,
        /// Subscription name.
        name: Segment,
        /// New position: earliest, latest, an offset or an RFC 3339 time.
        to: String,
    },
    /// Delete a subscription.
    Rm {
        /// Topic name.
        topic: Segment,
        /// Subscription name.
        name: Segment,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct RotateArgs {
    /// Topic name.
    topic: Segment,
    /// Subscription name.
    name: Segment,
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
        SubCommand::Resume { topic, name } => {
            show(session, broker.resume_webhook(&topic, &name)).await
        }
        SubCommand::Test { topic, name } => test(session, broker.test_webhook(&topic, &name)).await,
        SubCommand::RotateSecret(args) => rotate(session, args).await,
        SubCommand::Show { topic, name } => {
            show(session, broker.subscription(&topic, &name).get()).await
        }
        SubCommand::Pull { topic, name, receive } => {
            deliveries::receive(session, source(&topic, &name), &receive).await
        }
        SubCommand::Ack { topic, name, ack_ids } => {
            deliveries::ack(session, source(&topic, &name), ack_ids).await
        }
        SubCommand::Nack { topic, name, nack } => {
            deliveries::nack(session, source(&topic, &name), nack).await
        }
        SubCommand::Extend { topic, name, extend } => {
            deliveries::extend(session, source(&topic, &name), extend).await
        }
        SubCommand::Seek { topic, name, to } => {
            if let Some(response) = session.call(broker.seek(&topic, &name, &to)).await? {
                say!("next offset of each partition: {:?}", response.positions);
            }
            Ok(())
        }
        SubCommand::Rm { topic, name } => {
            let done = format!("deleted subscription {name} of topic {topic}");
            session.execute(broker.subscription(&topic, &name).delete(), &done).await
        }
    }
}

const fn source<'a>(topic: &'a str, name: &'a str) -> Source<'a> {
    Source::Subscription { topic, name }
}

async fn rotate(session: &Session, args: RotateArgs) -> anyhow::Result<()> {
    let RotateArgs { topic, name, secret, keep_seconds } = args;
    let request = RotateSecretRequest { secret, keep_seconds };
    let rotated = session.call(session.broker()?.rotate_secret(&topic, &name, &request)).await?;
    rotated.inspect(|rotated| say!("{}", rotated.secret));
    Ok(())
}

async fn test(session: &Session, request: Request<PushTested>) -> anyhow::Result<()> {
    let Some(tested) = session.call(request).await? else { return Ok(()) };
    let PushTested { delivered, status, detail } = tested;
    let status = status.map_or_else(|| "no response".to_owned(), |status| status.to_string());
    say!("delivered: {delivered} ({status}) {detail}");
    Ok(())
}

async fn list(session: &Session, request: Request<SubscriptionList>) -> anyhow::Result<()> {
    let Some(list) = session.call(request).await? else { return Ok(()) };
    let pauses: Vec<_> = list.subscriptions.iter().flat_map(pause_lines).collect();
    table(list.subscriptions);
    for line in pauses {
        say!("{line}");
    }
    Ok(())
}

async fn show(session: &Session, request: Request<SubscriptionView>) -> anyhow::Result<()> {
    print(session, &http::send(request).await?)
}

fn print(session: &Session, response: &Response<SubscriptionView>) -> anyhow::Result<()> {
    let Some(mut view) = session.render(response)? else { return Ok(()) };
    let (paused, failing) = (view.push_paused.take(), view.push_failing.take());
    let generated_secret = view.config.push.as_mut().and_then(|push| push.secret.take());
    let pauses = pause_lines(&view);
    table(vec![view]);
    if let Some(secret) = generated_secret {
        say!("webhook signing secret (shown only once): {secret}");
    }
    for line in pauses {
        say!("{line}");
    }
    if let Some(PushPaused { reason, since }) = paused {
        say!("the webhook has been paused since {since}: {reason}");
    }
    if let Some(PushFailing { reason, since, next_try }) = failing {
        let next_try =
            next_try.map_or_else(String::new, |next| format!("; next attempt at {next}"));
        say!("the webhook has been failing since {since}: {reason}{next_try}");
    }
    Ok(())
}

/// One line for each reason for which the subscription is not delivering.
fn pause_lines(view: &SubscriptionView) -> Vec<String> {
    let line = |pause: &DeliveryPause| {
        let DeliveryPause { cause, reason, until, resumes_when, .. } = pause;
        let until = until.as_ref().unwrap_or(resumes_when);
        format!("{} is paused until {until} ({cause}): {reason}", view.name)
    };
    view.paused.iter().map(line).collect()
}

fn table(views: Vec<SubscriptionView>) {
    let mut table = Table::new([
        "TOPIC",
        "SUBSCRIPTION",
        "LAG",
        "IN FLIGHT",
        "OLDEST UNACKED",
        "REDELIVERED",
        "ACKED",
        "DEAD LETTERED",
        "DROPPED",
    ]);
    for view in views {
        table.row([
            view.topic,
            view.name,
            view.stats.lag.to_string(),
            view.stats.in_flight.to_string(),
            or_dash(view.stats.oldest_unacked_seconds.map(|age| format!("{age:.1} s"))),
            view.stats.redelivered.to_string(),
            view.stats.acked.to_string(),
            view.stats.dead_lettered.to_string(),
            view.stats.lost().to_string(),
        ]);
    }
    table.print();
}
