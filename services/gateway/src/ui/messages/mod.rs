//! Tables of topic and queue messages, with links to their traces.

mod amqp;
mod attributes;
mod dead_letter;

use std::collections::BTreeMap;

use api::broker::{DeadLetter, Message, PeekedMessage};
use api::headers::TRACEPARENT;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use maud::{Html, html};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use self::attributes::DecodedAttributes;
use super::{Dashboard, format, notation, page, paths};

/// The attribute that marks a key as base64, because a Kafka producer has sent one that is not text.
pub(super) const KEY_ENCODING: &str = "quartet.key-encoding";
/// The attribute with a Kafka producer's own timestamp, in Unix milliseconds.
const PRODUCER_TIMESTAMP: &str = "quartet.timestamp";
/// The attribute that is `true` if the value of a Kafka record is null.
const NULL_VALUE: &str = "quartet.null";

/// Returns the key of a message as its producer has sent it.
pub(super) fn key_bytes(message: &Message) -> Option<Vec<u8>> {
    let key = message.key.as_ref()?;
    let is_base64 = message.attributes.get(KEY_ENCODING).is_some_and(|name| name == "base64");
    if is_base64 && let Ok(bytes) = BASE64.decode(key) {
        return Some(bytes);
    }
    Some(key.clone().into_bytes())
}

/// The cells that the tables of topics and queues share. An empty one has no markup.
struct ContentCells {
    data: Html,
    attributes: Html,
    dead_letter: Html,
    trace: Html,
}

/// The columns of [`ContentCells`] that some row of a table uses.
struct ContentColumns {
    has_attributes: bool,
    has_dead_letter: bool,
    has_trace: bool,
}

impl ContentColumns {
    fn of(rows: &[ContentCells]) -> Self {
        Self {
            has_attributes: rows.iter().any(|row| !page::is_empty(&row.attributes)),
            has_dead_letter: rows.iter().any(|row| !page::is_empty(&row.dead_letter)),
            has_trace: rows.iter().any(|row| !page::is_empty(&row.trace)),
        }
    }

    fn header(&self) -> Html {
        html! {
            th { "Data" }
            @if self.has_attributes { th { "Attributes" } }
            @if self.has_dead_letter { th { "Dead-letter reason" } }
            @if self.has_trace { th { "Trace" } }
        }
    }

    fn cells(&self, row: &ContentCells) -> Html {
        html! {
            td { (row.data) }
            @if self.has_attributes { td.attributes { (row.attributes) } }
            @if self.has_dead_letter { td.reasons { (row.dead_letter) } }
            @if self.has_trace { td { (row.trace) } }
        }
    }
}

impl Dashboard {
    /// Messages of a topic, in the given order.
    pub(super) fn topic_messages(&self, topic: &str, messages: &[Message]) -> Html {
        let position = |message: &Message| format!("{}:{}", message.partition, message.offset);
        let mut rows = Vec::new();
        for message in messages {
            let id = position(message);
            let data =
                format::payload(&id, message.data.as_deref(), message.data_base64.as_deref());
            rows.push(self.content_cells(&id, data, &message.attributes, None));
        }
        let columns = ContentColumns::of(&rows);
        let has_keys = messages.iter().any(|message| message.key.is_some());
        html! {
            table.messages {
                thead { tr { th { "Partition:offset" } th { "Published" } @if has_keys { th { "Key" } } (columns.header()) } }
                tbody {
                    @for (message, row) in messages.iter().zip(&rows) {
                        tr data-testid="message" {
                            td { (position(message)) }
                            td { (publish_time(&message.published_at, &message.attributes)) }
                            @if has_keys {
                                td.label {
                                    @if let Some(key) = key_bytes(message) {
                                        a href=(paths::messages_with_key(topic, &key)) title="Find the messages with this key" { (notation::name(&key)) }
                                    } @else { "–" }
                                }
                            }
                            (columns.cells(row))
                        }
                    }
                }
            }
        }
    }

    /// Messages of a queue, in the order in which they would be delivered.
    pub(super) fn queue_messages(&self, messages: &[PeekedMessage]) -> Html {
        let mut rows = Vec::new();
        for message in messages {
            let PeekedMessage { id, attributes, dead_letter, .. } = message;
            let data = format::payload(id, message.data.as_deref(), message.data_base64.as_deref());
            rows.push(self.content_cells(id, data, attributes, dead_letter.as_ref()));
        }
        let columns = ContentColumns::of(&rows);
        let has_priorities = messages.iter().any(|message| message.priority > 0);
        let has_deliveries = messages.iter().any(|message| message.deliveries > 0);
        html! {
            table.messages {
                thead {
                    tr {
                        th { "ID" } th { "Sent" }
                        @if has_priorities { th.number { "Priority" } }
                        @if has_deliveries { th.number { "Deliveries" } }
                        (columns.header())
                    }
                }
                tbody {
                    @for (message, row) in messages.iter().zip(&rows) {
                        tr data-testid="message" {
                            td { (message.id) }
                            td { (publish_time(&message.published_at, &message.attributes)) }
                            @if has_priorities { td.number { (message.priority) } }
                            @if has_deliveries { td.number { (message.deliveries) } }
                            (columns.cells(row))
                        }
                    }
                }
            }
        }
    }

    /// `id` must be unique on the page.
    fn content_cells(
        &self,
        id: &str,
        data: Html,
        attributes: &BTreeMap<String, String>,
        origin: Option<&DeadLetter>,
    ) -> ContentCells {
        let decoded = DecodedAttributes::of(attributes);
        let is_null = attributes.get(NULL_VALUE).is_some_and(|value| value == "true");
        ContentCells {
            data: html! { @if is_null { span.quiet { "null " } } (data) },
            attributes: decoded.render(id),
            dead_letter: dead_letter::render(id, origin, &decoded),
            trace: self.trace(attributes),
        }
    }

    /// The link to the trace in which a message was published.
    fn trace(&self, attributes: &BTreeMap<String, String>) -> Html {
        let trace = attributes.get(TRACEPARENT).and_then(|context| context.split('-').nth(1));
        match trace {
            Some(trace) if !self.jaeger.is_empty() => {
                html! { a href={ (self.jaeger) "/trace/" (trace) } { "View trace" } }
            }
            _ => Html::default(),
        }
    }
}

/// Renders the time at which the broker stored a message, with a Kafka producer's own time as its title.
fn publish_time(published_at: &str, attributes: &BTreeMap<String, String>) -> Html {
    let producer_time = attributes.get(PRODUCER_TIMESTAMP).map(|ms| {
        let time = ms.parse().ok().and_then(rfc3339);
        format!("Producer's timestamp: {}", time.as_ref().unwrap_or(ms))
    });
    html! { time title=[producer_time] { (published_at) } }
}

/// Returns `None` for a time outside the years 0 to 9999.
fn rfc3339(unix_ms: i64) -> Option<String> {
    let time = OffsetDateTime::from_unix_timestamp_nanos(i128::from(unix_ms) * 1_000_000).ok()?;
    time.format(&Rfc3339).ok()
}
