//! `quartet live subscribe`, and the subscription that it shares with `quartet live reply`.

use anyhow::Context as _;
use api::problem::Code;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use client::broker::{LiveMessage, LiveStream};

use super::as_text;
use crate::commands::{IncompleteArgs, Session};
use crate::http::HttpError;
use crate::output::{self, Output, note, say};
use crate::url::Segment;

#[derive(Debug, clap::Args)]
pub(crate) struct SubscribeArgs {
    /// Subject or pattern. `*` matches one token, and a final `>` one or more.
    pattern: Segment,
    /// Queue group. Each message goes to one member of a group.
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    /// Exit after this many messages.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    max: Option<u32>,
    #[command(flatten)]
    incomplete: IncompleteArgs,
}

pub(super) async fn run(session: &Session, args: &SubscribeArgs) -> anyhow::Result<()> {
    let group = args.group.as_deref();
    let mut subscriber = Subscriber::open(session, &args.pattern, group, args.max).await?;
    while subscriber.print_next().await?.is_some() {}
    subscriber.finish(args.incomplete)
}

/// A subscription that prints each message that it receives.
pub(super) struct Subscriber {
    stream: LiveStream,
    output: Output,
    /// The number of messages that are still wanted. `None` is unlimited.
    remaining: Option<u32>,
    has_missed_messages: bool,
}

impl Subscriber {
    /// Subscribes, and reports on stderr that the subscription is in effect.
    pub(super) async fn open(
        session: &Session,
        pattern: &str,
        group: Option<&str>,
        max: Option<u32>,
    ) -> anyhow::Result<Self> {
        let events = session.broker()?.live_subscribe(pattern, group, max).open().await;
        let stream = LiveStream::new(events.map_err(HttpError::from)?);
        note!("subscribed to {pattern}");
        Ok(Self { stream, output: session.output, remaining: max, has_missed_messages: false })
    }

    /// Waits for the next message and prints it. Returns `None` after the last wanted message.
    pub(super) async fn print_next(&mut self) -> anyhow::Result<Option<LiveMessage>> {
        if self.remaining == Some(0) {
            return Ok(None);
        }
        let (message, json) = loop {
            match self.stream.next_with_json().await {
                Err(error) if error.known_code() == Some(Code::LimitReached) => {
                    note!("warning: {}", error.detail);
                    self.has_missed_messages = true;
                }
                result => break result.context("the subscription failed")?,
            }
        };
        self.remaining = self.remaining.map(|remaining| remaining - 1);
        match self.output {
            Output::Json => say!("{json}"),
            Output::Table => output::event(&line(&message)),
        }
        Ok(Some(message))
    }

    /// Fails if the broker has dropped messages of this subscription.
    pub(super) fn finish(self, incomplete: IncompleteArgs) -> anyhow::Result<()> {
        if self.has_missed_messages {
            incomplete.accept("the subscription has missed messages")?;
        }
        Ok(())
    }
}

fn line(message: &LiveMessage) -> String {
    match as_text(&message.data) {
        Some(text) => format!("{}  {text}", message.subject),
        None => format!("{}  base64:{}", message.subject, BASE64.encode(&message.data)),
    }
}
