//! Tables of topic and queue messages, with links to their traces.

use std::collections::BTreeMap;

use api::broker::{DeadLetter, Message, PeekedMessage};
use api::headers::{TRACEPARENT, TRACESTATE};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use maud::{Markup, html};

use super::{Dashboard, format, notation, paths};

/// The attribute that marks a key as base64, because a Kafka producer has sent one that is not text.
pub(super) const KEY_ENCODING: &str = "quartet.key-encoding";
/// The attribute with a Kafka producer's own timestamp, in Unix milliseconds.
const PRODUCER_TIMESTAMP: &str = "quartet.timestamp";
/// The attributes that have a column of their own or are part of one.
const HIDDEN_ATTRIBUTES: [&str; 4] = [TRACEPARENT, TRACESTATE, KEY_ENCODING, PRODUCER_TIMESTAMP];

/// Returns the key of a message as its producer has sent it.
pub(super) fn key_bytes(message: &Message) -> Option<Vec<u8>> {
    let key = message.key.as_ref()?;
    let is_base64 = message.attributes.get(KEY_ENCODING).is_some_and(|name| name == "base64");
    if is_base64 && let Ok(bytes) = BASE64.decode(key) {
        return Some(bytes);
    }
    Some(key.clone().into_bytes())
}

impl Dashboard {
    /// Messages of a topic, in the given order.
    pub(super) fn topic_messages(&self, topic: &str, messages: &[Message]) -> Markup {
        html! {
            table {
                thead { tr { th { "Partition:offset" } th { "Published" } th { "Key" } th { "Data" } th { "Attributes" } th { "Trace" } } }
                tbody {
                    @for message in messages {
                        @let position = format!("{}:{}", message.partition, message.offset);
                        tr data-testid="message" {
                            td { (position) }
                            @let producer_time = message.attributes.get(PRODUCER_TIMESTAMP).map(|ms| format!("Producer's timestamp: {ms}"));
                            td { time title=[producer_time] { (message.published_at) } }
                            td.label {
                                @if let Some(key) = key_bytes(message) {
                                    a href=(paths::messages_with_key(topic, &key)) title="Find the messages with this key" { (notation::name(&key)) }
                                } @else { "–" }
                            }
                            td { (format::payload(&position, message.data.as_deref(), message.data_base64.as_deref())) }
                            td { (attributes(&message.attributes)) }
                            td { (self.trace(&message.attributes)) }
                        }
                    }
                }
            }
        }
    }

    /// Messages of a queue, in the order in which they would be delivered.
    pub(super) fn queue_messages(&self, messages: &[PeekedMessage]) -> Markup {
        let are_dead = messages.iter().any(|message| message.dead_letter.is_some());
        html! {
            table {
                thead {
                    tr {
                        th { "ID" } th { "Sent" } th.number { "Priority" } th.number { "Deliveries" } th { "Data" } th { "Attributes" }
                        @if are_dead { th { "Dead-letter reason" } }
                        th { "Trace" }
                    }
                }
                tbody {
                    @for message in messages {
                        tr data-testid="message" {
                            td { (message.id) }
                            td { time { (message.published_at) } }
                            td.number { (message.priority) }
                            td.number { (message.deliveries) }
                            td { (format::payload(&message.id, message.data.as_deref(), message.data_base64.as_deref())) }
                            td { (attributes(&message.attributes)) }
                            @if are_dead { td { @if let Some(dead) = &message.dead_letter { (reason(dead)) } } }
                            td { (self.trace(&message.attributes)) }
                        }
                    }
                }
            }
        }
    }

    /// The link to the trace in which a message was published.
    fn trace(&self, attributes: &BTreeMap<String, String>) -> Markup {
        let trace = attributes.get(TRACEPARENT).and_then(|context| context.split('-').nth(1));
        match trace {
            Some(trace) if !self.jaeger.is_empty() => {
                html! { a href={ (self.jaeger) "/trace/" (trace) } { "View trace" } }
            }
            _ => html! { "–" },
        }
    }
}

fn reason(dead: &DeadLetter) -> Markup {
    let DeadLetter { source, reason, failure, deliveries, moved_at, .. } = dead;
    html! {
        (reason) " after " (deliveries) " deliveries from " code { (source) }
        @if let Some(failure) = failure { ": " (failure) }
        " · " time { (moved_at) }
    }
}

/// Renders the attributes, except for those that another column shows.
fn attributes(attributes: &BTreeMap<String, String>) -> Markup {
    let shown = attributes.iter().filter(|(name, _)| !HIDDEN_ATTRIBUTES.contains(&name.as_str()));
    html! { @for (name, value) in shown { span.attribute { (name) "=" (value) } " " } }
}
