//! A subscription to live subjects as a stream of server-sent events.

use std::sync::Arc;

use api::problem::Code;
use axum::extract::State;
use axum::response::Response;
use broker_core::Broker;
use broker_core::live::{OwnedMessage, QueueSubscription, SlowSubscriber};
use chassis::Caller;
use chassis::connections::{HttpConsumer, Resource};
use chassis::extract::{Path, Query};
use chassis::payload::is_large;
use chassis::problem::Problem;
use chassis::sse::{self, Event};
use futures_util::stream;
use messaging::live::is_inbox;
use serde::Deserialize;
use tokio_util::sync::CancellationToken;

use super::message::LiveMessage;
use crate::handlers::settings;

#[derive(Debug, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct SubscribeQuery {
    /// Queue group. Each message goes to one member of a group, on any broker.
    #[param(nullable = false)]
    group: Option<String>,
    /// Ends the stream after this number of messages. Default: unlimited.
    #[param(nullable = false, minimum = 1)]
    limit: Option<u32>,
}

/// Subscribe to live subjects
///
/// Sends the messages that are published while the stream is open as server-sent events. The
/// response starts when the brokers know the subscription. The data of each `message` event is a
/// `LiveMessage`. Events have no id, so a stream cannot be resumed.
///
/// If the broker ends the subscription, the last event is `end`, with the `reason`
/// `slow-subscriber` or `draining`.
#[utoipa::path(get, path = "/v1/live/subscribe/{pattern}", tag = "live",
    operation_id = "subscribe_to_live_subjects",
    params(
        ("pattern" = String, Path, description = "Pattern of dot-separated tokens. `*` matches one \
            token, and a final `>` one or more.", example = "prices.*"),
        SubscribeQuery),
    responses(
        (status = 200, content_type = "text/event-stream", body = String,
            description = "A stream of messages.")))]
pub(super) async fn subscribe(
    State(broker): State<Arc<Broker>>,
    Path(pattern): Path<String>,
    Query(query): Query<SubscribeQuery>,
    caller: Caller,
    consumer: HttpConsumer,
) -> Result<Response, Problem> {
    settings::count("limit", query.limit, 1, u32::MAX)?;
    if broker.node.draining.is_cancelled() {
        let detail = "the broker is shutting down; subscribe on another broker";
        return Err(Problem::new(Code::Unavailable, detail));
    }
    let group = query.group.as_deref().map(str::as_bytes);
    let subscription = broker.live.client(caller).subscribe_queue(pattern.as_bytes(), group)?;
    if let Some(limit) = query.limit {
        subscription.limit(limit.into());
    }
    if let Some(barrier) = broker.live_links.barrier() {
        barrier.await;
    }
    let events = EventSource { broker, subscription, remaining: query.limit, is_withdrawn: false };
    let events = stream::unfold(events, async |mut events| Some((events.next().await?, events)));
    // The source ends itself on a drain, after the messages that it has already taken.
    let response = sse::response(events, &CancellationToken::new());
    // The name of an inbox is a secret.
    let listed = if is_inbox(pattern.as_bytes()) { "_INBOX.>" } else { &pattern };
    Ok(consumer.stream("sse", Resource::new("live-subject", listed.as_bytes())).attach_to(response))
}

/// The events of one subscription.
struct EventSource {
    broker: Arc<Broker>,
    subscription: QueueSubscription,
    /// The number of events that may still follow. `None` is unlimited.
    remaining: Option<u32>,
    /// True once the drain has stopped new messages.
    is_withdrawn: bool,
}

impl EventSource {
    async fn next(&mut self) -> Option<Event> {
        if let Some(remaining) = &mut self.remaining {
            *remaining = remaining.checked_sub(1)?;
        }
        let message = loop {
            if self.is_withdrawn {
                let Some(message) = self.subscription.try_recv() else {
                    return Some(self.end("draining"));
                };
                break message;
            }
            tokio::select! {
                biased;
                () = self.broker.node.draining.cancelled() => self.withdraw().await,
                received = self.subscription.recv() => match received {
                    Ok(message) => break message,
                    Err(SlowSubscriber) => return Some(self.end("slow-subscriber")),
                },
            }
        };
        Some(encode(message))
    }

    /// Stops new messages, and waits for those that other brokers have already sent.
    async fn withdraw(&mut self) {
        self.subscription.withdraw();
        self.is_withdrawn = true;
        if let Some(barrier) = self.broker.live_links.barrier() {
            barrier.await;
        }
    }

    /// Returns the last event.
    fn end(&mut self, reason: &str) -> Event {
        self.remaining = Some(0);
        Event::new(serde_json::json!({ "reason": reason }).to_string()).named("end")
    }
}

fn encode(message: OwnedMessage) -> Event {
    let build = |message: OwnedMessage| {
        Event::json(&LiveMessage::from(message)).expect("a message is valid JSON")
    };
    let parts = message.borrow();
    if !is_large(parts.size()) {
        return build(message);
    }
    let variant: [&[u8]; 4] = [b"live", parts.subject, parts.reply, parts.headers];
    Event::shared(&message.payload, &variant, &|| build(message.clone()))
}
